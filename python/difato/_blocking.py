"""The entry points for blocking programs."""

from __future__ import annotations

from ._arguments import REQUEST_SECONDS, STATUS_SECONDS, Folder, Time
from ._clients import Broadcast, Connection, query_status
from ._data import RequestId, ServerStatus
from ._modes import Blocking, finish
from ._pipeline import Pipeline


def connect(
    dir: Folder | None = None, *, client: int | None = None, timeout: Time = REQUEST_SECONDS
) -> Connection[Blocking]:
    """Connects to the coordination service of the cluster in `dir`, by default `DIFATO_DIR`.

    `client` defaults to `DIFATO_CLIENT`, or to the smallest free id above 0. The call does not wait
    for the servers. A request without an answer raises `Unavailable` after `timeout`.
    """
    return Connection(Blocking(), dir, client, timeout)


def broadcast(
    dir: Folder | None = None,
    *,
    client: int | None = None,
    timeout: Time = REQUEST_SECONDS,
    resume: RequestId | None = None,
) -> Broadcast[Blocking]:
    """Like `connect`, for the plain broadcast. It needs `client` or `DIFATO_CLIENT`.

    With `resume`, the first request gets that id, and later ones get the following ids. Send the
    unanswered requests again, unchanged and in the same order. None is then ordered twice.
    """
    return Broadcast(Blocking(), dir, client, timeout, resume)


def pipeline(
    dir: Folder | None = None,
    *,
    client: int | None = None,
    timeout: Time = REQUEST_SECONDS,
    resume: RequestId | None = None,
) -> Pipeline[Blocking]:
    """Like `broadcast`, for a sender that keeps many requests in flight with `submit`."""
    return Pipeline(Blocking(), dir, client, timeout, resume)


def status(dir: Folder | None = None, *, timeout: Time = STATUS_SECONDS) -> list[ServerStatus]:
    """Asks every server for its status. It needs `keys/operator.key`."""
    return finish(query_status(Blocking(), dir, timeout))
