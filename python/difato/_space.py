"""A space of the coordination service, and everything that a program does in one."""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Iterable
from functools import partial
from typing import Any, Literal

from . import _native
from ._arguments import (
    Clients,
    Key,
    Keys,
    Time,
    Value,
    ids_or_all,
    key_text,
    optional_seconds,
    prefix,
    seconds,
    to_bytes,
    to_range,
    unsigned,
)
from ._batch import BatchResult, Delete, Operation, Put, absent, compare, to_outcome, to_step
from ._data import Entry, Event, LeaseInfo, SpaceInfo, to_event, to_space_info
from ._handle import Handle, M, Session, operation
from ._holding import Fence, Lease, Lock
from ._native import Condition
from ._recipes import Election, Queue
from ._stream import Stream
from .errors import InvalidArgument


class Space(Handle[M]):
    """An ordered map from keys to values. Threads and tasks may share it."""

    def __init__(self, session: Session[M], native: _native.Space, name: str) -> None:
        super().__init__(session)
        self._native = native
        self.name = name

    def __repr__(self) -> str:
        return f"<difato.Space {self.name!r}>"

    @operation
    async def get(self, key: Key, *, revision: int | None = None) -> Entry | None:
        """Reads one entry, now or as it was at a revision."""
        return await self._get(key, revision)

    @operation
    async def get_prefix(self, start: Key) -> list[Entry]:
        """Short for `get_range(prefix(start))`."""
        return await self._read(prefix(start))

    @operation
    async def get_range(
        self,
        keys: Keys,
        *,
        limit: int | None = None,
        revision: int | None = None,
        reverse: bool = False,
    ) -> list[Entry]:
        """Reads entries in the order of their keys, all at one revision."""
        return await self._read(keys, limit, revision, reverse)

    @operation
    async def count(self, keys: Keys) -> int:
        """Counts entries, also those that this client may not read."""
        return await self._run(self._native.count(to_range(keys)))

    @operation
    async def get_secret(self, key: Key) -> bytes | None:
        """Reads and decrypts what was written with `secret=True`."""
        entry = await self._get(key)
        return None if entry is None else self.decrypt(entry)

    def decrypt(self, entry: Entry) -> bytes:
        """Decrypts an entry from a range or a watch. This sends no request."""
        return self._native.decrypt(entry.key, entry.stored, entry.owner, entry.secret)

    @operation
    async def put(
        self,
        key: Key,
        value: Value,
        *,
        lease: Lease[Any] | int | None = None,
        ttl: Time | None = None,
        keep_lease: bool = False,
        readers: Collection[int] | None = None,
        secret: bool = False,
        fence: Fence[Any] | None = None,
    ) -> int:
        """Replaces the value, the readers and the lease of an entry. Returns the revision.

        The entry ends with `lease`, or after `ttl`. Only `readers` and the writer may read it, and
        `secret` encrypts it for them. With `fence`, it is written only while that lock is held.

        Overwriting a secret needs `secret` again, and overwriting an entry with readers needs
        `readers`. To lift either, delete the entry first.
        """
        key, value = key_text(key), to_bytes(value)
        if ttl is not None:
            if lease is not None:
                raise InvalidArgument("`ttl` creates a lease; give either `ttl` or `lease`")
            lease = await self._run(self._native.grant_lease(seconds(ttl)))
        put = Put(key, value, lease, keep_lease, readers, secret)
        return (await self._write(put, fence)).revision

    @operation
    async def delete(
        self, keys: Keys, *, limit: int | None = None, fence: Fence[Any] | None = None
    ) -> int:
        """Deletes a key or a range. Returns the number of deleted entries."""
        return (await self._write(Delete(keys, limit), fence)).outcomes[0].count

    @operation
    async def compare_and_set(self, key: Key, expected: Entry | Value | None, value: Value) -> bool:
        """Writes if the key is absent (`None`), has this value, or is still this `Entry`.

        With an `Entry`, the lease, the readers and the encryption stay. With a value, the lease
        ends, and an entry that has readers is refused.
        """
        put = Put(key, value)
        if isinstance(expected, Entry):
            condition = compare(key, "changed", "==", expected.changed)
            readers = expected.readers
            if readers is not None and expected.owner not in readers:
                readers = [*readers, expected.owner]
            put = Put(key, value, keep_lease=True, readers=readers, secret=expected.secret)
        else:
            condition = absent(key) if expected is None else compare(key, "value", "==", expected)
        return (await self._batch([condition], [put])).passed

    @operation
    async def batch(
        self,
        *,
        when: Iterable[Condition] = (),
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
    ) -> BatchResult:
        """Runs `then` if all conditions hold, or else `otherwise`, as one transaction."""
        return await self._batch(when, then, otherwise)

    @operation
    async def wait(self, *conditions: Condition, timeout: Time | None = None) -> int:
        """Waits until all conditions hold, and returns that revision."""
        return await self._run(self._native.wait(list(conditions), optional_seconds(timeout)))

    def watch(
        self, keys: Keys, *, initial: bool = False, after: int | None = None, old: bool = False
    ) -> Stream[Event, M]:
        """The changes from now on, or `after` a revision.

        `initial` gives the current entries first. `old` adds the previous entry to each change.
        """
        if initial and after is not None:
            raise InvalidArgument("`initial` starts now; give either `initial` or `after`")
        start = partial(self._native.watch, to_range(keys), initial, unsigned("after", after), old)
        return Stream(self._session, start, to_event)._opened_if_blocking()

    def lock(
        self,
        name: str,
        *,
        timeout: Time | None = None,
        ttl: Time | None = None,
        shared: int | None = None,
        value: Value | None = None,
    ) -> Lock[M]:
        """The lock of `difato lock NAME`, for `with` or `acquire`. Waiters get it in order.

        If this process dies, the lock is free after `ttl`. `shared` admits that many holders.
        Others see `value`, by default the process id and the host name.
        """
        if not name:
            raise InvalidArgument("the lock's name is empty; name one, such as 'nightly'")
        if value is None:
            value = f"process {os.getpid()} on {socket.gethostname()}"
        options = to_bytes(value), optional_seconds(ttl), unsigned("shared", shared)
        start = partial(self._native.lock, name, *options)
        return Lock(self, name, start, optional_seconds(timeout))

    def election(self, name: str) -> Election[M]:
        """The election with this name."""
        return Election(self, name)

    def queue(self, key: Key) -> Queue[M]:
        """The queue that `difato put KEY VALUE --numbered` adds to."""
        return Queue(self, key)

    def lease(self, ttl: Time | None = None) -> Lease[M]:
        """Creates a lease that renews itself. A time below the cluster's shortest is raised."""
        return Lease(self, optional_seconds(ttl))._opened_if_blocking()

    @operation
    async def grant_lease(self, ttl: Time) -> int:
        """Creates a lease that nobody renews, and that outlives the connection. Returns its id."""
        return await self._run(self._native.grant_lease(seconds(ttl)))

    @operation
    async def keep_lease(self, lease: int) -> None:
        """Renews a lease once."""
        await self._run(self._native.keep_lease(lease))

    @operation
    async def end_lease(self, lease: int) -> None:
        """Ends a lease, and deletes its entries."""
        await self._run(self._native.end_lease(lease))

    @operation
    async def lease_info(self, lease: int) -> LeaseInfo:
        """Describes a lease."""
        return LeaseInfo(**await self._run(self._native.lease_info(lease)))

    @operation
    async def info(self) -> SpaceInfo:
        """The options, revision and size of the space."""
        return to_space_info(await self._run(self._native.info()))

    @operation
    async def change(
        self,
        *,
        read: Clients | None = None,
        add: Clients | None = None,
        take: Clients | None = None,
        administer: Clients | None = None,
        owner_only: bool | None = None,
        max_bytes: int | None = None,
        per_client: int | Literal["default"] | None = None,
        drop_oldest: bool | None = None,
    ) -> None:
        """Changes the given options, and keeps the others. A right is client ids, or "all".

        With `per_client="default"`, one client's share is an eighth of the space again.
        """
        rights = {"read": read, "add": add, "take": take, "administer": administer}
        named: dict[str, object] = {
            "owner_only": owner_only,
            "max_bytes": unsigned("max_bytes", max_bytes),
            "per_client": None,
            "drop_oldest": drop_oldest,
        }
        if per_client is not None:
            share = None if per_client == "default" else unsigned("per_client", per_client)
            named["per_client"] = (share,)
        for right, clients in rights.items():
            named[right] = None if clients is None else (ids_or_all(right, clients),)
        await self._run(self._native.change(named))

    @operation
    async def forget(self, revision: int) -> None:
        """Drops the history before this revision."""
        unsigned("revision", revision)
        await self._run(self._native.forget(revision))

    def _lease_id(self, lease: Lease[Any] | int | None) -> int | None:
        if lease is None or isinstance(lease, int):
            return lease
        if not isinstance(lease, Lease):
            raise TypeError(f"`lease` is a Lease or its id, not {type(lease).__name__}")
        lease._require_space(self)
        return lease.id

    async def _get(self, key: Key, revision: int | None = None) -> Entry | None:
        return next(iter(await self._read(key_text(key), revision=revision)), None)

    async def _read(
        self,
        keys: Keys,
        limit: int | None = None,
        revision: int | None = None,
        reverse: bool = False,
    ) -> list[Entry]:
        limit, revision = unsigned("limit", limit), unsigned("revision", revision)
        call = self._native.read(to_range(keys), limit, revision, reverse)
        return [Entry(**entry) for entry in await self._run(call)]

    async def _write(self, change: Operation, fence: Fence[Any] | None) -> BatchResult:
        if fence is None:
            return await self._batch([], [change])
        if not isinstance(fence, Fence):
            raise TypeError(f"`fence` is a Lock or a Job, not {type(fence).__name__}")
        fence._require_space(self)
        if done := await self._batch([fence.condition], [change]):
            return done
        raise fence._loss()

    async def _batch(
        self,
        when: Iterable[Condition],
        then: Iterable[Operation],
        otherwise: Iterable[Operation] = (),
    ) -> BatchResult:
        branches = ([to_step(one, self) for one in branch] for branch in (then, otherwise))
        passed, revision, outcomes = await self._run(self._native.batch(list(when), *branches))
        return BatchResult(passed, revision, [to_outcome(outcome) for outcome in outcomes])
