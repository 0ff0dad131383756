"""What must be readable, and by whom. Only answered commands change it. Times are step numbers."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from access import Decisions

# `None` stands for all clients.
Clients = set[int] | None


def includes(clients: Clients, client: int) -> bool:
    return clients is None or client in clients


def listed(clients: Clients, *more: int) -> str:
    return "all" if clients is None else ",".join(map(str, sorted({*clients, *more})))


@dataclass
class Entry:
    value: str
    readers: Clients = None
    owner: int = 0
    secret: bool = False

    def would_lift(self, present: Entry | None) -> bool:
        """Whether it lacks a protection of the entry that it would overwrite."""
        if not present:
            return False
        loses_readers = present.readers is not None and self.readers is None
        return loses_readers or (present.secret and not self.secret)


@dataclass
class Space:
    encrypted: bool
    readers: Clients = None
    writers: Clients = None
    entries: dict[str, Entry] = field(default_factory=dict)
    # In these two cases, clients may fail until `space encrypt` has run to its end.
    interrupted: bool = False
    rolled_back: bool = False
    # It was plain, and `space encrypt` has ended since.
    is_erased: bool = False

    @property
    def is_settled(self) -> bool:
        return not (self.interrupted or self.rolled_back)

    def admits(self, client: int) -> bool:
        return includes(self.readers, client) or includes(self.writers, client)

    def seen_by(self, client: int) -> dict[str, str]:
        return {key: it.value for key, it in self.entries.items() if includes(it.readers, client)}


@dataclass
class SavedKeys:
    file: Path
    # It has the keys of all steps before this one.
    time: int
    clients: set[int]
    decisions: Decisions


@dataclass
class Backup:
    file: Path
    time: int
    spaces: dict[str, Space]
    # When each space, and the clients, had last got new keys.
    keyed: dict[str, int]
    clients_changed: int
    decisions: Decisions
    # The saved keys with which `backup --check` has approved it.
    approved: list[SavedKeys] = field(default_factory=list)

    def has_newer_clients(self, keys: SavedKeys) -> bool:
        return self.clients_changed >= keys.time and keys not in self.approved

    def needs_newer(self, keys: SavedKeys) -> set[str]:
        """The spaces whose key may be missing."""
        return {name for name in self.spaces if self.keyed.get(name, -1) >= keys.time}
