"""What the tests of this folder share: difato's processes, and headless Chromium.

Run the tests with .ci/browser, which sets DIFATO and SCREENSHOTS.
"""

import os
import shutil
import sys
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support/python"))

from framework import background, commands, waiting

DIFATO = os.environ["DIFATO"]
PATIENCE = 90
CHROMIUM_FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
]

T = TypeVar("T")


def until(what: str, condition: Callable[[], T | None]) -> T:
    """Waits until the condition returns a true value, and returns that."""
    return waiting.until(what, condition, timeout_s=PATIENCE, interval_s=0.1)


class Process(background.LoggedProcess):
    """A difato command in the background. Its output and temporary files go into `folder`."""

    def __init__(self, folder: Path, *args: str | Path) -> None:
        with tempfile.NamedTemporaryFile(dir=folder, suffix=".log", delete=False) as log:
            path = Path(log.name)
        variables = {"TMPDIR": str(folder)}
        super().__init__(DIFATO, *args, log=path, timeout_s=PATIENCE, variables=variables)

    def url(self) -> str:
        """The first address that the command prints."""
        return self.wait_for(r'(http://[^\s"]+)[\s"]')[1]


class CommandTest(unittest.TestCase):
    """A test with a folder of its own. Its processes end with it."""

    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def difato(self, *args: str | Path) -> str:
        """Runs a command that must succeed, and returns its stdout."""
        return commands.output(DIFATO, *args, timeout_s=PATIENCE, stdin="")

    def start(self, *args: str | Path) -> Process:
        """Starts a command."""
        process = Process(self.folder, *args)
        self.addCleanup(process.stop)
        return process

    def cluster(self, *init_flags: str) -> str:
        """Starts a cluster on free ports, and returns its folder once it orders requests."""
        folder = str(self.folder / "cluster")
        self.difato("cluster", "init", folder, *init_flags)
        self.start("cluster", "up", folder)
        status = self.start("status", "--dir", folder, "--watch", "--interval", "100ms")
        status.wait_for("this cluster orders requests(?!, but not all)[,\n]")
        status.stop()
        return folder


class BrowserTest(CommandTest):
    """The tests of a class share one browser. A script error fails the test."""

    browser: webdriver.Chrome

    @classmethod
    def setUpClass(cls) -> None:
        chromium, driver = shutil.which("chromium"), shutil.which("chromedriver")
        assert chromium and driver, "chromium and chromedriver must be on PATH"
        options = webdriver.ChromeOptions()
        options.binary_location = chromium
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        for flag in CHROMIUM_FLAGS + (["--no-sandbox"] if os.geteuid() == 0 else []):
            options.add_argument(flag)
        cls.browser = webdriver.Chrome(options, webdriver.ChromeService(driver))
        cls.addClassCleanup(cls.browser.quit)

    def setUp(self) -> None:
        super().setUp()
        self.resize(1280, 1080)

    def tearDown(self) -> None:
        self.browser.get("about:blank")
        log = self.browser.get_log("browser")
        self.assertEqual([entry for entry in log if entry["source"] != "network"], [])

    def find(self, css: str) -> WebElement:
        """Waits for an element."""
        return until(f"{css} exists", lambda: self.browser.find_elements(By.CSS_SELECTOR, css))[0]

    def text(self, css: str) -> str:
        """The text of all matching elements at one moment, joined by line breaks."""
        script = "return [...document.querySelectorAll(arguments[0])].map(node => node.innerText)"
        return "\n".join(self.browser.execute_script(script, css))

    def wait_for_text(self, css: str, words: str) -> None:
        """Waits until the words are shown."""
        try:
            until(f"{css} shows {words!r}", lambda: words in self.text(css))
        except AssertionError as error:
            error.add_note(f"The page shows:\n{self.text('body')}")
            raise

    def resize(self, width: int, height: int) -> None:
        """Sets the size of the viewport. A narrow one behaves as on a phone."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)

    def screenshot(self, name: str) -> None:
        """Saves the viewport for a person to look at."""
        self.browser.save_screenshot(Path(os.environ["SCREENSHOTS"]) / f"{name}.png")
