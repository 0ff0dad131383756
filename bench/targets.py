"""`bench/peers --targets`: `difato etcd` beside etcd, with watches, slow syncs and a server down.

Each row has its own clusters, so that no watch and no history of another row slows it down.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import difato_servers
import jobs
import network
import servers
import slow_syncs
import tables
from processes import scratch
from servers import Setup
from tables import Result

ETCD = "etcd"
ROUNDS = 7
TIME_MS = 400


class Row(NamedTuple):
    """A workload of the driver in a situation."""

    title: str
    workload: str
    # The highest ratio to etcd's figure, or to our own in the row `base`.
    target: float | None = None
    base: str = ""
    figure: str = "p50_us"
    value_bytes: int = 100
    # At how many front ends, or members of etcd, an unused key is watched.
    watches: int = 0
    sync_ms: int = 0
    servers: int = 3
    one_down: bool = False
    encrypted: bool = True


ROWS = {
    "write": Row("write", "write", 1.0),
    "watched": Row("write beside three watches", "write", 1.05, watches=3),
    "event": Row("write to its watcher", "watch", 1.1),
    "fan-out": Row("64 writers and 100 watchers", "fan-out", 1.0, figure="interval_us"),
    "slow-write": Row("write, syncs of 5 ms", "write", 1.1, sync_ms=5),
    "slow-pair": Row("write and then read, syncs of 5 ms", "write-get", 1.1, sync_ms=5),
    "slow-write-down": Row(
        "write, one server down, syncs of 5 ms", "write", 1.15, one_down=True, sync_ms=5
    ),
    "slow-watched": Row(
        "write beside three watches, syncs of 5 ms",
        "write",
        1.1,
        base="slow-write",
        watches=3,
        sync_ms=5,
    ),
    "slow-five": Row("write, five servers, syncs of 5 ms", "write", 1.15, sync_ms=5, servers=5),
    "slow-writers": Row(
        "write, 64 outstanding, five servers, syncs of 5 ms", "write-64", sync_ms=5, servers=5
    ),
    "slow-event": Row(
        "write of 5 KB to its watcher, syncs of 5 ms", "watch", 1.25, value_bytes=5000, sync_ms=5
    ),
    "list": Row("list of 1,000 values of 1 KiB", "list", 1.7, value_bytes=1024),
    "down": Row("read, one server down, plain space", "get", 1.0, one_down=True, encrypted=False),
    "slow-down": Row("read, one server down, syncs of 5 ms", "get", 1.0, one_down=True, sync_ms=5),
    "processor": Row(
        "processor time of a write, 64 outstanding", "write-64", 0.55, figure="all_cpu_us"
    ),
    "plain-workers": Row(
        "40 workers compare one value, plain space",
        "compare-40",
        figure="interval_us",
        encrypted=False,
    ),
    "workers": Row(
        "40 workers compare one value",
        "compare-40",
        3.0,
        base="plain-workers",
        figure="interval_us",
    ),
}


class Options(NamedTuple):
    """What all rows have in common."""

    # The program of each system. All but `ETCD` are builds of DifATo.
    programs: dict[str, str]
    driver: str
    # For the clusters and the build of `slow_syncs.c`.
    folder: Path
    rounds: int
    time_ms: int


@contextmanager
def started(options: Options, row: Row, system: str) -> Iterator[Callable[[], Result]]:
    """Runs a cluster, and yields the function that measures one round on it."""
    program = difato_servers.located(options.programs[system])
    with scratch(options.folder) as folder:
        setup = Setup(folder, network.loopback(row.servers), one_down=row.one_down)
        setup = slow_syncs.prepare(setup, options.folder, row.sync_ms)
        if system == ETCD:
            start = servers.etcd(setup._replace(etcd=program))
        else:
            start = difato_servers.front_end(
                program, setup, row.encrypted, count=max(row.watches, 1)
            )

        def measure_round() -> Result:
            [result] = jobs.measure(
                options.driver,
                setup,
                cluster,
                workloads=[row.workload],
                time_ms=options.time_ms,
                value_bytes=row.value_bytes,
                watch_at=cluster.endpoints[: row.watches],
            )
            return result | {
                "all_cpu_us": result["servers_cpu_us"] + result["client_cpu_us"],
                "interval_us": 1e6 / result["per_s"],
            }

        with start as cluster, slow_syncs.applied(setup):
            yield measure_round
            cluster.figures()  # It fails if a server was lost.


def groups(names: list[str]) -> list[list[str]]:
    """The rows that run together. A row takes turns with its base, also if that was not named."""
    bases = [ROWS[name].base for name in names]
    return [
        [ROWS[name].base, name] if ROWS[name].base else [name]
        for name in names
        if name not in bases
    ]


def measure(options: Options, names: list[str]) -> Iterator[list[Result]]:
    """Yields the results of all rounds of each group."""
    slow_syncs.build(options.folder)
    for group in groups(names):
        with ExitStack() as stack:
            sides = [
                (name, system, stack.enter_context(started(options, ROWS[name], system)))
                for name in group
                for system in options.programs
            ]
            results = [
                measure_round() | {"workload": name, "system": system, "round": number + 1}
                for number in range(options.rounds)
                for name, system, measure_round in sides[:: -1 if number % 2 else 1]
            ]
        yield results


def comparison(
    results: list[Result],
    name: str,
    figure: str,
    systems: list[str],
    goal: tables.Goal | None = None,
) -> list[str]:
    """The cells with each system's figure, and with the ratios of `pairs`."""
    of = {each: tables.values(results, figure, workload=name, system=each) for each in systems}
    return [
        *map(tables.cell, of.values()),
        *(
            tables.ratio(of[each], of[base], goal if base == ETCD else None)
            for each, base in pairs(systems)
        ),
    ]


def pairs(systems: list[str]) -> list[tuple[str, str]]:
    """Compares each build with etcd, and later builds with the first."""
    return tables.pairs(systems, [system for system in systems if system != ETCD])


def show(results: list[Result], systems: list[str]) -> None:
    """Prints the ratios to etcd, the ratios to our own rows, and the servers' processor time."""
    beside_etcd = []
    beside_base = []
    processor = []
    for name in dict.fromkeys(result["workload"] for result in results):
        row = ROWS[name]
        goal = ("at most", row.target) if row.target else None
        target = f"at most {row.target}" if goal else "none"
        cells = comparison(results, name, row.figure, systems, None if row.base else goal)
        beside_etcd.append([row.title, *cells, "see below" if row.base else target])
        processor.append([name, *comparison(results, name, "servers_cpu_us", systems)])
        if row.base:
            cells = [
                tables.ratio(
                    tables.values(results, row.figure, workload=name, system=each),
                    tables.values(results, row.figure, workload=row.base, system=each),
                    None if each == ETCD else goal,
                )
                for each in systems
            ]
            beside_base.append([f"{row.title} / {ROWS[row.base].title}", *cells, target])
    columns = [*systems, *map(" / ".join, pairs(systems))]
    tables.show(["us", *columns, "target"], beside_etcd)
    tables.show(["ratio within each system", *systems, "target"], beside_base)
    tables.show(["servers' CPU us for each operation", *columns], processor)
