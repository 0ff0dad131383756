"""One machine of the database: a replica, its coordinator, a disk and a cable."""

import os
import re
import shutil
import signal
import socket
from contextlib import suppress
from pathlib import Path

from .cable import Cable
from .cluster import Cluster
from .processes import Process

DATABASE = "trial"
# How often a coordinator may exit by itself before the trial gives up.
MAX_RESTARTS = 30


class Machine:
    """The cable leads to the cluster, and from the writer. Clients reach the replica directly."""

    def __init__(self, cluster: Cluster, sqlite: str, number: int, ttl: float) -> None:
        self.name = f"replica-{number}"
        self.database = DATABASE
        self.cable = Cable()
        self.starts = 0
        self._processes = cluster.processes
        self._coordinator: Process | None = None
        self._restarts = 0
        folder = cluster.processes.folder / self.name
        self.file = folder / "data.db"
        (folder / "keys").mkdir(mode=0o700, parents=True)
        shutil.copy(cluster.folder / f"keys/client-{number}.key", folder / "keys")
        shutil.copytree(cluster.folder / "keys/spaces", folder / "keys/spaces")
        config = (cluster.folder / "cluster.toml").read_text()
        config = re.sub(r'(?m)(?<=^payload = ")[^"]+', lambda at: self.cable.relay(at[0]), config)
        (folder / "cluster.toml").write_text(config)
        # This keeps other programs from getting the port while the replica is down.
        self._port = socket.socket()
        self._port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._port.bind(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._port.getsockname()[1]}"
        self._command = [cluster.difato, "coordinator", f"--dir={folder}", f"--ttl={ttl}"]
        public = self.cable.relay(self.address)
        self._replica = [sqlite, "replica", str(self.file), public, f"--listen={self.address}"]

    def start(self) -> None:
        """Starts the coordinator, which starts the replica."""
        if not self._coordinator:
            self.starts += 1
            command = [*self._command, self.database, "--", *self._replica]
            self._coordinator = self._processes.start(self.name, command)

    def supervise(self) -> None:
        """Starts a coordinator again that has exited, as a service manager would."""
        if self._coordinator and not self._coordinator.runs():
            self._restarts += 1
            if self._restarts > MAX_RESTARTS:
                raise self._processes.failure(f"{self.name} keeps exiting; see its logs above")
            self._coordinator = None
            self.start()

    def said(self, text: str) -> bool:
        """Returns whether the running coordinator has logged this."""
        return bool(self._coordinator and self._coordinator.runs() and self._coordinator.said(text))

    def kill(self) -> None:
        """Kills replica and coordinator together, so that nobody ends the lease."""
        if self._coordinator:
            self._coordinator.kill()
        self._coordinator = None

    def signal_coordinator(self, number: signal.Signals) -> None:
        """Sends a signal to the coordinator alone."""
        assert self._coordinator
        self._coordinator.child.send_signal(number)

    def replica_pid(self) -> int | None:
        """Returns the other process in the coordinator's group, if it still runs."""
        assert self._coordinator
        group = self._coordinator.child.pid
        for pid in (int(path.name) for path in Path("/proc").glob("[0-9]*")):
            with suppress(ProcessLookupError):
                if pid != group and os.getpgid(pid) == group:
                    return pid
        return None
