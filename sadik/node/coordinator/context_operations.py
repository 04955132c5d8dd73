"""Runs the gets and puts of a batch on their keys' version sets (Dynamo 4.4).

The batch's kernel calls ``ContextOperations.run`` at each of them, so they keep their order with all other
operations. ``kernels/reference/batch.py`` has the formats of their payloads and answers.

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
from sadik.node.buckets.facts import Bucket
from sadik.node.coordinator.contexts import Contexts
from sadik.node.coordinator.writes import check_version_set
from sadik.node.data.records import DotSource, Record
from sadik.node.data.store import Store

_ANSWER: Final = struct.Struct("<HH")
_SIBLING: Final = struct.Struct("<QQqBHI")
_TTL: Final = struct.Struct("=q")
# The compiled module keeps these numbers where no lookup is needed.
_CONTEXT_GET: Final = columns.CONTEXT_GET
_SIBLINGS_MAX: Final = versions.SIBLINGS_MAX


class ContextOperations:
    """Gives the kernel the results of CONTEXT_GET and CONTEXT_PUT."""

    def __init__(self, store: Store, codec: Contexts, limits: LimitsConfig) -> None:
        self._store, self._contexts = store, codec
        self._siblings_max, self._set_bytes_max = limits.siblings_max, limits.set_bytes_max

    def run(
        self, writer: DotSource | None, batch: columns.Batch, now_ms: int, index: int, stored: bytes | None
    ) -> tuple[bytes, bytes] | None:
        """Return an operation's answer and a put's new version set, or None if the operation is not done.

        Args:
            writer: Gives puts their dots. None leaves them undone.
            stored: The key's version set; None if it is unreadable.
        """
        name, digest = batch.name(index), batch.digest(index)
        span = batch.spans[0]
        bucket = span.bucket if index < span.stop else self._store.buckets.of(name)
        if stored and bucket.lww:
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
        if stored is None or typed.is_typed(stored):
            kind, siblings = (
                typed.TOTAL,
                _record(bucket, name, digest, stored, now_ms, self._store).siblings(),
            )
        else:
            kind, siblings = 0, versions.siblings(stored, bucket.floor, now_ms)
        context = self._contexts.seal(bucket, name, digest, bucket.floor, versions.context(stored or b""))
        return contexts.encode_siblings(siblings, context, kind)

    def _put(self, bucket: Bucket, record: Record, payload: bytes, ttl_ms: int) -> tuple[bytes, bytes]:
        context, value, metadata = contexts.decode_put(payload)
        if value is not None and self._store.memory.is_full:
            raise self._store.memory.error()
        expires_at_ms = -1 if ttl_ms < 0 else record.now_ms + ttl_ms
        answer = self._contexts.write(record, context, value, metadata, expires_at_ms)
        siblings_max = min(self._siblings_max, bucket.properties.siblings_max)
        if siblings_max < _SIBLINGS_MAX or len(record.stored) > self._set_bytes_max:
            check_version_set(record.stored, self._set_bytes_max, siblings_max)
        return answer or b"", versions.keep_newest(record.stored) if bucket.lww else record.stored


def _record(
    bucket: Bucket, name: bytes, digest: bytes, stored: bytes | None, now_ms: int, writer: DotSource
) -> Record:
    key, known = name[name[0] + 3 :], stored or b""
    record = Record(
        bucket.name, key, name, digest, known, known, stored is not None, bucket.floor, now_ms, writer
    )
    if typed.is_typed(known) and record.kind:
        raise WrongType
    return record


def decode_siblings(answer: bytes) -> tuple[list[versions.Value], bytes]:
    """Decode the answer of a get into siblings and their context. A counter's sum has the kind TOTAL."""
    size, count = _ANSWER.unpack_from(answer)
    end, siblings = 4 + size, []
    for _ in range(count):
        actor, stamp, expires_at_ms, kind, metadata_bytes, value_bytes = _SIBLING.unpack_from(answer, end)
        start = end + _SIBLING.size + metadata_bytes
        end = start + value_bytes
        metadata, value = answer[start - metadata_bytes : start], answer[start:end]
        siblings.append(versions.Value(actor, stamp, 0, kind, expires_at_ms, metadata, value))
    return siblings, answer[4 : 4 + size]


def has_siblings(answer: bytes) -> bool:
    return bool(_ANSWER.unpack_from(answer)[1])
