"""Starts commands in the background, and waits for their output."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from . import commands, waiting


class LoggedProcess:
    """A command whose output goes into the file `log`. No wait is longer than `timeout_s`."""

    def __init__(
        self,
        *command: object,
        log: Path,
        timeout_s: float,
        variables: dict[str, str] | None = None,
        stderr: int | None = subprocess.STDOUT,
    ) -> None:
        self.log = log
        self.timeout_s = timeout_s
        with log.open("w") as output:
            self.child = subprocess.Popen(
                list(map(str, command)),
                env=os.environ | (variables or {}),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=stderr,
            )

    def wait_for(self, pattern: str) -> re.Match[str]:
        """Waits until the output matches. If the command ends before that, the test fails."""

        def search() -> re.Match[str] | None:
            running = self.child.poll() is None
            found = re.search(pattern, self.log.read_text())
            assert found or running, f"the command ended: {self.log.read_text()}"
            return found

        what = f"the output matches {pattern}"
        return waiting.until(what, search, timeout_s=self.timeout_s, interval_s=0.1)

    def stop(self) -> int:
        """Sends SIGTERM, and returns the exit code."""
        return commands.stop(self.child, timeout_s=self.timeout_s)
