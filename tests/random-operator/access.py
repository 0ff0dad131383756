"""Which keys the operators have decided to withdraw, and how the cluster differs from that.

The steps say what they intend, and the thief finds out what is in force. A decision may take
several commands, so a withdrawn key that still works is only a *difference*, which `status` must
show. But once such a key has stopped working, it is a fault if it ever works again.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from files import read_toml
from framework import waiting
from machines import Fault, Machine, record
from servers import Server
from thief import Key, Thief

# The keys are not tried again after these commands, which cannot change what a key opens.
HARMLESS = re.compile(
    r"difato (get|put|put-back|delete|status|help|backup|etcd export|space (list|show|change)"
    r"|client (list|export)|cluster (save-keys|plan)|server prepare) "
)
# Guests learn of a change a moment after their hosts. Only a fault takes this long.
PATIENCE_S = 10
APPLY = "difato client apply"
REVOKE = "difato client revoke"
UPDATE = "difato client update"
REPLACE_KEYS = "difato cluster replace-keys"
RESTORE_KEYS = "difato cluster restore-keys"
ENCRYPT = "difato space encrypt"
EDIT_SETTING = "sed "
# A revocation or a rotation says this if it has not replaced all space keys of its client.
KEEPS_SPACE_KEYS = re.compile("may still (open new values|hold space keys)")


def encrypt(space: str) -> str:
    return f"{ENCRYPT} {space} "


@dataclass(frozen=True)
class Difference:
    what: str
    # How the commands begin that may end it.
    remedies: tuple[str, ...]
    # The operator ends an urgent one at once, and may put the others off for some steps.
    is_urgent: bool = False


@dataclass(frozen=True)
class Decisions:
    """What a backup or a copy of the saved keys can know."""

    withdrawn: frozenset[Key]
    exposed: frozenset[Key]


def client_list(folder: Path) -> str:
    return str(read_toml(folder / "keys/clients.key").get("list", ""))


def names(keys: Iterable[Key]) -> str:
    return ", ".join(sorted(map(str, keys)))


class Access:
    def __init__(self, root: Path, servers: list[Server], witness: int) -> None:
        self.root = root
        self.servers = servers
        self.thief = Thief(root, servers, witness)
        # The keys that were revoked or replaced, and those of them that have stopped working.
        self.withdrawn: set[Key] = set()
        self.dead: set[Key] = set()
        # The space keys that a revoked machine had.
        self.exposed: set[Key] = set()
        # Those that may lie beside a revoked or rotated client key, for all that a folder knows.
        self.suspect: set[Key] = set()
        # A restore with --older-clients sets this, and only `replace-keys` clears it.
        self.needs_new_keys = False
        # The keys that have worked at the last try, and at any try.
        self.working: set[Key] = set()
        self.has_worked: set[Key] = set()
        self.is_paused = False

    def keys(self, kind: str = "", owner: object = "") -> set[Key]:
        self.thief.harvest()
        return self.thief.keys(kind, owner)

    def rotate(self, client: int) -> None:
        self.withdrawn |= self.keys("client", client)
        self.suspect |= self.keys("space")
        if client == 0:
            self.withdrawn |= self.keys("operator")

    def revoke(self, client: int, machine: Machine) -> None:
        self.withdrawn |= self.keys("client", client)
        self.suspect |= self.keys("space")
        self.exposed |= {key for key in self.suspect if machine.name in key.holders}

    def held_by(self, machine: Machine, space: str = "") -> set[Key]:
        """The keys of this space, or of all spaces, that a machine has ever had."""
        return {key for key in self.keys("space", space) if machine.name in key.holders}

    def check_no_key_in(self, backup: Path) -> None:
        self.thief.harvest()
        contents = backup.read_bytes()
        for secret, key in self.thief.by_secret.items():
            # What the thief has of the admin key is public. An operator's key has several parts.
            part = secret[:64]
            if key.kind != "admin" and (
                part.encode() in contents or bytes.fromhex(part) in contents
            ):
                raise Fault(f"the backup {backup} holds the {key}")

    def used_keys(self, space: str) -> set[Key]:
        """Those that `space encrypt` replaces. A prepared key is not among them."""
        return self.keys("space", space) & self.has_worked

    def decisions(self) -> Decisions:
        return Decisions(frozenset(self.withdrawn), frozenset(self.exposed))

    def expect_restore(self) -> None:
        """A backup brings back the keys that its spaces had. `status` must then name them."""
        self.dead -= self.keys("space")

    def forget_all_but(self, saved: Decisions, backup: Decisions) -> None:
        """The hosts and the folder are lost, and with them all later decisions."""
        of_clients = {key for key in backup.withdrawn if key.kind != "space"}
        self.withdrawn = set(saved.withdrawn) | of_clients
        self.exposed = set(saved.exposed)
        self.dead &= self.withdrawn
        self.needs_new_keys = False

    def accept_older_clients(self) -> None:
        self.dead.clear()
        self.needs_new_keys = True

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """While the cluster does not serve, each try would only wait for its time-out."""
        was_paused, self.is_paused = self.is_paused, True
        yield
        self.is_paused = was_paused
        self.try_keys()

    def after_command(self, line: str) -> None:
        if "difato " in line and not HARMLESS.search(line):
            self.try_keys()

    def can_try(self) -> bool:
        return not self.is_paused and all(server.process for server in self.servers)

    def try_keys(self) -> None:
        self.thief.harvest()
        if not self.can_try():
            return
        hosts_differ = len({client_list(server.folder) for server in self.servers}) > 1
        before, self.working = self.working, self.thief.try_all(self.working, hosts_differ)
        self.has_worked |= self.working
        for verb, keys in ("works", self.working - before), ("fails", before - self.working):
            if keys:
                record(self.root, f"# now {verb}: {names(keys)}")
        if revived := self.working & self.dead:
            raise Fault(f"a withdrawn key works again\n{names(revived)}")
        # A host that has missed a rotation answers the old operator key. That is a difference.
        owners = {(key.kind, key.owner) for key in self.working}
        if len(owners) < len(self.working) and not hosts_differ:
            raise Fault(f"two keys of one owner work\n{names(self.working)}")

    @contextlib.contextmanager
    def replacing(self, keys: set[Key]) -> Iterator[None]:
        """Surrounds commands whose success says that these keys are out of use."""
        self.withdrawn |= keys
        yield
        self.expect_refused(keys)

    def expect_refused(self, keys: set[Key]) -> None:
        def are_refused() -> bool:
            if keys & self.working:
                self.try_keys()
            return not keys & self.working

        if not waiting.poll(are_refused, timeout_s=PATIENCE_S, interval_s=1):
            left = names(keys & self.working)
            raise Fault(f"a command has succeeded, but a key that it replaces still works\n{left}")

    def note_dead_keys(self) -> None:
        self.dead |= self.withdrawn - self.working

    def works(self, file: Path) -> bool:
        return self.thief.key_in(file) in self.working

    def differences(self, operator: Machine, spaces: Iterable[str]) -> list[Difference]:
        """Those that `status` must show in this operator's folder."""
        found = [*self.letting_in(), *self.keeping_out(operator.folder, spaces)]
        if len({client_list(machine.folder) for machine in [operator, *self.servers]}) > 1:
            found.append(Difference("the folder and the hosts differ in their clients", (APPLY,)))
        if self.needs_new_keys:
            found.append(Difference("a restore has taken older clients", (REPLACE_KEYS,)))
        return found

    def letting_in(self) -> Iterator[Difference]:
        for key in sorted(self.working & (self.withdrawn | self.exposed), key=str):
            how = "withdrawn" if key in self.withdrawn else "revoked client's"
            what = f"the {how} {key} works"
            if key.kind == "space":
                yield Difference(what, (encrypt(key.owner), REPLACE_KEYS))
            else:
                yield Difference(what, (APPLY, REVOKE, REPLACE_KEYS), is_urgent=True)

    def keeping_out(self, folder: Path, spaces: Iterable[str]) -> Iterator[Difference]:
        for file in [*sorted(folder.glob("keys/client-*.key")), folder / "keys/operator.key"]:
            key = self.thief.key_in(file)
            # A folder does its own work without the present keys of the other clients.
            is_needed = key not in self.withdrawn or file.stem in ("client-0", "operator")
            if key and is_needed and key not in self.working:
                yield Difference(f"the folder's {key} does not work", (APPLY,))
        for space in spaces:
            present = folder / f"keys/spaces/{space.replace('/', '+')}.key"
            is_encrypted = present.exists() or self.working & self.thief.keys("space", space)
            if is_encrypted and not any(map(self.works, [present, present.with_suffix(".next")])):
                yield Difference(f"the folder cannot use the space {space}", (encrypt(space),))

    def doubtful_spaces(self) -> set[str]:
        """`status` may ask for new keys of these, because it cannot know who has had them."""
        return {key.owner for key in self.working & self.suspect}
