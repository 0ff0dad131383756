"""What a program holds and can lose: leases, locks and claimed jobs."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ._arguments import Time, Value, optional_seconds
from ._batch import Delete, Put, compare
from ._data import Entry
from ._handle import M, Resource, kept, operation
from ._native import Call, Condition, Holding
from .errors import Closed, Error, InvalidArgument, LeaseLost, LockLost, TimedOut, UsageError

if TYPE_CHECKING:
    from ._space import Space

# How long a block that ends with an exception waits for its release, which then goes on unseen.
_HURRIED_RELEASE_SECONDS = 1.0


class Held(Resource[M]):
    """Something that a background thread renews until it is released or lost."""

    def __init__(self, space: Space[M]) -> None:
        super().__init__(space._session)
        self._space = space
        # It stays after the release, so that its token can be read.
        self._latest: Holding | None = None
        self._acquired = False
        self._in_use = threading.Lock()

    @property
    def held(self) -> bool:
        """Whether the program may rely on it now. This sends no request."""
        return self._acquired and not self._session.closed and self._holding.is_held()

    @property
    def ttl(self) -> float:
        """The seconds for which it outlasts its last renewal."""
        return self._holding.ttl

    def check(self) -> None:
        """Raises `LeaseLost` or `LockLost` unless it is held."""
        if not self.held:
            raise self._loss()

    @operation
    async def wait_lost(self, timeout: Time | None = None) -> bool:
        """Waits until it is lost or released. Returns `False` if the time is up first."""
        try:
            await self._run(self._holding.lost(), optional_seconds(timeout))
        except (TimedOut, Closed) as end:
            return isinstance(end, Closed)
        return True

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Calls back once if it is lost before its release: in a new thread, or in a new task."""
        holding = self._holding
        if inspect.iscoroutinefunction(callback):
            self._require_async()

        async def notify() -> None:
            try:
                await self._run(holding.lost())
            except Closed:
                return
            if self._acquired and self._latest is holding:
                if inspect.iscoroutine(result := callback()):
                    await result

        self._session.mode.spawn(notify)

    @operation
    async def release(self) -> None:
        """Gives it up. It is no error if it was released or lost before."""
        await self._release()

    @property
    def _holding(self) -> Holding:
        if self._latest is None:
            raise UsageError(f"this {type(self).__name__} is not acquired; use `with` or `await`")
        return self._latest

    def _loss(self) -> LeaseLost:
        return LeaseLost(f"lease {self._holding.lease} has ended; create a new one")

    def _require_space(self, space: Space[Any]) -> None:
        if space.name != self._space.name:
            kind, own = type(self).__name__, self._space.name
            raise InvalidArgument(f"this {kind} is of the space {own!r}; use one of {space.name!r}")

    async def _request(self, timeout: float | None) -> Holding:
        raise NotImplementedError

    async def _acquire(self, timeout: float | None = None) -> None:
        if not self._in_use.acquire(blocking=False):
            raise UsageError(
                f"this {type(self).__name__} is in use and not re-entrant; "
                "create one for each thread or task"
            )
        holding = None
        try:
            self._latest = holding = await self._request(timeout)
            kept.add(self)
            self._acquired = True
        except BaseException:
            if holding:
                holding.release().cancel()
            self._in_use.release()
            raise

    async def _open(self) -> None:
        if self._latest is None:
            await self._acquire()

    async def _release(self, timeout: float | None = None) -> None:
        was_held = self.held
        acquired, self._acquired = self._acquired, False
        if not acquired:
            return
        call = self._holding.release()
        try:
            self._cancel_calls()
            kept.discard(self)
            self._in_use.release()
            if was_held:
                await self._space._run(call, timeout)
        finally:
            call.cancel()  # The release goes on in the background.

    async def _exit(self, failed: bool) -> None:
        lost = self._acquired and not self.held and not self._session.inherited
        try:
            await self._release(_HURRIED_RELEASE_SECONDS if failed else None)
        except Error:
            pass  # The block's result stands. Nothing renews the lease, so it runs out.
        if lost and not failed:
            raise self._loss()


class Lease(Held[M]):
    """A lease that renews itself. Its entries are deleted when it ends."""

    def __init__(self, space: Space[M], ttl: float | None) -> None:
        super().__init__(space)
        self._ttl = ttl

    @property
    def id(self) -> int:
        """Its number in its space."""
        return self._holding.lease

    async def _request(self, timeout: float | None) -> Holding:
        return await self._run(self._space._native.lease(self._ttl))


class Fence(Held[M]):
    """A lock or a claimed job: something with a fencing token."""

    @property
    def token(self) -> int:
        """The fencing token. It is larger than that of every earlier holder."""
        return self._holding.token

    @property
    def condition(self) -> Condition:
        """For a batch in the same space: holds only while this holder has the lock."""
        return compare(self._holding.key, "created", "==", self.token)

    def _loss(self) -> LeaseLost:
        key, token = self._holding.key, self.token
        return LockLost(f"{key} is no longer held with token {token}; stop the work that needs it")


class Lock(Fence[M]):
    """One contender for a lock. A `with` block raises `LockLost` at its end if it was lost."""

    def __init__(
        self,
        space: Space[M],
        name: str,
        start: Callable[[float | None], Call[Holding]],
        timeout: float | None,
    ) -> None:
        super().__init__(space)
        self.name = name
        self._start = start
        self._timeout = timeout

    @property
    def key(self) -> str:
        """The key of this holder's entry."""
        return self._holding.key

    @operation
    async def acquire(self, blocking: bool = True, timeout: Time | None = None) -> bool:
        """Waits for the lock, and returns whether it got it, as `threading.Lock` does."""
        limit = self._timeout if timeout is None else optional_seconds(timeout)
        try:
            await self._acquire(limit if blocking else 0)
        except TimedOut:
            return False
        return True

    @operation
    async def set_value(self, value: Value) -> None:
        """Changes what others see of the holder."""
        await self._space._write(Put(self.key, value, keep_lease=True), self)

    async def _request(self, timeout: float | None) -> Holding:
        try:
            return await self._run(self._start(timeout))
        except TimedOut:
            raise TimedOut(f"the lock {self.name!r} was not granted within {timeout:g} s") from None

    async def _open(self) -> None:
        await self._acquire(self._timeout)


class Job(Fence[M]):
    """A claimed job. A `with` block deletes it at its end, or returns it after an exception."""

    entry: Entry

    def __init__(
        self, space: Space[M], start: Callable[[], Call[tuple[Holding, dict[str, Any]]]]
    ) -> None:
        super().__init__(space)
        self._start = start

    @operation
    async def done(self) -> None:
        """Deletes the job from its queue, or raises `LockLost`."""
        await self._done()

    async def _done(self) -> None:
        try:
            await self._space._write(Delete(self.entry.key), self)
        finally:
            await super()._exit(failed=True)

    async def _request(self, timeout: float | None) -> Holding:
        holding, entry = await self._run(self._start())
        self.entry = Entry(**entry)
        return holding

    async def _exit(self, failed: bool) -> None:
        if self._acquired and not failed and not self._session.inherited:
            await self._done()
        else:
            await super()._exit(failed)
