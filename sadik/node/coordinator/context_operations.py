"""Runs the gets and puts of a batch on their keys' version sets (Dynamo 4.4).

The batch's kernel calls ``ContextOperations.run`` at each of them, so they keep their order with all other
operations. ``kernels/reference/batch.py`` has the formats of their payloads and answers.

This module is compiled (``context_operations.pxd``).
"""

from __future__ import annotations

import struct
from typing import Final

from sadik.config import LimitsConfig
from sadik.errors import SadikError, WrongType
from sadik.kernels import batch as columns
from sadik.kernels import typed, versions
from sadik.node.buckets.facts import Bucket
from sadik.node.coordinator.contexts import Contexts
from sadik.node.coordinator.writes import check_version_set, decode_put
from sadik.node.data.records import DotSource, Record
from sadik.node.data.store import Store

_ANSWER: Final = struct.Struct("<HH")
_SIBLING: Final = struct.Struct("<QQqBHI")
_TTL: Final = struct.Struct("=q")


class ContextOperations:
    """Gives the kernel the results of CONTEXT_GET and CONTEXT_PUT."""

    def __init__(self, store: Store, contexts: Contexts, limits: LimitsConfig) -> None:
        self._store, self._contexts, self._limits = store, contexts, limits

    def run(
        self, writer: DotSource | None, batch: columns.Batch, now_ms: int, index: int, stored: bytes | None
    ) -> tuple[bytes, bytes] | None:
        """Return an operation's answer and a put's new version set, or None if the operation is not done.

        Args:
            writer: Gives puts their dots. None leaves them undone.
            stored: The key's version set; None if it is unreadable.
        """
        name = batch.name(index)
        bucket = self._store.bucket(name[1 : name[0] + 1])
        known, source = stored or b"", writer or self._store
        current = versions.keep_newest(known) if bucket.lww else known
        key, digest, is_readable = name[name[0] + 3 :], batch.digest(index), stored is not None
        record = Record(
            bucket.name, key, name, digest, current, known, is_readable, bucket.floor, now_ms, source
        )
        try:
            if is_readable and record.kind:
                raise WrongType
            if batch.kinds[index] == columns.CONTEXT_GET:
                return self._get(record), b""
            if writer is not None:
                (ttl_ms,) = _TTL.unpack_from(batch.ttl_ms, 8 * index)
                return self._put(bucket, record, batch.payload(index), ttl_ms)
        except SadikError as error:
            # The traceback would keep the batch in memory.
            batch.errors[index] = error.with_traceback(None)
        return None

    def _get(self, record: Record) -> bytes:
        siblings, context = record.siblings(), self._contexts.encode(record)
        kind = typed.TOTAL if typed.is_typed(record.stored) else 0
        parts = [_ANSWER.pack(len(context), len(siblings)), context]
        for actor, stamp, _, _, expires_at_ms, metadata, value in siblings:
            fields = _SIBLING.pack(actor, stamp, expires_at_ms, kind, len(metadata), len(value))
            parts += [fields, metadata, value]
        return b"".join(parts)

    def _put(self, bucket: Bucket, record: Record, payload: bytes, ttl_ms: int) -> tuple[bytes, bytes]:
        context, value, metadata = decode_put(payload)
        if value is not None and self._store.memory.is_full:
            raise self._store.memory.error()
        expires_at_ms = -1 if ttl_ms < 0 else record.now_ms + ttl_ms
        answer = self._contexts.write(record, context, value, metadata, expires_at_ms)
        siblings_max = min(self._limits.siblings_max, bucket.properties.siblings_max)
        check_version_set(record.stored, self._limits.set_bytes_max, siblings_max)
        return answer or b"", versions.keep_newest(record.stored) if bucket.lww else record.stored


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
