"""The machines of a sequence with several operators, and what must hold on them."""

from __future__ import annotations

import re
import shutil
import tarfile
import tomllib
from collections import Counter
from pathlib import Path
from random import Random

from machines import Fault, Machine
from servers import Server

SAVED_KEYS = "../safe/cluster.keys"

# Each host is root on its machine, and a loop stands in for its unit.
PROGRAMS = {
    "ssh": """
        while [ "$1" != -- ]; do shift; done
        cd "$HOME/../$2" && [ ! -e no-ssh ] || exit 255
        command=$(printf %s "$3" | sed 's|/var/lib/difato-server|s|')
        exec env -u DIFATO_DIR HOME="$PWD" sh -c "$command"
    """,
    "id": "echo 0",
    "dpkg": "",
    "systemctl": """
        case $* in
        'enable --now difato-server') touch enabled ;;
        'restart difato-server')
            old=$(cat pid)
            kill "$old"
            while [ "$(cat pid)" = "$old" ]; do sleep 0.05; done
            ;;
        esac
    """,
    "unit": """
        trap 'kill $!; wait; exit' TERM
        until [ -e enabled ]; do sleep 0.05; done
        while :; do
            difato server run --rejuvenate off --supervised-by $$ &
            echo $! >pid
            wait $! || sleep 0.1
        done
    """,
}


class Host(Server):
    def __init__(self, root: Path, number: int) -> None:
        super().__init__(root, number)
        (root / self.address).symlink_to(self.home)

    def boot(self) -> None:
        self.process = self.start("unit")


class App(Machine):
    def __init__(self, root: Path, name: str) -> None:
        super().__init__(root, name)
        self.client = 0
        # Its files when it was revoked.
        self.last_files: dict[Path, bytes] = {}

    def files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.folder.rglob("*") if path.is_file()}


class TeamWorld:
    def __init__(self, root: Path, seed: int) -> None:
        self.root = root
        self.seed = seed
        self.time = 0
        self.random = Random(seed)
        self.counts: Counter[str] = Counter()
        for name, script in PROGRAMS.items():
            (root / "bin" / name).write_text(f"#!/bin/sh\n{script}")
            (root / "bin" / name).chmod(0o755)
        (root / "safe").mkdir()
        self.servers = [Host(root, number) for number in range(3)]
        self.operators = [Machine(root, name, "c") for name in ("first", "second")]
        # Those with a folder from older saved keys. They may have made a key.
        self.visitors: list[Machine] = []
        self.older_keys: list[Path] = []
        self.apps: list[App] = []
        self.revoked: list[App] = []
        # Copies of a machine's folder whose key was replaced.
        self.stolen: list[Path] = []
        self.spaces = ["default"]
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

    def any_operator(self) -> Machine:
        if not self.chance(0.2):
            return self.random.choice(self.operators)
        visitor = Machine(self.root, self.new_name("visitor"), "c")
        visitor.must(f"difato cluster restore-keys {self.random.choice(self.older_keys)}")
        self.visitors.append(visitor)
        return visitor

    def steal(self, app: App) -> None:
        self.stolen.append(self.root / self.new_name("stolen folder").replace(" ", "-"))
        shutil.copytree(app.folder, self.stolen[-1])

    def check(self) -> None:
        for app in self.apps:
            for space in self.spaces:
                result = app.run(f"difato get greeting --space {space}")
                result.expect(result.stdout == f"{space}\n", "a working machine is locked out")
        for app in self.revoked:
            if app.files() != app.last_files:
                raise Fault(f"the revoked machine {app.name} has got new files")
        for folder in [*(app.folder for app in self.revoked), *self.stolen][-3:]:
            self.check_is_refused(folder)
        for host in self.servers:
            settings = tomllib.loads((host.folder / "backups.toml").read_text())
            if settings.get("ship", "") != self.ship or not settings.get("daily", True):
                raise Fault(f"{host.name} does not ship with {self.ship!r}\n{settings}")
        self.check_saved_keys()

    def check_is_refused(self, folder: Path) -> None:
        """The thief knows the present servers, because their plan is public."""
        thief = self.root / "thief"
        shutil.rmtree(thief, ignore_errors=True)
        shutil.copytree(folder, thief)
        shutil.copy(self.servers[0].folder / "cluster.toml", thief)
        result = self.operators[0].run(f"difato space list --dir {thief}")
        result.expect("revoked or rotated" in result.stderr, "an old key works again")

    def check_saved_keys(self) -> None:
        clients = "|".join(str(it) for it in [0, *(app.client for app in self.apps)])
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
