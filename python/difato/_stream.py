"""The iterator over the changes of a watch or the messages of a listener."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

from ._arguments import Time, optional_seconds
from ._handle import M, Resource, Session, operation
from ._modes import finish
from ._native import Call, Source
from .errors import Closed

T = TypeVar("T")


class Stream(Resource[M], Generic[T, M]):
    """Items in order, without gap or repetition. A cancelled read loses none.

    Iteration ends when the stream or its connection is closed.
    """

    def __init__(
        self,
        session: Session[M],
        start: Callable[[], Call[Source]],
        convert: Callable[[dict[str, Any]], T],
    ) -> None:
        super().__init__(session)
        self._start = start
        self._convert = convert
        self._source: Source | None = None
        self._closed = False

    @operation
    async def next(self, timeout: Time | None = None) -> T:
        """Waits for the next item, or raises `TimedOut`."""
        return await self._next(optional_seconds(timeout))

    @operation
    async def close(self) -> None:
        """Ends the stream, also for a thread or task that waits on it."""
        await self._exit(False)

    async def _open(self, timeout: float | None = None) -> None:
        if self._source is None and not self._closed:
            source = await self._run(self._start(), timeout)
            self._source = self._source or source

    async def _exit(self, failed: bool) -> None:
        self._closed = True
        if self._source:
            self._source.close()
        self._cancel_calls()

    async def _next(self, timeout: float | None) -> T:
        await self._open(timeout)
        call = self._source and self._source.next()
        if call:
            # From here on, a `close` in another thread finds the call.
            self._calls.add(call)
        if self._closed or not call:
            self._cancel_calls()
            raise Closed("the stream was closed; start a new one")
        return self._convert(await self._run(call, timeout))

    async def _next_unless_closed(self) -> T | None:
        try:
            return await self._next(None)
        except Closed:
            if self._closed or self._session.closed:
                return None
            raise

    def __iter__(self) -> Stream[T, M]:
        return self

    def __next__(self) -> T:
        self._require_blocking("for")
        if (item := finish(self._next_unless_closed())) is None:
            raise StopIteration
        return item

    def __aiter__(self) -> Stream[T, M]:
        return self

    async def __anext__(self) -> T:
        self._require_async()
        if (item := await self._next_unless_closed()) is None:
            raise StopAsyncIteration
        return item
