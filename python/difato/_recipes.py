"""Elections and queues, on the same keys as the `difato` command uses."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from ._arguments import Key, Time, Value, key_text, optional_seconds, prefix
from ._batch import Put
from ._data import Entry, Event
from ._handle import Handle, M, operation
from ._holding import Job, Lock
from ._native import lock_key, split_key
from ._stream import Stream
from .errors import InvalidArgument

if TYPE_CHECKING:
    from ._space import Space


class Election(Handle[M]):
    """The leader is the holder of the lock with this name."""

    def __init__(self, space: Space[M], name: str) -> None:
        super().__init__(space._session)
        self._space = space
        self.name = name

    def campaign(
        self, value: Value, *, ttl: Time | None = None, timeout: Time | None = None
    ) -> Lock[M]:
        """A candidate, for `with`. Others see `value` while it leads."""
        return self._space.lock(self.name, value=value, ttl=ttl, timeout=timeout)

    @operation
    async def leader(self) -> Entry | None:
        """The leader's entry, if there is a leader. `created` is its token."""
        return await self._space._get(lock_key(self.name))

    def observe(self) -> Stream[Event, M]:
        """The current leader, and then each change. `entry` is `None` when a leader has gone."""
        return self._space.watch(lock_key(self.name), initial=True)


class Queue(Handle[M]):
    """The entries below a key, oldest first."""

    def __init__(self, space: Space[M], key: Key) -> None:
        super().__init__(space._session)
        self._space = space
        self._fields = tuple(split_key(key_text(key)))
        if self._fields[-1] == "":
            raise InvalidArgument(f"the queue {key!r} ends with an empty field; leave out the /")
        self._jobs = prefix(self._fields)

    @operation
    async def put(self, value: Value) -> str:
        """Adds a job, and returns its key."""
        done = await self._space._write(Put(self._fields, value, numbered=True), None)
        number = done.outcomes[0].number
        assert number is not None
        return key_text((*self._fields, number))

    def claim(self, *, timeout: Time | None = None, ttl: Time | None = None) -> Job[M]:
        """Waits for a job and locks it. If this process dies, it is free again after `ttl`."""
        times = optional_seconds(ttl), optional_seconds(timeout)
        start = partial(self._space._native.claim, self._jobs, *times)
        return Job(self._space, start)._opened_if_blocking()

    @operation
    async def take(self, *, timeout: Time | None = None) -> Entry:
        """Waits for a job and deletes it, claimed or not. A cancelled wait gives it back."""
        call = self._space._native.take(self._jobs, optional_seconds(timeout))
        return Entry(**await self._run(call))

    @operation
    async def size(self) -> int:
        """The number of jobs, claimed ones included."""
        return await self._run(self._space._native.count(self._jobs))
