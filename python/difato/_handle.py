"""What all objects of a connection share: their mode, `with` and `await`, closing and exit."""

from __future__ import annotations

import atexit
import functools
import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, Union, cast, overload

from ._modes import Async, Blocking, finish
from ._native import Call
from .errors import Closed, Error

T = TypeVar("T")

if TYPE_CHECKING:
    import typing_extensions
    from typing_extensions import Concatenate, ParamSpec, Self

    M = typing_extensions.TypeVar("M", bound=Union[Blocking, Async], default=Blocking)
    P = ParamSpec("P")
    R_co = TypeVar("R_co", covariant=True)

    class _Operation(Protocol[P, R_co]):
        @overload
        def __get__(self, on: Handle[Blocking], owner: object, /) -> Callable[P, R_co]: ...
        @overload
        def __get__(
            self, on: Handle[Async], owner: object, /
        ) -> Callable[P, Coroutine[Any, Any, R_co]]: ...

else:
    M = TypeVar("M")


def operation(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> _Operation[P, T]:
    """Makes a method block or return a coroutine, by the mode of its object."""

    @functools.wraps(method)
    def call(self: Handle[Any], /, *args: P.args, **kwargs: P.kwargs) -> object:
        coroutine = method(self, *args, **kwargs)
        return finish(coroutine) if self._session.blocking else coroutine

    return cast("_Operation[P, T]", call)


class Session(Generic[M]):
    """The calls and holdings of one connection."""

    def __init__(self, mode: M, close: Callable[[], Call[object]]) -> None:
        self.mode = mode
        self.blocking = isinstance(mode, Blocking)
        self.closed = False
        self.calls: set[Call[object]] = set()
        self._process = os.getpid()
        self._close = close
        _sessions.add(weakref.ref(self, _sessions.discard))

    @property
    def inherited(self) -> bool:
        """Whether it came to this process through `fork`."""
        return self._process != os.getpid()

    def begin_close(self) -> Call[object]:
        """Cancels all calls first, so that what they have taken returns before the end."""
        self.closed = True
        for call in self.calls.copy():
            call.cancel()
        kept.difference_update([held for held in kept.copy() if held._session is self])
        return self._close()


_sessions: set[weakref.ref[Session[Any]]] = set()
_exiting = threading.Event()

kept: set[Handle[Any]] = set()
"""Held locks and leases. The garbage collector must not release them."""


def _hide_errors_of_threads() -> None:
    """Hides the errors that daemon threads get when the exit closes their connections."""
    report = threading.excepthook

    def report_unless_ours(failure: threading.ExceptHookArgs) -> None:
        if not isinstance(failure.exc_value, Error):
            report(failure)

    threading.excepthook = report_unless_ours


@atexit.register
def _close_all() -> None:
    _hide_errors_of_threads()
    _exiting.set()
    for reference in _sessions.copy():
        if session := reference():
            finish(Blocking().wait(session.begin_close()))


class Handle(Generic[M]):
    """An object that sends requests through a connection."""

    def __init__(self, session: Session[M]) -> None:
        self._session = session
        self._calls: set[Call[object]] = set()

    async def _run(self, call: Call[T], timeout: float | None = None) -> T:
        try:
            self._calls.add(call)
            self._session.calls.add(call)
            if self._session.closed:
                raise Closed("the connection was closed; connect again")
            return await self._session.mode.wait(call, timeout)
        except Error:
            if _exiting.is_set() and threading.current_thread().daemon:
                raise SystemExit from None  # Ends the thread without a traceback.
            raise
        finally:
            call.cancel()
            self._calls.discard(call)
            self._session.calls.discard(call)

    def _cancel_calls(self) -> None:
        for call in self._calls.copy():
            call.cancel()

    def _require_blocking(self, keyword: str) -> None:
        if not self._session.blocking:
            raise TypeError(f"this {type(self).__name__} is for asyncio; use `async {keyword}`")

    def _require_async(self) -> None:
        if self._session.blocking:
            raise TypeError(f"this {type(self).__name__} blocks; for asyncio, use difato.aio")

    def __reduce__(self) -> str:
        raise TypeError(f"a {type(self).__name__} cannot be copied; connect in each process")


class Resource(Handle[M]):
    """An object for `with`, or for `async with` and `await`."""

    async def _open(self) -> None:
        """Makes it ready for use."""

    async def _exit(self, failed: bool) -> None:
        raise NotImplementedError

    def _opened_if_blocking(self) -> Self:
        if self._session.blocking:
            finish(self._open())
        return self

    def __enter__(self) -> Self:
        self._require_blocking("with")
        return self._opened_if_blocking()

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        finish(self._exit(kind is not None))

    async def __aenter__(self) -> Self:
        self._require_async()
        await self._open()
        return self

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        await self._exit(kind is not None)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()


class Client(Resource[M]):
    """The owner of a session."""

    @operation
    async def close(self) -> None:
        """Releases what the connection holds, and disconnects. Waiting calls raise `Closed`."""
        await self._exit(False)

    async def _exit(self, failed: bool) -> None:
        await self._session.mode.wait(self._session.begin_close())
