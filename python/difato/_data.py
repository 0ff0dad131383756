"""The results of requests, as plain data."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._arguments import Field, client_ids, unsigned
from ._native import DEFAULT_SPACE_BYTES, split_key
from .errors import UsageError


@dataclass(frozen=True)
class Entry:
    """A key with its value. `created` and `changed` are revisions, and `version` counts writes."""

    key: str
    stored: bytes
    """The value as the servers have it: encrypted, if it is a secret."""
    created: int
    changed: int
    version: int
    owner: int
    readers: list[int] | None
    lease: int | None
    secret: bool

    @property
    def value(self) -> bytes:
        """The value, unless it is a secret."""
        if self.secret:
            raise UsageError(f"{self.key} is a secret; use Space.get_secret or Space.decrypt")
        return self.stored

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()

    @property
    def fields(self) -> tuple[Field, ...]:
        """The fields of the key, without escapes."""
        return tuple(split_key(self.key))


@dataclass(frozen=True)
class Event:
    """One change. `entry` is `None` if the key was deleted."""

    revision: int
    key: str
    entry: Entry | None
    old: Entry | None

    @property
    def fields(self) -> tuple[Field, ...]:
        """The fields of the key, without escapes."""
        return tuple(split_key(self.key))


def to_event(raw: dict[str, Any]) -> Event:
    """Converts a result of the native module."""
    entry, old = (raw[name] and Entry(**raw[name]) for name in ("entry", "old"))
    return Event(raw["revision"], raw["key"], entry, old)


@dataclass(frozen=True)
class LeaseInfo:
    """A lease and its keys. Times are in seconds."""

    id: int
    owner: int
    ttl: float
    remaining: float
    keys: list[str]


@dataclass(frozen=True)
class SpaceOptions:
    """The rights and the size of a space. A right lists client ids, or is `None` for all."""

    read: Collection[int] | None
    add: Collection[int] | None
    take: Collection[int] | None
    administer: Collection[int] | None = ()
    owner_only: bool = False
    max_bytes: int = DEFAULT_SPACE_BYTES
    per_client: int | None = None
    drop_oldest: bool = False

    def __post_init__(self) -> None:
        for right in "read", "add", "take", "administer":
            object.__setattr__(self, right, client_ids(right, getattr(self, right)))
        for size in "max_bytes", "per_client":
            unsigned(size, getattr(self, size))


@dataclass(frozen=True)
class SpaceInfo:
    """A space. Its history begins at the revision `oldest`."""

    name: str
    options: SpaceOptions
    revision: int
    oldest: int
    entries: int
    used_bytes: int


def to_space_info(raw: dict[str, Any]) -> SpaceInfo:
    """Converts a result of the native module."""
    return SpaceInfo(options=SpaceOptions(**raw.pop("options")), **raw)


class RequestId(NamedTuple):
    """Names a request. The cluster orders each id at most once."""

    client: int
    session: int
    count: int  # type: ignore[assignment]  # As in `Message`. It hides the method of tuples.
    """The number within the session: 1, 2, 3, ..."""


@dataclass(frozen=True)
class Reply:
    """The order number of a request, and what the application replied."""

    order: int
    payload: bytes


@dataclass(frozen=True)
class Message:
    """An ordered request. `time_us` is its delivery time, in microseconds since 1970.

    Store `position` together with the message's effect, and resume with `listen(after=)`.
    """

    order: int
    client: int
    session: int
    count: int
    time_us: int
    payload: bytes
    position: str


@dataclass(frozen=True)
class End:
    """The order number of the log's last message. If it `may_be_early`, later ones may exist."""

    last: int
    may_be_early: bool


@dataclass(frozen=True)
class ServerStatus:
    """What one server says about itself, or `why` it is down. A compromised server can lie."""

    id: int
    up: bool
    why: str | None
    term: int | None
    sequencer: int | None
    delivered: int | None
    catching_up: bool
    counters: dict[str, int]
