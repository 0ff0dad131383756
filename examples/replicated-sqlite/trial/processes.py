"""The programs of a trial, their logs, and waiting for conditions."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
# The seconds that one step may take. It is generous, for loaded machines.
STEP_TIMEOUT = 150


class Failed(Exception):
    """The trial cannot go on."""


@dataclass
class Process:
    """A background program in a process group of its own."""

    child: subprocess.Popen[bytes]
    log: Path

    def runs(self) -> bool:
        """Returns whether it has not exited."""
        return self.child.poll() is None

    def said(self, text: str) -> bool:
        """Returns whether its log has this text."""
        return text in self.log.read_text(errors="replace")

    def kill(self) -> None:
        """Sends SIGKILL to the whole group at once."""
        if self.runs():
            os.killpg(self.child.pid, signal.SIGKILL)
            self.child.wait()


class Processes:
    """Starts programs without the caller's variables, which could name another cluster."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._all: list[Process] = []

    def run(self, command: list[str], *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end."""
        done = subprocess.run(
            command,
            env={},
            input="",
            capture_output=True,
            text=True,
            timeout=STEP_TIMEOUT,
            check=False,
        )
        if check and done.returncode != 0:
            raise Failed(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
        return done

    def start(self, name: str, command: list[str], **variables: str) -> Process:
        """Starts a program with a new log."""
        log = self.folder / f"{len(self._all):02}-{name}.log"
        with log.open("ab") as output:
            child = subprocess.Popen(
                command,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            self._all.append(Process(child, log))
        return self._all[-1]

    def wait_until(self, what: str, condition: Callable[[], T | None]) -> T:
        """Returns the first true value of `condition`."""
        deadline = time.monotonic() + STEP_TIMEOUT
        while time.monotonic() < deadline:
            if value := condition():
                return value
            time.sleep(0.05)
        raise self.failure(f"gave up after {STEP_TIMEOUT} s of waiting until {what}")

    def failure(self, why: str) -> Failed:
        """Prints the ends of the newest logs, and returns the error."""
        for process in self._all[-20:]:
            lines = process.log.read_text(errors="replace").splitlines()
            print(f"--- {process.log.name}", *lines[-10:], sep="\n", file=sys.stderr)
        return Failed(why)

    def close(self) -> None:
        """Kills all programs."""
        for process in reversed(self._all):
            process.kill()
