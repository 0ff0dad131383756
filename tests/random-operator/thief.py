"""A thief who copies every key from every folder, forgets none, and tries them all.

The thief learns what a key is worth only by using it, and never from a list or a message of the
program. So a command that reports more than it has done cannot mislead the test.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import statistics
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import files
from machines import TIMEOUT_S, Fault, Result
from servers import Server

# The folders in a machine's home: an operator's, a host's, a login's, and a front end's.
FOLDERS = ["c", "s", ".config/difato", "front"]
SIDE_BY_SIDE = 4
PROBE = "probe"
# Servers do not refuse an id that they have never heard of, so its client would try for 15 s.
UNKNOWN_ID_TIMEOUT_S = 0.3
# The same holds for a new key that the sequencer's host lacks, while the other hosts have it.
SPLIT_TIMEOUT_S = 3


@dataclass(eq=False)
class Key:
    # One of admin, operator, client and space.
    kind: str
    # The client's id or the space's name.
    owner: str
    # The thief's folder for this key. Its name is a serial number.
    folder: Path
    # The machines that have ever had it.
    holders: set[str] = field(default_factory=set)

    def __str__(self) -> str:
        return " ".join(filter(None, [self.kind, self.owner, "key", f"#{self.folder.name}"]))


def key_files(folder: Path) -> Iterator[Path]:
    for pattern in ("cluster.toml", "keys/operator.key", "keys/client-*", "keys/spaces/*"):
        yield from sorted(folder.glob(pattern))


def identify(path: Path) -> tuple[str, str, str, str] | None:
    """The kind, owner and secret of a file's key, and the name under which a program uses it."""
    try:
        table = files.read_toml(path)
    except ValueError:
        # A step has cut the file off.
        return None
    if "admin_key" in table:
        return "admin", "", table["admin_key"], "admin.toml"
    if "space" in table and "key" in table:
        name = table["space"]
        return "space", name, table["key"], f"keys/spaces/{name.replace('/', '+')}.key"
    if "orders" in table and (client := re.match(r"client-(\d+)\.", path.name)):
        return "client", client[1], table["signing"], f"keys/client-{client[1]}.key"
    if "replies" in table and path.name == "operator.key":
        return "operator", "", "".join(table["replies"]), "keys/operator.key"
    return None


def count_ids(server: Server) -> int:
    tables = (files.read_toml(server.folder / name) for name in ("cluster.toml", "clients.toml"))
    return max(int(table.get("clients", 0)) for table in tables)


class Thief:
    """The client `witness` must have all rights in all spaces. It tries the keys of spaces."""

    def __init__(self, root: Path, servers: list[Server], witness: int) -> None:
        self.root = root
        self.servers = servers
        self.witness = str(witness)
        self.home = root / "thief"
        self.home.mkdir()
        self.by_secret: dict[str, Key] = {}
        # Parsing all files after each command would take longer than the command.
        self.by_content: dict[bytes, Key | None] = {}
        self.known_ids = 0
        self.hosts_differ = False
        self.tries = 0

    def keys(self, kind: str = "", owner: object = "") -> set[Key]:
        found = {key for key in self.by_secret.values() if kind in ("", key.kind)}
        return {key for key in found if str(owner) in ("", key.owner)}

    def harvest(self) -> None:
        for home in sorted(self.root.iterdir()):
            if home.is_dir() and not home.is_symlink():
                for path in (path for name in FOLDERS for path in key_files(home / name)):
                    if key := self.key_in(path):
                        key.holders.add(home.name)

    def key_in(self, path: Path) -> Key | None:
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            return None
        if content not in self.by_content:
            self.by_content[content] = self.copy(path)
        return self.by_content[content]

    def copy(self, path: Path) -> Key | None:
        if not (found := identify(path)):
            return None
        kind, owner, secret, name = found
        if known := self.by_secret.get(secret):
            # A space key's id depends on its counter, which a thief can change at will.
            if kind == "space" and files.read_text(path) != (known.folder / name).read_text():
                raise Fault(f"{path} has the secret of the {known} under another id")
            return known
        key = self.by_secret[secret] = Key(kind, owner, self.home / str(len(self.by_secret)))
        (key.folder / name).parent.mkdir(parents=True)
        shutil.copy(path, key.folder / name)
        (key.folder / "cluster.toml").symlink_to("../cluster.toml")
        if kind == "space":
            (key.folder / f"keys/client-{self.witness}.key").symlink_to("../../witness.key")
        return key

    def try_all(self, likely: set[Key], hosts_differ: bool) -> set[Key]:
        """Returns the keys that work. The `likely` ones get the first turn at writing a value."""
        self.hosts_differ = hosts_differ
        # The thief knows the present servers, because their plan is public.
        shutil.copy(self.servers[0].folder / "cluster.toml", self.home)
        self.known_ids = statistics.median_low(map(count_ids, self.servers))
        # Servers take a plan from the admin key that they name, so that key needs no try.
        working = {key for key in [self.key_in(self.home / "cluster.toml")] if key}
        with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
            keys = list(self.keys("client") | self.keys("operator"))
            admitted = zip(keys, pool.map(self.is_admitted, keys), strict=True)
            working |= {key for key, is_admitted in admitted if is_admitted}
            witnesses = working & self.keys("client", self.witness)
            if not witnesses:
                raise Fault(f"no key of client {self.witness} works")
            own_key = witnesses.pop().folder / f"keys/client-{self.witness}.key"
            shutil.copy(own_key, self.home / "witness.key")
            names = {key.owner for key in self.keys("space")}
            return working.union(*pool.map(lambda name: self.opening(name, likely), names))

    def run(self, key: Key, *words: str, timeout_s: float = TIMEOUT_S) -> Result:
        command = [str(self.root / "bin/difato"), *words, "--dir", str(key.folder)]
        self.tries += 1
        done = subprocess.run(command, env={}, capture_output=True, text=True, timeout=timeout_s)
        return Result(" ".join(command), done.returncode, done.stdout, done.stderr)

    def is_admitted(self, key: Key) -> bool:
        """If all hosts have one list, and that has the key's id, then silence is a fault."""
        is_unknown = key.kind == "client" and int(key.owner) >= self.known_ids
        if is_unknown or (key.kind == "client" and self.hosts_differ and key.owner != self.witness):
            with contextlib.suppress(subprocess.TimeoutExpired):
                timeout_s = UNKNOWN_ID_TIMEOUT_S if is_unknown else SPLIT_TIMEOUT_S
                return self.run(key, "space", "list", "--client", key.owner, timeout_s=timeout_s).ok
            return False
        if key.kind == "operator":
            result = self.run(key, "status", "--json")
            works, refusal = '"up": true' in result.stdout, "newer keys|MAC"
        else:
            result = self.run(key, "space", "list", "--client", key.owner)
            works, refusal = result.ok, "revoked or rotated"
        result.expect(works or re.search(refusal, result.stderr), f"the {key} gets no answer")
        return works

    def opening(self, space: str, likely: set[Key]) -> set[Key]:
        """Writes a new value with whichever key the space takes. Returns the keys that read it."""
        keys = sorted(self.keys("space", space), key=lambda key: key not in likely)
        value = f"{files.HIDDEN}probe-{self.tries}"

        def works(key: Key, *words: str) -> Result | None:
            result = self.run(key, *words, "--space", space, "--client", self.witness)
            is_refused = re.search("cannot use the space|no space", result.stderr)
            result.expect(result.ok or is_refused, f"the {key} gets no answer")
            return result if result.ok else None

        writer = next((key for key in keys if works(key, "put", PROBE, value)), None)
        if not writer:
            return set()
        reads = {key: works(key, "get", PROBE) for key in keys}
        found = {key for key, read in reads.items() if read and read.stdout == f"{value}\n"}
        if writer not in found:
            raise Fault(f"the {writer} cannot read the value that it has written")
        return found
