"""The loads of `bench/peers --plain`, and how it asks each system's client for them.

A program in `clients/` reads lines of `BYTES OUTSTANDING MILLISECONDS`. It keeps that load up,
waits for the last answer, and prints one line of JSON with the figures of `bench/driver`.
"""

import json
from pathlib import Path
from typing import NamedTuple

from processes import START_TIMEOUT_S, Group, run
from tables import Result

SOURCES = Path(__file__).resolve().parent / "clients"


class Load(NamedTuple):
    """Requests of one client. Their replies have no payload."""

    size: int
    outstanding: int


LARGE = "write-4k-64"
LOADS = {"write": Load(100, 1), "write-64": Load(100, 64), LARGE: Load(4096, 64)}
# Every new cluster first runs each load for this long. Until then, a system that keeps messages
# is still touching its memory and its files for the first time, which no cluster in service does.
WARMUP_MS = 3000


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


class DifatoClient:
    """Runs `difato bench` against a running cluster. That command counts requests, not time."""

    def __init__(self, program: str, cluster: Path) -> None:
        self.program, self.cluster = program, cluster
        self.rates: dict[str, float] = {}

    def measure(self, rows: list[str], time_ms: int) -> list[Result]:
        """Sends as many requests as filled the time in each row's last run."""
        results = []
        for row in rows:
            outstanding = LOADS[row].outstanding
            if row not in self.rates:
                self.send(row, 200 * outstanding)
            results.append(self.send(row, max(outstanding, int(self.rates[row] * time_ms / 1000))))
        return results

    def send(self, row: str, requests: int) -> Result:
        """Runs one load, after a fifth as many requests as a warm-up."""
        load, out = LOADS[row], self.cluster.parent / "result.json"
        where = "--dir", self.cluster, "--client", 0, "--json", out
        shape = "--payloads", f"{load.size}/0", "--outstanding", load.outstanding
        counts = "--requests", requests, "--warmup", requests // 5
        run(self.program, "bench", *where, *shape, *counts)
        result = json.loads(out.read_text())[0]
        self.rates[row] = result["requests_per_s"]
        return {
            "workload": row,
            "operations": requests,
            "p50_us": result["p50_us"],
            "p99_us": result["p99_us"],
            "per_s": self.rates[row],
            "client_cpu_us": result["cpu_s_per_million"]["load"],
        }
