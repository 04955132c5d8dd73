"""The results and errors of the client's calls, and the error for each error reply of a node."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from sadik.causality.context import context_clock
from sadik.causality.vclock import VectorClock
from sadik.client.replies import ErrorReply
from sadik.errors import (
    ClockError,
    ConditionFailed,
    CorruptRecord,
    InternalError,
    InvalidContext,
    InvalidRequest,
    LimitReached,
    Overloaded,
    QuotaReached,
    SadikError,
    StorageError,
    StorageFailed,
    StorageFull,
    TooManyRequests,
    Unavailable,
    WrongType,
)

Key = bytes | str
"""A key as bytes, or as text that is encoded in UTF-8."""

CONDITIONS: Final = {"new": b"NX", "known": b"XX", "higher": b"GT", "lower": b"LT"}
"""The condition flags of ZADD, by their names in the client."""
MAYBE_APPLIED: Final = "may have been applied"
"""The marker in every error message whose write has an unknown outcome."""

_RETRIED_CODES: Final = ("UNAVAILABLE", "BUSY", "LOADING")
"""The error codes that are retried, unless the write may have been applied."""

_REQUEST_ERRORS: Final[Mapping[str, type[InvalidRequest]]] = {
    "ERR": InvalidRequest,
    "NOAUTH": InvalidRequest,
    "WRONGPASS": InvalidRequest,
    "NOPERM": InvalidRequest,
    "BADCONTEXT": InvalidContext,
    "CONDITION": ConditionFailed,
    "LIMIT": LimitReached,
    "WRONGTYPE": WrongType,
}
_CLUSTER_ERRORS: Final[Mapping[str, type[Unavailable] | type[StorageError]]] = {
    "UNAVAILABLE": Unavailable,
    "LOADING": Unavailable,
    "BUSY": Overloaded,
    "CLOCK": ClockError,
    "STORAGE": StorageFailed,
    "OOM": StorageFull,
    "QUOTA": QuotaReached,
    "CORRUPT": CorruptRecord,
}

_RETRY_AFTER: Final = re.compile(r"try again in (\d+) ms")


@dataclass(frozen=True, slots=True)
class Sibling:
    """One of a key's values.

    Attributes:
        stamp_ms: When it was written, Unix milliseconds.
        expires_at_ms: When it expires, or None.
    """

    value: bytes
    stamp_ms: int
    expires_at_ms: int | None


@dataclass(frozen=True, slots=True)
class Reply:
    """The result of a read: the values of a key, and their context.

    Attributes:
        siblings: All values of the key, newest first; none for a key that does not exist.
        context: An opaque token. A write with it replaces exactly these siblings.
        resolved: The result of the bucket's resolver for several siblings, or its error; else None.
    """

    siblings: tuple[Sibling, ...]
    context: bytes
    resolved: bytes | ErrorReply | None = field(default=None, repr=False)

    @property
    def value(self) -> bytes | None:
        """The value of the key, or None. The bucket's resolver reduces siblings, by default to the newest.

        Raises:
            InvalidRequest: The node lacks the resolver, or the resolver has failed.
        """
        if self.resolved is None:
            return self.siblings[0].value if self.siblings else None
        if isinstance(self.resolved, ErrorReply):
            raise failure_of(self.resolved)
        return self.resolved

    @property
    def values(self) -> list[bytes]:
        return [sibling.value for sibling in self.siblings]

    @property
    def clock(self) -> VectorClock:
        """The vector clock in the context. Comparing two for one key shows which read has seen more."""
        return context_clock(self.context)


class StaleRead(Unavailable):
    """A read has returned an older state of a key than this session has seen before.

    The replicas with the newer state are unreachable, or have lost their disks. ``forget`` makes the session
    accept the older state.

    Attributes:
        reply: The stale result.
    """

    def __init__(self, message: str, reply: Reply) -> None:
        super().__init__(message)
        self.reply = reply


class ManyFailed(SadikError):
    """Some keys of a call on many keys have failed. The other keys have succeeded.

    Attributes:
        failed: The error of each failed key. An error says so if its write may have been applied.
        done: The results of the other keys: a ``Reply`` for reads, the new context or None for writes.
    """

    def __init__(self, failed: Mapping[Key, SadikError], done: Mapping[Key, object]) -> None:
        first = next(iter(failed.values()))
        super().__init__(f"{len(failed)} of {len(failed) + len(done)} keys failed; first error: {first}")
        self.failed = dict(failed)
        self.done = dict(done)

    @property
    def maybe_applied(self) -> bool:
        """Whether any of the failed writes may have been applied."""
        # Errors of a class without that attribute say it in their text.
        return any(
            getattr(error, "maybe_applied", False) or MAYBE_APPLIED in str(error)
            for error in self.failed.values()
        )


def failure_of(reply: ErrorReply) -> SadikError:
    """The exception for a node's error reply. A code without a class of its own stays in the message."""
    maybe_applied = MAYBE_APPLIED in reply.text
    if (error_class := _REQUEST_ERRORS.get(reply.code)) is not None:
        return error_class(
            reply.message if reply.code != "NOAUTH" else "the node requires a secret or password"
        )
    if reply.code == TooManyRequests.code:
        wait = _RETRY_AFTER.search(reply.message)
        return TooManyRequests(reply.message, retry_after_ms=int(wait[1]) if wait else 0)
    if (cluster_error_class := _CLUSTER_ERRORS.get(reply.code)) is not None:
        return cluster_error_class(reply.message, maybe_applied=maybe_applied)
    return InternalError(reply.message) if reply.code == "INTERNAL" else SadikError(reply.text)


def is_refused(reply: ErrorReply) -> bool:
    """Whether the request certainly had no effect, and may succeed later or on another node."""
    return reply.code in _RETRIED_CODES and MAYBE_APPLIED not in reply.text
