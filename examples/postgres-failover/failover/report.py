"""Prints the time line while it happens, and a summary of the probes."""

import textwrap
import threading
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import pairwise

from .checks import Outcome, Probe, writer_periods


class Report:
    """Standard output, for all threads."""

    def __init__(self) -> None:
        self._start = time.monotonic()
        self._lock = threading.Lock()

    def event(self, text: str) -> None:
        """Prints a line of the time line."""
        self._print(f"{time.monotonic() - self._start:5.1f} s  {text}")

    def section(self, title: str, *lines: str) -> None:
        """Prints a heading with indented lines."""
        self._print(f"\n{title}\n" + textwrap.indent("\n".join(lines).rstrip(), "  "))

    def probes(self, records: Mapping[str, Sequence[Probe]]) -> None:
        """Prints who could commit when, and how closely each server was observed."""
        writers = [
            f"{server}  from {start - self._start:5.1f} s to {end - self._start:5.1f} s"
            for start, end, server in writer_periods(records)
        ]
        self.section("Writers, as the probes saw them", *writers)
        lines = []
        for server, probes in records.items():
            counts = Counter(probe.outcome for probe in probes)
            outcomes = ", ".join(f"{counts[outcome]:4} {outcome}" for outcome in Outcome)
            gap = max(second.sent - first.sent for first, second in pairwise(probes))
            lines.append(f"{server}  {outcomes}; at most {gap:.2f} s apart")
        self.section("Probes", *lines)

    def _print(self, text: str) -> None:
        with self._lock:
            print(text, flush=True)
