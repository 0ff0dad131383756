"""Delays each sync of the servers of any system, with `slow_syncs.c`."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from processes import run
from servers import Setup

NEEDS = {"gcc": "gcc"}
PROGRAM = "slow_syncs"
# Syncs are slow while the cluster's folder has this file.
SWITCH = "slow"


def build(tools: Path) -> None:
    """Builds the program into a folder."""
    run("gcc", "-O2", "-Wall", "-pthread", "-o", tools / PROGRAM, Path(__file__).with_suffix(".c"))


def prepare(setup: Setup, tools: Path, sync_ms: int) -> Setup:
    """Lets each server run under the program, unless there is no delay."""
    if not sync_ms:
        return setup
    words = [str(tools / PROGRAM), str(setup.folder / SWITCH), str(sync_ms)]
    servers = [[*enter, *words] for enter in setup.network.servers]
    return setup._replace(network=setup.network._replace(servers=servers))


@contextmanager
def applied(setup: Setup) -> Iterator[None]:
    """The syncs of prepared servers are slow during the block."""
    (setup.folder / SWITCH).touch()
    try:
        yield
    finally:
        (setup.folder / SWITCH).unlink()
