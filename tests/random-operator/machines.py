"""Machines are folders. A shell line goes in, and its result comes out, and into the transcript."""

from __future__ import annotations

import json
import re
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from framework import commands
from framework.background import LoggedProcess

TIMEOUT_S = 120
KILLED = (-9, 128 + 9)


class Fault(Exception):
    """The program has broken a promise."""


@dataclass
class Result:
    line: str
    code: int
    stdout: str
    stderr: str

    @property
    def ok(self) -> bool:
        return self.code == 0

    @property
    def killed(self) -> bool:
        return self.code in KILLED

    @property
    def text(self) -> str:
        return self.stdout + self.stderr

    def objects(self) -> list[Any]:
        return [json.loads(line) for line in self.stdout.splitlines()]

    def named_commands(self) -> list[str]:
        """Those in backticks, and those on an indented line."""
        found = re.findall(r"`(difato [^`]+)`|^ +(difato .+)$", self.text, re.MULTILINE)
        return [quoted or indented for quoted, indented in found]

    def expect(self, holds: object, otherwise: str) -> Result:
        if not holds:
            raise Fault(f"{otherwise}\n$ {self.line}\n{self.text}[exit code {self.code}]")
        return self

    def check(self) -> Result:
        return self.expect(self.ok, "a command of the manual has failed")


def record(root: Path, text: str) -> None:
    with (root / "transcript").open("a") as transcript:
        print(text, file=transcript)


class Machine:
    """A home folder. `folder` is its DIFATO_DIR; without one, it has that of `client install`."""

    def __init__(self, root: Path, name: str, folder: str = "") -> None:
        self.root = root
        self.name = name
        self.home = root / name
        self.home.mkdir()
        self.folder = self.home / (folder or ".config/difato")
        variables = [f"HOME={self.home}", f"PATH={root}/bin:/usr/bin:/bin", f"DIFATO_DIR={folder}"]
        self.shell = ["env", "-i", "-C", self.home, *variables, "sh", "-c"]
        self.after_command: Callable[[str], None] = lambda line: None

    def run(self, line: str, is_brief: bool = False) -> Result:
        """If it `is_brief`, the standard output loses all lines without a backtick."""
        record(self.root, f"{self.name}$ {line}")
        began = time.monotonic()
        done = commands.capture(*self.shell, f"exec {line}", timeout_s=TIMEOUT_S, stdin="")
        result = Result(line, done.returncode, done.stdout, done.stderr)
        if is_brief:
            result.stdout = "".join(re.findall(r".*`.*\n", done.stdout))
        seconds = time.monotonic() - began
        record(self.root, f"{result.text}[exit code {result.code} after {seconds:.2f} s]")
        result.expect("panicked at" not in result.stderr, "a command has panicked")
        self.after_command(line)
        return result

    def must(self, line: str) -> Result:
        return self.run(line).check()

    def run_until(self, line: str, call: str, count: int) -> Result:
        """Sends SIGKILL when the command begins this system call for the `count`th time."""
        kill = f"-e trace={call} -e inject={call}:signal=KILL:when={count}"
        return self.run(f"strace -o /dev/null {kill} {line}")

    def start(self, line: str) -> LoggedProcess:
        """Starts a command in its own process group. It ends with this process at the latest."""
        log = self.home / f"{len(list(self.home.glob('*.log')))}.log"
        record(self.root, f"{self.name}$ {line} >{log.name} &")
        bound = ["setsid", "setpriv", "--pdeathsig", "TERM"]
        return LoggedProcess(*bound, *self.shell, f"exec {line}", log=log, timeout_s=TIMEOUT_S)

    def fetch(self, file: Path) -> str:
        """Copies a file of another machine into the home folder, and returns its name."""
        shutil.copy(file, self.home)
        return file.name
