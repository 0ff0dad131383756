"""Starts and stops the clusters that `bench/driver` measures: three members on loopback."""

import json
import os
import select
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple

from processes import START_TIMEOUT_S, run

HOST = "127.0.0.1"
MEMBERS = range(3)
ZOOKEEPER_JAR = "/usr/share/java/zookeeper.jar"


class Cluster(NamedTuple):
    """A running cluster, as the driver needs to know it."""

    protocol: str
    address: str
    pids: list[int]


class Peer(NamedTuple):
    """A system that the driver measures."""

    # Takes a folder for the data, and whether to pin each member to its share of the cores.
    start: Callable[[Path, bool], AbstractContextManager[Cluster]]
    # Programs or files, with the Debian packages that have them.
    needs: dict[str, str]
    # It compiles while it runs. So it is warmed up once, and stays up for all rounds.
    jit: bool = False


def free_ports(kinds: int, members: range = MEMBERS) -> list[list[int]]:
    """Returns, for each kind, a loopback port for each member that is free now."""
    with ExitStack() as stack:
        return [[stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1]
                 for _ in members] for _ in range(kinds)]


def share_of_cores(member: int) -> str:
    """The cores of a member, by the rule of `difato bench coordination --pin`. The leader is member 0."""
    cores = sorted(os.sched_getaffinity(0))
    each = max(len(cores) // len(MEMBERS), 1)
    return ",".join(map(str, cores[member * each % len(cores):][:each]))


@contextmanager
def running(protocol: str, folder: Path, commands: list[list[str]], ports: list[int],
            role: Callable[[int], str], pin: bool) -> Iterator[Cluster]:
    """Runs the commands, and yields the leader when all others follow it."""
    if pin:
        # Pinned from the start, Go and the JVM choose the number of their threads accordingly.
        commands = [["taskset", "--cpu-list", share_of_cores(i), *commands[i]] for i in MEMBERS]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD_")}
    with ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("w"))
        members = []
        for command in commands:
            members.append(stack.enter_context(subprocess.Popen(
                command, stdout=log, stderr=log, cwd=folder, env=environment)))
            stack.callback(members[-1].kill)

        def check(holds: bool, problem: str) -> None:
            if not holds:
                sys.exit(f"{protocol} {problem}:\n{(folder / 'log').read_text()[-2000:]}")

        def leader() -> int:
            deadline = time.monotonic() + START_TIMEOUT_S
            while True:
                check(all(member.poll() is None for member in members), "has lost a member")
                roles = [role(port) for port in ports]
                if all(roles) and roles.count("leader") == 1:
                    return ports[roles.index("leader")]
                check(time.monotonic() < deadline, f"has no leader after {START_TIMEOUT_S} s")
                time.sleep(0.1)

        port = leader()
        if pin:
            for i, member in enumerate(members):
                cores = share_of_cores((i - ports.index(port)) % len(MEMBERS))
                run("taskset", "--all-tasks", "--pid", "--cpu-list", cores, member.pid)
        yield Cluster(protocol, f"{HOST}:{port}", [member.pid for member in members])
        if leader() != port:
            print(f"warning: {protocol} changed its leader while it was measured", file=sys.stderr)


def etcd_role(port: int) -> str:
    """Returns `leader`, `follower`, or nothing while the member starts."""
    connection = HTTPConnection(HOST, port, timeout=5)
    try:
        connection.request("POST", "/v3/maintenance/status", "{}")
        status = json.load(connection.getresponse())
        return "leader" if status["leader"] == status["header"]["member_id"] else "follower"
    except (OSError, HTTPException, ValueError, KeyError):
        return ""
    finally:
        connection.close()


def etcd(folder: Path, pin: bool) -> AbstractContextManager[Cluster]:
    """Runs etcd with default settings."""
    ports = free_ports(2)
    clients, peers = ([f"http://{HOST}:{port}" for port in kind] for kind in ports)
    commands = [["etcd", "--name", f"m{i}", "--data-dir", f"m{i}",
                 "--listen-client-urls", clients[i], "--advertise-client-urls", clients[i],
                 "--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
                 "--initial-cluster", ",".join(f"m{j}={peers[j]}" for j in MEMBERS)]
                for i in MEMBERS]
    return running("etcd", folder, commands, ports[0], etcd_role, pin)


def zookeeper_role(port: int) -> str:
    """Returns `leader`, `follower`, or nothing while the member starts."""
    try:
        with socket.create_connection((HOST, port), timeout=1) as connection:
            connection.sendall(b"srvr")
            return connection.makefile().read().partition("Mode: ")[2].partition("\n")[0]
    except OSError:
        return ""


def zookeeper(folder: Path, pin: bool) -> AbstractContextManager[Cluster]:
    """Runs ZooKeeper with Debian's time-outs, without admin server and connection limit."""
    clients, quorum, election = free_ports(3)
    commands = []
    for i in MEMBERS:
        data = folder / f"m{i}"
        data.mkdir()
        (data / "myid").write_text(str(i + 1))
        (data / "zoo.cfg").write_text("\n".join([
            "tickTime=2000", "initLimit=10", "syncLimit=5", f"dataDir=./m{i}",
            f"clientPortAddress={HOST}", f"clientPort={clients[i]}",
            "maxClientCnxns=0", "admin.enableServer=false",
            *(f"server.{j + 1}={HOST}:{quorum[j]}:{election[j]}" for j in MEMBERS)]))
        commands.append(["java", "-XX:-UsePerfData",
                         "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
                         "-cp", f"{ZOOKEEPER_JAR}:/usr/share/java/slf4j-simple.jar",
                         "org.apache.zookeeper.server.quorum.QuorumPeerMain", f"./m{i}/zoo.cfg"])
    return running("zookeeper", folder, commands, clients, zookeeper_role, pin)


@contextmanager
def front_end(program: str, folder: Path) -> Iterator[Cluster]:
    """Runs a coordination cluster, and `difato etcd` before it."""
    cluster = str(folder / "cluster")
    subprocess.run([program, "cluster", "init", cluster, "--application", "coordination"],
                   check=True, stdout=subprocess.DEVNULL, timeout=START_TIMEOUT_S)
    with ExitStack() as stack:
        log = stack.enter_context((folder / "log").open("w"))

        def start(*words: str) -> tuple[int, str]:
            """Returns the process id, and the line that the command prints when it is ready."""
            process = stack.enter_context(subprocess.Popen(
                [program, *words], stdout=subprocess.PIPE, stderr=log, text=True))
            stack.callback(process.terminate)
            assert process.stdout
            ready = select.select([process.stdout], [], [], START_TIMEOUT_S)[0]
            if not (line := process.stdout.readline() if ready else ""):
                sys.exit(f"difato {words[0]} did not start:\n{(folder / 'log').read_text()}")
            return process.pid, line

        supervisor, _ = start("cluster", "up", cluster)
        front, line = start("etcd", "--dir", cluster, "--listen", f"{HOST}:0")
        lists = Path(f"/proc/{supervisor}/task").glob("*/children")
        servers = [int(pid) for children in lists for pid in children.read_text().split()]
        yield Cluster("etcd", line.split()[-1].removeprefix("http://"), [front, *servers])


PEERS = {
    "etcd": Peer(etcd, {"etcd": "etcd-server"}),
    "zookeeper": Peer(zookeeper, {"java": "zookeeper", ZOOKEEPER_JAR: "zookeeper"}, jit=True),
}
