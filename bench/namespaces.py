"""A private network of nodes, with or without delay. Each has its own `/run` and `/dev/shm`.

Nothing here touches the machine's network or mounts. The namespaces have no names, so the kernel
removes them with their last process.
"""

import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from processes import START_TIMEOUT_S, Group, run

IP = "/sbin/ip"
NEEDS = {"unshare": "util-linux", "nsenter": "util-linux", "mount": "mount", IP: "iproute2"}
# The largest that a veth device takes. The other systems use loopback, which has 65536.
MTU = 65535
# The largest that a TAP device takes.
CABLE_MTU = 65521
# Root needs no user namespace, and in one it could not enlarge socket buffers.
ROOT = os.geteuid() == 0
UNSHARE = ["unshare", *([] if ROOT else ["--user", "--map-root-user"]), "--net", "--mount"]
DELAY = [sys.executable, str(Path(__file__).resolve().with_name("delay.py"))]
# Keeps its namespaces until its stdin closes.
HOLD = ["sh", "-ec", "mount -n -t tmpfs none /run; mount -n -t tmpfs none /dev/shm; echo; exec cat"]


class Node(NamedTuple):
    """The namespaces that a process holds."""

    pid: int

    def enter(self, mounts: bool = True) -> list[str]:
        """The words that run a command in this node. Without its mounts, it sees our files."""
        user = [] if ROOT else ["--user", "--preserve-credentials"]
        return ["nsenter", f"--target={self.pid}", *user, "--net", *["--mount"] * mounts]

    def outside(self, path: str) -> Path:
        """Where we see a file of this node."""
        return Path(f"/proc/{self.pid}/root{path}")


def refusal(delay: bool = False) -> str:
    """Why this user cannot set up such a network, or nothing."""
    script = f"mount -n -t tmpfs none /run; {IP} link add type bridge; {IP} link add type veth"
    script += f"; {IP} tuntap add mode tun" * delay
    done = subprocess.run(
        [*UNSHARE, "sh", "-ec", script], capture_output=True, text=True, timeout=START_TIMEOUT_S
    )
    return (done.stderr.strip().partition("\n")[0] or "unshare failed") if done.returncode else ""


def plug_in_far_away(group: Group, switch: Node, node: Node, delay_ms: float) -> None:
    """Joins the node to the switch's bridge with a cable that delays each packet."""
    group.line(group.start(*switch.enter(mounts=False), *DELAY, delay_ms, talks=True))
    run(*switch.enter(), IP, "link", "set", "near", "up", "mtu", CABLE_MTU, "master", "switch")
    run(*switch.enter(), IP, "link", "set", "far", "mtu", CABLE_MTU, "netns", node.pid)
    run(*node.enter(), IP, "link", "set", "far", "name", "eth0")


def network(
    group: Group, addresses: list[str], delay_ms: float = 0, last_delay_ms: float = 0
) -> list[Node]:
    """Makes a node for each address of one /24 network. A packet takes `delay_ms` to another.

    Without that delay, `last_delay_ms` is the time between the last node and the others.
    """

    def hold(*unshare: str) -> Node:
        process = group.start(*unshare, *HOLD, talks=True)
        # Before this line, the process may still be in the machine's namespaces.
        group.line(process)
        return Node(process.pid)

    switch, nodes = hold(*UNSHARE), []
    if delay_ms:
        group.line(
            group.start(*switch.enter(mounts=False), *DELAY, delay_ms, *addresses, talks=True)
        )
    else:
        run(*switch.enter(), IP, "link", "add", "switch", "up", "type", "bridge")
    for number, address in enumerate(addresses):
        node, port = hold(*switch.enter(), "unshare", "--net", "--mount"), f"port{number}"
        if delay_ms:
            run(*switch.enter(), IP, "link", "set", port, "mtu", MTU, "netns", node.pid)
            run(*node.enter(), IP, "link", "set", port, "name", "eth0")
        elif last_delay_ms and address == addresses[-1]:
            plug_in_far_away(group, switch, node, last_delay_ms)
        else:
            run(
                *switch.enter(),
                IP,
                "link",
                "add",
                port,
                "up",
                "mtu",
                MTU,
                "master",
                "switch",
                "type",
                "veth",
                "peer",
                "eth0",
                "mtu",
                MTU,
                "netns",
                node.pid,
            )
        run(*node.enter(), IP, "address", "add", f"{address}/24", "dev", "eth0")
        for device in "lo", "eth0":
            run(*node.enter(), IP, "link", "set", device, "up")
        nodes.append(node)
    return nodes
