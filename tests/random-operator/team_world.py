"""The machines of a sequence with several operators, and what must hold on them."""

from __future__ import annotations

import re
import tarfile
import tomllib
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from random import Random

import watch
from access import APPLY, UPDATE, Access, Difference
from files import read_toml
from framework.background import LoggedProcess
from machines import Fault, Machine
from servers import FIRST_PORT, Server
from watch import Watch

SAVED_KEYS = "../safe/cluster.keys"
# No machine has this client, and no step revokes it.
WITNESS = 1


def clients_version(machine: Machine) -> int:
    return int(read_toml(machine.folder / "clients.toml").get("version", 0))


class Host(Server):
    def boot(self) -> None:
        run = "difato server run --rejuvenate off --supervised-by SUPERVISOR"
        self.process = self.start(f"unit {run}")


class App(Machine):
    def __init__(self, root: Path, name: str) -> None:
        super().__init__(root, name)
        self.client = 0
        # Its files when it was revoked.
        self.last_files: dict[Path, bytes] = {}

    def files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.folder.rglob("*") if path.is_file()}


class FrontEnd(App):
    """A machine with the unit `difato-etcd`, and a program that watches one key through it."""

    def __init__(self, root: Path, host: str) -> None:
        super().__init__(root, "front-end")
        self.address = f"{host}:{FIRST_PORT + 2}"
        self.unit: LoggedProcess | None = None
        self.watch: Watch | None = None
        self.written: list[str] = []

    def boot(self) -> None:
        self.unit = self.start(f"unit difato etcd --dir front --listen {self.address}")

    def check_watch(self, value: str) -> None:
        if not self.watch:
            self.watch = Watch(self.address)
            self.watch.expect([])
        self.must(f"difato put bytes:{watch.KEY} {value} --space etcd")
        self.written.append(value)
        self.watch.expect(self.written)

    def close_watch(self) -> None:
        if self.watch:
            self.watch.close()
        self.watch = None
        self.written = []

    def stop(self) -> None:
        self.close_watch()
        if self.unit:
            self.unit.stop()


@dataclass
class Backup:
    file: Path
    spaces: list[str]
    users: dict[str, set[int]]


class TeamWorld:
    def __init__(self, root: Path, seed: int) -> None:
        self.root = root
        self.seed = seed
        self.time = 0
        self.random = Random(seed)
        self.counts: Counter[str] = Counter()
        (root / "safe").mkdir()
        self.servers: list[Server] = [Host(root, number) for number in range(3)]
        self.access = Access(root, self.servers, WITNESS)
        self.operators = [self.new_operator(name) for name in ("first", "second")]
        # The one who has taken the last step. Only that folder may know of it.
        self.actor = self.operators[0]
        # Those with a folder from older saved keys. They may have made a key.
        self.visitors: list[Machine] = []
        # Those who have changed the clients while the hosts were not asked, or out of reach.
        self.without_ssh: set[Machine] = set()
        self.older_keys: list[Path] = []
        self.backups: list[Backup] = []
        # No step revokes the front end, so it is not among the other machines.
        self.front_end = FrontEnd(root, self.servers[0].address)
        self.apps: list[App] = []
        self.revoked: list[App] = []
        self.spaces = ["default", "etcd"]
        # The clients of the machines that a space admits, unless it admits all.
        self.users: dict[str, set[int]] = {"etcd": set()}
        # Each machine's name, with each space in which it has ever had a right.
        self.ever_admitted: set[tuple[str, str]] = set()
        self.ship = ""
        self.saved_secrets: set[str] = set()

    def next_step(self) -> None:
        self.time += 1
        self.random = Random(f"{self.seed}/{self.time}")

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def new_name(self, kind: str) -> str:
        self.counts[f"{kind}s"] += 1
        return f"{kind}-{self.counts[f'{kind}s']}"

    def new_operator(self, name: str) -> Machine:
        operator = Machine(self.root, name, "c")
        operator.after_command = self.access.after_command
        return operator

    def any_operator(self) -> Machine:
        if not self.chance(0.2):
            self.actor = self.random.choice(self.operators)
            return self.actor
        self.actor = self.new_operator(self.new_name("visitor"))
        self.actor.must(f"difato cluster restore-keys {self.random.choice(self.older_keys)}")
        self.visitors.append(self.actor)
        return self.actor

    def machines(self) -> list[App]:
        return [self.front_end, *self.apps]

    def spaces_of(self, app: App) -> list[str]:
        return [space for space in self.spaces if app.client in self.users.get(space, {app.client})]

    def locked_out(self) -> list[Difference]:
        def reads(app: App, space: str) -> bool:
            return app.run(f"difato get greeting --space {space}").stdout == f"{space}\n"

        return [
            Difference(f"{app.name} is locked out", (UPDATE, APPLY), is_urgent=True)
            for app in self.machines()
            if not all(reads(app, space) for space in self.spaces_of(app))
        ]

    def outdated_machines(self) -> list[Difference]:
        """These would still encrypt secrets for withdrawn keys."""
        newest = max(clients_version(host) for host in self.servers)
        return [
            Difference(f"{app.name} has an older list of clients", (UPDATE, APPLY))
            for app in self.machines()
            if clients_version(app) < newest
        ]

    def check(self) -> None:
        self.front_end.check_watch(f"step-{self.time}")
        self.check_revoked_machines()
        self.check_needless_keys()
        for host in self.servers:
            settings = tomllib.loads((host.folder / "backups.toml").read_text())
            if settings.get("ship", "") != self.ship or not settings.get("daily", True):
                raise Fault(f"{host.name} does not ship with {self.ship!r}\n{settings}")
        self.check_saved_keys()

    def note_rights(self) -> None:
        for app in self.machines():
            self.ever_admitted |= {(app.name, space) for space in self.spaces_of(app)}

    def check_needless_keys(self) -> None:
        self.note_rights()
        for app in self.machines():
            for key in self.access.held_by(app):
                if (app.name, key.owner) not in self.ever_admitted:
                    raise Fault(f"{app.name} has never had a right for its {key}")

    def check_revoked_machines(self) -> None:
        for app in self.revoked:
            if app.files() != app.last_files:
                raise Fault(f"the revoked machine {app.name} has got new files")

    def check_saved_keys(self) -> None:
        clients = "|".join(str(it) for it in [0, *(app.client for app in self.machines())])
        needed = re.compile(rf"keys/(spaces/.*|client-({clients})(\.former)?\.key)")
        everywhere: set[str] = set()
        of_needed: set[str] = set()
        with tarfile.open(self.root / "safe/cluster.keys") as archive:
            for member in archive:
                file = archive.extractfile(member)
                if file and member.name.startswith(("keys/client-", "keys/spaces/")):
                    table = tomllib.loads(file.read().decode())
                    keys = table.get("signing", table.get("key", []))
                    secrets = {keys} if isinstance(keys, str) else set(keys)
                    everywhere |= secrets
                    of_needed |= secrets if needed.fullmatch(member.name) else set()
        if self.saved_secrets - everywhere:
            raise Fault("the shared saved keys have lost a key")
        self.saved_secrets |= of_needed
