"""`difato dashboard` and `difato demo --web`, as a visitor uses them."""

import shutil
from pathlib import Path

from selenium.webdriver import ActionChains, Keys

from support import BrowserTest, until


class Dashboard(BrowserTest):
    def press(self, guest: int, action: str) -> None:
        self.find(f'[data-id="{guest}"] button[value={action}]:enabled').click()

    def sequencer(self) -> int:
        return int(until("a guest leads", lambda: self.text(".leads .guest .name")).split()[1])

    def assert_order_goes_on(self) -> None:
        def numbers() -> list[int]:
            return [int(word.replace(",", "")) for word in self.text("#order b").split()]

        last = until("a request is answered", numbers)[0]

        def went_on() -> bool:
            shown = numbers()
            return shown[0] > last + 3 and shown == list(range(shown[0], shown[-1] - 1, -1))

        until("the order goes on without a gap", went_on)

    def test_the_demo_survives_its_buttons(self) -> None:
        demo = self.start("demo", "--web")
        self.browser.get(demo.url())
        self.wait_for_text("#latency .figure", " ms")
        self.find(".tape .propose")
        self.find(".tape .vote")

        def noise_is_refused() -> bool:
            # The guest's next record can overwrite the noise before the host has read it.
            self.press(2, "noise")
            return "Refused by host 2" in self.text("#refusals")

        until("the host refuses noise", noise_is_refused)
        self.wait_for_text("#refusals", "The register file")
        self.assert_order_goes_on()

        killed = self.sequencer()
        self.press(killed, "kill")
        until("another guest leads", lambda: self.sequencer() != killed)
        self.assert_order_goes_on()
        self.wait_for_text("#detail", "2 of 3 servers are healthy")
        self.screenshot("demo")

        paused = self.sequencer()
        self.press(paused, "pause")
        self.wait_for_text("#headline", "cannot order requests")
        self.resize(360, 2200)
        self.screenshot("demo-phone")
        self.assertEqual(self.find("html").get_property("scrollWidth"), 360)
        self.press(killed, "restart")
        self.assert_order_goes_on()
        self.press(paused, "resume")
        self.wait_for_text("#detail", "3 of 3 servers are healthy")
        until("the fingerprints agree", lambda: len(set(self.text(".chain").split())) == 1)

        self.assertEqual(demo.stop(), 0)
        self.assertEqual(list(self.folder.glob("difato-*")), [])
        self.wait_for_text("#headline", "out of date")

    def test_buttons_work_by_keyboard_and_only_with_the_token(self) -> None:
        url = self.start("demo", "--web", "--json").url()
        origin, token = url.split("/#")
        self.browser.get(origin.replace("127.0.0.1", "localhost"))
        self.press(1, "kill")
        self.wait_for_text("#hint", "The token is missing")

        self.browser.get(url)
        self.find("button[value=kill]")
        ActionChains(self.browser).send_keys(Keys.TAB, Keys.ENTER).perform()
        self.wait_for_text(":focus", "Restart")
        self.wait_for_text(".guest .state", "killed\nrunning\nrunning")

        action = f"{origin}/api/guests/1/kill?{token}"
        self.browser.get(f"data:text/html,<form method=post action='{action}'><button>Go")
        self.find("button").click()
        self.wait_for_text("body", "other websites cannot use this page")

    def test_what_needs_attention_is_shown_with_its_remedy(self) -> None:
        cluster = self.cluster("--application", "coordination")
        self.browser.get(self.start("dashboard", "--dir", cluster, "--listen", "0").url())
        as_admin = ["--dir", cluster, "--client", "0"]
        self.difato("space", "create", "jobs", *as_admin, "--bytes", "1000", "--per-client", "1M")
        self.difato("put", "a", "v" * 850, *as_admin, "--space", "jobs")
        self.wait_for_text("#problems", "`difato space change jobs --client 0 --bytes SIZE`")
        self.assertTrue(self.find("#attention").is_displayed())
        self.screenshot("attention")

    def test_a_wall_is_a_claim_on_another_machine(self) -> None:
        cluster, copy = Path(self.cluster()), self.folder / "copy"
        shutil.copytree(cluster / "keys", copy / "keys")
        shutil.copy(cluster / "cluster.toml", copy)
        self.browser.get(self.start("dashboard", "--dir", copy, "--listen", "0").url())
        self.wait_for_text(".wall", "\n".join(["sandbox (claimed)"] * 3))

    def test_a_real_cluster_is_shown_without_buttons(self) -> None:
        cluster = self.cluster("--f", "2")
        self.browser.get(self.start("dashboard", "--dir", cluster, "--listen", "0").url())
        self.wait_for_text("#detail", "5 of 5 servers are healthy, and 3 are enough")
        self.difato("send", "--dir", cluster, "--client", "0", "hello")
        self.wait_for_text("#delivered", "1")
        self.wait_for_text("#rate .peak", "requests/s")
        self.wait_for_text(".wall", "\n".join(["sandbox (enforced)"] * 5))
        self.assertFalse(self.find("button").is_displayed())
        self.screenshot("dashboard")
