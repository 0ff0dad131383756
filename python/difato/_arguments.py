"""What programs pass goes in, and what the native module takes comes out."""

from __future__ import annotations

import os
from collections.abc import Collection
from datetime import timedelta
from typing import Literal, Union

from ._native import Range, join_key
from .errors import ConfigError, InvalidArgument

Field = Union[str, bytes, int, bool]
Key = Union[str, bytes, tuple[Field, ...]]
Keys = Union[Key, Range]
Value = Union[str, bytes, bytearray, memoryview]
Time = Union[float, timedelta]
Clients = Union[Collection[int], Literal["all"]]
Folder = Union[str, bytes, os.PathLike[str], os.PathLike[bytes]]

REQUEST_SECONDS = 15.0
STATUS_SECONDS = 2.0


def key_text(key: Key) -> str:
    """A key in the syntax of the `difato` command."""
    if isinstance(key, tuple):
        if not key:
            raise InvalidArgument("the key has no fields; give at least one")
        for field in key:
            if not isinstance(field, (str, bytes, int)):
                raise TypeError(f"a key's field is str, bytes, int or bool, not {_type(field)}")
            if isinstance(field, int) and not -(2**63) <= field < 2**63:
                raise InvalidArgument(f"the field {field} needs more than 64 bits; pass it as str")
            if isinstance(field, str):
                _unicode(field)
        return join_key(key)
    if not isinstance(key, (str, bytes)):
        raise TypeError(f"a key is str, bytes or a tuple of fields, not {_type(key)}")
    return _unicode(key)


def _unicode(text: str | bytes) -> str:
    try:
        return to_bytes(text).decode()
    except UnicodeError:
        raise InvalidArgument(f"the key {text!r} is not UTF-8; use a tuple of bytes") from None


def _type(value: object) -> str:
    return type(value).__name__


def to_range(keys: Keys) -> Range:
    """A range, or the range of one key."""
    return keys if isinstance(keys, Range) else Range.key(key_text(keys))


def prefix(start: Key) -> Range:
    """The keys that begin with this text, or that lie below this tuple. "" is all keys."""
    if start in ("", b"", ()):
        return between()
    return Range.prefix(key_text((*start, "") if isinstance(start, tuple) else start))


def pattern(text: str) -> Range:
    """The keys that match field by field, such as "host/*/load" or "job/int:10..int:20"."""
    return Range.pattern(text)


def between(start: Key | None = None, end: Key | None = None) -> Range:
    """The keys from `start` to before `end`. An end that is `None` is open."""
    return Range.between(*(None if key is None else key_text(key) for key in (start, end)))


def to_bytes(value: object) -> bytes:
    """Text becomes UTF-8."""
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    raise TypeError(f"a value is str or bytes, not {_type(value)}; use str() or json.dumps()")


def seconds(time: Time) -> float:
    """A time that is not negative."""
    number = time.total_seconds() if isinstance(time, timedelta) else time
    if not isinstance(number, (int, float)):
        raise TypeError(f"a time is a number of seconds or a timedelta, not {_type(time)}")
    if not number >= 0:
        raise InvalidArgument(f"a time must be 0 seconds or more, not {number}")
    return number


def optional_seconds(time: Time | None) -> float | None:
    """Like `seconds`, and passes `None` on."""
    return None if time is None else seconds(time)


def unsigned(name: str, number: int | None) -> int | None:
    """A count or a revision, if there is one."""
    if isinstance(number, int) and not 0 <= number < 2**64:
        raise InvalidArgument(f"`{name}` must be from 0 to 2**64 - 1, not {number}")
    return number


def client_ids(name: str, ids: Collection[int] | None) -> list[int] | None:
    """Client ids in ascending order, if there are any."""
    if ids is None:
        return None
    if isinstance(ids, Collection) and all(isinstance(id, int) and 0 <= id < 2**32 for id in ids):
        return sorted(set(ids))
    raise InvalidArgument(f"`{name}` is {ids!r}; give client ids, such as [1, 2], or None")


def ids_or_all(name: str, clients: Clients) -> list[int] | None:
    """Client ids in ascending order, or `None` for "all"."""
    if clients == "all":
        return None
    if isinstance(clients, str):
        raise InvalidArgument(f"`{name}` is {clients!r}; give client ids, such as [1, 2], or 'all'")
    return client_ids(name, clients)


def cluster_folder(dir: Folder | None) -> str:
    """The argument, or else `DIFATO_DIR`."""
    folder = os.environ.get("DIFATO_DIR", "") if dir is None else os.fsdecode(dir)
    if not folder:
        raise ConfigError("no cluster is named; pass its folder, or set DIFATO_DIR")
    return os.path.expanduser(folder)


def client_id(client: int | None) -> int | None:
    """The argument, or else `DIFATO_CLIENT`."""
    source = "DIFATO_CLIENT" if client is None else "`client`"
    text = os.environ.get(source, "").strip() if client is None else str(client)
    if text and not (text.isdecimal() and int(text) < 2**32):
        raise ConfigError(f"{source} is {text!r}; give a client id, such as 1")
    return int(text) if text else None
