"""Moves a running Patroni cluster from etcd to DifATo and back. `CI_LONG=1 .ci/etcd` calls this.

It uses the parts of examples/postgres-failover. Each store takes over the address of the other.
"""

import json
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "examples/postgres-failover"))

from failover import install
from failover.difato import SPACE, Difato
from failover.patroni import Patroni
from failover.settings import LEADER_KEY
from failover.workspace import kill, temporary_workspace
from harness import HOST, free_ports


class Stores(Difato):
    """One store at a time serves all machines."""

    def __init__(self, workspace):
        super().__init__(workspace)
        self.address, self.peer = (f"{HOST}:{port}" for port in free_ports(2))
        self.process = None

    def start_front_end(self, name, client):
        return self._workspace.start(name, ["sleep", "infinity"]), self.address

    def etcdctl(self, *words, check=True):
        return self._workspace.run(["etcdctl", "--endpoints", self.address, *words], check=check)

    def serve(self, name, command):
        self.process = self._workspace.start(name, command)
        self._workspace.wait_until(f"{name} serves", self.is_healthy)

    def is_healthy(self):
        return self.etcdctl("endpoint", "health", check=False).returncode == 0

    def to_etcd(self, file=None):
        name, url, peer = "new" if file else "old", f"http://{self.address}", f"http://{self.peer}"
        member = [
            f"--name={name}",
            f"--initial-cluster={name}={peer}",
            f"--initial-advertise-peer-urls={peer}",
        ]
        if file:
            self.etcdctl("snapshot", "restore", file, *member)
        self.serve(
            name,
            [
                "etcd",
                *member,
                f"--listen-peer-urls={peer}",
                f"--listen-client-urls={url}",
                f"--advertise-client-urls={url}",
            ],
        )

    def to_difato(self, file):
        self._workspace.run(self._command(f"etcd import {file} --space {SPACE} --client 0"))
        self.serve("front", self._command(f"etcd --space {SPACE} --listen {self.address}"))

    def leader_key(self):
        return json.loads(self.etcdctl("get", LEADER_KEY, "-w", "json").stdout)["kvs"]


def move(stores, patroni, to, work_mem):
    primary, standby = patroni.wait_for_roles()
    started = "SELECT pg_postmaster_start_time(), pg_is_in_recovery()"
    # While it is paused, Patroni demotes no primary that has lost the store.
    patroni.ctl("pause --wait")
    before, file = (stores.leader_key(), primary.query(started)), f"{to.__name__}.db"
    stores.etcdctl("snapshot", "save", file)
    kill(stores.process)
    to(file)
    patroni.ctl("resume --wait")
    patroni.set_parameter("work_mem", work_mem)
    assert (stores.leader_key(), primary.query(started)) == before, "the leader has changed"
    patroni.ctl(f"switchover --force --leader {primary.name} --candidate {standby.name}")
    assert patroni.wait_for_roles()[0] is standby, "the switchover has failed"
    print(
        f"Patroni, {to.__name__}: {primary.name} kept its leader key, and handed over to "
        f"{standby.name}",
        flush=True,
    )


def main():
    os.umask(0o022)  # PostgreSQL may run as another user.
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]
    difato = install.difato()
    tools = install.Tools(difato, difato, install.postgres(), install.venv())
    with temporary_workspace(tools, keep=False) as workspace:
        patroni, stores = Patroni(workspace), Stores(workspace)
        stores.to_etcd()
        for machine in patroni.machines:
            machine.start(stores)
        move(stores, patroni, stores.to_difato, "8MB")
        move(stores, patroni, stores.to_etcd, "9MB")


if __name__ == "__main__":
    main()
