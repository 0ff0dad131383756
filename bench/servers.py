"""Starts and stops the clusters of etcd and ZooKeeper."""

import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from network import PROBES, Network
from processes import START_TIMEOUT_S, Group, poll, ports_by_kind, run

ZOOKEEPER_JAR = "/usr/share/java/zookeeper.jar"


class Setup(NamedTuple):
    """How a cluster runs."""

    # For the data and the log.
    folder: Path
    network: Network
    # Whether each member stays on its share of the cores.
    pin: bool = False
    # Whether a member that does not lead stops when the cluster is up.
    one_down: bool = False
    # The program of etcd.
    etcd: str = "etcd"

    @property
    def members(self) -> range:
        """The numbers of the servers."""
        return range(len(self.network.hosts))


class Cluster(NamedTuple):
    """A running cluster, as the driver needs to know it."""

    protocol: str
    address: str
    pids: list[int]
    # For TLS, the certificate of the members' authority.
    authority: str | None = None
    # Returns what the cluster itself has counted since its start.
    figures: Callable[[], dict[str, float]] = dict
    # The name and the password with which clients log in.
    user: tuple[str, str] | None = None
    # Of DifATo, returns the status of a server in the highest term.
    newest: Callable[[], dict[str, Any]] = dict
    # The addresses of all members that are up, or of all front ends.
    endpoints: tuple[str, ...] = ()


class Peer(NamedTuple):
    """A system that the driver measures."""

    start: Callable[[Setup], AbstractContextManager[Cluster]]
    # Programs or files, with the Debian packages that have them.
    needs: dict[str, str]
    # It compiles while it runs. So it is warmed up once, and stays up for all rounds.
    jit: bool = False


def share_of_cores(setup: Setup, member: int) -> str:
    """A member's cores, as with `difato bench coordination --pin`. The leader is member 0."""
    cores = sorted(os.sched_getaffinity(0))
    each = max(len(cores) // len(setup.members), 1)
    return ",".join(map(str, cores[member * each % len(cores):][:each]))


@contextmanager
def running(protocol: str, setup: Setup, commands: list[list[str]], ports: list[int],
            probe: list[str], authority: str | None = None) -> Iterator[Cluster]:
    """Runs the commands, and yields the leader when all others follow it."""
    network = setup.network
    if setup.pin:
        # Pinned from the start, Go and the JVM choose the number of their threads accordingly.
        commands = [["taskset", "--cpu-list", share_of_cores(setup, i), *commands[i]]
                    for i in setup.members]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD_")}
    with ExitStack() as stack:
        group = Group(protocol, setup.folder, stack)
        members = {}
        for i in setup.members:
            member = group.start(*network.servers[i], *commands[i], environment=environment)
            members[f"{network.hosts[i]}:{ports[i]}"] = member

        def find_leader() -> str | None:
            group.check()
            roles: list[str] = json.loads(run(*network.client, *PROBES, *probe, *members))
            if all(roles) and roles.count("leader") == 1:
                return list(members)[roles.index("leader")]
            return None

        def leader() -> str:
            return poll(find_leader) or group.fail(f"has no leader after {START_TIMEOUT_S} s")

        address = leader()
        first = list(members).index(address)
        if setup.pin:
            for i, member in enumerate(members.values()):
                cores = share_of_cores(setup, (i - first) % len(setup.members))
                run("taskset", "--all-tasks", "--pid", "--cpu-list", cores, member.pid)
        if setup.one_down:
            follower = members.pop(list(members)[first - 1])
            group.members.remove(follower)
            follower.kill()
        yield Cluster(protocol, address, [member.pid for member in members.values()], authority,
                      endpoints=tuple(members))
        if leader() != address:
            print(f"warning: {protocol} changed its leader while it was measured", file=sys.stderr)


def certify(setup: Setup) -> list[str]:
    """Makes `ca.crt`, and one certificate for all members. Returns etcd's flags for them."""
    ca, own = setup.folder / "ca", setup.folder / "member"
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
           "-nodes"]
    run(*new, "-subj", "/CN=ca", "-keyout", f"{ca}.key", "-out", f"{ca}.crt",
        "-addext", "keyUsage=critical,keyCertSign")
    names = ",".join(f"IP:{host}" for host in dict.fromkeys(setup.network.hosts))
    run(*new, "-subj", "/CN=member", "-keyout", f"{own}.key", "-out", f"{own}.crt",
        "-CA", f"{ca}.crt", "-CAkey", f"{ca}.key", "-addext", f"subjectAltName={names}",
        "-addext", "basicConstraints=critical,CA:FALSE")
    return ["--cert-file", f"{own}.crt", "--key-file", f"{own}.key",
            "--peer-cert-file", f"{own}.crt", "--peer-key-file", f"{own}.key",
            "--peer-trusted-ca-file", f"{ca}.crt", "--peer-client-cert-auth"]


def etcd(setup: Setup, tls: bool = False) -> AbstractContextManager[Cluster]:
    """Runs etcd with default settings. TLS covers both the clients' and the members' links."""
    members = setup.members
    ports = ports_by_kind(2, members)
    hosts = setup.network.hosts
    scheme = "https" if tls else "http"
    clients, peers = ([f"{scheme}://{hosts[i]}:{kind[i]}" for i in members] for kind in ports)
    flags, ca = certify(setup) if tls else [], setup.folder / "ca.crt"
    commands = [[setup.etcd, "--name", f"m{i}", "--data-dir", f"m{i}", *flags,
                 "--listen-client-urls", clients[i], "--advertise-client-urls", clients[i],
                 "--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
                 "--initial-cluster", ",".join(f"m{j}={peers[j]}" for j in members)]
                for i in members]
    if tls:
        return running("etcd", setup, commands, ports[0], ["etcd-tls", str(ca)], ca.read_text())
    return running("etcd", setup, commands, ports[0], ["etcd"])


def zookeeper(setup: Setup) -> AbstractContextManager[Cluster]:
    """Runs ZooKeeper with Debian's time-outs, without admin server and connection limit."""
    clients, quorum, election = ports_by_kind(3, setup.members)
    hosts, commands = setup.network.hosts, []
    for i in setup.members:
        data = setup.folder / f"m{i}"
        data.mkdir()
        (data / "myid").write_text(str(i + 1))
        (data / "zoo.cfg").write_text("\n".join([
            "tickTime=2000", "initLimit=10", "syncLimit=5", f"dataDir=./m{i}",
            f"clientPortAddress={hosts[i]}", f"clientPort={clients[i]}",
            "maxClientCnxns=0", "admin.enableServer=false",
            *(f"server.{j + 1}={hosts[j]}:{quorum[j]}:{election[j]}" for j in setup.members)]))
        commands.append(["java", "-XX:-UsePerfData",
                         "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
                         "-cp", f"{ZOOKEEPER_JAR}:/usr/share/java/slf4j-simple.jar",
                         "org.apache.zookeeper.server.quorum.QuorumPeerMain", f"./m{i}/zoo.cfg"])
    return running("zookeeper", setup, commands, clients, ["zookeeper"])


PEERS = {
    "etcd": Peer(etcd, {}),
    "etcd-tls": Peer(partial(etcd, tls=True), {"openssl": "openssl"}),
    "zookeeper": Peer(zookeeper, {"java": "zookeeper", ZOOKEEPER_JAR: "zookeeper"}, jit=True),
}
