"""All exceptions of Sadik, grouped by cause. This module imports nothing, so any module may import it.

A class exists only where some caller catches exactly it. ``code`` is the word clients see in front of the
text (RESP) or in the problem document (HTTP); it never changes once released.
"""

from __future__ import annotations

NOTHING_DONE = "nothing was done"
"""The outcome at the end of a refusal's text. Clients and other nodes match it, so it never changes."""


def cause_of(error: object) -> str:
    """Return the cause in an error's text, which has the form "cause; outcome or advice"."""
    return str(error).partition(";")[0]


def without_refusal(error: object) -> str:
    """Return an error's text without ``NOTHING_DONE``, for a caller whose earlier steps have taken effect."""
    return str(error).removesuffix(f"; {NOTHING_DONE}")


class SadikError(Exception):
    """Root of all errors raised by Sadik on purpose."""

    code = "ERR"


class InvalidRequest(SadikError, ValueError):
    """The caller's fault: the request can never succeed as it is. Nothing was changed."""


class InvalidContext(InvalidRequest):
    """A context that is damaged, foreign, or of another address. Nothing was changed."""

    code = "BADCONTEXT"


class LimitReached(InvalidRequest):
    """A limit that protects the cluster (value size, siblings, entries). Nothing was changed."""

    code = "LIMIT"


class WrongType(InvalidRequest):
    """The key holds another type than the request is for. Nothing was changed."""

    code = "WRONGTYPE"

    def __init__(self, message: str = "Operation against a key holding the wrong kind of value") -> None:
        super().__init__(message)


class ConditionFailed(InvalidRequest):
    """A conditional write to a strongly consistent bucket failed its check. Nothing was changed."""

    code = "CONDITION"


class Unavailable(SadikError):
    """The cluster cannot serve the request now.

    Attributes:
        maybe_applied: True when the write may have happened ("unknown"), False when it surely did not
            ("refused").
    """

    code = "UNAVAILABLE"

    def __init__(self, message: str, *, maybe_applied: bool = False) -> None:
        super().__init__(message)
        self.maybe_applied = maybe_applied


class QuorumMissed(Unavailable):
    """Fewer replicas answered than were required.

    Attributes:
        required, received: The numbers of replies that were needed, and that came.
        reasons: Pairs of a node and the reason why it did not count.
    """

    def __init__(
        self,
        message: str,
        *,
        maybe_applied: bool = False,
        required: int = 0,
        received: int = 0,
        reasons: tuple[tuple[str, str], ...] = (),
    ) -> None:
        super().__init__(message, maybe_applied=maybe_applied)
        self.required = required
        self.received = received
        self.reasons = reasons


class Misrouted(Unavailable):
    """A request has reached the wrong coordinator, because the layout or the live nodes have changed.

    Nothing was done, so the request may be routed again.
    """


class Overloaded(Unavailable):
    """A bounded queue is full; refused before any effect. Try again later."""

    code = "BUSY"


class TooManyRequests(Unavailable):
    """A user or a bucket has reached its limit of requests per second. Nothing was done.

    Attributes:
        retry_after_ms: The time until the next request is allowed.
    """

    code = "THROTTLED"

    def __init__(self, message: str, *, maybe_applied: bool = False, retry_after_ms: int = 0) -> None:
        super().__init__(message, maybe_applied=maybe_applied)
        self.retry_after_ms = retry_after_ms


class ClockError(Unavailable):
    """A timestamp is further ahead of the node's wall clock than ``clock_offset_max_ms`` allows."""

    code = "CLOCK"


class ProtocolError(SadikError):
    """The peer sent bytes that violate the protocol, so the connection cannot continue."""

    code = "ERR"


class StorageError(SadikError):
    """The storage engine has failed an operation. ``maybe_applied`` means the same as in ``Unavailable``."""

    code = "STORAGE"

    def __init__(self, message: str, *, maybe_applied: bool = False) -> None:
        super().__init__(message)
        self.maybe_applied = maybe_applied


class StorageFull(StorageError):
    """Storage is full. Writes are rolled back and refused until space is freed; reads continue."""

    code = "OOM"


class MemoryFull(StorageFull):
    """The node has reached ``--memory-max``. Nothing was changed. Clients get it as ``StorageFull``."""


class QuotaReached(StorageFull):
    """A user or a bucket has reached its storage quota. Nothing was changed; deletes free space."""

    code = "QUOTA"


class StorageFailed(StorageError):
    """A sync or a roll-back failed: writes are refused until the engine is opened again."""

    code = "STORAGE"


class CorruptRecord(StorageError):
    """Stored bytes have failed their check. They are never served, and never count as a missing key."""

    code = "CORRUPT"


class DirectoryLocked(StorageError):
    """Another process has this data directory open."""


class WrongFormat(StorageError):
    """A directory or file of a newer or foreign format, or of another cluster or node; left untouched."""


class InternalError(SadikError):
    """A bug in Sadik."""

    code = "INTERNAL"
