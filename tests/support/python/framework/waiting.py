"""Waits for conditions."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def poll(condition: Callable[[], T | None], *, timeout_s: float, interval_s: float) -> T | None:
    """Returns the first true value of the condition, or None after the timeout."""
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        if time.monotonic() > deadline:
            return None
        time.sleep(interval_s)
    return value


def until(
    what: str, condition: Callable[[], T | None], *, timeout_s: float, interval_s: float
) -> T:
    """Like `poll`, but the timeout fails the test."""
    value = poll(condition, timeout_s=timeout_s, interval_s=interval_s)
    if value is None:
        raise AssertionError(f"waited {timeout_s} s for this: {what}")
    return value
