"""Starts and stops a coordination cluster of DifATo, and `difato etcd` before it."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from network import LOCALHOST
from processes import START_TIMEOUT_S, Group, poll, run, stop
from servers import Cluster, Setup

# The name and the password of a user who is not root.
USER = ("bench", "only on loopback")


def located(program: str) -> str:
    """The program's full path, because the processes of a group run in another folder."""
    return str(Path(shutil.which(program) or program).absolute())


def plain_flags(program: str) -> list[str]:
    """What `cluster init` needs for plain spaces. Up to release 0.7.0, that is no flag."""
    return ["--plain"] if "--plain" in run(program, "cluster", "init", "--help") else []


def children(pid: int) -> list[int]:
    """The processes that a process has started."""
    found: list[int] = []
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(OSError):  # The thread has ended.
            found += map(int, (thread / "children").read_text().split())
    return found


@contextmanager
def native(
    program: str,
    setup: Setup,
    quick: bool = False,
    encrypted: bool = False,
    guest: str | None = None,
    application: str = "coordination",
) -> Iterator[Cluster]:
    """Runs the servers with default settings, or in the quick mode. The address is the folder.

    With a `guest`, the cluster names that program, in place of the built-in `application`.
    """
    folder, network = setup.folder / "cluster", setup.network
    program = located(program)
    machines = ["--machines", ",".join(network.hosts)] if network.group else []
    count = len(setup.members)
    run(
        program,
        "cluster",
        "init",
        folder,
        *(["--guest", guest] if guest else ["--application", application]),
        "--durability",
        "disk",
        *machines,
        "--f",
        count // 2,
        *(["--encrypted"] if encrypted else plain_flags(program)),
    )
    if quick:
        settings = folder / "server.toml"
        settings.write_text(settings.read_text().replace("sync_first = true", "sync_first = false"))

    def status() -> list[dict[str, Any]]:
        """The servers that are up."""
        done = subprocess.run(
            [*network.client, program, "status", "--dir", folder, "--json"],
            capture_output=True,
            text=True,
            timeout=START_TIMEOUT_S,
        )
        return [server for server in json.loads(done.stdout or "[]") if server["up"]]

    def newest() -> dict[str, Any]:
        up = poll(status) or group.fail("has no server up")
        return max(up, key=lambda server: server["term"])

    def figures() -> dict[str, float]:
        if len(up := status()) != count - setup.one_down:
            group.fail(f"has {len(up)} servers up after the measurement")
        return {"sequencer_changes": max(server["term"] for server in up)}

    with ExitStack() as stack:
        group, servers = Group("difato", setup.folder, stack), []
        for i in setup.members:
            servers.append(
                group.start(
                    *network.servers[i], program, "server", "run", "--dir", folder, "--id", i
                )
            )
            # It stops its host agent and its guest before the group kills it.
            stack.callback(stop, servers[-1])
        group.wait_until(
            lambda log: (
                log.count("its guest runs in the sandbox") >= count and len(status()) == count
            )
        )
        if setup.one_down:
            follower = servers.pop((status()[0]["sequencer"] - 1) % count)
            stop(follower)
        pids = [pid for server in servers for pid in children(server.pid)]
        yield Cluster("difato", str(folder), pids, figures=figures, newest=newest)


def add_user(setup: Setup, address: str) -> None:
    """Switches authentication on, and lets `USER` use the keys of the workloads."""
    name, password = USER
    for words in (
        ["user", "add", f"root:{password}"],
        ["user", "add", f"{name}:{password}"],
        ["role", "add", name],
        ["user", "grant-role", name, name],
        ["role", "grant-permission", name, "readwrite", "/", "--prefix"],
        ["auth", "enable"],
    ):
        run(*setup.network.client, "etcdctl", "--endpoints", address, *words)


@contextmanager
def etcd_api(program: str, setup: Setup, cluster: Cluster, *flags: str) -> Iterator[Cluster]:
    """Runs `difato etcd` on the client's machine. Its process becomes the cluster's first."""
    with ExitStack() as stack:
        group = Group("difato etcd", setup.folder, stack)
        front = group.start(
            *setup.network.client,
            located(program),
            "etcd",
            *flags,
            "--dir",
            cluster.address,
            "--listen",
            f"{LOCALHOST}:0",
            talks=True,
        )
        address = group.line(front).split()[-1].removeprefix("http://")
        yield cluster._replace(protocol="etcd", address=address, pids=[front.pid, *cluster.pids])


@contextmanager
def front_end(
    program: str, setup: Setup, encrypted: bool, users: bool = False, count: int = 1
) -> Iterator[Cluster]:
    """Runs the servers, and `count` times `difato etcd` before them. Clients use the first."""
    with native(program, setup, encrypted=encrypted) as servers, ExitStack() as stack:
        fronts = [stack.enter_context(etcd_api(program, setup, servers)) for _ in range(count)]
        cluster = fronts[0]._replace(
            pids=[front.pids[0] for front in fronts] + servers.pids,
            endpoints=tuple(front.address for front in fronts),
        )
        if users:
            add_user(setup, cluster.address)
        yield cluster._replace(user=USER if users else None)
