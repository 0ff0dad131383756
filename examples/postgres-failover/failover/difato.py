"""The DifATo cluster: three servers, one of which can be made to lie, and its clients."""

import json
import re
import sys
from collections.abc import Callable
from pathlib import Path

from .errors import Failed
from .users import enable_users
from .workspace import Command, Process, Workspace, kill

SERVERS = range(3)
SPACE = "pg"
# Clients 1 to 3 are the front ends.
WATCHER, READER = 4, 5
SEARCH = Path(__file__).resolve().parents[2] / "search_servers.py"
# Its exit code if this user may not read the memory of other processes.
NOT_CHECKED = 77


class Difato:
    """A running cluster with a space for Patroni."""

    def __init__(self, workspace: Workspace, *, encrypted: bool = True) -> None:
        self._workspace = workspace
        self._encrypted = encrypted
        self._folder = workspace.folder / "difato"
        self._front_ends: dict[int, Process] = {}
        workspace.run([workspace.tools.difato, "cluster", "init", str(self._folder)])
        self._hosts = [
            workspace.start(f"host-{server}", self._command(f"host-agent --id {server}"))
            for server in SERVERS
        ]
        self._guests = [
            workspace.start(f"guest-{server}", self._command(f"guest-replica --id {server}"))
            for server in SERVERS
        ]
        self._wait_for_sequencer()
        create = f"space create {SPACE} --client 0 --users 1-{READER}"
        workspace.run(self._command(create if encrypted else f"{create} --plain"))

    def start_front_end(self, name: str, client: int) -> tuple[Process, str]:
        """Starts `difato etcd`, and returns it with its address."""
        command = self._command(f"etcd --client {client} --space {SPACE} --listen 127.0.0.1:0")
        process = self._front_ends[client] = self._workspace.start(name, command)
        found = self._workspace.wait_until(
            f"{name} serves", lambda: re.search(r"http://(\S+)", "\n".join(process.lines()))
        )
        return process, found[1]

    def require_password(self, password: str) -> None:
        """Gives Patroni a user, and locks all others out. A plain space cannot have users."""
        if self._encrypted:
            front_end, address = self.start_front_end("set-up", 1)
            enable_users(address, password)
            kill(front_end)

    def watch(self, key: str, changed: Callable[[str | None], None]) -> None:
        """Reports each new value of an etcd key, and `None` when the key is deleted."""
        command = f"watch bytes:{key} --space {SPACE} --client {WATCHER} --after 1 --json"
        process = self._workspace.start("watch", self._command(command))

        def follow() -> None:
            seen = 0
            while not self._workspace.closing.wait(0.05):
                events = [line for line in process.lines() if line.startswith("{")]
                for event in map(json.loads, events[seen:]):
                    changed(event["value"] if event["type"] == "put" else None)
                seen = len(events)

        self._workspace.in_background(follow)

    def break_guest(self) -> int:
        """Replaces the sequencer's guest with one that lies to all clients. Returns its id."""
        server = self._wait_for_sequencer()
        kill(self._guests[server])
        _, *arguments = self._command(f"guest-replica --id {server}")
        self._guests[server] = self._workspace.start(
            f"guest-{server}",
            [self._workspace.tools.faulty, *arguments],
            variables={"DIFATO_FAULT": "liar"},
        )
        return server

    def wait_for_complaints(self, server: int) -> None:
        """Waits until every front end has logged a false message from `server`."""
        complaint, front_ends = f"ignored from server {server}", self._front_ends.values()
        self._workspace.wait_until(
            f"all front ends report guest {server}",
            lambda: all(complaint in "\n".join(front_end.lines()) for front_end in front_ends),
        )

    def catch_lie(self, server: int, key: str) -> tuple[str, str]:
        """Reads a key until `server` answers falsely. Returns the value and the complaint."""
        command = self._command(f"get bytes:{key} --space {SPACE} --client {READER}")

        def read() -> tuple[str, str] | None:
            done = self._workspace.run(command, check=False)
            lie = re.search(rf"ignored from server {server}: \d+ wrong answers?", done.stderr)
            return (done.stdout.strip(), lie[0]) if lie and done.returncode == 0 else None

        return self._workspace.wait_until(f"guest {server} gives a wrong answer", read)

    def search_servers(self, *texts: str) -> str:
        """Checks that the servers hold these parts of values only if the space is plain."""
        expect, servers = "nowhere" if self._encrypted else "everywhere", self._hosts + self._guests
        command: list[str | Path] = [sys.executable, SEARCH, expect, *texts, "--dir", self._folder]
        command += ["--difato", self._workspace.tools.difato]
        command += ["--pids", *(str(server.supervisor.pid) for server in servers)]
        command += ["--logs", *(server.log for server in servers)]
        done = self._workspace.run(command, check=False)
        if done.returncode == NOT_CHECKED:
            return "NOT CHECKED: only root may search the memory of DifATo's servers."
        if done.returncode != 0:
            raise Failed(f"Patroni's values should be {expect}: {done.stdout}{done.stderr}")
        return f"Patroni's values are {expect} in the memory, files and backup of DifATo's servers."

    def _wait_for_sequencer(self) -> int:
        def sequencers() -> list[int] | None:
            done = self._workspace.run(self._command("status --json"), check=False)
            servers = json.loads(done.stdout) if done.returncode == 0 else []
            named = [server["sequencer"] for server in servers if server["up"]]
            return named if len(named) == len(SERVERS) else None

        return self._workspace.wait_until("all DifATo servers are up", sequencers)[0]

    def _command(self, words: str) -> Command:
        return [self._workspace.tools.difato, *words.split(), "--dir", self._folder]
