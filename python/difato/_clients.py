"""The connections to a cluster: to its coordination service, or to its plain broadcast."""

from __future__ import annotations

import logging
import operator
import os
from functools import partial
from typing import Literal

from . import _native
from ._arguments import (
    Clients,
    Folder,
    Time,
    Value,
    client_id,
    cluster_folder,
    ids_or_all,
    seconds,
    to_bytes,
)
from ._data import (
    End,
    Message,
    Reply,
    RequestId,
    ServerStatus,
    SpaceInfo,
    SpaceOptions,
    to_space_info,
)
from ._handle import Client, M, Session, operation
from ._modes import Async, Blocking
from ._space import Space
from ._stream import Stream
from .errors import ConfigError, InvalidArgument


class Connection(Client[M]):
    """A connection to the coordination service, from `connect`. Threads and tasks may share it."""

    def __init__(self, mode: M, dir: Folder | None, client: int | None, timeout: Time) -> None:
        self._native = _native.Connection(cluster_folder(dir), client_id(client), seconds(timeout))
        super().__init__(Session(mode, self._native.close))
        self.client_id = self._native.client_id()

    def space(self, name: str | None = None) -> Space[M]:
        """This space, or else `DIFATO_SPACE` or "default". Its first use reports a missing one."""
        if name is None:
            name = os.environ.get("DIFATO_SPACE") or "default"
        return Space(self._session, self._native.space(name), name)

    @operation
    async def create_space(
        self,
        name: str,
        options: SpaceOptions | None = None,
        *,
        users: Clients | None = None,
        plain: bool = False,
    ) -> Space[M]:
        """Creates a space for this client and `users`: client ids, or "all".

        `options` set the rights one by one instead. At first only client 0 may create spaces.

        The space is encrypted unless it is `plain`. A folder with the key of client 0 makes a new
        space key, so save the keys afterwards. Any other folder must have a key for this name.
        """
        if options is None:
            named = [] if users is None else ids_or_all("users", users)
            admitted = None if named is None else [self.client_id, *named]
            options = SpaceOptions(admitted, admitted, admitted)
        elif users is not None:
            raise InvalidArgument("`options` name the rights; give either `options` or `users`")
        if await self._run(self._native.create_space(name, options, plain)):
            logging.getLogger("difato").warning(
                "the key of the new space %r is only in the cluster's folder; save it with "
                "`difato cluster save-keys`",
                name,
            )
        return self.space(name)

    @operation
    async def delete_space(self, name: str) -> None:
        """Deletes a space with its entries and leases."""
        await self._run(self._native.delete_space(name))

    @operation
    async def spaces(self) -> list[SpaceInfo]:
        """The spaces in which this client has a right."""
        return [to_space_info(space) for space in await self._run(self._native.spaces())]


class Broadcast(Client[M]):
    """A client of the atomic broadcast, from `broadcast`. Threads and tasks may share it."""

    _is_pipeline = False

    def __init__(
        self,
        mode: M,
        dir: Folder | None,
        client: int | None,
        timeout: Time,
        resume: RequestId | None = None,
    ) -> None:
        folder, client = cluster_folder(dir), _named_client(client)
        first = None if resume is None else _checked_id(resume)
        self._native = _native.Broadcast(folder, client, seconds(timeout), first, self._is_pipeline)
        super().__init__(Session(mode, self._native.close))
        self.client_id = client

    @operation
    async def send(self, payload: Value) -> int:
        """Sends a request, and returns its order number."""
        return await self._run(self._native.send(to_bytes(payload)))

    @operation
    async def invoke(self, payload: Value) -> Reply:
        """Sends a request, and returns the application's reply."""
        return Reply(*await self._run(self._native.invoke(to_bytes(payload))))

    @operation
    async def unanswered(self) -> list[RequestId]:
        """The requests that were sent and have no answer, in order. Resume at the first.

        This includes requests whose calls have timed out or were cancelled.
        """
        return [RequestId(*fields) for fields in await self._run(self._native.unanswered())]

    @operation
    async def end(self) -> End:
        """Finds the log's last message. It waits up to a second for servers that are slow."""
        return End(*await self._run(self._native.end()))

    def listen(
        self, start: int | Literal["oldest", "now"] = "oldest", *, after: str | None = None
    ) -> Stream[Message, M]:
        """The ordered requests of all clients. An earlier listener of this client gets `Closed`.

        With the `position` of a message as `after`, it ignores `start`, and goes on after that
        message. It raises `MessageLost` or `TooOld` if the cluster no longer has that message.
        """
        named: dict[object, int | None] = {"oldest": 0, "now": None}
        if start in named:
            first = named[start]
        elif isinstance(start, int) and 0 < start < 2**64:
            first = start
        else:
            raise InvalidArgument(f"`start` is {start!r}; give 'oldest', 'now' or a number from 1")
        begin = partial(self._native.listen, first, after)
        return Stream(self._session, begin, lambda raw: Message(**raw))._opened_if_blocking()


def new_session(dir: Folder | None = None, *, client: int | None = None) -> RequestId:
    """The id of the first request of a new session, for a sender that must survive being killed.

    Store it before you send, and pass the stored id as `broadcast(resume=)` at each start. The call
    asks the servers for the client's last session, and blocks for up to 3 s.
    """
    return RequestId(*_native.new_session(cluster_folder(dir), _named_client(client)))


def _named_client(client: int | None) -> int:
    """Like `client_id`, for the plain broadcast, which does not choose an id by itself."""
    if (client := client_id(client)) is None:
        raise ConfigError("no client id is named; pass `client`, or set DIFATO_CLIENT")
    return client


def _checked_id(resume: RequestId) -> tuple[int, int, int]:
    """Also takes the list or row in which JSON or a database gives a stored id back."""
    try:
        client, session, count = map(operator.index, resume)
    except (TypeError, ValueError):
        raise TypeError(f"`resume` is {resume!r}; give a RequestId of three numbers") from None
    if not (0 <= client < 2**32 and 0 <= session < 2**64 and 0 <= count < 2**64):
        raise InvalidArgument(f"`resume` is {resume!r}, which is not the id of any request")
    return client, session, count


async def query_status(
    mode: Blocking | Async, dir: Folder | None, timeout: Time
) -> list[ServerStatus]:
    """Asks all servers at once."""
    servers = await mode.wait(_native.status(cluster_folder(dir), seconds(timeout)))
    for raw in servers:
        raw["sequencer"] = None if raw["term"] is None else raw["term"] % len(servers)
    return [ServerStatus(up=raw["why"] is None, **raw) for raw in servers]
