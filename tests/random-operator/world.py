"""The machines of one sequence, the model of its cluster, and its random choices."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from random import Random

import files
from access import PATIENCE_S, Access
from files import HIDDEN
from framework import waiting
from machines import Fault, Machine, Result
from model import Backup, SavedKeys, Space
from servers import Server

FIRST_CLIENTS = 5
# This client keeps its key and its rights, and only the thief uses it.
WITNESS = 4
KILL_CHANCE = 0.25
# System calls at which commands are killed, and about how often a command makes each.
FILE_CALLS = [("fsync", 2), ("fsync", 8), ("/^rename", 3)]
PUT_CALLS = [("sendto", 15)]
ENCRYPT_CALLS = [("sendto", 50), ("fsync", 10), ("/^rename", 4)]


class ClientMachine(Machine):
    def __init__(self, root: Path, client: int) -> None:
        super().__init__(root, f"app-{client}")
        self.client = client
        # Whether clients or servers have changed since its last bundle.
        self.is_outdated = True
        # The spaces whose present key it may lack, and those whose next key it has.
        self.lacks: set[str] = set()
        self.has_next: set[str] = set()


@dataclass(frozen=True)
class Advice:
    """A command that a message has named on a machine, and the space that it was about."""

    command: str
    machine: Machine
    space: str


class World:
    def __init__(self, root: Path, seed: int) -> None:
        self.root = root
        self.seed = seed
        self.time = 0
        self.random = Random(seed)
        self.counts: Counter[str] = Counter()
        self.operator = Machine(root, "operator", "c")
        self.servers = [Server(root, number) for number in range(3)]
        self.access = Access(root, self.servers, WITNESS)
        for machine in [self.operator, *self.servers]:
            machine.after_command = self.access.after_command
        for server in self.servers:
            (server.home / "no-ssh").touch()
        self.apps = [ClientMachine(root, client) for client in (1, 2)]
        (root / "backups").mkdir()
        (root / "safe").mkdir()

        self.spaces = {"default": Space(encrypted=True), "etcd": Space(True, {0}, {0})}
        # The revision that each deleted space had reached.
        self.last_revisions: dict[str, int] = {}
        self.last_space = "default"
        # The clients that are not revoked.
        self.clients = set(range(FIRST_CLIENTS)) - {WITNESS}
        self.clients_changed = -1
        self.administrator_rotated = -1
        # When each name last got a key. A key outlives its space.
        self.keyed = dict.fromkeys(self.spaces, -1)
        self.prepared: set[str] = set()
        self.backups: list[Backup] = []
        self.saved: list[SavedKeys] = []
        self.reminders: list[Advice] = []

    def next_step(self) -> None:
        """Each step has its own numbers, so that an early or late kill shifts no later choice."""
        self.time += 1
        self.random = Random(f"{self.seed}/{self.time}")

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def any_space(self) -> str:
        """It is often the last one again, because faults take two steps in one space."""
        if self.chance(0.5) or self.last_space not in self.spaces:
            self.last_space = self.random.choice(sorted(self.spaces))
        return self.last_space

    def some_clients(self) -> set[int]:
        others = sorted(self.clients - {0})
        return {self.random.choice(self.apps).client, self.random.choice(others)}

    def marker(self, hidden: bool, space: str = "") -> str:
        """A visible one names its space, because it must vanish when that space is encrypted."""
        self.counts["values"] += 1
        return f"{HIDDEN if hidden else files.plain_in(space)}{self.counts['values']:04}"

    def note_new_key(self, name: str) -> None:
        self.keyed[name] = self.time
        for app in self.apps:
            if name not in app.has_next:
                app.lacks.add(name)

    def outdate_apps(self) -> None:
        for app in self.apps:
            app.is_outdated = True

    def forget_next_keys(self, names: set[str]) -> None:
        self.prepared = self.prepared - names
        for app in self.apps:
            app.has_next -= names

    def maybe_kill(
        self,
        machine: Machine,
        line: str,
        calls: list[tuple[str, int]] = FILE_CALLS,
        chance: float = KILL_CHANCE,
    ) -> Result:
        if not self.chance(chance):
            return machine.run(line)
        call, most = self.random.choice(calls)
        result = machine.run_until(line, call, self.random.randint(1, most))
        self.counts["killed commands"] += result.killed
        return result

    def complete(self, machine: Machine, line: str, done: str | None = None) -> Result:
        """Runs a command, and again if it was killed. It may then refuse with the words `done`."""
        result = self.maybe_kill(machine, line)
        if not result.killed:
            return result.check()
        result = machine.run(line)
        is_done = result.ok or (done and done in result.stderr)
        return result.expect(is_done, "a killed command cannot be repeated")

    def check_markers(self) -> None:
        for folder in [*(server.home for server in self.servers), self.root / "backups"]:
            if found := files.search(folder, HIDDEN):
                raise Fault(f"a hidden value has left its client in plain\n{found}")

    def check_erased(self, name: str) -> None:
        """No server may keep a value from the time when this space was plain."""

        def leftovers() -> list[str]:
            found = (files.search(server.folder, files.plain_in(name)) for server in self.servers)
            return list(filter(None, found))

        if not waiting.poll(lambda: not leftovers(), timeout_s=PATIENCE_S, interval_s=1):
            raise Fault(f"the old plaintext outlives `space encrypt`\n{leftovers()}")
        self.counts["erased spaces"] += 1
