"""Executes Dynamo's get and put, which carry causal contexts, on the local version sets (Dynamo 4.4).

While the replica kernel applies a batch, it calls ``ContextOperations.run`` for each CONTEXT_GET and
CONTEXT_PUT, so these keep their order among the other operations. ``kernels/reference/batch.py`` documents
the formats of their payloads and results. ``contexts.py`` encodes and checks the contexts themselves. A get
is run again if other replicas had newer versions (``reads/merged_reads.py``).

This module is compiled (``context_operations.pxd``).
"""

from __future__ import annotations

import struct
from typing import Final

from sadik.config import LimitsConfig
from sadik.env.tracebacks import drop_traceback
from sadik.errors import SadikError, WrongType
from sadik.kernels import batch as columns
from sadik.kernels import contexts, typed, versions
from sadik.node.buckets.bucket import Bucket
from sadik.node.coordinator.contexts import Contexts
from sadik.node.coordinator.writes import check_version_set
from sadik.node.data.dot_source import DotSource
from sadik.node.data.items import key_of
from sadik.node.data.records import Record
from sadik.node.data.store import Store

_ANSWER: Final = struct.Struct("<HH")
"""The header of a get's result: the length of the context, and the number of siblings."""
_SIBLING: Final = struct.Struct("<QQqBHI")
"""The header of one sibling: actor, timestamp, expiry, kind, metadata length and value length."""
_TTL: Final = struct.Struct("=q")
# Module-level copies, which the compiled module reads without an attribute lookup.
_CONTEXT_GET: Final = columns.CONTEXT_GET
_SIBLINGS_MAX: Final = versions.SIBLINGS_MAX


class ContextOperations:
    """Computes the results of CONTEXT_GET and CONTEXT_PUT for the replica kernel."""

    def __init__(self, store: Store, codec: Contexts, limits: LimitsConfig) -> None:
        self._store, self._contexts = store, codec
        self._siblings_max, self._set_bytes_max = limits.siblings_max, limits.set_bytes_max

    def run(
        self, writer: DotSource | None, batch: columns.Batch, now_ms: int, index: int, stored: bytes | None
    ) -> tuple[bytes, bytes] | None:
        """Run the get or put at ``index`` of a batch.

        Args:
            writer: Issues the dot of a put. If it is None, puts are not executed.
            stored: The key's current version set; None if it is unreadable.
        Returns:
            The encoded result, and the new version set (empty for a get). None if the operation was not
            executed, or has failed with an error in ``batch.errors``.
        """
        name, digest = batch.name(index), batch.digest(index)
        # Most batches have one bucket, so their first span saves a lookup by name.
        span = batch.spans[0]
        bucket = span.bucket if index < span.stop else self._store.buckets.of_record(name)
        if stored and bucket.lww:
            # A merge of several replicas' version sets may have siblings, which this bucket never shows.
            stored = versions.keep_newest(stored)
        try:
            if batch.kinds[index] == _CONTEXT_GET:
                return self._get(bucket, name, digest, stored, now_ms), b""
            if writer is not None:
                record = _record(bucket, name, digest, stored, now_ms, writer)
                return self._put(
                    bucket, record, batch.payload(index), _TTL.unpack_from(batch.ttl_ms, 8 * index)[0]
                )
        except SadikError as error:
            # The traceback would keep the batch in memory.
            batch.errors[index] = drop_traceback(error)
        return None

    def _get(self, bucket: Bucket, name: bytes, digest: bytes, stored: bytes | None, now_ms: int) -> bytes:
        """Encode a key's live siblings, and the context that covers them."""
        if stored is None or typed.is_typed(stored):
            # A counter is returned as one value, its sum. A collection or an unreadable record raises.
            record = _record(bucket, name, digest, stored, now_ms, self._store)
            kind, siblings = typed.TOTAL, record.siblings()
        else:
            kind, siblings = 0, versions.siblings(stored, bucket.flushed_at, now_ms)
        context = self._contexts.seal(
            bucket, name, digest, bucket.flushed_at, versions.context(stored or b"")
        )
        return contexts.encode_siblings(siblings, context, kind)

    def _put(self, bucket: Bucket, record: Record, payload: bytes, ttl_ms: int) -> tuple[bytes, bytes]:
        """Apply a put to a record within the limits, and return the new context and version set."""
        context, value, metadata = contexts.decode_put(payload)
        # A full node still accepts deletes.
        if value is not None and self._store.memory.is_full:
            raise self._store.memory.error()
        expires_at_ms = -1 if ttl_ms < 0 else record.now_ms + ttl_ms
        answer = self._contexts.write(record, context, value, metadata, expires_at_ms)
        siblings_max = min(self._siblings_max, bucket.properties.siblings_max)
        # The kernel has enforced the hard limit on siblings, so the usual put needs no further check.
        if siblings_max < _SIBLINGS_MAX or len(record.encoded) > self._set_bytes_max:
            check_version_set(record.encoded, self._set_bytes_max, siblings_max)
        return answer or b"", record.encoded


def _record(
    bucket: Bucket, name: bytes, digest: bytes, stored: bytes | None, now_ms: int, writer: DotSource
) -> Record:
    """Wrap a version set in a ``Record``. Raises ``WrongType`` if the key holds a collection."""
    version_set = base = stored or b""
    is_readable = stored is not None
    record = Record(
        bucket.name,
        key_of(name),
        name,
        digest,
        version_set,
        base,
        is_readable,
        bucket.flushed_at,
        now_ms,
        writer,
    )
    if typed.is_typed(version_set) and record.kind:
        raise WrongType
    return record


def decode_siblings(answer: bytes) -> tuple[list[versions.Value], bytes]:
    """Decode the result of a get into its siblings and context. A counter's sum has the kind TOTAL."""
    context_bytes, count = _ANSWER.unpack_from(answer)
    end, siblings = 4 + context_bytes, []
    for _ in range(count):
        actor, timestamp, expires_at_ms, kind, metadata_bytes, value_bytes = _SIBLING.unpack_from(answer, end)
        start = end + _SIBLING.size + metadata_bytes
        end = start + value_bytes
        metadata, value = answer[start - metadata_bytes : start], answer[start:end]
        siblings.append(versions.Value(actor, timestamp, 0, kind, expires_at_ms, metadata, value))
    return siblings, answer[4 : 4 + context_bytes]


def has_value(answer: bytes) -> bool:
    """Return True if the encoded result of a get contains at least one value."""
    return bool(_ANSWER.unpack_from(answer)[1])
