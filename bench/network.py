"""Where the servers and their client run: on loopback, or each in a network namespace."""

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

import namespaces
from processes import Group

LOCALHOST = "127.0.0.1"
CLIENT = "10.0.0.100"
PROBES = [sys.executable, str(Path(__file__).resolve().with_name("probes.py"))]


class Network(NamedTuple):
    """The machines of one cluster."""

    # Each server's address.
    hosts: list[str]
    # The words that run a command on each server's machine, and on the client's.
    servers: list[list[str]]
    client: list[str] = []
    # The processes that hold the namespaces and delay the packets.
    group: Group | None = None

    @contextmanager
    def timed(self) -> Iterator[dict[str, float]]:
        """Measures the round trip during the block. The yielded figures are there afterwards."""
        figures: dict[str, float] = {}
        if not self.group:
            yield figures
            return
        with ExitStack() as stack:
            group = Group("the network's probe", self.group.folder, stack)
            probe = group.start(*self.client, *PROBES, "round-trips", *self.hosts, talks=True)
            group.line(probe)
            yield figures
            self.group.check()
            assert probe.stdin
            probe.stdin.close()
            times = json.loads(group.line(probe))
        figures |= {"round_trip_us": median(times), "round_trip_max_us": max(times)}


def loopback(count: int) -> Network:
    """The network of that many servers on this machine."""
    return Network([LOCALHOST] * count, [[]] * count)


@contextmanager
def start(
    folder: Path, round_trip_ms: int | None, count: int = 3, distant_ms: int = 0
) -> Iterator[Network]:
    """Yields a network with this round trip between any two machines, or without one loopback.

    If that is 0, `distant_ms` is the round trip between the client's machine and the servers.
    """
    if round_trip_ms is None:
        yield loopback(count)
        return
    (folder / "network").mkdir()
    with ExitStack() as stack:
        group = Group("the network", folder / "network", stack)
        hosts = [f"10.0.0.{number + 1}" for number in range(count)]
        nodes = namespaces.network(group, [*hosts, CLIENT], round_trip_ms / 2, distant_ms / 2)
        *servers, client = (node.enter(mounts=False) for node in nodes)
        yield Network(hosts, servers, client, group)
