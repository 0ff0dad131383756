"""The entry points for asyncio. Their objects have the same methods, as coroutines."""

from __future__ import annotations

from ._arguments import REQUEST_SECONDS, STATUS_SECONDS, Folder, Time
from ._clients import Broadcast, Connection, query_status
from ._data import RequestId, ServerStatus
from ._modes import Async
from ._pipeline import Pipeline

__all__ = ["broadcast", "connect", "pipeline", "status"]


def connect(
    dir: Folder | None = None, *, client: int | None = None, timeout: Time = REQUEST_SECONDS
) -> Connection[Async]:
    """Like `difato.connect`, for `async with` or `await`."""
    return Connection(Async(), dir, client, timeout)


def broadcast(
    dir: Folder | None = None,
    *,
    client: int | None = None,
    timeout: Time = REQUEST_SECONDS,
    resume: RequestId | None = None,
) -> Broadcast[Async]:
    """Like `difato.broadcast`, for `async with` or `await`."""
    return Broadcast(Async(), dir, client, timeout, resume)


def pipeline(
    dir: Folder | None = None,
    *,
    client: int | None = None,
    timeout: Time = REQUEST_SECONDS,
    resume: RequestId | None = None,
) -> Pipeline[Async]:
    """Like `difato.pipeline`, for `async with` or `await`."""
    return Pipeline(Async(), dir, client, timeout, resume)


async def status(
    dir: Folder | None = None, *, timeout: Time = STATUS_SECONDS
) -> list[ServerStatus]:
    """Like `difato.status`."""
    return await query_status(Async(), dir, timeout)
