"""The DifATo cluster: three servers, one of which can be broken."""

import json
import os

from .processes import Process, Processes

SERVERS = range(3)


class Cluster:
    """A running cluster. Clients 1 to 3 are left to the coordinators."""

    def __init__(self, processes: Processes, difato: str) -> None:
        self.processes = processes
        self.difato = difato
        self.folder = processes.folder / "difato"
        processes.run([difato, "cluster", "init", str(self.folder)])
        for server in SERVERS:
            self._start(difato, "host-agent", server)
        self._guests = [self._start(difato, "guest-replica", server) for server in SERVERS]
        processes.wait_until("all DifATo servers are up", self._sequencers)

    def break_guest(self, faulty: str | None) -> int:
        """Kills the sequencer's guest. With `faulty`, a liar takes its place. Returns its id."""
        server = self.processes.wait_until("all DifATo servers are up", self._sequencers)[0]
        self._guests[server].kill()
        if faulty:
            self._start(faulty, "guest-replica", server, DIFATO_FAULT="liar")
            read, lie = self._command("get --all --client 4"), f"ignored from server {server}"
            self.processes.wait_until(
                f"guest {server} lies", lambda: lie in self.processes.run(read, check=False).stderr
            )
        return server

    def delete(self, key: str) -> None:
        """Deletes an entry."""
        self.processes.run(self._command(f"delete {key} --client 4"))

    def _start(self, program: str, role: str, server: int, **variables: str) -> Process:
        _, *arguments = self._command(f"{role} --id {server} --supervised-by {os.getpid()}")
        return self.processes.start(f"{role}-{server}", [program, *arguments], **variables)

    def _sequencers(self) -> list[int] | None:
        done = self.processes.run(self._command("status --json"), check=False)
        servers = json.loads(done.stdout) if done.returncode == 0 else []
        named = [server["sequencer"] for server in servers if server["up"]]
        return named if len(named) == len(SERVERS) else None

    def _command(self, words: str) -> list[str]:
        return [self.difato, *words.split(), "--dir", str(self.folder)]
