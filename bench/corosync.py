"""Starts and stops three Corosync nodes in a private network, each with a member of one group."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import namespaces
from plain import SOURCES, Client
from processes import Group, run

PROGRAM = "/usr/sbin/corosync"
NEEDS = {
    PROGRAM: "corosync",
    "/usr/include/corosync/cpg.h": "libcpg-dev",
    "cc": "gcc",
    **namespaces.NEEDS,
}
ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
# The protocol has Debian's settings, which means knet. Corosync gets no higher priority than the
# other systems, and leaves the machine's cgroups, watchdog and syslog alone.
SETTINGS = {
    "system": [
        "state_dir: /run",
        "sched_rr: no",
        "move_to_root_cgroup: no",
        "allow_knet_handle_fallback: yes",
    ],
    "resources": ["watchdog_device: off"],
    "logging": ["to_stderr: yes", "to_syslog: no", "to_logfile: no"],
    "quorum": ["provider: corosync_votequorum"],
}
# The settings of each system.
SYSTEMS = {
    "corosync": ["crypto_cipher: none", "crypto_hash: none"],
    "corosync-encrypted": ["crypto_cipher: aes256", "crypto_hash: sha256", "keyfile: /run/authkey"],
}
KEY_BYTES = 256


def section(name: str, lines: list[str]) -> str:
    """A section of `corosync.conf`."""
    return "\n".join([name + " {", *lines, "}\n"])


def ready(log: str) -> bool:
    """Whether all nodes are in one ring, and have found the MTU of each link."""
    nodes = len(ADDRESSES)
    return log.count(f"Members[{nodes}]") >= nodes and log.count("PMTUD link change") >= nodes * (
        nodes - 1
    )


@contextmanager
def start(system: str, folder: Path) -> Iterator[Client]:
    """Yields the member on the first node. The other two only receive."""
    run("cc", "-O2", "-o", folder / "cpg", SOURCES / "cpg.c", "-lcpg")
    listed = [
        section("node", [f"nodeid: {number}", f"ring0_addr: {address}"])
        for number, address in enumerate(ADDRESSES, 1)
    ]
    totem = ["version: 2", "cluster_name: peers", *SYSTEMS[system]]
    sections = {"totem": totem, **SETTINGS, "nodelist": listed}
    config, key = "".join(section(*each) for each in sections.items()), os.urandom(KEY_BYTES)
    with ExitStack() as stack:
        group = Group(system, folder, stack)
        nodes = namespaces.network(group, ADDRESSES)
        for node in nodes:
            shutil.copy(folder / "cpg", node.outside("/run/cpg"))
            node.outside("/run/corosync.conf").write_text(config)
            node.outside("/run/authkey").write_bytes(key)
            group.start(*node.enter(), PROGRAM, "-f", "-c", "/run/corosync.conf")
        group.wait_until(ready)
        for node in nodes[1:]:
            group.start(*node.enter(), "/run/cpg", "receive", len(nodes))
        yield Client(group, *nodes[0].enter(), "/run/cpg", "send", len(nodes))
