"""Turns the results of `bench/peers` into Markdown tables of medians, ratios and goals."""

import operator
from statistics import median
from typing import Any

# A row of `difato bench coordination --json`, with its `system`, `storage` and `round`.
Result = dict[str, Any]
Goal = tuple[str, float]

RELATIONS = {"at most": operator.le, "below": operator.lt, "above": operator.gt}
# Our etcd API. Its goal is to be ahead of etcd in every row.
FRONT_END = "difato-etcd"
# For each timed workload: its title, its figure, and the goal for the ratio to etcd.
TIMED: dict[str, tuple[str, str, Goal | None]] = {
    "write": ("write, p50 us", "p50_us", ("below", 1)),
    "write-64": ("writes/s, 64 outstanding", "per_s", ("above", 1)),
    "write-4k-64": ("writes/s of 4 KiB, 64 outstanding", "per_s", None),
    "get": ("get, p50 us", "p50_us", ("below", 1)),
    "get-64": ("gets/s, 64 outstanding", "per_s", ("above", 1)),
    "mixed": ("9 gets to 1 write, requests/s", "per_s", None),
    "mixed-64": ("9 gets to 1 write, requests/s, 64 outstanding", "per_s", None),
    "transaction": ("transaction, p50 us", "p50_us", None),
    "transaction-64": ("transactions/s, 64 outstanding", "per_s", None),
    "watch": ("change to watcher, p50 us", "p50_us", ("below", 1)),
    "watch-64": ("watched changes/s, 64 outstanding", "per_s", None),
    "lock": ("lock hand-over, p50 us", "p50_us", ("below", 0.5)),
    "lock-64": ("locks/s, 64 outstanding", "per_s", None),
}
# The figures of the second table. Not every client knows the processes of its servers.
DETAILS = {"p99_us": "p99 us", "client_cpu_us": "client CPU us",
           "servers_cpu_us": "servers' CPU us"}
ENTRIES = [
    ("guest's own memory, MiB", "memory", "guest_mib"),
    ("guest's peak with mapped files, MiB", "memory", "guest_peak_resident_mib"),
    ("host agent's own memory, MiB", "memory", "host_agent_mib"),
    ("write, p50 us", "random-write", "p50_us"),
    ("write, p99 us", "random-write", "p99_us"),
    ("64 outstanding: writes/s", "random-write-64", "per_s"),
    ("64 outstanding: p99 us", "random-write-64", "p99_us"),
    ("64 outstanding: longest us", "random-write-64", "max_us"),
    ("64 outstanding: checkpoints, at least", "random-write-64", "checkpoints"),
    ("read of 100 entries by prefix, p50 us", "prefix", "p50_us"),
    ("restart of all servers, ms", "restart", "ms"),
]


def values(results: list[Result], figure: str, **where: object) -> list[float]:
    """The figure of the matching results, by round."""
    return [result[figure] for result in results if where.items() <= result.items()]


def cell(rounds: list[float]) -> str:
    """The median of a figure."""
    middle = median(rounds)
    return f"{middle:,.0f}" if middle >= 100 or middle == int(middle) else f"{middle:.1f}"


def ratio(rounds: list[float], base: list[float], goal: Goal | None = None) -> str:
    """The ratio of the medians, the range of the rounds' ratios, and whether it meets the goal."""
    if not all(base):
        return "-"
    value = median(rounds) / median(base)
    each = [a / b for a, b in zip(rounds, base, strict=True)]
    text = f"{value:.2f}" + (f" ({min(each):.2f} to {max(each):.2f})" if len(each) > 1 else "")
    return text + (", met" if RELATIONS[goal[0]](value, goal[1]) else ", missed") if goal else text


def show(header: list[str], lines: list[list[str]]) -> None:
    """Prints a table, unless it is empty."""
    if lines:
        first, *others = (f"| {' | '.join(line)} |" for line in [header, *lines])
        print(first, "|---" * len(header) + "|", *others, "", sep="\n", flush=True)


def is_front_end(system: str) -> bool:
    """Whether it is `difato-etcd`, or with several builds `difato-etcd PROGRAM`."""
    return system.partition(" ")[0] == FRONT_END


def pairs(systems: list[str], ours: list[str]) -> list[tuple[str, str]]:
    """Compares our systems with each etcd, and later builds with the first of their kind.

    If that leaves nothing to compare, the base is the first system.
    """
    found = [(each, base) for base in systems if base in ("etcd", "etcd-tls") for each in ours]
    for kind in False, True:
        builds = [each for each in ours if is_front_end(each) == kind]
        found += [(each, builds[0]) for each in builds[1:]]
    return found or [(each, systems[0]) for each in ours if each != systems[0]]


def timed(storage: str, results: list[Result], systems: list[str], ours: list[str]) -> None:
    """Prints each workload's figure, with the ratios of `pairs`."""
    compared = pairs(systems, ours)
    judged = "etcd" in systems and bool(ours)
    lines, details = [], []
    for workload, (title, figure, goal) in TIMED.items():
        rows = [result for result in results if result["workload"] == workload]
        if not rows:
            continue
        ahead: Goal = ("above" if figure == "per_s" else "below", 1)
        goals = {(each, base): ahead if is_front_end(each) else goal
                 for each, base in compared if base == "etcd"}
        of = {system: values(rows, figure, system=system) for system in systems}
        texts = dict.fromkeys("{} {}".format(*one) for one in goals.values() if one)
        lines.append([title, *map(cell, of.values()),
                      *(ratio(of[each], of[base], goals.get((each, base)))
                        for each, base in compared),
                      *["; ".join(texts)] * judged])
        known = [values([row for row in rows if detail in row], detail, system=system)
                 for detail in DETAILS for system in systems]
        details.append([workload, *(cell(rounds) if rounds else "-" for rounds in known)])
    show([storage, *systems, *map(" / ".join, compared), *["goal"] * judged], lines)
    show([storage, *(f"{detail}, {system}" for detail in DETAILS.values()
                     for system in systems)], details)


def network(storage: str, results: list[Result], systems: list[str]) -> None:
    """Prints the round trip that each system had, and the sequencer changes of all rounds."""
    lines = []
    for system in systems:
        # All rows of a round have the same figures.
        rounds = {one["round"]: one for one in results
                  if one["system"] == system and "round_trip_us" in one}.values()
        if rounds:
            changes = [one["sequencer_changes"] for one in rounds if "sequencer_changes" in one]
            lines.append([system, cell([one["round_trip_us"] for one in rounds]),
                          cell([max(one["round_trip_max_us"] for one in rounds)]),
                          str(sum(changes)) if changes else "-"])
    show([storage, "round trip, p50 us", "longest us", "sequencer changes"], lines)


def idle(storage: str, results: list[Result], systems: list[str], ours: list[str]) -> None:
    """Compares each system's CPU time with few and with many waiters."""
    rows = [result for result in results if result["workload"] == "idle"]
    if not rows:
        return
    lines = []
    for system in systems:
        few, many = (values(rows, f"{which}_cpu_ms_per_s", system=system)
                     for which in ("one_each", "all"))
        goal = ("at most", 1) if system in ours else None
        lines.append([system, cell(few), cell(many), ratio(many, few, goal),
                      "{} {}".format(*goal) if goal else ""])
    counts = (f"{rows[0][count]:,.0f} waiters" for count in ("clients", "waiters"))
    show([f"{storage}: servers' CPU ms/s", *counts, "ratio", "goal"], lines)


def entries(storage: str, results: list[Result], system: str) -> None:
    """Compares the largest number of entries with the smallest."""
    sizes = sorted(set(values(results, "entries")))
    lines = []
    for title, workload, figure in ENTRIES:
        of = [values(results, figure, system=system, workload=workload, entries=size)
              for size in sizes]
        lines.append([title, *map(cell, of), ratio(of[-1], of[0])])
    show([f"{system}, {storage}", *(f"{size:,.0f} entries" for size in sizes), "ratio"], lines)
