"""The client of DifATo: locks, elections, configuration, queues, secrets and atomic broadcast.

    with difato.connect() as cluster, cluster.space().lock("nightly") as lock:
        print(lock.token)

`difato.aio` has the same for asyncio. The manual is `docs/reference/python.md` in the repository.
"""

from . import aio
from ._arguments import Key, Keys, Value, between, pattern, prefix
from ._batch import BatchResult, Delete, Get, Operation, Outcome, Put, absent, compare, exists
from ._blocking import broadcast, connect, pipeline, status
from ._clients import Broadcast, Connection, new_session
from ._data import (
    End,
    Entry,
    Event,
    LeaseInfo,
    Message,
    Reply,
    RequestId,
    ServerStatus,
    SpaceInfo,
    SpaceOptions,
)
from ._holding import Job, Lease, Lock
from ._modes import Async, Blocking
from ._native import VERSION as __version__
from ._native import Condition, Range
from ._pipeline import Pending, Pipeline
from ._recipes import Election, Queue
from ._space import Space
from ._stream import Stream
from .errors import (
    BadSecret,
    ClientInUse,
    Closed,
    ConfigError,
    Denied,
    Error,
    Exists,
    Full,
    InvalidArgument,
    LeaseLost,
    LockLost,
    MessageLost,
    NotFound,
    Refused,
    TimedOut,
    TooLarge,
    TooOld,
    Unavailable,
    UsageError,
)

__all__ = [
    "Async", "BadSecret", "BatchResult", "Blocking", "Broadcast", "ClientInUse", "Closed",
    "Condition", "ConfigError", "Connection", "Delete", "Denied", "Election", "End", "Entry",
    "Error", "Event", "Exists", "Full", "Get", "InvalidArgument", "Job", "Key", "Keys", "Lease",
    "LeaseInfo", "LeaseLost", "Lock", "LockLost", "Message", "MessageLost", "NotFound", "Operation",
    "Outcome", "Pending", "Pipeline", "Put", "Queue", "Range", "Refused", "Reply", "RequestId",
    "ServerStatus", "Space", "SpaceInfo", "SpaceOptions", "Stream", "TimedOut", "TooLarge",
    "TooOld", "Unavailable", "UsageError", "Value", "__version__", "absent", "aio", "between",
    "broadcast", "compare", "connect", "exists", "new_session", "pattern", "pipeline", "prefix",
    "status",
]  # fmt: skip
