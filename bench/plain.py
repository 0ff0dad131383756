"""The loads of `bench/peers --plain`, and how it asks the programs in `clients/` for them.

Such a client reads lines of `BYTES OUTSTANDING MILLISECONDS`. It keeps that load up, waits for the
last answer, and prints one line of JSON with the figures of `bench/driver`.
"""

import json
from pathlib import Path
from typing import NamedTuple

from processes import START_TIMEOUT_S, Group
from tables import Result

SOURCES = Path(__file__).resolve().parent / "clients"


class Load(NamedTuple):
    """Requests of one client. Their replies have no payload."""

    size: int
    outstanding: int


LARGE = "write-4k-64"
LOADS = {"write": Load(100, 1), "write-64": Load(100, 64), LARGE: Load(4096, 64)}


class Client:
    """A running client. It stays up as long as its cluster, so a JVM stays warm."""

    def __init__(self, group: Group, *command: object) -> None:
        self.group, self.process = group, group.start(*command, talks=True)
        group.line(self.process)  # It is connected.

    def measure(self, rows: list[str], time_ms: int) -> list[Result]:
        """Measures each row after a warm-up of a fifth of the time, as `bench/driver` does."""
        results = []
        for row in rows:
            self.send(LOADS[row], time_ms // 5)
            results.append({"workload": row} | self.send(LOADS[row], time_ms))
        self.group.check()
        return results

    def send(self, load: Load, time_ms: int) -> Result:
        """Runs one load."""
        assert self.process.stdin
        self.group.check()
        self.process.stdin.write(f"{load.size} {load.outstanding} {time_ms}\n".encode())
        result: Result = json.loads(self.group.line(self.process, START_TIMEOUT_S + time_ms / 1000))
        return result
