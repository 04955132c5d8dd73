"""The bucket registry: each bucket's properties, flush timestamp and space, persisted and gossiped.

A bucket exists from its first write on. Its metadata (``bucket.py``) is one small value in the engine's
system table, which is written to the same log as the data. A flush (FLUSHDB, here also called *truncation*)
changes two numbers:

- The *flush timestamp* (``flushed_at``) hides every value that is not newer.
- The *space* is the number under which the engine stores and counts the bucket's keys since the flush. The
  old space is *retired*, so that compaction drops its records.

Gossip shares all metadata except the space. The greater of two flush timestamps wins, and properties are
merged field by field (``merging.py``). ``catalog.py`` has the lookups and indexes.

A change of the properties advances two kinds of timestamps, which must stay in step:

- ``timestamps`` has one per field, and decides a merge field by field.
- ``stamp`` is one for the whole bucket, and is at least as great as each of those. Older versions merge by
  it. It is in the gossip digest and ``timestamps`` is not, so each change must raise it (``_next_stamp``).
  Only ``resize`` raises neither: the layout's mark orders that change, and is in the digest too.

A *conversion* (``features/conversions``) builds a *staged copy* of a bucket in another space, and then
*switches* the bucket to that copy by raising its ``generation``.

Spaces are allocated in ascending order, for all buckets together. After a power failure, records in a space
above a bucket's own reveal a flush whose entry was lost (``lost_flushes.py``). A staged copy is in such a
space too, so ``Bucket.conversion_space_max`` remembers the highest space that does not prove a flush.

Every change has the same three steps:

1. It sets the attributes in memory.
2. It stores the bucket, which refreshes the catalog's indexes, and derived attributes such as ``is_strong``
   and ``rule``. If the engine rejects the write, the attributes are rolled back (``_store_or_roll_back``).
3. Only then does it retire spaces and notify listeners, because that cannot be undone.

It returns a *ticket*, with which the caller can wait for the fsync.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from copy import copy
from typing import Final, Unpack

import msgspec

from sadik.decoding import DECODE_ERRORS
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, LimitReached, ProtocolError, StorageError
from sadik.members.copies import Copies
from sadik.members.metadata import FieldTimestamps, checked_increment
from sadik.members.persistence import reading
from sadik.node.buckets import merging
from sadik.node.buckets.bucket import ELEMENTS as ELEMENTS
from sadik.node.buckets.bucket import Bucket as Bucket
from sadik.node.buckets.bucket import (
    Conversion,
    ConversionPhase,
    GossipedBucket,
    StoredBucket,
    check_gossiped,
    gossiped_metadata,
    loaded_bucket,
    stored_metadata,
)
from sadik.node.buckets.catalog import BucketCatalog
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.lost_flushes import recover_lost_flushes
from sadik.node.buckets.merging import BucketChanges
from sadik.node.buckets.properties import BucketProperties as BucketProperties
from sadik.node.buckets.properties import check_properties as check_properties
from sadik.node.buckets.resolving import Resolvers
from sadik.storage.engine import Engine

log = logging.getLogger("sadik.buckets")

_PREFIX = b"bucket:"
BUCKETS_MAX = 1 << 16
"""The most buckets that clients may create. All are kept in memory."""

_DECODER: Final = msgspec.msgpack.Decoder(list[GossipedBucket])
_PERSISTED: Final = (*BucketChanges.__annotations__, "space", "conversion_space_max")
"""The attributes of a ``Bucket`` that are rolled back after a failed write.

It must have each attribute that step 1 of a change sets. ``BucketChanges`` has all that a caller can pass,
including ``staged`` and ``flushed_at``, so a retried switch still finds its staged copy.
"""


class BucketRegistry(BucketCatalog):
    """Changes the buckets of one node, persists them in its engine, and shares them by gossip.

    Attributes:
        on_change: Called with a bucket's name after its metadata has changed, locally or through gossip.
        on_resize: Called after a bucket's N has changed.
        before_switch: Called with a bucket before and after a change of generation, before that is stored. An
            exception prevents the switch. A switch that fails is retried, so listeners must be repeatable.
        on_switch: Called with the old and the new state of a bucket, after its generation has changed.
        retire: Retires the former space of a flushed bucket with the given N, immediately or soon.
        retiring: The former spaces that the engine has not retired yet.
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
        self.retiring = retiring
        self.newest_before_start = newest_before_start
        self._engine = engine
        self.resolvers = Resolvers(node)
        self._space_last = 0
        self._load()
        self._recover_spaces()

    def _load(self) -> None:
        """Read all buckets from the system table."""
        for entry_name, value in self._engine.system_items():
            if not entry_name.startswith(_PREFIX):
                continue
            with reading(self.name):
                stored = msgspec.json.decode(value, type=StoredBucket)
                check_properties(stored.properties)
            name = entry_name.removeprefix(_PREFIX)
            bucket = self.by_name[name] = loaded_bucket(
                name, stored, self.initial_properties(name), self.hasher
            )
            self._update_indexes(bucket)
            self._space_last = max(self._space_last, bucket.space, bucket.conversion_space_max)

    def _recover_spaces(self) -> None:
        """Redo the flushes that a power failure has lost, and tell the engine which spaces are live."""
        with_records = {space & ~ELEMENTS for space in self._engine.spaces()}
        self._space_last = max([self._space_last, *with_records])
        orphans = self._orphans_among(with_records)
        kept_orphans: set[int] = set()
        try:
            for bucket in recover_lost_flushes(self._engine, orphans, self.get):
                self.store(bucket)
                self.by_name[bucket.name] = bucket
        except StorageError as error:
            log.warning(
                "cannot replay a flush lost in a power failure; flushed keys remain visible: %s", error
            )
            # Compaction must keep their records, until a later start can store the entries.
            kept_orphans = orphans
        # The other orphans now hold only flushed data, which compaction may drop.
        live = [*(bucket.space for bucket in self.by_name.values()), *kept_orphans]
        self._engine.declare_spaces([*live, *(space | ELEMENTS for space in live), *self.staged_spaces()])

    def _orphans_among(self, spaces: set[int]) -> set[int]:
        """Return the spaces that belong to no bucket, perhaps because the bucket's entry was lost."""
        live = {bucket.space for bucket in self.by_name.values()}
        # A lost flush is above its bucket's stored space, so a space below all live ones is none. It may be
        # the first space of a bucket whose only entry was lost. But then no fsync has covered its records,
        # which follow that entry in the log, so the power failure was allowed to lose them.
        # The result may still include flushed spaces, which `recover_lost_flushes` tells apart.
        oldest = min(live, default=0)
        return {space for space in spaces if space > oldest and space not in live}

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
            # The write lists the bucket again. With the timestamp 0, both timestamps rise only just above the
            # removal, so that any later change or removal on another node wins over this.
            self.update(
                bucket,
                is_removed=False,
                stamp=_next_stamp(bucket, timestamp=0),
                timestamps=bucket.timestamps.with_change(["is_removed"], timestamp=0),
            )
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
        ticket = self._store_or_roll_back(bucket, before)
        self._retire_spaces(before)
        self.on_change(name)
        return ticket

    def _retire_spaces(self, before: Bucket) -> None:
        """Retire the spaces that a bucket had."""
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
        newest_since_start = bucket.newest
        if not bucket.stored or timestamp >= max(newest_since_start, self.newest_before_start()):
            return self.truncate(name, timestamp)
        before = copy(bucket)
        bucket.flushed_at = timestamp
        ticket = self._store_or_roll_back(bucket, before)
        self.on_change(name)
        return ticket

    def set_properties(
        self,
        name: bytes,
        properties: BucketProperties,
        timestamp: int = 0,
        named: Collection[str] | None = None,
        *,
        conversion: Conversion | None = None,
        generation: int | None = None,
        flushed_at: int | None = None,
    ) -> int:
        """Change a bucket's properties; returns the engine's ticket.

        Args:
            timestamp: The timestamp of the change. It is raised above that of the previous change if
                necessary.
            named: The properties to take from ``properties``. By default these are all of them, except for a
                key placement that stays the same.
            conversion, generation, flushed_at: New values that a conversion stores in the same write.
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
        properties = merging.with_fields_from(bucket.properties, properties, fields)
        # The *overruled* properties were reset, because they conflict with the changed ones.
        properties, overruled = merging.without_conflicts(properties)
        changes = BucketChanges(
            properties=properties,
            stamp=_next_stamp(bucket, timestamp),
            timestamps=bucket.timestamps.with_change(fields, timestamp).with_overruled(overruled),
        )
        if bucket.is_strong and not properties.consistent:
            # A merge prefers the strongly consistent side at equal `life`, so gossip would undo this change.
            changes["life"] = checked_increment(bucket.life)
        if conversion is not None:
            changes["conversion"] = conversion
        if generation is not None:
            changes["generation"] = generation
        if flushed_at is not None:
            changes["flushed_at"] = flushed_at
        return self.update(bucket, **changes)

    def with_sticky_properties(self, name: bytes, properties: BucketProperties) -> BucketProperties:
        """Fill in the properties that keep their values if a change of this bucket leaves them unset."""
        return merging.with_sticky_properties(self.get(name).properties, properties)

    def remove(self, name: bytes, timestamp: int, *, generation: int | None = None) -> int:
        """Remove an empty, eventually consistent bucket: reset it, and unlist it until its next write.

        Its flush timestamp stays, because other nodes may still send old values. The caller first makes a
        strongly consistent bucket eventual by ``set_properties``, which raises its ``life``, and flushes it
        (``features/conversions``).
        """
        bucket = self.for_merge(name)
        stamp = _next_stamp(bucket, timestamp)
        return self.update(
            bucket,
            properties=self.initial_properties(name),
            is_removed=True,
            stamp=stamp,
            timestamps=FieldTimestamps.whole(stamp, begins_incarnation=True),
            generation=bucket.generation if generation is None else generation,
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

    def update(self, bucket: Bucket, **changes: Unpack[BucketChanges]) -> int:
        """Change the metadata of a stored bucket, and notify listeners; returns the engine's ticket.

        The bucket's records follow its metadata:

        - A new ``generation`` switches it to its staged copy, or to an empty space.
        - A new consistency mode in the same generation empties it.
        - A staged copy is discarded if its conversion has ended without a switch.
        """
        before = copy(bucket)
        is_switch = changes.get("generation", bucket.generation) != bucket.generation
        if is_switch:
            self._notify_before_switch(before, changes)

        _set_attributes(bucket, changes)
        if bucket.staged is not None:
            # A restart must not take the copy for a lost flush, even after the copy is cancelled.
            bucket.conversion_space_max = bucket.staged.space
        if is_switch:
            self._switch_space(bucket, before)
        elif _has_new_consistency(bucket, before):
            # All replicas must start the new mode without records, so a new space hides the earlier writes.
            bucket.space = self.next_space()
            bucket.flushed_at = 0
        if _has_staged_copy_ended(bucket):
            bucket.staged = None

        ticket = self._store_or_roll_back(bucket, before)

        self._retire_discarded_copy(bucket, before)
        if bucket.space != before.space:
            self._retire_spaces(before)
        if is_switch:
            self.on_switch(before, bucket)
        if bucket.properties.n != before.properties.n:
            self.on_resize()
        self.on_change(bucket.name)
        return ticket

    def _notify_before_switch(self, before: Bucket, changes: BucketChanges) -> None:
        """Let listeners save the writes that only this node has, while the old records are still readable."""
        after = copy(before)
        _set_attributes(after, changes)
        after.rule = self._placement.rule(after.prefix, after.properties, after.generation)
        self.before_switch(before, after)

    def _switch_space(self, bucket: Bucket, before: Bucket) -> None:
        """Give a bucket the space for its new generation."""
        staged = before.staged
        if staged is not None and staged.is_prepared and bucket.generation == before.generation + 1:
            bucket.space = staged.space
        else:
            # This node has missed the copy, or a further conversion, so it has no records with the new
            # digests. It starts with an empty space, and is repaired from the other replicas.
            bucket.space = self.next_space()
        bucket.staged = None
        # No space so far is a flush of the new generation. A nonzero value also makes the stored entry
        # include the generation (`_encoded_space` in `bucket.py`).
        bucket.conversion_space_max = self._space_last

    def _retire_discarded_copy(self, bucket: Bucket, before: Bucket) -> None:
        """Retire the spaces of a staged copy that has ended without becoming the bucket."""
        staged = before.staged
        if staged is not None and not bucket.has_staged(staged.stamp) and bucket.space != staged.space:
            self._engine.retire(staged.space)
            self._engine.retire(staged.space | ELEMENTS)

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
        is_new_bucket = not self.get(entry.name).stored
        bucket = self.for_merge(entry.name)
        changes = merging.merged_attributes(gossiped_metadata(bucket), entry)
        # A new generation replaces the flush timestamp, and may lower it: a bucket that has become strongly
        # consistent has 0. For the same reason, the flush timestamp of an older generation is ignored below.
        if entry.generation > bucket.generation:
            changes["generation"] = entry.generation
            changes["flushed_at"] = entry.flushed_at
        if entry.conversion is not None and (
            bucket.conversion is None or entry.conversion > bucket.conversion
        ):
            changes["conversion"] = entry.conversion
        if changes:
            self.update(bucket, **changes)
        has_missed_flush = (
            entry.flushed_at > bucket.flushed_at
            and not bucket.is_strong
            and entry.generation == bucket.generation
        )
        if has_missed_flush:
            self.advance_flushed_at(entry.name, entry.flushed_at)
        return is_new_bucket or bool(changes) or has_missed_flush

    # Storage.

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

    def _store_or_roll_back(self, bucket: Bucket, before: Bucket) -> int:
        try:
            ticket = self.store(bucket)
        except BaseException:
            for name in _PERSISTED:
                setattr(bucket, name, getattr(before, name))
            raise
        self._drop_outdated(before, bucket)
        return ticket


def _set_attributes(bucket: Bucket, changes: BucketChanges) -> None:
    for name, value in changes.items():
        setattr(bucket, name, value)


def _next_stamp(bucket: Bucket, timestamp: int) -> int:
    """Return the ``stamp`` after a change: the change's timestamp, but always above the previous one."""
    return max(timestamp, checked_increment(bucket.stamp))


def _has_new_consistency(bucket: Bucket, before: Bucket) -> bool:
    """Return True if the mode has changed, or this node has missed a change to eventual and back."""
    # `bucket.is_strong` is not refreshed until the bucket is stored.
    is_strong = bool(bucket.properties.consistent)
    return is_strong != before.is_strong or (is_strong and bucket.life != before.life)


def _has_staged_copy_ended(bucket: Bucket) -> bool:
    """Return True once the copy's conversion has switched, was cancelled, or was replaced by another."""
    conversion = bucket.conversion
    return conversion is not None and (
        conversion.phase > ConversionPhase.PREPARED or not bucket.has_staged(conversion.stamp)
    )
