"""Prints the results of the trials as tables, and marks each target as met or missed."""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

import tables
from crowds.rows import ROWS
from tables import FRONT_END, Result

SYSTEMS = [FRONT_END, "etcd"]
NOT_MEASURED = "not measured"
TITLES = {
    "time_ms": "time",
    "cpu_ms": "processor time",
    "write p99_ms": "small write, p99",
    "get mean_ms": "get, mean",
    "get p99_ms": "get, p99",
    "list mean_ms": "list, mean",
    "list p99_ms": "list, p99",
    "slow list mean_ms": "slow reader's list",
}
# In these rows etcd itself fails calls, which is no excuse.
STRICTER_THAN_ETCD = ["slow-syncs", "slower-syncs", "firewall", "logins"]
STRICTER_THAN_ETCD += ["new-users", "tiny-lists", "slow-reader"]
# In these rows the crowd works for a fixed time, in which a quicker system does more.
TIMED_BY_CALL = ["slow-follower", "stopped-follower", "slow-reader"]
# The bytes that finding the oldest job may move.
MAX_NETWORK_KB = 100
# By row, the highest ratio of a figure to etcd's.
BESIDE_ETCD: dict[str, dict[str, float]] = {
    "short-leases": {"cpu_ms": 2},
    "resume": {"time_ms": 1.5, "cpu_ms": 1.5},
    "stalled": {"time_ms": 1.5, "cpu_ms": 1.5},
    "lists": {"write p99_ms": 1},
    "new-users": {"write p99_ms": 2},
    "tiny-lists": {"time_ms": 2},
    "slow-reader": {"list mean_ms": 2},
}


class Rounds(NamedTuple):
    """The results of one row on one system."""

    results: list[Result]

    def values(self, figure: str) -> list[float]:
        """A figure such as `cpu_ms` or `get mean_ms` by round, or nothing if a round lacks it."""
        kind, _, name = figure.rpartition(" ")
        having = [result["calls"].get(kind, {}) if kind else result for result in self.results]
        return tables.values(having, name) if all(name in one for one in having) else []

    def total(self, figure: str) -> str:
        return f"{sum(self.values(figure)):,}" if self.values(figure) else "-"

    def calls(self, figure: str) -> Counter[str]:
        """A count of all rounds, by the kind of call."""
        counts: Counter[str] = Counter()
        for result in self.results:
            counts += Counter({kind: calls[figure] for kind, calls in result["calls"].items()})
        return counts

    def unanswered(self) -> Counter[str]:
        return self.calls("failed") + self.calls("unfinished")

    def broken(self) -> bool:
        return any("problem" in result for result in self.results)

    def holds(self, base: "Rounds") -> bool:
        """Whether no lease is lost, and no kind of call fails more often than in the base."""
        lost = any(self.values("lost_leases"))
        return not self.broken() and not lost and self.unanswered() <= base.unanswered()

    def holds_where(self, base: "Rounds") -> bool:
        """Whether it loses leases, fails calls or leaves them unfinished only if the base does."""
        lost = any(self.values("lost_leases")) and not any(base.values("lost_leases"))
        failed = self.calls("failed").keys() - base.calls("failed").keys()
        unfinished = self.calls("unfinished").keys() - base.unanswered().keys()
        return not (self.broken() or lost or failed or unfinished)


def select(results: list[Result], row: str, system: str) -> Rounds:
    return Rounds([one for one in results if (one["workload"], one["system"]) == (row, system)])


def verdict(met: bool) -> str:
    return "met" if met else "missed"


def judged_ratio(ours: Rounds, base: Rounds, figure: str, most: float) -> str:
    """A time meets its target only if the work was done."""
    if not ours.values(figure) or len(base.values(figure)) != len(ours.results):
        return "missed" if ours.broken() else NOT_MEASURED
    if not ours.holds(base) or ours.calls("unfinished"):
        return f"{tables.ratio(ours.values(figure), base.values(figure))} with failures, missed"
    return tables.ratio(ours.values(figure), base.values(figure), ("at most", most))


def judged_memory(ours: Rounds) -> str:
    if not ours.values("peak_mib") or not ours.values("budget_mib"):
        return NOT_MEASURED
    peak = max(ours.values("peak_mib"))
    budget = min(ours.values("budget_mib"))
    if ours.broken() and peak <= budget:
        return NOT_MEASURED
    unanswered = ours.unanswered().total()
    remark = f" with {unanswered:,} calls unanswered" if unanswered else ""
    return f"{peak:,.0f} of {budget:,.0f} MiB{remark}, {verdict(peak <= budget)}"


def judged_network(ours: Rounds) -> str:
    if not ours.values("network_kb") or not ours.holds(Rounds([])):
        return "missed"
    most = max(ours.values("network_kb"))
    return f"{most:,.0f} kB, {verdict(most < MAX_NETWORK_KB)}"


def targets_under_hardship(results: list[Result], row: str) -> Iterator[tuple[str, str]]:
    """With a further hardship etcd fails too, and the row's times have no target."""
    ours = select(results, row, FRONT_END)
    if not ours.results:
        return
    holds = ours.holds_where(select(results, row, "etcd"))
    yield "no lease lost and no call failed, unless in etcd too", verdict(holds)
    yield "peak memory within the budget", judged_memory(ours)


def targets(results: list[Result], row: str) -> Iterator[tuple[str, str]]:
    """Each target of a row, with its verdict."""
    ours = select(results, row, FRONT_END)
    etcd = select(results, row, "etcd")
    if not ours.results:
        return
    yield "no lease lost, no call fails that etcd answers", verdict(ours.holds(etcd))
    if row in STRICTER_THAN_ETCD:
        yield "all calls succeed, and the locks hold", verdict(ours.holds(Rounds([])))
    if not ROWS[row].load:
        settled = ours.total("late_changes") == "0"
        yield "no new term in the second half", f"{ours.total('late_changes')}, {verdict(settled)}"
    for figure, most in BESIDE_ETCD.get(row, {}).items():
        yield f"{TITLES[figure]}: at most {most} of etcd's", judged_ratio(ours, etcd, figure, most)
    if row == "slow-follower":
        stopped = select(results, "stopped-follower", FRONT_END)
        for figure in "get mean_ms", "list mean_ms":
            yield (
                f"{TITLES[figure]}: at most 2 of that with the follower stopped",
                judged_ratio(ours, stopped, figure, 2),
            )
    if row == "oldest-job":
        yield f"under {MAX_NETWORK_KB} kB cross the network", judged_network(ours)
    if any(ours.values("crowd")):
        yield "peak memory within the budget", judged_memory(ours)


def counts(rounds: Rounds) -> list[str]:
    """The cells of the first table."""
    crowd = rounds.values("crowd")[0]
    peaks = rounds.values("peak_mib")
    return [
        f"{crowd:,}" if crowd else "-",
        f"{rounds.total('lost_leases')} of {rounds.total('leases')}",
        f"{rounds.calls('failed').total():,} of {rounds.calls('count').total():,}",
        f"{rounds.calls('unfinished').total():,}",
        rounds.total("sequencer_changes"),
        f"{max(peaks):,.0f}" if peaks else "-",
    ]


def times(results: list[Result], row: str) -> Iterator[list[str]]:
    """The lines of the second table."""
    reads = row in TIMED_BY_CALL
    for figure, title in TITLES.items():
        both = [select(results, row, system).values(figure) for system in SYSTEMS]
        if any(both) and reads == figure.startswith(("get", "list", "slow list")):
            comparable = len(both[0]) == len(both[1])
            yield [
                row,
                title,
                *(tables.cell(each) if each else "-" for each in both),
                tables.ratio(both[0], both[1]) if comparable else "-",
            ]


def failures(result: Result) -> Iterator[str]:
    """What has gone wrong in a trial."""
    if "problem" in result:
        yield f"the trial broke off: {result['problem']}"
    if result.get("command_stopped"):
        yield "`difato lock` stopped its command"
    for kind, calls in result["calls"].items():
        if calls["failed"]:
            yield f"{kind}: {calls['failed']:,} failed, the first with: {calls['first_error']}"


def progress(result: Result) -> str:
    """The lines about a trial that has just ended."""
    took = f" in {result['trial_s']:.0f} s" if "trial_s" in result else ""
    line = (
        f"{result['workload']}, {result['system']}{took}: {result['lost_leases']} leases lost, "
        f"{Rounds([result]).unanswered().total()} calls unanswered"
    )
    return "\n  ".join([line, *failures(result)])


def show(results: list[Result], has_hardship: bool) -> None:
    """Prints the counts, the times, the failures and the targets."""
    rows = dict.fromkeys(result["workload"] for result in results)
    tables.show(
        [
            "row",
            "system",
            "crowd",
            "lost leases",
            "failed calls",
            "unfinished calls",
            "new terms",
            "peak MiB",
        ],
        [
            [row, system, *counts(rounds)]
            for row in rows
            for system in SYSTEMS
            if (rounds := select(results, row, system)).results
        ],
    )
    tables.show(
        ["row", "ms", *SYSTEMS, "ratio"], [line for row in rows for line in times(results, row)]
    )
    tables.show(
        ["row", "system", "failure"],
        [
            [result["workload"], result["system"], failure.splitlines()[0].rstrip(":")]
            for result in results
            for failure in failures(result)
        ],
    )
    judge = targets_under_hardship if has_hardship else targets
    tables.show(
        ["row", "target", "result"],
        [[row, *target] for row in rows for target in judge(results, row)],
    )
