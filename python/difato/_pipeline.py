"""Keeps many requests in flight from one thread, without a hole after a failure."""

from __future__ import annotations

from collections import deque

from . import _native
from ._arguments import Folder, Time, Value, to_bytes
from ._clients import Broadcast
from ._data import Reply, RequestId
from ._handle import Handle, M, Session, operation
from .errors import Error

# The servers keep this many answers for a sender that resumes.
_MAX_IN_FLIGHT = 256
# The servers hold no more of one client. Further requests would only use up their time-outs.
_MAX_BYTES_IN_FLIGHT = 2 << 20


class Pending(Handle[M]):
    """A request of a pipeline."""

    def __init__(self, session: Session[M], native: _native.Pending) -> None:
        super().__init__(session)
        self._native = native

    @operation
    async def result(self) -> Reply:
        """Waits for the request's order number and reply."""
        return Reply(*await self._run(self._native.result()))


class Pipeline(Broadcast[M]):
    """A sender whose requests are ordered as it has submitted them, from `pipeline`.

    A request is ordered only if all earlier ones are. `submit`, `flush` and the end of `with` raise
    the error of the first request that has failed. `ordered` is then the number of those before it.
    Submit from one thread or task.
    """

    _is_pipeline = True

    def __init__(
        self,
        mode: M,
        dir: Folder | None,
        client: int | None,
        timeout: Time,
        resume: RequestId | None = None,
    ) -> None:
        super().__init__(mode, dir, client, timeout, resume)
        self._in_flight: deque[tuple[_native.Pending, int]] = deque()
        self._bytes_in_flight = 0
        self._has_reported = False
        self.ordered = 0

    @operation
    async def submit(self, payload: Value) -> Pending[M]:
        """Sends a request after the earlier ones. Waits while 256, or 2 MiB, are in flight."""
        data, in_flight = to_bytes(payload), self._in_flight
        while in_flight and (
            len(in_flight) >= _MAX_IN_FLIGHT
            or self._bytes_in_flight + len(data) > _MAX_BYTES_IN_FLIGHT
            or in_flight[0][0].is_done()
        ):
            await self._await_oldest()
        native = self._native.submit(data)
        in_flight.append((native, len(data)))
        self._bytes_in_flight += len(data)
        return Pending(self._session, native)

    @operation
    async def flush(self) -> None:
        """Waits until all submitted requests are ordered."""
        await self._flush()

    async def _flush(self) -> None:
        while self._in_flight:
            await self._await_oldest()

    async def _await_oldest(self) -> None:
        try:
            await self._run(self._in_flight[0][0].result())
        except Error as error:
            if not error.was_ordered:
                # The request stays the oldest, so every later call raises its error too.
                self._has_reported = True
                if error.may_have_happened and not error.request_id and not self._session.closed:
                    # An error about the keys has no id, and a retry without one makes duplicates.
                    sent = await self._run(self._native.unanswered())
                    error.request_id = RequestId(*sent[0]) if sent else None
                raise
        self._bytes_in_flight -= self._in_flight.popleft()[1]
        self.ordered += 1

    async def _exit(self, failed: bool) -> None:
        try:
            # Closing at once would drop the requests in flight without a word.
            if not (failed or self._has_reported or self._session.closed):
                await self._flush()
        finally:
            await super()._exit(failed)
