"""The two checks, without I/O. What the clients saw goes in, and a list of violations comes out.

All times are seconds on one monotonic clock.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum, auto
from itertools import combinations, groupby
from typing import NamedTuple


class Row(NamedTuple):
    """A row of the table `commits`. pgbench never sends the same one twice."""

    run: int
    client: int
    number: int


class Commit(NamedTuple):
    """An acknowledgement that pgbench has received."""

    row: Row
    server: str
    time: float


class Outcome(StrEnum):
    """What became of an attempt to commit."""

    COMMITTED = auto()
    REFUSED = auto()
    UNANSWERED = auto()


class Probe(NamedTuple):
    """One attempt to commit on one server."""

    outcome: Outcome
    sent: float
    ended: float


class Period(NamedTuple):
    """A time in which one server committed every probe."""

    start: float
    end: float
    server: str


def check_rows(commits: Iterable[Commit], table: Iterable[Row]) -> list[str]:
    """Every acknowledged row must be there, and no row twice.

    A row without an acknowledgement is allowed: its server may have died before it could answer.
    """
    counts = Counter(table)
    missing = [f"row {tuple(row)} is missing" for row, _, _ in commits if row not in counts]
    return missing + [f"row {tuple(row)} is there {n} times" for row, n in counts.items() if n > 1]


def writer_periods(records: Mapping[str, Sequence[Probe]]) -> list[Period]:
    """Returns who was a writer and when, in order of time."""
    periods = []
    for server, probes in records.items():
        for outcome, group in groupby(probes, lambda probe: probe.outcome):
            if outcome is Outcome.COMMITTED:
                series = list(group)
                periods.append(Period(series[0].sent, series[-1].ended, server))
    return sorted(periods)


def check_one_writer(records: Mapping[str, Sequence[Probe]]) -> list[str]:
    """The periods of two servers must not overlap."""
    return [
        f"{first.server} and {second.server} both committed for {overlap:.2f} s"
        for first, second in combinations(writer_periods(records), 2)
        if (overlap := min(first.end, second.end) - second.start) > 0
    ]
