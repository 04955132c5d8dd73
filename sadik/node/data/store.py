"""``Store``: the local replica, with access to single records and version sets.

It extends ``BatchStore`` for transactions, repair and garbage collection. All partitions of this node share
one engine, and a record's digest alone determines its partition. The store knows buckets, timestamps and the
actor ID, but nothing about clients, peers or quorums.

A *record* is a key or one element of a collection. A *ticket* identifies an engine write, so that its fsync
can be awaited. A *census* is the set of records that absent members may hold, whose tombstones must stay.

Every write and removal updates the Merkle trees and the collection cache (``observer``). The three methods of
removal differ in who else learns of it:

    method            removes                               change feed (``changes``)   ``on_removed``
    remove            garbage and evicted keys              all listeners               called
    remove_elements   elements that their key has hidden,   only conversions, which     called
                      whose end was reported with the key   must remove their copies
    remove_records    records that moved to other nodes,    none                        not called
                      and so have not changed for clients

All three subtract the records from the trees. So callers pass only records that the trees count: none of a
strongly consistent bucket, and none in a space that a flush has retired (``trees.covered_bucket``). Only
``remove`` also drops the observer's state of the removed keys (``forget_empty``).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from sadik.causality.clock import TIMESTAMP_MAX, WALL_MS_MAX, HybridClock
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy
from sadik.env.listeners import Listeners
from sadik.errors import LimitReached
from sadik.kernels import batch as columns
from sadik.kernels import versions
from sadik.kernels.buffers import Buffer
from sadik.members.copies import Copies
from sadik.node.buckets.registry import ELEMENTS, Bucket, BucketRegistry
from sadik.node.data.batch_store import DUE_REVIVED, BatchStore
from sadik.node.data.census import Census
from sadik.node.data.items import HashedKey, Item, digest_of_name, is_element, key_name_of
from sadik.node.data.records import Record
from sadik.node.data.trees import fingerprints_of
from sadik.node.ranges import range_of
from sadik.storage.engine import ERROR, STORED, VALUE_BYTES_MAX, Engine, Entry, by_space

Address = tuple[bytes, ...]
"""(bucket, key) for a key. An element has a third item: its kind byte (``typed``) followed by its name."""

BucketAddress = tuple[Bucket, *tuple[bytes, ...]]
"""An address that has the ``Bucket`` object in place of the bucket's name."""

HORIZON_ALONE = TIMESTAMP_MAX
"""The ``Store.horizon`` of a node that holds its keys alone, and so need keep nothing for other replicas."""

_PAGE_BYTES = 4 * 1024 * 1024


class Store(BatchStore):
    """The version sets of the local replica, on top of a storage engine.

    Attributes:
        horizon: Tombstones and clock entries below this timestamp may be purged by age, without a proof
            (``purging/horizon.py``). On a single node it is ``HORIZON_ALONE``.
        proven: The result of the last full purge proof (``node/purging``). Every replica durably has every
            write below this timestamp, and no older copy can arrive. It is 0 while purging is suspended, and
            while there is a census.
        census: Set while tombstones are purged by partial proofs, without the absent members (``census.py``).
        on_removed: Called with the digests of removed records.
        on_ended: Called with the digests of keys whose collections a merge has ended, or whose elements
            hints have delivered. The listener revives a collection that has elements newer than its delete.
        on_gap: Called with the bucket's name if a merge renews an expired collection, whose elements this
            node may already have removed.
    """

    def __init__(
        self,
        engine: Engine,
        buckets: BucketRegistry,
        *,
        clock: Clock,
        hybrid: HybridClock,
        entropy: Entropy,
        read_bytes_max: int,
        horizon: int,
        clock_offset_max_ms: int,
        value_bytes_max: int = VALUE_BYTES_MAX,
        reach_ms: int = 0,
    ) -> None:
        super().__init__(
            engine, buckets, clock, hybrid, entropy, read_bytes_max, value_bytes_max, clock_offset_max_ms
        )
        self.backdating.reach_ms = min(reach_ms, WALL_MS_MAX)
        self.horizon = horizon
        self.proven = 0
        self.census: Census | None = None
        self.on_removed: Listeners[[Sequence[bytes]]] = Listeners()
        self.on_ended: Listeners[[Sequence[bytes]]] = Listeners()
        self.on_gap: Listeners[[bytes]] = Listeners()

    @property
    def is_only_replica(self) -> bool:
        """True if no other node holds, or has held and not yet dropped, a copy of this node's keys."""
        return self.horizon == HORIZON_ALONE

    @property
    def proven_outside_census(self) -> int:
        """The timestamp of the current proof, full or partial. Without a census it covers all records."""
        return self.proven if self.census is None else self.census.proven

    def proven_for(self, record: Record) -> int:
        """Return the timestamp below which the tombstones of a record may be purged.

        It is 0 for a record in the census, because an absent member may hold a value that they delete.
        """
        return 0 if self.is_in_census(record) else self.proven_outside_census

    def is_in_census(self, record: Record) -> bool:
        return self.census is not None and self.census.has(record.digest, record.name)

    # Version sets, for replication and repair.

    def report_merged_collections(self, batch: columns.Batch, now_ms: int) -> None:
        """Report the collections that a merge has hidden or revived (a hook of ``BatchStore``)."""
        due = memoryview(batch.due).cast("q")[: batch.count].tolist()
        for i, due_ms in enumerate(due):
            if due_ms == DUE_REVIVED:
                self.on_gap(self.buckets.of_record(batch.name(i)).name)
        # A ``due`` of ``now_ms`` marks an ended collection (see ``DUE_REVIVED``).
        # This includes a value that happens to expire at ``now_ms``, which only costs a needless check.
        if ended := [batch.digest(i) for i, due_ms in enumerate(due) if due_ms == now_ms]:
            self.on_ended(ended)

    def note_hinted(self, names: Iterable[bytes]) -> None:
        """Report the keys of elements that hints have delivered, because their collections may be deleted.

        A fallback never learns of such a delete.
        """
        if keys := dict.fromkeys(key_name_of(name) for name in names if is_element(name)):
            self.on_ended([digest_of_name(self.buckets.of_record(key), key) for key in keys])

    def merge_items(self, items: Sequence[Item]) -> bytearray:
        """Merge each (digest, name, set), and return the statuses. Raises like ``merge``."""
        batch = columns.Batch.of_sets(items, merging=True)
        self.merge(batch)
        return batch.status

    def sets(self, digests: Sequence[bytes], bytes_max: int | None = None) -> list[bytes | None]:
        """Read the stored set of each digest: ``b""`` if there is none, None if it is unreadable.

        Like every read of the store, this draws a new actor ID if the engine has lost data.

        Args:
            bytes_max: Fewer sets come back if all would take more bytes, but at least one.
        """
        version_sets: list[bytes | None] = []
        while len(version_sets) < len(digests):
            rest = digests[len(version_sets) :]
            stored = self.engine.read_batch(
                len(rest), b"".join(rest), self.read_bytes_max if bytes_max is None else bytes_max
            )
            offsets = memoryview(stored.offsets).cast("q")
            for index in range(stored.taken):
                if stored.status[index] == ERROR:
                    version_sets.append(None)
                elif stored.status[index] == STORED:
                    version_sets.append(bytes(stored.data[offsets[index] : offsets[index + 1]]))
                else:
                    version_sets.append(b"")
            if bytes_max is not None:
                break
        self.check_losses()
        return version_sets

    # Records, for commands that need the old value.

    def records(self, addresses: Iterable[BucketAddress]) -> dict[Address, Record]:
        """Read records by address in one batch. ``addresses`` must include the key of each element.

        Raises:
            InvalidRequest: A key of more than 65535 bytes.
            LimitReached: The stored bytes together exceed the read limit. An address counts each time that it
                occurs, because one MGET can name the same megabyte a thousand times.
        """
        hashed_keys: dict[Address, HashedKey] = {}
        repeats: list[Address] = []
        for bucket, *key_parts in addresses:
            address = (bucket.name, *key_parts)
            if address in hashed_keys:
                repeats.append(address)
            else:
                hashed_keys[address] = HashedKey.of(bucket, *key_parts)
        if not hashed_keys:
            return {}
        stored = self._read(len(hashed_keys), b"".join(hashed.digest for hashed in hashed_keys.values()))
        if stored.taken < len(hashed_keys):
            raise self.read_limit_error()
        offsets = memoryview(stored.offsets).cast("q")
        records: dict[Address, Record] = {}
        for index, (address, hashed) in enumerate(hashed_keys.items()):
            in_engine = (
                bytes(stored.data[offsets[index] : offsets[index + 1]])
                if stored.status[index] == STORED
                else b""
            )
            # The engine may hold siblings in an ``lww`` bucket, but commands see only the newest.
            visible = versions.keep_newest(in_engine) if hashed.bucket.properties.lww else in_engine
            readable = stored.status[index] != ERROR
            record = records[address] = self.record_of(
                hashed, visible, in_engine=in_engine, readable=readable
            )
            if len(address) > 2:
                record.element_kind = address[2][0]
        for address, record in records.items():
            if len(address) > 2:
                record.parent = records[address[:2]]
        if repeats:
            bytes_asked = offsets[-1] + sum(len(records[address].encoded) for address in repeats)
            # The engine returns one record even if it exceeds the limit, so only the repeats are rejected.
            if bytes_asked > max(self.read_bytes_max, offsets[-1]):
                raise self.read_limit_error()
        return records

    def record_of(
        self, hashed: HashedKey, encoded: bytes, *, in_engine: bytes, readable: bool = True
    ) -> Record:
        """Build a record of this store from a known version set, which may differ from the engine's."""
        record = Record(
            bucket=hashed.bucket.name,
            key=hashed.key,
            name=hashed.name,
            digest=hashed.digest,
            encoded=encoded,
            in_engine=in_engine,
            readable=readable,
            flushed_at=hashed.bucket.flushed_at,
            now_ms=self.clock.wall_ms(),
            dot_source=self,
        )
        record.container = self
        return record

    def may_have_elements(self, bucket: Bucket, name: bytes) -> bool:
        """Return True if any record is stored in the digest range of a key's elements."""
        after, last = range_of(digest_of_name(bucket, name))
        return bool(self.engine.scan(after, last, 1, _PAGE_BYTES, bucket.space | ELEMENTS))

    def has_elements(self, record: Record) -> bool:
        """Return True if this replica has a live element of the key ``record`` (``RecordContainer``)."""
        return self.observer.has_elements(record, self.buckets.get(record.bucket), self.clock)

    def read_limit_error(self, bytes_max: int = 0) -> LimitReached:
        """Return the error for a request whose keys exceed a size limit, by default ``read_bytes_max``."""
        limit = bytes_max or self.read_bytes_max
        return LimitReached(f"the keys of this request hold more than {limit} bytes; ask for fewer at once")

    def commit(self, records: Iterable[Record]) -> int:
        """Store the records that changed, in one batch; returns the ticket, 0 when nothing changed.

        Raises:
            LimitReached, StorageError: None of them was stored.
        """
        changed = [record for record in records if record.changed]
        return self.commit_batch(self.batch_of(changed), changed) if changed else 0

    def remove(self, entries: Sequence[Entry]) -> None:
        """Remove records, and tell all listeners. After a ``StorageError`` none is removed."""
        if not entries:
            return
        digests, groups = [entry.digest for entry in entries], by_space(entries)
        removals = [
            self.trees.prepare_removal(
                self.buckets.of_record(group[0].name).properties.n, *fingerprints_of(group)
            )
            for group in groups.values()
            if self.trees is not None
        ]
        has_listeners = self.changes.has_listeners
        if has_listeners:
            self.changes.prepare(batch=None, removed=digests)
        self.engine.remove_many(digests)
        if has_listeners:
            self.changes.notify(batch=None)
        self.observer.remove(digests)
        self.on_removed(digests)
        for entry in entries:
            if not entry.space & ELEMENTS:
                self.observer.forget_empty(entry.digest)
        for subtract in removals:
            subtract()

    def remove_elements(self, n: Copies, digests: Sequence[bytes], fingerprints: Buffer) -> None:
        """Remove hidden elements of buckets with ``n`` replicas, given their fingerprints (uint64)."""
        self.changes.track_removal(digests)
        self.remove_records(n, digests, fingerprints)
        self.on_removed(digests)

    def remove_records(self, n: Copies, digests: Sequence[bytes], fingerprints: Buffer) -> None:
        """Remove records from the engine, the observer and the trees, without notifying other listeners."""
        subtract = None
        if self.trees is not None:
            subtract = self.trees.prepare_removal(n, b"".join(digests), fingerprints)
        self.engine.remove_many(digests)
        self.observer.remove(digests)
        if subtract is not None:
            subtract()
