"""The conditions, operations and results of batches."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, Union

from ._arguments import Key, Keys, Value, client_ids, key_text, to_bytes, to_range, unsigned
from ._data import Entry
from ._native import Condition, Step
from .errors import InvalidArgument

if TYPE_CHECKING:
    from ._holding import Lease
    from ._space import Space


def compare(
    keys: Keys,
    subject: Literal["value", "created", "changed", "version", "lease", "count"],
    operator: Literal["==", "!=", "<", ">"],
    operand: Value | int,
) -> Condition:
    """A condition on each entry of `keys`, or on their count. A missing key's numbers are 0."""
    operand = to_bytes(operand) if subject == "value" else operand
    return Condition(to_range(keys), subject, operator, operand)


def exists(keys: Keys) -> Condition:
    """Holds if there is such an entry."""
    return compare(keys, "count", ">", 0)


def absent(keys: Keys) -> Condition:
    """Holds if there is no such entry."""
    return compare(keys, "count", "==", 0)


@dataclass(frozen=True)
class Put:
    """Writes an entry: see `Space.put`. `numbered` appends a growing integer to the key."""

    key: Key
    value: Value = field(repr=False)
    lease: Lease[Any] | int | None = None
    keep_lease: bool = False
    readers: Collection[int] | None = None
    secret: bool = False
    numbered: bool = False

    def __post_init__(self) -> None:
        object.__setattr__(self, "readers", client_ids("readers", self.readers))
        for flag in "keep_lease", "secret", "numbered":
            object.__setattr__(self, flag, bool(getattr(self, flag)))


@dataclass(frozen=True)
class Get:
    """Reads one page of entries: see `Outcome.more`."""

    keys: Keys
    limit: int | None = None


@dataclass(frozen=True)
class Delete:
    """Deletes entries, from the first key on."""

    keys: Keys
    limit: int | None = None


Operation = Union[Put, Get, Delete]


@dataclass(frozen=True)
class Outcome:
    """What one operation did."""

    count: int
    """How many entries it found, wrote or deleted."""
    entries: list[Entry]
    """What a `Get` has read."""
    more: bool
    """Whether a `Get` stopped before the end of its range."""
    number: int | None
    """What a numbered `Put` has appended to its key."""


@dataclass(frozen=True)
class BatchResult:
    """What a batch did. It is true if all conditions held."""

    passed: bool
    revision: int
    outcomes: list[Outcome]

    def __bool__(self) -> bool:
        return self.passed


def to_step(operation: Operation, space: Space[Any]) -> Step:
    """Checks an operation, and encrypts its secret."""
    if isinstance(operation, (Get, Delete)):
        step = Step.get if isinstance(operation, Get) else Step.delete
        return step(to_range(operation.keys), unsigned("limit", operation.limit))
    if not isinstance(operation, Put):
        raise TypeError(f"an operation is Put, Get or Delete, not {type(operation).__name__}")
    lease = space._lease_id(operation.lease)
    if lease is not None and operation.keep_lease:
        raise InvalidArgument("`keep_lease` excludes `lease` and `ttl`; give only one of them")
    key, value = key_text(operation.key), to_bytes(operation.value)
    return space._native.put_step(key, value, lease, operation)


def to_outcome(raw: dict[str, Any]) -> Outcome:
    """Converts a result of the native module."""
    return Outcome(entries=[Entry(**entry) for entry in raw.pop("entries")], **raw)
