"""The bucket registry: each bucket's properties, flush timestamp and space, persisted and gossiped.

A bucket exists from its first write on. Its metadata (``bucket.py``) is one small value in the engine's
system table, which is written to the same log as the data, and in order with it. A flush (FLUSHDB, here also
called *truncation*) changes two numbers:

- The *flush timestamp* (``flushed_at``) hides every value that is not newer.
- The *space* is the number under which the engine stores and counts the bucket's keys since the flush. The
  old space is *retired*, so that compaction drops its records.

Gossip shares all metadata except the space. The greater of two flush timestamps wins, and properties are
merged field by field (``merging.py``). ``catalog.py`` has the lookups and indexes.

A method that changes a bucket returns a *ticket*, with which its caller can wait for the fsync. If the engine
rejects the write, the bucket is rolled back in memory. A *conversion* (``features/conversions``) builds a
*staged copy* of a bucket in another space, and then *switches* the bucket to that copy by raising its
``generation``.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from copy import copy
from typing import Any, Final

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, StorageError
from sadik.kernels.buffers import Buffer
from sadik.members.copies import Copies
from sadik.members.metadata import FieldTimestamps, timestamps_or_whole
from sadik.members.persistence import reading
from sadik.node.buckets import merging
from sadik.node.buckets.bucket import ELEMENTS as ELEMENTS
from sadik.node.buckets.bucket import (
    NO_COPY,
    Conversion,
    ConversionPhase,
    GossipedBucket,
    StagedCopy,
    StoredBucket,
    check_gossiped,
    gossiped_metadata,
    stored_metadata,
    with_updates,
)
from sadik.node.buckets.bucket import Bucket as Bucket
from sadik.node.buckets.catalog import BucketCatalog
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.lost_flushes import recover_lost_flushes
from sadik.node.buckets.properties import BucketProperties as BucketProperties
from sadik.node.buckets.properties import check_properties as check_properties
from sadik.node.buckets.resolving import Resolvers
from sadik.storage.engine import Engine

log = logging.getLogger("sadik.buckets")

_PREFIX = b"bucket:"
BUCKETS_MAX = 1 << 16
"""The most buckets that clients may create. All are kept in memory."""

_DECODER: Final = msgspec.msgpack.Decoder(list[GossipedBucket])


class BucketRegistry(BucketCatalog):
    """Changes the buckets of one node, persists them in its engine, and shares them by gossip.

    Attributes:
        on_change: Called with a bucket's name after its metadata has changed, locally or through gossip.
        on_resize: Called after a bucket's N has changed.
        before_switch: Called with a bucket before and after a change of generation, before that is stored. An
            exception prevents the switch.
        on_switch: Called with the old and the new state of a bucket, after its generation has changed.
        retire: Retires the former space of a flushed bucket with the given N, immediately or soon.
        retiring: The former spaces that the engine has not retired yet.
        on_use: Reports accesses to a cache. It is called with the bucket, the digests of the keys, whether
            some are written, and whether they come from another replica.
        resolvers: Reduces siblings to one value.
        newest_before_start: Returns a timestamp that no value from before this start exceeds. By default it
            is above all timestamps.
    """

    name: Final = "buckets"

    def __init__(
        self,
        engine: Engine,
        placement: KeyPlacement | None = None,
        *,
        node: str = "",
        retire: Callable[[int, Copies], None] | None = None,
        retiring: Collection[int] = (),
        newest_before_start: Callable[[], int] = lambda: 1 << 64,
    ) -> None:
        super().__init__(placement or KeyPlacement())
        self.on_change: Listeners[[bytes]] = Listeners()
        self.on_resize: Listeners[[]] = Listeners()
        self.before_switch: Listeners[[Bucket, Bucket]] = Listeners()
        self.on_switch: Listeners[[Bucket, Bucket]] = Listeners()
        self.retire = retire or (lambda space, n: engine.retire(space))
        self.retiring, self.newest_before_start = retiring, newest_before_start
        self._engine = engine
        self.on_use: Listeners[[Bucket, Buffer, bool, bool]] = Listeners()
        self.resolvers = Resolvers(node)
        self._space_last = 0
        self._load()
        self._recover_spaces()

    def _load(self) -> None:
        """Read all buckets from the system table."""
        for name, value in self._engine.system_items():
            if not name.startswith(_PREFIX):
                continue
            with reading(self.name):
                stored = msgspec.json.decode(value, type=StoredBucket)
                check_properties(stored.properties)
            properties = with_updates(stored.properties, stored.updates)
            space, generation, staged = (
                (stored.space, 0, NO_COPY) if isinstance(stored.space, int) else stored.space
            )
            bucket = self._make(name[len(_PREFIX) :], space, stored.truncate_before, properties, stored=True)
            bucket.generation, bucket.staged = generation, staged
            # An entry without a timestamp ranks above the defaults if its properties were ever changed.
            bucket.stamp = stored.stamp or int(properties != self.initial_properties(bucket.name))
            bucket.timestamps = timestamps_or_whole(
                stored.timestamps, bucket.stamp, is_removed=stored.is_removed
            )
            bucket.resized, bucket.life = stored.resized, stored.life
            bucket.is_removed, bucket.conversion = stored.is_removed, stored.conversion
            self.by_name[bucket.name] = bucket
            self._update_indexes(bucket)
            self._space_last = max(self._space_last, space, staged.space)

    def _recover_spaces(self) -> None:
        """Redo the flushes that a power failure has lost, and tell the engine which spaces are live."""
        engine, orphans = self._engine, self._orphan_spaces()
        try:
            for bucket in recover_lost_flushes(engine, orphans, self.get):
                self.store(bucket)
                self.by_name[bucket.name] = bucket
        except StorageError as error:
            log.warning(
                "cannot replay a flush lost in a power failure; flushed keys remain visible: %s", error
            )
        else:
            # The remaining orphans hold flushed data. After an error they all stay live instead, so that
            # compaction keeps their records until a later start can store the entries.
            orphans = set()
        live = [*(bucket.space for bucket in self.by_name.values()), *orphans, *self.staged_spaces()]
        engine.declare_spaces([*live, *(space | ELEMENTS for space in live)])

    def _orphan_spaces(self) -> set[int]:
        """Return the spaces that have records but no bucket, perhaps because the bucket's entry was lost."""
        live = {bucket.space for bucket in self.by_name.values()}
        known = {space & ~ELEMENTS for space in self._engine.spaces()}
        self._space_last = max([self._space_last, *known])
        # Spaces are allocated in ascending order, so one below all live spaces counts as flushed. The result
        # may still include flushed spaces, which `recover_lost_flushes` tells apart.
        oldest = min(live, default=0)
        return {space for space in known if space > oldest and space not in live}

    def for_write(self, name: bytes) -> Bucket:
        """Return a bucket for a client's write. A new bucket is persisted first.

        Raises:
            InvalidRequest: As ``get``.
            LimitReached: The bucket is new, and there are ``BUCKETS_MAX`` already.
            StorageError: It cannot be persisted.
        """
        self.check_bucket_limit(name)
        bucket = self.for_merge(name)
        if bucket.is_removed:
            # The write lists the bucket again. The timestamps rise only just above the removal, so that any
            # later change or removal on another node wins over this.
            timestamps = bucket.timestamps.with_change(["is_removed"], 0)
            self.update(bucket, stamp=bucket.stamp + 1, timestamps=timestamps, is_removed=False)
        return bucket

    def check_bucket_limit(self, name: bytes) -> None:
        """Raise ``LimitReached`` if the bucket is new, and there are ``BUCKETS_MAX`` already."""
        if len(self.by_name) >= BUCKETS_MAX and name not in self.by_name:
            raise LimitReached(f"cannot create a bucket: the limit of {BUCKETS_MAX} buckets is reached")

    def for_merge(self, name: bytes) -> Bucket:
        """Like ``for_write``, for data from another node, which has checked the limit of buckets.

        A removed bucket stays removed, because the data may be a repair from before the removal.
        """
        bucket = self.by_name.get(name)
        if bucket is not None and bucket.stored:
            return bucket
        bucket = self.get(name)
        bucket.space = self.next_space()
        self.store(bucket)
        self.by_name[name] = bucket
        return bucket

    def truncate(self, name: bytes, timestamp: int) -> int:
        """Flush a bucket by raising its flush timestamp and giving it a new space. Returns the ticket.

        Its old keys are no longer counted, and compaction drops them.

        Args:
            timestamp: At least the greatest timestamp in the bucket. For any other timestamp use
                ``advance_flushed_at``.
        """
        bucket = self.for_merge(name)
        if bucket.is_strong:
            raise InvalidRequest("the bucket became strongly consistent during the flush; retry the flush")
        before = copy(bucket)
        bucket.flushed_at = max(bucket.flushed_at, timestamp)
        bucket.space = self.next_space()
        try:
            ticket = self.store(bucket)
        except BaseException:
            bucket.flushed_at, bucket.space = before.flushed_at, before.space
            raise
        self._retire_spaces(before)
        self.on_change(name)
        return ticket

    def _retire_spaces(self, before: Bucket) -> None:
        """Retire the spaces that a bucket had."""
        self._by_space.pop(before.space, None)
        for space in (before.space, before.space | ELEMENTS):
            if before.is_strong:
                # Its records are in no Merkle tree.
                self._engine.retire(space)
            else:
                self.retire(space, before.properties.n)

    def advance_flushed_at(self, name: bytes, timestamp: int) -> int:
        """Apply a flush timestamp that another node has chosen. Returns the ticket, or 0 if nothing changed.

        If no local value can be newer, this is ``truncate``. Otherwise the bucket keeps its space, because
        the newer values were written after the flush and must stay. The hidden keys are then counted until
        garbage collection has removed them.
        """
        bucket = self.get(name)
        if timestamp <= bucket.flushed_at or bucket.is_strong:
            return 0
        # These two bound the timestamps written since this start, and those written before it.
        if not bucket.stored or timestamp >= max(bucket.newest, self.newest_before_start()):
            return self.truncate(name, timestamp)
        previous = bucket.flushed_at
        bucket.flushed_at = timestamp
        try:
            ticket = self.store(bucket)
        except BaseException:
            bucket.flushed_at = previous
            raise
        self.on_change(name)
        return ticket

    def set_properties(
        self,
        name: bytes,
        properties: BucketProperties,
        timestamp: int = 0,
        named: Collection[str] | None = None,
        **attributes: Any,
    ) -> int:
        """Change properties, and further ``attributes`` in the same write; returns the engine's ticket.

        Args:
            timestamp: The timestamp of the change. It is raised above that of the previous change if
                necessary.
            named: The properties to take from ``properties``; by default all.
        Raises:
            InvalidRequest: A property out of range.
            LimitReached, StorageError: As ``for_write``.
        """
        properties = merging.normalized(self.with_sticky_properties(name, properties))
        check_properties(properties)
        bucket = self.for_write(name)
        if named is None:
            named = merging.named_properties(bucket.properties, properties)
        fields = merging.fields_of(named)
        properties, overruled = merging.without_conflicts(
            merging.with_fields_from(bucket.properties, properties, fields)
        )
        attributes["timestamps"] = bucket.timestamps.with_change(fields, timestamp).with_overruled(overruled)
        # A merge prefers the strongly consistent side at equal `life`. So without this increment, gossip
        # would undo a change back to eventual consistency.
        attributes["life"] = bucket.life + (bucket.is_strong and not properties.consistent)
        return self.update(
            bucket, properties=properties, stamp=max(timestamp, bucket.stamp + 1), **attributes
        )

    def with_sticky_properties(self, name: bytes, properties: BucketProperties) -> BucketProperties:
        """Fill in the properties that keep their values if a change of this bucket leaves them unset."""
        return merging.with_sticky_properties(self.get(name).properties, properties)

    def remove(self, name: bytes, timestamp: int, **attributes: Any) -> int:
        """Remove an empty, eventually consistent bucket: reset it, and unlist it until its next write.

        Its flush timestamp stays, because other nodes may still send old values.
        """
        bucket = self.for_merge(name)
        timestamp = max(timestamp, bucket.stamp + 1)
        attributes["timestamps"] = FieldTimestamps.whole(timestamp, begins_incarnation=True)
        return self.update(
            bucket, properties=self.initial_properties(name), stamp=timestamp, is_removed=True, **attributes
        )

    def convert(self, name: bytes, conversion: Conversion) -> int:
        """Record a step of a conversion; returns the engine's ticket. Raises as ``for_write``."""
        self.check_bucket_limit(name)
        return self.update(self.for_merge(name), conversion=conversion)

    def resize(self, name: bytes, n: Copies, mark: int) -> None:
        """Set a bucket's N, as of the layout with this mark. Quorums and a home that no longer fit are reset.

        Raises:
            StorageError: The change cannot be persisted.
        """
        bucket = self.for_merge(name)
        # Gossip may already have brought the N of this layout, or of a later one.
        if bucket.resized >= mark:
            return
        properties, overruled = merging.without_conflicts(msgspec.structs.replace(bucket.properties, n=n))
        self.update(
            bucket,
            properties=properties,
            timestamps=bucket.timestamps.with_overruled(overruled),
            resized=mark,
        )

    def update(self, bucket: Bucket, **attributes: Any) -> int:
        """Set attributes of a stored bucket, persist it, and notify listeners; returns the engine's ticket.

        A new ``generation`` switches the bucket to its staged copy, or to an empty space if that copy is
        incomplete. If persisting fails, the bucket is rolled back.
        """
        before = copy(bucket)
        if is_switched := attributes.get("generation", bucket.generation) != bucket.generation:
            # The listener runs while the old records are still readable, so that it can save the writes that
            # only this node has (`features/conversions/late_writes.py`).
            after = _set_attributes(copy(bucket), attributes)
            after.rule = self._placement.rule(after.prefix, after.properties, after.generation)
            self.before_switch(before, after)
        _set_attributes(bucket, attributes)
        properties = bucket.properties
        is_strong = bool(properties.consistent)
        conversion, staged = bucket.conversion, before.staged
        if is_switched:
            # A node that has missed the copy, or a further conversion, has no records with the new digests.
            # It starts with an empty space, and is repaired from the other replicas.
            is_complete = staged.is_prepared and bucket.generation == before.generation + 1
            bucket.space = staged.space if is_complete else self.next_space()
            # This is no copy, only a record of the highest space so far. It must not be 0, because
            # `stored_metadata` would then leave out the generation.
            bucket.staged = StagedCopy(self._space_last)
        elif is_strong != before.is_strong or (is_strong and bucket.life != before.life):
            # The consistency mode has changed without a copy, or this node has missed a change to eventual
            # consistency and back. A new space hides earlier writes, because all replicas must start the new
            # mode without records.
            bucket.space, bucket.flushed_at = self.next_space(), 0
        # A staged copy ends with the switch, or when its conversion is cancelled or replaced.
        if conversion and (
            conversion.phase > ConversionPhase.PREPARED or not bucket.has_staged(conversion.stamp)
        ):
            bucket.staged = StagedCopy(bucket.staged.space)
        try:
            ticket = self.store(bucket)
        except BaseException:
            for name in (*attributes, "space", "flushed_at", "staged"):
                setattr(bucket, name, getattr(before, name))
            raise
        # Discard a staged copy that has ended without becoming the bucket. Spaces are retired only after the
        # metadata is stored, because that cannot be rolled back.
        if staged.stamp and not bucket.has_staged(staged.stamp) and bucket.space != staged.space:
            self._engine.retire(staged.space)
            self._engine.retire(staged.space | ELEMENTS)
        if bucket.space != before.space:
            self._retire_spaces(before)
        if is_switched:
            self.on_switch(before, bucket)
        if properties.n != before.properties.n:
            self.on_resize()
        if properties != before.properties:
            self._distinct_properties = None
        self.on_change(bucket.name)
        return ticket

    # Gossip.

    def digest(self) -> bytes:
        """Return a 16-byte digest of all gossiped metadata. It is equal on nodes that agree."""
        return self.summary.digest()

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        """Encode the metadata of some buckets, or of all stored ones, for ``merge`` on another node."""
        if keys is not None:
            return msgspec.msgpack.encode([gossiped_metadata(self.by_name[name]) for name in sorted(keys)])
        if not self._export:
            buckets = (self.by_name[name] for name in sorted(self.by_name))
            self._export = msgspec.msgpack.encode([gossiped_metadata(bucket) for bucket in buckets])
        return self._export

    def merge(self, data: bytes) -> bool:
        """Merge the export of another node; True if anything in it was new.

        Raises:
            ProtocolError: Not an export, or more buckets than there can be; nothing is changed.
            StorageError: The engine refused a bucket. Earlier ones stay merged, and the call may be repeated.
        """
        try:
            entries = _DECODER.decode(data)
            for entry in entries:
                check_gossiped(entry)
        except (*DECODE_ERRORS, InvalidRequest) as error:
            raise ProtocolError(f"malformed bucket metadata in gossip: {error}") from None
        # Nodes that create buckets at the same time may exceed the limit together.
        new = {entry.name for entry in entries if entry.name not in self.by_name}
        if len(self.by_name) + len(new) > 2 * BUCKETS_MAX:
            raise ProtocolError(f"the gossiped metadata would result in more than {2 * BUCKETS_MAX} buckets")
        changed = False
        for entry in entries:
            changed |= self._merge_entry(entry)
        return changed

    def _merge_entry(self, entry: GossipedBucket) -> bool:
        """Merge one bucket's properties, generation, conversion and flush timestamp; True if any was new."""
        changed = not self.get(entry.name).stored
        bucket = self.for_merge(entry.name)
        attributes = merging.merged_attributes(gossiped_metadata(bucket), entry)
        # A new generation replaces the flush timestamp, and may lower it: a bucket that has become strongly
        # consistent has 0. For the same reason, the flush timestamp of an older generation is ignored below.
        if entry.generation > bucket.generation:
            attributes |= {"generation": entry.generation, "flushed_at": entry.flushed_at}
        if entry.conversion is not None and (
            bucket.conversion is None or entry.conversion > bucket.conversion
        ):
            attributes["conversion"] = entry.conversion
        if attributes:
            self.update(bucket, **attributes)
        if (
            entry.flushed_at > bucket.flushed_at
            and not bucket.is_strong
            and entry.generation == bucket.generation
        ):
            self.advance_flushed_at(entry.name, entry.flushed_at)
            changed = True
        return changed or bool(attributes)

    def next_space(self) -> int:
        """Allocate an unused space."""
        self._space_last += 1
        return self._space_last

    def store(self, bucket: Bucket) -> int:
        """Persist a bucket's metadata; returns the engine's ticket."""
        ticket = self._engine.system_put(_PREFIX + bucket.name, msgspec.json.encode(stored_metadata(bucket)))
        bucket.stored = True
        self._update_indexes(bucket)
        return ticket


def _set_attributes(bucket: Bucket, attributes: dict[str, Any]) -> Bucket:
    for name, value in attributes.items():
        setattr(bucket, name, value)
    return bucket
