"""Slows down the disks and links of a running cluster, within its network namespaces."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import slow_syncs
from crowds.rows import Row
from network import CLIENT, Network
from processes import run
from servers import Cluster, Setup

NFT = "/usr/sbin/nft"
TC = "/sbin/tc"


def drop_open_connections(network: Network) -> None:
    """Both ends drop what arrives on the connections from the client's machine to the servers."""
    listed = run(
        *network.client,
        "ss",
        "--tcp",
        "--numeric",
        "--no-header",
        "state",
        "established",
        "src",
        CLIENT,
    )
    ports = ",".join({line.split()[2].rpartition(":")[2] for line in listed.splitlines()})

    def drop(machine: list[str], packets: str) -> None:
        run(
            *machine,
            NFT,
            "add table ip wall;",
            "add chain ip wall arriving { type filter hook input priority 0; };",
            f"add rule ip wall arriving {packets} {{ {ports} }} drop",
        )

    drop(network.client, f"ip daddr {CLIENT} tcp dport")
    for server in network.servers:
        drop(server, f"ip saddr {CLIENT} tcp sport")


def leader(network: Network, cluster: Cluster) -> int:
    """The number of the sequencer, or of the member of etcd that the programs talk to."""
    if status := cluster.newest():
        return int(status["sequencer"])
    return network.hosts.index(cluster.address.partition(":")[0])


@contextmanager
def applied(row: Row, setup: Setup, cluster: Cluster) -> Iterator[None]:
    """The row's fault lasts for the block. Dropped connections stay dropped."""
    with ExitStack() as stack:
        if row.sync_ms:
            stack.enter_context(slow_syncs.applied(setup))
        if row.firewall:
            drop_open_connections(setup.network)
        if row.slow_follower:
            # In DifATo, the server after the sequencer sends the long replies.
            servers = setup.network.servers
            follower = servers[(leader(setup.network, cluster) + 1) % len(servers)]
            # The burst has room for one packet of the network's MTU.
            run(
                *follower,
                TC,
                "qdisc",
                "add",
                "dev",
                "eth0",
                "root",
                "tbf",
                "rate",
                "2mbit",
                "burst",
                "66kb",
                "latency",
                "1s",
            )
            stack.callback(run, *follower, TC, "qdisc", "delete", "dev", "eth0", "root")
        yield
