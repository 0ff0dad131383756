"""The exceptions of this package. All derive from `Error`."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._data import RequestId


class Error(Exception):
    """A call has failed."""

    may_have_happened: bool = False
    """Whether the request may have been executed. If so, read before you repeat it."""

    was_ordered: bool = False
    """Whether a request of `Broadcast` is known to be ordered. If so, do not repeat it."""

    request_id: RequestId | None = None
    """The id of a request of `Broadcast` whose outcome is unknown, for `broadcast(resume=)`."""


class InvalidArgument(Error, ValueError):
    """A key, a name or a time is malformed, or arguments do not fit together."""


class UsageError(Error, RuntimeError):
    """The object is not in a state for this call, such as a lock that is acquired twice."""


class ConfigError(Error):
    """The cluster's files, or the key file of an encrypted space, are missing or wrong."""


class ClientInUse(ConfigError):
    """Another connection of this process already uses the client id."""


class Closed(Error):
    """The object or its connection was closed, or belongs to the parent process."""


class TimedOut(Error, TimeoutError):
    """A wait has reached its `timeout`. It has taken nothing."""


class Unavailable(Error, ConnectionError):
    """The cluster did not answer, or a compaction took the answer. See `may_have_happened`."""


class LeaseLost(Error):
    """A lease has ended. Stop the work that depends on it."""


class LockLost(LeaseLost):
    """A lock or a claimed job is no longer held. Another client may have it."""


class BadSecret(Error):
    """An entry does not open as a secret, or with the key of its encrypted space."""


class Refused(Error):
    """The cluster has refused the request. Nothing has changed."""


class Denied(Refused, PermissionError):
    """The client lacks a right."""


class NotFound(Refused, LookupError):
    """The space, lease or entry that the request needs does not exist."""


class Exists(Refused):
    """The name is taken."""


class TooLarge(Refused):
    """The request or its reply exceeds a limit."""


class Full(Refused):
    """The space, or the client's share, has no room left."""


class TooOld(Refused):
    """The history that a read, watch or listener needs is gone. Start from the current state."""


class MessageLost(Refused):
    """The log no longer has the message of a listener's position, as after a restore."""
