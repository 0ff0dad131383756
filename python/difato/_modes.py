"""The two ways to wait for a native call: block the thread, or suspend the asyncio task.

The rest of the package is written once, as coroutines. In the blocking mode they never suspend, so
`finish` runs them without an event loop.
"""

from __future__ import annotations

import asyncio
import math
import select
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

from ._native import Call, Notifier
from .errors import TimedOut

T = TypeVar("T")

# Python runs a handler this late at most if the kernel gives the signal to another thread.
_SIGNAL_CHECK_SECONDS = 0.2


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that does not suspend."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking call has suspended")


def _time_left(began: float, timeout: float | None) -> float:
    left = math.inf if timeout is None else began + timeout - time.monotonic()
    if left <= 0:
        raise TimedOut(f"nothing arrived within {timeout:g} s")
    return left


class Blocking:
    """The mode of `difato.connect`: methods return their results."""

    async def wait(self, call: Call[T], timeout: float | None = None) -> T:
        """Polls the call until it ends, and cancels it on any exception."""
        try:
            began, notifier, poller = time.monotonic(), Notifier(), select.poll()
            poller.register(notifier, select.POLLIN)
            while (result := call.poll(notifier, 0)) is None:
                poller.poll(1000 * min(_time_left(began, timeout), _SIGNAL_CHECK_SECONDS))
                notifier.drain()
            return result[0]
        finally:
            call.cancel()
            # A traceback that the program keeps must not keep the file descriptor.
            notifier = cast(Notifier, None)

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs `work` in a daemon thread."""
        threading.Thread(target=lambda: finish(work()), name="difato", daemon=True).start()


class _Waiters:
    """The calls that wait on one event loop. They share a file descriptor."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.notifier = Notifier()
        self.events: dict[int, asyncio.Event] = {}
        loop.add_reader(self.notifier.fileno(), self._wake)

    def _wake(self) -> None:
        for token in self.notifier.drain():
            if token in self.events:
                self.events[token].set()


_waiters: dict[asyncio.AbstractEventLoop, _Waiters] = {}
# An event loop refers to its tasks only weakly.
_tasks: set[asyncio.Task[None]] = set()


class Async:
    """The mode of `difato.aio.connect`: methods return coroutines."""

    async def wait(self, call: Call[T], timeout: float | None = None) -> T:
        """Polls the call until it ends, and cancels it on any exception."""
        began, loop = time.monotonic(), asyncio.get_running_loop()
        waiters = _waiters[loop] = _waiters.get(loop) or _Waiters(loop)
        woken = waiters.events[id(call)] = asyncio.Event()
        try:
            while (result := call.poll(waiters.notifier, id(call))) is None:
                left = _time_left(began, timeout)
                timer = loop.call_later(left, woken.set) if left < math.inf else None
                try:
                    await woken.wait()
                finally:
                    if timer:
                        timer.cancel()
                woken.clear()
            return result[0]
        finally:
            call.cancel()
            del waiters.events[id(call)]
            if not waiters.events:
                loop.remove_reader(waiters.notifier.fileno())
                # A traceback that the program keeps must not keep the file descriptor.
                del _waiters[loop], waiters.notifier

    def spawn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs `work` in a task."""
        task = asyncio.create_task(work())
        _tasks.add(task)
        task.add_done_callback(_tasks.discard)
