"""Measure what one `difato put` costs beside 250 other processes that use its key.

Two clusters run on this machine, and only one has the other processes. The command runs on each in
turn. The clusters then swap roles, because even two equal ones differ in speed.

Then the key is revoked under 250 holders of locks, to measure when their commands stop.
"""

import argparse
import os
import resource
import select
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

import difato_servers
from network import loopback
from processes import START_TIMEOUT_S, Group, run
from servers import Setup

OTHERS = 250
PAIRS = 300


class Cost(NamedTuple):
    """The seconds of one command."""

    elapsed: float
    cpu: float


def start_cluster(program: str, stack: ExitStack) -> Path:
    """Returns the folder of a client's machine, which has one key."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shared-key-")))
    cluster = stack.enter_context(difato_servers.native(program, Setup(folder, loopback(3))))
    machine = folder / "machine"
    (machine / "keys").mkdir(parents=True)
    for file in "cluster.toml", "keys/client-1.key":
        shutil.copy(Path(cluster.address, file), machine / file)
    return machine


def cpu_of_ended_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def put(program: str, machine: Path) -> Cost:
    began, cpu = time.monotonic(), cpu_of_ended_children()
    run(program, "put", "key", "value", "--dir", machine)
    return Cost(time.monotonic() - began, cpu_of_ended_children() - cpu)


def measure(program: str, crowded: Path, quiet: Path) -> list[tuple[Cost, Cost]]:
    """Returns pairs of the cost beside the other processes and the cost alone."""
    with ExitStack() as stack:
        others = Group("difato watch", crowded, stack)
        for number in range(OTHERS):
            others.start(program, "watch", f"other-{number}", "--dir", crowded)
        others.wait_until(lambda log: log.count("watching the changes") == OTHERS)
        pairs = [(put(program, crowded), put(program, quiet)) for _ in range(PAIRS)]
        others.check()
        # A killed process would leave its lane and its watch on the servers.
        others.signal(signal.SIGTERM)
        for member in others.members:
            member.wait(START_TIMEOUT_S)
        return pairs


def seconds_to_stop(program: str, machine: Path) -> float:
    """The time from a revocation until the last child of a command under a lock has ended."""
    with ExitStack() as stack:
        holders, running = Group("difato lock", machine, stack), select.poll()
        for number in range(OTHERS):
            holders.start(
                program,
                "lock",
                number,
                "--dir",
                machine,
                "--",
                "sh",
                "-c",
                "sleep 600 & echo $!; wait",
                talks=True,
            )
        for holder in holders.members:
            child = os.pidfd_open(int(holders.line(holder)))
            stack.callback(os.close, child)
            running.register(child)
        cluster_folder = machine.parent / "cluster"
        run(program, "client", "revoke", 1, "--keep-space-keys", "--dir", cluster_folder)
        began = time.monotonic()
        for _ in holders.members:
            running.unregister(running.poll()[0][0])
        return time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("difato", help="the program; use an optimised build")
    program = difato_servers.located(parser.parse_args().difato)
    if not shutil.which(program):
        parser.error(f"cannot find {program}; run `cargo build --profile dist`")
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda *_: sys.exit("interrupted; all servers are stopped"))
    with ExitStack() as stack:
        first, second = start_cluster(program, stack), start_cluster(program, stack)
        pairs = measure(program, first, second) + measure(program, second, first)
        stopped = seconds_to_stop(program, first)
    for field, name in enumerate(Cost._fields):
        alone_ms = 1000 * median(alone[field] for _, alone in pairs)
        ratio = median(beside[field] / alone[field] for beside, alone in pairs)
        print(f"{name}: {alone_ms:.1f} ms alone, {ratio:.2f} times that beside {OTHERS} others")
    print(f"{OTHERS} commands with a lease of 10 s have ended {stopped:.1f} s after the revocation")


if __name__ == "__main__":
    main()
