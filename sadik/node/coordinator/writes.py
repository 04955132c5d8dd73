"""A write with a causal context: its rule, its limits, and the message that forwards it (Dynamo 4.4)."""

from __future__ import annotations

from sadik.comms.messages import Packed
from sadik.errors import LimitReached
from sadik.kernels import typed, versions
from sadik.node.buckets.quorum_names import Quorum
from sadik.node.coordinator.contexts import Contexts
from sadik.node.data.records import Record, require_values


class Write(Packed, frozen=True):
    """The WRITE request. A ``payload`` of None deletes, and a timeout of 0 is the default."""

    bucket: bytes
    key: bytes
    payload: bytes | None
    context: bytes | None
    metadata: bytes
    w: Quorum | None
    pw: int | None
    timeout_ms: int
    ttl_ms: int | None
    layout: int = 0


class Written(Packed, frozen=True):
    """The reply to WRITE: the result of ``add_version``."""

    context: bytes | None


def covered_by(contexts: Contexts, context: bytes | None, record: Record) -> versions.Entries | None:
    """Return the versions that a write with this context replaces; None means all."""
    if context:
        return contexts.decode(context, record)
    # A counter or a collection has no siblings. A later write ends it.
    return None if record.readable and typed.is_typed(record.stored) else ()


def add_version(
    contexts: Contexts,
    record: Record,
    covers: versions.Entries | None,
    payload: bytes | None,
    metadata: bytes,
    expires_at_ms: int,
) -> bytes | None:
    """Replace the covered versions by a value, or by a tombstone if ``payload`` is None.

    Returns:
        The new context, or None if siblings remain. A context must not cover values that its client has never
        seen, because the client's next write would lose them.
    """
    if payload is None:
        record.delete(covers=covers)
    else:
        require_values(record)
        record.put(payload, expires_at_ms, metadata=metadata, covers=covers)
    return None if len(record.siblings()) > (payload is not None) else contexts.encode(record)


def check_payload(payload: bytes | None, bytes_max: int) -> None:
    if payload is not None and len(payload) > bytes_max:
        raise LimitReached(f"the value has {len(payload)} bytes; at most {bytes_max} are taken")


def check_version_set(stored: bytes, bytes_max: int, siblings_max: int) -> None:
    """Raise ``LimitReached`` for too large a set. The kernel itself enforces ``SIBLINGS_MAX``."""
    if len(stored) > bytes_max:
        raise LimitReached(f"the values of this key would take more than {bytes_max} bytes")
    if siblings_max < versions.SIBLINGS_MAX and len(versions.decode(stored)[1]) > siblings_max:
        raise LimitReached(
            f"more than {siblings_max} siblings would remain; read the key and write with its context"
        )
