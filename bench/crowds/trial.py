"""Measures one row on a new cluster of one system."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import costs
import difato_servers
import network
import servers
import slow_syncs
from crowds import faults
from crowds.rows import Row
from namespaces import IP
from processes import Group, run, stop
from servers import Cluster, Setup
from tables import FRONT_END, Result

BUDGET_METRIC = "difato_etcd_memory_budget_bytes"
# How much longer than its limit a phase may take. It covers two deadlines of small calls.
GRACE_S = 45


class Options(NamedTuple):
    """What all trials have in common."""

    difato: str
    etcd: str
    # The folder with the builds of `load` and `slow_syncs`.
    tools: Path
    # The time that a crowd has to prepare, and then to work.
    limit_s: int
    # The front end's `--memory-budget`. If it is empty, the row chooses.
    memory_budget: str


class Load:
    """A process of the Go program, which goes through its phases when it is told to."""

    def __init__(self, group: Group, command: list[object], timeout_s: float) -> None:
        self.group = group
        self.timeout_s = timeout_s
        self.process = group.start(*command, talks=True)

    def begin_phase(self) -> None:
        assert self.process.stdin
        self.process.stdin.write(b"\n")

    def await_phase(self) -> str:
        return self.group.line(self.process, self.timeout_s)

    def add_figures(self, result: Result) -> None:
        """Waits for the last phase."""
        figures = json.loads(self.await_phase())
        result["calls"] |= figures["calls"]
        result["leases"] += figures["leases"]
        result["lost_leases"] += figures["lost_leases"]


class Trial:
    """It fills in the result as it goes, so that a failure keeps the earlier figures."""

    def __init__(
        self, options: Options, row: Row, result: Result, folder: Path, stack: ExitStack
    ) -> None:
        self.options = options
        self.row = row
        self.result = result
        self.stack = stack
        self.ours = result["system"] == FRONT_END
        net = stack.enter_context(network.start(folder, 0, distant_ms=row.distant_ms))
        self.near_machine = net.servers[0]
        setup = Setup(folder, net, one_down=row.one_down, etcd=options.etcd)
        self.setup = slow_syncs.prepare(setup, options.tools, row.sync_ms)
        self.cluster = self.start_difato() if self.ours else self.start_etcd()
        stack.callback(self.note_memory)
        self.group = Group("the load", folder, stack)

    def start_etcd(self) -> Cluster:
        cluster = self.stack.enter_context(servers.etcd(self.setup))
        if self.row.users:
            difato_servers.add_user(self.setup, cluster.address)
            # At the end, the members are asked for their roles without a user.
            self.stack.callback(
                run,
                *self.setup.network.client,
                "etcdctl",
                "auth",
                "disable",
                "--endpoints",
                cluster.address,
                "--user",
                f"root:{difato_servers.USER[1]}",
            )
        return cluster

    def start_difato(self) -> Cluster:
        program = self.options.difato
        native = self.stack.enter_context(
            difato_servers.native(program, self.setup, encrypted=True)
        )
        self.native = native
        if self.row.users:
            # The measured front end is another one, which has seen no password.
            with difato_servers.etcd_api(program, self.setup, native) as first:
                difato_servers.add_user(self.setup, first.address)
        cluster = self.start_front_end(self.setup.network.client)
        if budget := self.metric(cluster, BUDGET_METRIC):
            self.result["budget_mib"] = budget[0] / 2**20
        return cluster

    def start_front_end(self, machine: list[str]) -> Cluster:
        setup = self.setup._replace(network=self.setup.network._replace(client=machine))
        budget = self.options.memory_budget or self.row.memory_budget
        flags = ["--memory-budget", budget] if budget else []
        return self.stack.enter_context(
            difato_servers.etcd_api(self.options.difato, setup, self.native, *flags)
        )

    def metric(self, cluster: Cluster, name: str) -> list[float]:
        printed = run(*self.setup.network.client, *network.PROBES, "metric", cluster.address, name)
        values: list[float] = json.loads(printed)
        return values

    def term(self) -> int:
        """How often the sequencer or the leader has changed so far."""
        if self.ours:
            return int(self.cluster.newest()["term"])
        return int(self.metric(self.cluster, "etcd_server_leader_changes_seen_total")[0])

    def note_memory(self) -> None:
        """Notes the peak of the front end, or of etcd's largest member."""
        pids = self.cluster.pids[:1] if self.ours else self.cluster.pids
        with suppress(OSError, KeyError):  # The process has ended.
            self.result["peak_mib"] = max(costs.mib(f"/proc/{pid}/status", "VmHWM") for pid in pids)

    def network_bytes(self) -> int:
        """What the client's machine has sent and received so far."""
        printed = run(*self.setup.network.client, IP, "-json", "-stats", "link", "show", "eth0")
        counts = json.loads(printed)[0]["stats64"]
        return int(counts["rx"]["bytes"] + counts["tx"]["bytes"])

    def start_crowd(self) -> Load:
        row = self.row
        if row.crowd_is_near:
            cluster = self.start_front_end(self.near_machine) if self.ours else self.cluster
            return self.load(row.load, "root", row.lease_s, (self.near_machine, cluster.address))
        return self.load(row.load, difato_servers.USER[0], row.lease_s)

    def load(
        self, name: str, user: str, lease_s: int, place: tuple[list[str], str] | None = None
    ) -> Load:
        """Its place is a machine and an endpoint. The default is that of the client's machine."""
        row = self.row
        machine, address = place or (self.setup.network.client, self.cluster.address)
        job = {
            "Load": name,
            "Address": address,
            "Crowd": row.crowd,
            "Keys": row.keys,
            "LeaseS": lease_s,
            "HoldS": row.hold_s,
            "LimitS": self.options.limit_s,
            "WriteEveryS": row.write_every_s,
        }
        if row.users:
            job |= {"User": user, "Password": difato_servers.USER[1]}
        command = [*machine, self.options.tools / "load", json.dumps(job)]
        return Load(self.group, command, self.options.limit_s + GRACE_S)

    @contextmanager
    def locked_command(self) -> Iterator[None]:
        """Runs a command under `difato lock`. Its lease is lost if it ends during the block."""
        holder = self.group.start(
            *self.setup.network.client,
            self.options.difato,
            "lock",
            "held",
            "--dir",
            self.native.address,
            "--ttl",
            self.row.lock_s,
            "--",
            "sh",
            "-c",
            "echo $$; exec cat",
            talks=True,
        )
        self.stack.callback(stop, holder)
        command = Path("/proc", self.group.line(holder).strip())
        yield
        self.result["command_stopped"] = not command.exists()
        self.result["leases"] += 1
        self.result["lost_leases"] += self.result["command_stopped"]

    def wait(self) -> int:
        """Lets the row's time pass. Returns the highest term that its first half has voted for."""
        time.sleep(self.row.hold_s / 2)
        # While syncs are slow, `difato status` may get no answer in time.
        left = re.findall(r"voting to replace .* term=(\d+)", self.group.logged())
        time.sleep(self.row.hold_s / 2)
        return max(map(int, left), default=-1) + 1

    def work(self, crowd: Load) -> None:
        """Measures the crowd's second phase, and lets it begin its check."""
        spent = costs.processor_s(self.cluster.pids)
        moved = self.network_bytes()
        began = time.monotonic()
        crowd.begin_phase()
        crowd.await_phase()
        if not self.row.hold_s:
            self.result["time_ms"] = 1000 * (time.monotonic() - began)
        self.result["cpu_ms"] = 1000 * (costs.processor_s(self.cluster.pids) - spent)
        self.result["network_kb"] = (self.network_bytes() - moved) / 1000
        crowd.begin_phase()

    def measure(self) -> None:
        row = self.row
        with ExitStack() as stack:
            if self.ours:
                stack.enter_context(self.locked_command())
            neighbour = self.load("neighbour", "root", row.lock_s)
            neighbour.await_phase()
            first_term = self.term()
            crowd = self.start_crowd() if row.load else None
            if crowd:
                crowd.await_phase()
            stack.enter_context(faults.applied(row, self.setup, self.cluster))
            neighbour.begin_phase()
            neighbour.await_phase()
            if crowd:
                self.work(crowd)
            else:
                halfway = self.wait()
            neighbour.begin_phase()
            if crowd:
                self.load("newcomer", "root", row.lock_s).add_figures(self.result)
                crowd.add_figures(self.result)
            neighbour.add_figures(self.result)
        last_term = self.term()
        self.result["sequencer_changes"] = last_term - first_term
        if self.ours and not crowd:
            self.result["late_changes"] = max(last_term - halfway, 0)
