"""An in-memory coordinator for HTTP API tests, with real causality tracking and injectable faults.

Every write gets the next dot of a single actor. A key stores the latest timestamp seen and the live values. A
context encodes a digest of the address and the timestamp that it covers, so foreign and damaged contexts are
detected.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
from dataclasses import dataclass, field
from types import SimpleNamespace

from sadik.commands.execution.sibling_values import ReadOutcome
from sadik.errors import InvalidContext, LimitReached
from sadik.features.keyspace.messages import KeyExplanation, ReplicaView
from sadik.features.transactions.calls import WriteReply
from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.node.buckets.property_documents import with_changes
from sadik.node.buckets.registry import BucketProperties, check_properties
from sadik.node.keyspace.listing import BucketPage
from sadik.node.quorums.options import RequestOptions

ACTOR = 0xA11CE
WALL_MS = 1_700_000_000_000


@dataclass
class StoredRecord:
    seen: int = 0
    values: list[versions.Value] = field(default_factory=list)


class FakeCoordinator:
    """Fakes a node and its services, and serves requests from a dictionary.

    Attributes:
        fault: While set, operations raise it and do nothing else.
        gate: While set, reads and writes wait for it first, as in a slow cluster.
        calls: Name and arguments of every operation.
    """

    def __init__(self) -> None:
        self.held: dict[tuple[bytes, bytes], StoredRecord] = {}
        self.bucket_properties: dict[bytes, BucketProperties] = {}
        self.fault: Exception | None = None
        self.gate: asyncio.Event | None = None
        self.is_ready = True
        self.load = SimpleNamespace(read_delay_ns=lambda: 0)
        self.resume_guard = SimpleNamespace(
            **dict.fromkeys(("hold_if_needed", "is_holding", "is_timeout"), lambda *_: False)
        )
        self.about = self.bucket_changes = self.buckets = self.conversions = self
        self.keyspace = self.listing = self.readiness = self
        self.degraded_reason = ""
        self.calls: list[tuple[object, ...]] = []
        self.facts: dict[str, object] = {"node_id": "n1", "engine": {"keys": 3}}
        self._timestamp = timestamp_at(WALL_MS)

    async def read(self, bucket: bytes, key: bytes, options: RequestOptions) -> ReadOutcome:
        await self._begin("read", bucket, key, options)
        record = self.held.get((bucket, key))
        if record is None:
            return ReadOutcome([], b"")
        live = [value for value in record.values if not value.flags]
        return ReadOutcome(live, _context(bucket, key, record.seen))

    async def write(
        self,
        bucket: bytes,
        key: bytes,
        payload: bytes,
        *,
        context: bytes | None,
        metadata: bytes,
        options: RequestOptions,
        condition: None = None,
    ) -> WriteReply:
        await self._begin("write", bucket, key, payload, context, metadata, options)
        expires = -1 if options.ttl_ms is None else WALL_MS + options.ttl_ms
        return self._change(bucket, key, context, 0, expires, metadata, payload)

    async def delete(
        self,
        bucket: bytes,
        key: bytes,
        *,
        context: bytes | None,
        options: RequestOptions,
        condition: None = None,
    ) -> WriteReply:
        await self._begin("delete", bucket, key, context, options)
        return self._change(bucket, key, context, 1, -1, b"", b"")

    async def page(self, bucket: bytes, cursor: int, count: int) -> BucketPage:
        self._fail()
        self.calls.append(("scan", bucket, cursor, count))
        keys = sorted(key for held_bucket, key in self.held if held_bucket == bucket)
        stop = min(cursor + count, len(keys))
        return BucketPage(keys[cursor:stop], 0 if stop == len(keys) else stop)

    def is_strong(self, bucket: bytes) -> bool:
        return False

    def properties(self, bucket: bytes) -> BucketProperties:
        self._fail()
        return self.bucket_properties.get(bucket, BucketProperties())

    async def set_properties(self, bucket: bytes, properties: BucketProperties) -> None:
        self._fail()
        check_properties(properties)
        self.bucket_properties[bucket] = properties

    async def change(self, bucket: bytes, changes: dict[str, object], *, only_unset: bool) -> None:
        if not (only_unset and bucket in self.bucket_properties):
            await self.set_properties(bucket, with_changes(self.properties(bucket), changes))

    async def cancel(self, bucket: bytes) -> bool:
        self._fail()
        return bucket == b"converted"

    async def remove(self, bucket: bytes) -> bool:
        is_known = bucket in self.listed()
        self.held = {address: record for address, record in self.held.items() if address[0] != bucket}
        self.bucket_properties.pop(bucket, None)
        return is_known

    def listed(self) -> list[bytes]:
        self._fail()
        return sorted({bucket for bucket, _ in self.held} | set(self.bucket_properties))

    async def explain(self, bucket: bytes, key: bytes) -> KeyExplanation:
        self._fail()
        record = self.held.get((bucket, key), StoredRecord())
        replica = ReplicaView(
            node="n1",
            role="primary",
            up=True,
            state="stored" if record.values else "absent",
            entries=[(ACTOR, record.seen)],
            siblings=len(record.values),
            bytes=99,
        )
        return KeyExplanation(bucket, key, "ab" * 16, (1 << 64) - 1, 7, 1, 1, 1, [replica])

    def status(self) -> dict[str, object]:
        self._fail()
        return self.facts

    def ready(self) -> bool:
        return self.is_ready

    def was_ready(self) -> bool:
        return self.is_ready

    async def _begin(self, *call: object) -> None:
        self.calls.append(call)
        if self.gate is not None:
            await self.gate.wait()
        self._fail()

    def _fail(self) -> None:
        if self.fault is not None:
            raise self.fault

    def _change(
        self,
        bucket: bytes,
        key: bytes,
        context: bytes | None,
        flags: int,
        expires_at_ms: int,
        metadata: bytes,
        payload: bytes,
    ) -> WriteReply:
        covered = 0 if not context else _covered(bucket, key, context)
        record = self.held.get((bucket, key), StoredRecord())
        siblings = [value for value in record.values if value.stamp > covered]
        if len(siblings) >= 64:
            raise LimitReached("64 siblings")
        self._timestamp += 1 << 16
        value = versions.Value(ACTOR, self._timestamp, flags, 0, expires_at_ms, metadata, payload)
        self.held[bucket, key] = StoredRecord(self._timestamp, [value, *siblings])
        return WriteReply(None if siblings else _context(bucket, key, self._timestamp))


def _context(bucket: bytes, key: bytes, seen: int) -> bytes:
    return base64.urlsafe_b64encode(json.dumps([_address(bucket, key), seen]).encode())


def _address(bucket: bytes, key: bytes) -> str:
    return hashlib.blake2b(bucket + b"/" + key, digest_size=16).hexdigest()


def _covered(bucket: bytes, key: bytes, context: bytes) -> int:
    try:
        address, seen = json.loads(base64.urlsafe_b64decode(context))
    except ValueError:
        raise InvalidContext("the context is damaged") from None
    if address != _address(bucket, key) or not isinstance(seen, int):
        raise InvalidContext("the context is of another key")
    return seen
