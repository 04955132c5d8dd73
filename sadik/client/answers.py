"""What a client's calls give, and how they fail; from the replies of nodes."""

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
    ProtocolError,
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
"""Text stands for its UTF-8 bytes."""

CONDITIONS: Final = {"new": b"NX", "known": b"XX", "higher": b"GT", "lower": b"LT"}
"""When ZADD sets a score, by the names that clients give."""
MAYBE_APPLIED: Final = "may have been applied"
"""Every error that a write may nevertheless have survived says so."""

_REFUSED: Final = ("UNAVAILABLE", "BUSY", "LOADING")
"""What is worth another try, if the node does not say that the write may have been applied."""

_CALLERS_FAULT: Final[Mapping[str, type[InvalidRequest]]] = {
    "ERR": InvalidRequest,
    "NOAUTH": InvalidRequest,
    "WRONGPASS": InvalidRequest,
    "NOPERM": InvalidRequest,
    "BADCONTEXT": InvalidContext,
    "CONDITION": ConditionFailed,
    "LIMIT": LimitReached,
    "WRONGTYPE": WrongType,
}
_OTHERS: Final[Mapping[str, type[Unavailable] | type[StorageError]]] = {
    "UNAVAILABLE": Unavailable,
    "LOADING": Unavailable,
    "BUSY": Overloaded,
    "CLOCK": ClockError,
    "STORAGE": StorageFailed,
    "OOM": StorageFull,
    "QUOTA": QuotaReached,
    "CORRUPT": CorruptRecord,
}

_WAIT: Final = re.compile(r"try again in (\d+) ms")


@dataclass(frozen=True, slots=True)
class Sibling:
    """One of a key's values.

    Attributes:
        stamp_ms: When it was written, Unix milliseconds.
        expires_at_ms: When it goes, or None.
    """

    value: bytes
    stamp_ms: int
    expires_at_ms: int | None


@dataclass(frozen=True, slots=True)
class Reply:
    """What a read saw.

    Attributes:
        siblings: All values of the key, newest first; none for a key that does not exist.
        context: Stands for exactly this; a write with it replaces exactly this. Opaque.
        resolved: The result of the bucket's resolver for several siblings, or its error; else None.
    """

    siblings: tuple[Sibling, ...]
    context: bytes
    resolved: bytes | ErrorReply | None = field(default=None, repr=False)

    @property
    def value(self) -> bytes | None:
        """The value of the key, or None. The bucket's resolver makes it of siblings: by default the newest.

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
        """The vector clock of the context. Clocks of one key tell which read has seen more."""
        return context_clock(self.context)


class StaleRead(Unavailable):
    """The cluster shows less of a key than this session has seen before.

    Replicas that have it cannot be reached, or it is gone for good, as nodes lost their disks. ``forget``
    makes the session accept what is there.

    Attributes:
        reply: What the cluster shows.
    """

    def __init__(self, message: str, reply: Reply) -> None:
        super().__init__(message)
        self.reply = reply


class ManyFailed(SadikError):
    """Of many keys some failed; the others are done.

    Attributes:
        failed: Each failed key's error. One whose write may have been applied says so, as always.
        done: What the other keys gave: a ``Reply`` for reads, the new context or None for writes.
    """

    def __init__(self, failed: Mapping[Key, SadikError], done: Mapping[Key, object]) -> None:
        first = next(iter(failed.values()))
        super().__init__(f"{len(failed)} of {len(failed) + len(done)} keys failed, the first so: {first}")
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
    """The error that a node's reply stands for, as the class of its code; its text keeps the code where no
    class says it.
    """
    maybe_applied = MAYBE_APPLIED in reply.text
    if (fault := _CALLERS_FAULT.get(reply.code)) is not None:
        return fault(reply.message if reply.code != "NOAUTH" else "the node wants a secret")
    if reply.code == TooManyRequests.code:
        wait = _WAIT.search(reply.message)
        return TooManyRequests(reply.message, retry_after_ms=int(wait[1]) if wait else 0)
    if (other := _OTHERS.get(reply.code)) is not None:
        return other(reply.message, maybe_applied=maybe_applied)
    return InternalError(reply.message) if reply.code == "INTERNAL" else SadikError(reply.text)


def is_refused(reply: ErrorReply) -> bool:
    """Whether the node surely did nothing, and the same request may succeed later or elsewhere."""
    return reply.code in _REFUSED and MAYBE_APPLIED not in reply.text


def read_reply(reply: object) -> Reply:
    """The answer to SADIK.GET.

    Raises:
        ProtocolError: It is none.
    """
    match reply:
        case [bytes(context), [*values]]:
            return Reply(tuple(_sibling(value) for value in values), context)
        case [bytes(context), [*values], bytes() | ErrorReply() | None as resolved]:
            return Reply(tuple(_sibling(value) for value in values), context, resolved)
    raise ProtocolError("the node's answer is not that of SADIK.GET")


def _sibling(value: object) -> Sibling:
    match value:
        case [bytes(payload), int(stamp_ms), int(expires_at_ms)]:
            return Sibling(payload, stamp_ms, None if expires_at_ms < 0 else expires_at_ms)
    raise ProtocolError("the node's answer is not that of SADIK.GET")


def write_reply(reply: object) -> bytes | None:
    """The answer to SADIK.PUT and SADIK.DEL: the new context, or None where siblings remain.

    Raises:
        ProtocolError: It is none.
    """
    if reply is None or isinstance(reply, bytes):
        return reply
    raise ProtocolError(f"the node's answer is not that of a write; it {MAYBE_APPLIED}")
