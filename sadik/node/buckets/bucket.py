"""A bucket's metadata in its three forms: in memory, in the system table, and in gossip.

``Bucket`` is the form that the request path uses. ``registry.py`` persists it as a ``StoredBucket``, and
gossips it as a ``GossipedBucket``. A *space* is the number under which the engine stores a bucket's records.
Each flush gives the bucket a new one. A *conversion* changes a bucket's key placement or consistency mode, or
removes it (``features/conversions``). One node, the *driver*, runs it, and its state is in this metadata.

The structs of this module are stored and sent, so their encoded field names and order must not change. Older
Sadik versions reject unknown properties, but ignore other unknown fields. So new metadata that an older
version can do without is stored beside the properties, and not among them.

To add an attribute to ``Bucket``:

1. Add it to ``__init__``, ``__copy__`` and ``bucket.pxd``. That is all for one that lives only in memory.
2. To persist it, append a field with a default to ``StoredBucket``, and copy it in ``stored_metadata`` and
   ``loaded_bucket``. Add it to ``BucketChanges`` (``merging.py``), so that the registry can change it.
3. To gossip it, also append it to ``GossipedBucket`` and ``gossiped_metadata``, and merge it in
   ``merging.py``. ``ComparedMetadata`` and ``rank_of`` must stay as older versions have them, so each change
   of the attribute must also raise ``stamp``, or gossip will not notice it.

This module is compiled (``bucket.pxd``).
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final, Literal, NamedTuple, TypeAlias

import msgspec

from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.kernels.buffers import Hasher
from sadik.members.metadata import NEVER_SET, FieldTimestamps, timestamps_or_whole
from sadik.node.buckets.properties import DEFAULTS, BucketProperties, check_properties

ELEMENTS: Final = 1 << 31
"""The bit that marks the space of a bucket's elements, which are stored apart from its keys."""
SPARE_PREFIX: Final = b"sadik.spare."
"""The name prefix of *spare* buckets, which are hidden from clients (``Conversion.are_keys_in_spare``).

The writes that missed a conversion also use it (``features/conversions/late_writes.py``).
"""
_COMPARED_FIELDS: Final = 7
"""The number of fields of a ``Conversion`` in the gossip digest: those that version 0.4 knows."""

Updates: TypeAlias = Literal["one", "spread"] | None
"""The values of the property ``updates`` that older versions reject (``split_updates``)."""
_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]


class ConversionPhase(IntEnum):
    """The progress of a conversion (``features/conversions/driver.py``).

    With a copy, the phases are COPYING, PAUSED, PREPARED, SWITCHED and OVER. Without one, they are PAUSED,
    PREPARED, FILLING and OVER. A cancellation jumps to OVER. The phase of one conversion only rises, and the
    code compares the numbers: above PREPARED, the outcome of that conversion is final.

    Conversions that an older version has left unfinished use FILLING differently
    (``Conversion.are_keys_in_spare``).
    """

    COPYING = 0
    """The keys are copied while clients read and write. In later phases clients wait, until it is over."""
    PAUSED = 1
    """The last changes are copied. Any member may still cancel the conversion."""
    PREPARED = 2
    """The copy is on all disks. Only the driver may cancel the conversion."""
    FILLING = 3
    """An empty bucket gets its new properties, or a bucket is removed. Only older versions fill it now."""
    SWITCHED = 4
    """The bucket uses its new properties and its copy. Clients wait until all nodes know that."""
    OVER = 5
    """The conversion has finished, or was cancelled."""


class MissedConversions(NamedTuple):
    """Consecutive conversions of an empty bucket that some members missed, whose records are still valid.

    A returning member uses this to tell whether its old records may be the only copy of some writes
    (``features/conversions/late_writes.py``).

    Attributes:
        first, last: The generations before and after these conversions.
        flushed_at: The latest flush timestamp before any of them. A strongly consistent bucket does not keep
            one, so it is recorded here.
        absent: The members that missed any of them.
    """

    first: _Number = 0
    last: _Number = 0
    flushed_at: _Number = 0
    absent: tuple[NodeId, ...] = ()

    def covers(self, generation_before: int, generation_after: int) -> bool:
        """Return True if only these conversions lie between two generations.

        With ``first`` 3 and ``last`` 5, they are those from 3 to 4 and from 4 to 5.
        """
        return self.first <= generation_before < generation_after <= self.last

    def extended(self, generation: int, flushed_at: int, absent: tuple[NodeId, ...]) -> MissedConversions:
        """Add a conversion from ``generation``. After a copy or a removal, the sequence starts afresh."""
        # Only this method raises `last`. So a different value means that a copy or a removal has raised the
        # generation since.
        series = self if self.last == generation else MissedConversions(generation)
        return MissedConversions(
            series.first,
            generation + 1,
            max(series.flushed_at, flushed_at),
            tuple(sorted({*series.absent, *absent})),
        )


class Conversion(msgspec.Struct, frozen=True, array_like=True, order=True, omit_defaults=True):
    """The state of a bucket's latest conversion. Gossip merges two of these by keeping the greater one.

    They compare field by field. So a later conversion wins, then a later phase, and then a later driver.

    Only the fields up to ``generation`` are in the gossip digest (``_COMPARED_FIELDS``). So a later field,
    including any new one, may change only together with one of those, or gossip would not notice it.

    Attributes:
        stamp: The timestamp that identifies the conversion.
        takeovers: How often the driver has been replaced.
        driver: The node that coordinates the conversion.
        has_spare: An older version began this conversion or the one that it repeats (``are_keys_in_spare``).
        target: The new properties, as JSON. Empty if the bucket is being removed.
        generation: The generation of the staged copy. It is 0 if no keys are copied, because the bucket is
            empty or is being removed.
        absent: The members that take no part. That is possible only if no keys are copied.
        next_generation: The generation that the bucket gets if members are absent, so that replicas reject
            the old digests of those members.
        missed: The latest conversions that went ahead without some members. Each conversion inherits this
            from the previous one, because a member may miss several.
        named: The properties that the change sets. The others keep the values that they have at the switch.
            Empty if an older version began the conversion, which then replaces all properties.
    """

    stamp: _Number
    phase: ConversionPhase
    takeovers: _Number
    driver: NodeId
    has_spare: bool
    target: bytes
    generation: _Number = 0
    absent: tuple[NodeId, ...] = ()
    next_generation: _Number = 0
    missed: MissedConversions = MissedConversions()
    named: tuple[str, ...] = ()

    @property
    def has_copy(self) -> bool:
        """True if the members build a staged copy; False for an empty bucket or a removal."""
        return self.generation != 0

    @property
    def are_keys_in_spare(self) -> bool:
        """True if an older version's unfinished conversion has left the keys only in the spare bucket.

        That version copies the keys to a hidden *spare* bucket, empties the original in FILLING, and copies
        them back. If the cluster is upgraded during FILLING, only the spare has all keys. Then:

        1. That conversion stays in FILLING, where clients wait.
        2. The driver replaces it with a new conversion, which has a later ``stamp`` and ``has_spare``, and
           builds its staged copy from the spare. Clients wait even during its COPYING.
        3. If the new conversion is cancelled, it goes to FILLING and not to OVER, which would let clients use
           the emptied original. That is step 1 again.
        """
        is_removal = not self.target
        if not self.has_spare or is_removal:
            return False
        is_copying_from_spare = self.has_copy and self.phase <= ConversionPhase.PREPARED
        return is_copying_from_spare or self.phase == ConversionPhase.FILLING

    @property
    def stops_writes(self) -> bool:
        """True if client writes must wait: from PAUSED until OVER, and while the keys are in the spare."""
        return self.are_keys_in_spare or ConversionPhase.COPYING < self.phase < ConversionPhase.OVER

    @property
    def stops_reads(self) -> bool:
        """True if reads must wait, because nodes may disagree on the digests of the keys."""
        return self.stops_writes and (self.has_copy or self.phase == ConversionPhase.FILLING)

    @property
    def is_switching(self) -> bool:
        """True if the switch to a staged copy is committed, but some members may not know it yet."""
        return self.phase == ConversionPhase.SWITCHED and self.has_copy

    def is_ahead_at(self, node: NodeId) -> bool:
        """True if a node may have the new properties a round trip before the others.

        In FILLING, the driver applies the properties first, and then announces them.
        """
        return self.is_switching or (self.phase == ConversionPhase.FILLING and node == self.driver)

    def cancelled(self) -> Conversion:
        """Return the state after a cancellation: OVER, except while ``are_keys_in_spare``."""
        phase = ConversionPhase.FILLING if self.are_keys_in_spare else ConversionPhase.OVER
        return msgspec.structs.replace(self, phase=phase)

    @property
    def properties(self) -> BucketProperties | None:
        """The decoded ``target``; None for a removal."""
        return msgspec.json.decode(self.target, type=BucketProperties) if self.target else None


class StagedCopy(NamedTuple):
    """This node's copy of a bucket under the digests of the next generation, built during a conversion.

    Attributes:
        space: The engine's space for the copy.
        stamp: The timestamp of its conversion, which is never 0. ``_encoded_space`` stores 0 for no copy.
        is_prepared: The copy is complete, and on disk.
    """

    space: int
    stamp: int
    is_prepared: bool = False


class Bucket:
    """A bucket's metadata in memory, as the request path uses it.

    Constant:
        prefix: ``length | bucket``, the first part of the name of every record in it.
        hasher: The cluster's hash function; None for BLAKE3.

    Persisted and gossiped. Only ``BucketRegistry`` changes these:
        properties: The settings that users choose.
        flushed_at: The flush timestamp. Values with a timestamp at or below it are hidden.
        stamp: The timestamp of the last change of any property; 0 for the defaults.
        timestamps: The timestamps of the individual properties (``merging.py``).
        resized: ``Layout.mark`` of the layout that last changed N; 0 if none has.
        life: How often it has stopped being strongly consistent. Among metadata with equal ``life``, the
            strongly consistent side wins a merge.
        is_removed: It was removed, and no client has written to it since.
        conversion: Its latest conversion, which may be over.
        generation: The number of conversions that have copied its keys, or have gone ahead without some
            members. Each generation has other digests.

    Persisted, but different on each node. Only ``BucketRegistry`` changes these, too:
        stored: The bucket has an entry in the system table.
        space: The engine's space for the keys since the last flush. Elements are in ``space | ELEMENTS``.
        staged: This node's staged copy, while a conversion builds one.
        conversion_space_max: The space of its latest staged copy, even after that has ended. A new generation
            raises it to the node's highest space. It is 0 before either. Startup takes records in a higher
            space for a lost flush (``lost_flushes.py``). Suppose that a bucket in space 5 has a cancelled
            copy in space 7. Without this number, a restart would move the bucket to that partial copy.

    Derived by the setter of ``properties``, so that compiled modules need no lookup:
        n, lww: The properties of these names.
        ttl_ms: The property, or -1 for none.
        evicts: The property ``evict`` is on.

    Derived by ``BucketCatalog._update_indexes`` when the bucket is loaded or stored. Until then they have
    their defaults or their previous values, whatever ``properties`` says:
        rule: The encoded placement of its keys (``KeyPlacement.rule``).
        is_strong: The property ``consistent`` is on. A flush then keeps its space, and ``flushed_at`` is 0.
        is_undecided: It has none of ``updates``, ``together`` and ``w=local``, which determine who
            coordinates its updates. So a transaction on keys of several partitions gives it ``updates=one``.
        is_paused: Client writes wait, because of ``is_held``, ``is_write_throttled`` or ``stops_writes``.

    In memory only, and set by other services:
        is_held: This node has briefly paused the writes of its clients. Call ``update_pause`` after a change.
        is_write_throttled: This cache evicts more slowly than clients write. Call ``update_pause``, too.
        is_sealed: A conversion is copying its last changes, or has done so. Even forwarded commands wait,
            because the copy would lack their writes. The catalog clears it when ``staged`` ends.
        newest: An upper bound of the timestamps that this node has written to it since its start.
        hits, misses: The numbers of keys that reads at this node have found, and have not found.
    """

    def __init__(
        self,
        name: bytes,
        space: int,
        flushed_at: int,
        properties: BucketProperties,
        stored: bool,
        hasher: Hasher | None,
    ) -> None:
        self.name = name
        self.prefix = bytes([len(name)]) + name
        self.hasher = hasher

        self.properties = properties
        self.flushed_at = flushed_at
        self.stamp = self.resized = self.life = self.generation = 0
        self.timestamps = NEVER_SET
        self.is_removed = False
        self.conversion: Conversion | None = None

        self.stored = stored
        self.space = space
        self.staged: StagedCopy | None = None
        self.conversion_space_max = 0

        self.rule = b""
        self.is_strong = self.is_paused = False
        self.is_undecided = True

        self.is_held = self.is_write_throttled = self.is_sealed = False
        self.newest = self.hits = self.misses = 0

    def __copy__(self) -> Bucket:
        # The compiled class has no ``__dict__`` to copy.
        other = Bucket(self.name, self.space, self.flushed_at, self._properties, self.stored, self.hasher)
        other.stamp = self.stamp
        other.timestamps = self.timestamps
        other.resized = self.resized
        other.life = self.life
        other.is_removed = self.is_removed
        other.conversion = self.conversion
        other.generation = self.generation
        other.staged = self.staged
        other.conversion_space_max = self.conversion_space_max
        other.rule = self.rule
        other.is_strong = self.is_strong
        other.is_undecided = self.is_undecided
        other.is_paused = self.is_paused
        other.is_held = self.is_held
        other.is_write_throttled = self.is_write_throttled
        other.is_sealed = self.is_sealed
        other.newest = self.newest
        other.hits = self.hits
        other.misses = self.misses
        return other

    @property
    def properties(self) -> BucketProperties:
        return self._properties

    @properties.setter
    def properties(self, properties: BucketProperties) -> None:
        self._properties = properties
        self.n = properties.n
        self.lww = properties.lww
        self.evicts = properties.evict is True
        self.ttl_ms = -1 if properties.ttl_ms is None else properties.ttl_ms

    @property
    def stops_reads(self) -> bool:
        return self.conversion is not None and self.conversion.stops_reads

    @property
    def stops_writes(self) -> bool:
        return self.conversion is not None and self.conversion.stops_writes

    def has_staged(self, timestamp: int) -> bool:
        """Return True if this node holds a staged copy for the conversion with this timestamp."""
        return self.staged is not None and self.staged.stamp == timestamp

    @property
    def has_prepared_copy(self) -> bool:
        return self.staged is not None and self.staged.is_prepared

    @property
    def is_converting(self) -> bool:
        return self.conversion is not None and self.conversion.phase != ConversionPhase.OVER

    def owns_space(self, space: int) -> bool:
        """Return True if a space holds this bucket's keys or their elements."""
        return space & ~ELEMENTS == self.space


class StoredBucket(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bucket's metadata in the system table.

    Attributes:
        space: The space alone, or a triple (``_encoded_space``).
        truncate_before: The flush timestamp.
    """

    space: int | tuple[int, int, StagedCopy]
    truncate_before: int
    properties: BucketProperties
    stamp: int = 0
    resized: int = 0
    updates: Updates = None
    life: int = 0
    is_removed: bool = False
    conversion: Conversion | None = None
    timestamps: FieldTimestamps | None = None


class ComparedMetadata(msgspec.Struct, frozen=True, array_like=True):
    """The metadata that all Sadik versions include in the gossip digest.

    Every change alters some field, except a step of a conversion, which ``compared_metadata`` appends.

    Attributes:
        properties: None for the defaults, which most buckets have.
    """

    name: bytes
    flushed_at: int
    stamp: int
    properties: BucketProperties | None = None
    resized: int = 0


class GossipedBucket(ComparedMetadata, frozen=True, array_like=True):
    """A bucket's metadata in gossip. New fields must come last, and have defaults."""

    updates: Updates = None
    life: _Number = 0
    is_removed: bool = False
    conversion: Conversion | None = None
    generation: _Number = 0
    timestamps: FieldTimestamps | None = None


def split_updates(properties: BucketProperties) -> tuple[BucketProperties, Updates]:
    """Split off a value of ``updates`` that older versions reject. Returns the rest, and that value."""
    if properties.updates == "one" or properties.updates == "spread":
        return msgspec.structs.replace(properties, updates=msgspec.UNSET), properties.updates
    return properties, None


def with_updates(properties: BucketProperties | None, updates: Updates) -> BucketProperties:
    """The reverse of ``split_updates``."""
    properties = properties or DEFAULTS
    return msgspec.structs.replace(properties, updates=updates) if updates else properties


def gossiped_metadata(bucket: Bucket) -> GossipedBucket:
    properties, updates = split_updates(bucket.properties)
    return GossipedBucket(
        name=bucket.name,
        flushed_at=bucket.flushed_at,
        stamp=bucket.stamp,
        properties=None if properties == DEFAULTS else properties,
        resized=bucket.resized,
        updates=updates,
        life=bucket.life,
        is_removed=bucket.is_removed,
        conversion=bucket.conversion,
        generation=bucket.generation,
        timestamps=bucket.timestamps,
    )


def compared_metadata(bucket: Bucket) -> bytes:
    """Encode a bucket's metadata for the gossip digest. A finished conversion is left out.

    Nodes of all versions must compute the same digest for the same state, or their gossip would never find
    them in agreement. So the digest leaves out the fields that older versions do not know.
    """
    gossiped = gossiped_metadata(bucket)
    compared = ComparedMetadata(
        gossiped.name, gossiped.flushed_at, gossiped.stamp, gossiped.properties, gossiped.resized
    )
    if bucket.conversion is None or not bucket.is_converting:
        return msgspec.msgpack.encode(compared)
    return msgspec.msgpack.encode((compared, msgspec.structs.astuple(bucket.conversion)[:_COMPARED_FIELDS]))


def rank_of(gossiped: GossipedBucket) -> tuple[object, ...]:
    """Return the rank of a bucket's whole metadata. In a merge with an older node, the greater rank wins."""
    properties = gossiped.properties or DEFAULTS
    # The changes that move data come before the timestamp. Otherwise a later edit on a node that has missed a
    # conversion or a new N would bring back properties that no longer match the stored records.
    precedence = (
        gossiped.generation,
        gossiped.life,
        bool(properties.consistent),
        gossiped.resized,
        gossiped.stamp,
    )
    return *precedence, msgspec.msgpack.encode(properties), gossiped.updates or "", not gossiped.is_removed


def check_gossiped(entry: GossipedBucket) -> None:
    """Raise ``InvalidRequest`` or a decoding error for gossiped metadata that no valid node can send."""
    check_properties(with_updates(entry.properties, entry.updates))
    if not 1 <= len(entry.name) <= 255:
        raise InvalidRequest(f"invalid bucket name: expected 1 to 255 bytes, got {len(entry.name)}")
    for number in (entry.flushed_at, entry.stamp, entry.resized):
        if not 0 <= number < 1 << 64:
            raise InvalidRequest(f"invalid bucket timestamp or layout id: expected a uint64, got {number}")
    if entry.conversion is not None and (target := entry.conversion.properties) is not None:
        check_properties(target)


def stored_metadata(bucket: Bucket) -> StoredBucket:
    properties, updates = split_updates(bucket.properties)
    return StoredBucket(
        space=_encoded_space(bucket),
        truncate_before=bucket.flushed_at,
        properties=properties,
        stamp=bucket.stamp,
        resized=bucket.resized,
        updates=updates,
        life=bucket.life,
        is_removed=bucket.is_removed,
        conversion=bucket.conversion,
        timestamps=bucket.timestamps if bucket.stamp else None,
    )


def _encoded_space(bucket: Bucket) -> int | tuple[int, int, StagedCopy]:
    """Return the space alone, or after any copy or new generation, (space, generation, staged copy).

    Older versions reject the triple, as they must: they would not find the keys, or would take the copy for a
    lost flush. Without a staged copy, its place is taken by ``conversion_space_max`` with the stamp 0.
    """
    if not bucket.conversion_space_max:
        return bucket.space
    return bucket.space, bucket.generation, bucket.staged or StagedCopy(bucket.conversion_space_max, stamp=0)


def loaded_bucket(
    name: bytes, stored: StoredBucket, initial_properties: BucketProperties, hasher: Hasher | None
) -> Bucket:
    """The reverse of ``stored_metadata``. ``initial_properties`` are those of a new bucket of this name."""
    properties = with_updates(stored.properties, stored.updates)
    if isinstance(stored.space, int):
        space, generation, staged = stored.space, 0, StagedCopy(space=0, stamp=0)
    else:
        space, generation, staged = stored.space
    bucket = Bucket(name, space, stored.truncate_before, properties, stored=True, hasher=hasher)
    bucket.generation = generation
    bucket.staged = staged if staged.stamp else None
    bucket.conversion_space_max = staged.space
    bucket.stamp = stored.stamp
    if not stored.stamp and properties != initial_properties:
        # An old entry has no timestamp. Its changed properties must still win over the defaults.
        bucket.stamp = 1
    bucket.timestamps = timestamps_or_whole(stored.timestamps, bucket.stamp, is_removed=stored.is_removed)
    bucket.resized = stored.resized
    bucket.life = stored.life
    bucket.is_removed = stored.is_removed
    bucket.conversion = stored.conversion
    return bucket


def spare_of(name: bytes) -> bytes:
    """Return the name of the spare bucket that older versions use for a bucket's conversion."""
    return SPARE_PREFIX + digest.digest(name).hex().encode()
