"""The row `slow-ledger` of `bench/peers --targets`: a user's program beside our own service.

The example `ledger` and the coordination service each get a cluster, as an operator would make it.
`difato bench ledger` then writes to both in alternating rounds.
"""

import json
from contextlib import ExitStack
from pathlib import Path

import difato_servers
import network
import slow_syncs
import tables
from processes import run, scratch
from servers import Setup
from tables import Result

ROW = "slow-ledger"
SYNC_MS = 5
# The highest ratio of the ledger's time to the library's.
TARGET = 1.1
SIDES = ["ledger", "library"]


def example(program: str) -> str:
    """Where cargo puts the ledger when it builds this `difato`."""
    return str(Path(difato_servers.located(program)).with_name("examples") / "ledger")


def measure(program: str, parent: Path, rounds: int, time_ms: int) -> list[Result]:
    """Returns the results of all rounds. Its clusters and its tool go into `parent`."""
    slow_syncs.build(parent)
    with ExitStack() as stack:
        clusters = []
        for guest in example(program), None:
            setup = Setup(stack.enter_context(scratch(parent)), network.loopback(3))
            setup = slow_syncs.prepare(setup, parent, SYNC_MS)
            # The ledger encrypts nothing, so encryption must not slow down the other side.
            clusters.append(stack.enter_context(difato_servers.native(program, setup, guest=guest)))
            stack.enter_context(slow_syncs.applied(setup))
        folders = [cluster.address for cluster in clusters]
        flags = ["--rounds", rounds, "--time-ms", time_ms, "--json"]
        reports = json.loads(run(program, "bench", "ledger", *folders, *flags))
        for cluster in clusters:
            cluster.figures()  # It fails if a server was lost.
    return [
        report | {"workload": ROW, "system": report["workload"], "round": turn // len(SIDES) + 1}
        for turn, report in enumerate(reports)
    ]


def show(results: list[Result]) -> None:
    """Prints the row, if it was measured."""
    ours, base = (tables.values(results, "p50_us", workload=ROW, system=side) for side in SIDES)
    if ours:
        ratio = tables.ratio(ours, base, ("at most", TARGET))
        cells = [tables.cell(ours), tables.cell(base), ratio]
        line = [f"write, syncs of {SYNC_MS} ms", *cells, f"at most {TARGET}"]
        tables.show(["us", *SIDES, " / ".join(SIDES), "target"], [line])
