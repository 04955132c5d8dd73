"""Converts exceptions to error replies, which state whether a failed write may have been applied."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final

from sadik.commands.core.replies import is_reply
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Failure, Reply
from sadik.env.tracebacks import drop_traceback
from sadik.errors import (
    ClockError,
    InternalError,
    Overloaded,
    QuorumMissed,
    SadikError,
    StorageError,
    StorageFull,
    Unavailable,
    without_refusal,
)
from sadik.node.health import NOTHING_WAS_READ

log = logging.getLogger("sadik.resp")

UNKNOWN: Final = "may have been applied"
"""The marker in every error whose write has an unknown outcome. Clients check for it before a retry."""

_NODE_FAULT_CODES: Final = {
    kind.code for kind in (Unavailable, Overloaded, ClockError, StorageError, StorageFull)
}


def refusal(failure: SadikError) -> Failure:
    """The error reply for an exception. Any error but a ``CommandError`` gets its code as a prefix.

    The reply says so if the write may have been applied. It keeps the exception without its traceback.
    """
    drop_traceback(failure)
    if isinstance(failure, CommandError):
        return Failure(str(failure), failure)
    text = str(failure)
    if isinstance(failure, QuorumMissed) and failure.reasons:
        # Each replica's reason goes before the last part, which tells the outcome.
        what, _, outcome = text.rpartition("; ")
        text = f"{what} ({', '.join(f'{node}: {reason}' for node, reason in failure.reasons)}); {outcome}"
    if getattr(failure, "maybe_applied", False) and UNKNOWN not in text:
        text += f"; it {UNKNOWN}"
    return Failure(f"{failure.code} {text}", failure)


def reply_of(name: str, failure: Exception) -> Failure:
    """The reply for any exception of a command. Anything but a ``SadikError`` is a bug, and is logged."""
    if isinstance(failure, SadikError):
        return refusal(failure)
    log.error("%s failed: %s", name, failure, exc_info=failure)
    return refusal(InternalError(f"internal error; it {UNKNOWN}"))


def is_node_refusal(reply: Reply) -> bool:
    """True if a node rejected a write without applying it, for a reason that may be local to that node."""
    if not isinstance(reply, Failure):
        return False
    return (
        reply.code in _NODE_FAULT_CODES and UNKNOWN not in reply.value and NOTHING_WAS_READ not in reply.value
    )


def checked_reply(reply: Reply) -> Reply:
    """Pass on the reply from another node, or substitute an error if it is malformed RESP.

    After a malformed reply, the client would match all later replies to the wrong commands.
    """
    if not isinstance(reply, Encoded) or is_reply(reply.value):
        return reply
    return refusal(Unavailable("another node sent a malformed reply", maybe_applied=True))


def raise_if_error(reply: Reply) -> Reply:
    """Return a reply, or raise it as ``CommandError`` if it is an error."""
    if isinstance(reply, Failure):
        raise CommandError(reply.value)
    return reply


def failures_in(replies: Iterable[Reply]) -> list[Failure]:
    return [reply for reply in replies if isinstance(reply, Failure)]


def outcome_unknown(reply: Failure, what: str = "it") -> Failure:
    """Add to an error reply that the command, or its part ``what``, may have been applied."""
    text = reply.value
    if UNKNOWN in text:
        return reply
    if what == "it":
        text = without_refusal(text)
    return Failure(f"{text}; {what} {UNKNOWN}")


def refusal_of_parts(failed: Iterable[Failure], *, whole: bool) -> Failure:
    """Merge the errors from the parts of a command into one error reply.

    Args:
        whole: Every part has failed. Otherwise some were applied, and the error says so.
    """
    # An unknown outcome is worse than a write that surely did not happen.
    worst = min(failed, key=lambda reply: UNKNOWN not in reply.value)
    return worst if whole else outcome_unknown(worst, "writes to the other keys")
