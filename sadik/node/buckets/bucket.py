"""A bucket's metadata in its three forms: in memory, in the system table, and in gossip.

``Bucket`` is the form that the request path uses. ``registry.py`` persists it as a ``StoredBucket``, and
gossips it as a ``GossipedBucket``. A *conversion* changes a bucket's key placement or consistency mode
(``features/conversions``), and its state is part of this metadata. A *space* is the number under which the
engine stores a bucket's records. Each flush gives the bucket a new one (``registry.py``).

The structs of this module are stored and sent, so their field names and order must not change.

Compatibility: older Sadik versions reject unknown properties, but ignore other unknown fields. So new
metadata that an older version can do without is stored beside the properties, and not among them.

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
from sadik.members.metadata import NEVER_SET, FieldTimestamps
from sadik.node.buckets.properties import DEFAULTS, BucketProperties, check_properties

ELEMENTS: Final = 1 << 31
"""The bit that marks the space of a bucket's elements, which are stored apart from its keys."""
SPARE_PREFIX: Final = b"sadik.spare."
"""The name prefix of *spare* buckets, which are internal and hidden from clients.

Older versions keep a bucket's keys in one during its conversion. This version uses them only for writes that
missed a conversion (``features/conversions/late_writes.py``).
"""
_COMPARED_FIELDS: Final = 7
"""The fields of a ``Conversion`` that version 0.4 knows. The later ones are the same in all phases."""

Updates: TypeAlias = Literal["one", "spread"] | None
_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]


class ConversionPhase(IntEnum):
    """The progress of a conversion (``features/conversions/driver.py``).

    With a copy, the phases are COPYING, PAUSED, PREPARED, SWITCHED and OVER. Without one, they are PAUSED,
    PREPARED, FILLING and OVER. A cancellation jumps to OVER, or to FILLING while the keys are in a spare
    bucket (``Conversion.cancelled``). Phases only rise, and the code compares their numbers: a phase above
    PREPARED means that the outcome is final.
    """

    COPYING = 0
    """The keys are copied while clients read and write. In later phases clients wait, until it is over."""
    PAUSED = 1
    """The last changes are copied. Any member may still cancel the conversion."""
    PREPARED = 2
    """The copy is on all disks. Only the driver may cancel the conversion."""
    FILLING = 3
    """A bucket without keys gets its new properties, or a bucket is removed. This cannot be cancelled."""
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

    Attributes:
        stamp: The timestamp that identifies the conversion.
        takeovers: How often the driver has been replaced.
        driver: The node that coordinates the conversion.
        has_spare: An older Sadik version has copied the keys into a spare bucket, and this is its conversion
            or the one that completes it (``are_keys_in_spare``).
        target: The new properties, as JSON. Empty if the bucket is being removed.
        generation: The generation of the staged copy. It is 0 if no keys are copied, because the bucket is
            empty or is being removed.
        absent: The members that take no part. That is possible only if no keys are copied.
        next_generation: The generation that the bucket gets if members are absent, so that replicas reject
            the old digests of those members.
        uncopied: The latest conversions that went ahead without some members. Each conversion inherits this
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
    uncopied: MissedConversions = MissedConversions()
    named: tuple[str, ...] = ()

    @property
    def are_keys_in_spare(self) -> bool:
        """Whether an older version's conversion has left the bucket's keys only in the spare bucket.

        That version copies the keys to the spare bucket, empties the original in FILLING, and copies them
        back. If it was interrupted in FILLING, only the spare has all keys. After an upgrade, the driver then
        begins a second conversion with ``has_spare``, which builds its staged copy from the spare. So this is
        True in FILLING, and in the second conversion until its switch (``is_refilled``). A removal has no
        ``target``, and no keys to keep.
        """
        is_refilled = bool(self.generation) and self.phase < ConversionPhase.FILLING
        return self.has_spare and bool(self.target) and (is_refilled or self.phase == ConversionPhase.FILLING)

    @property
    def stops_writes(self) -> bool:
        """Whether client writes must wait: from PAUSED until OVER, and while the keys are in the spare."""
        return self.are_keys_in_spare or ConversionPhase.COPYING < self.phase < ConversionPhase.OVER

    @property
    def stops_reads(self) -> bool:
        """Whether reads must wait, because nodes may disagree on the digests of the keys."""
        return self.stops_writes and (bool(self.generation) or self.phase == ConversionPhase.FILLING)

    @property
    def is_switching(self) -> bool:
        """Whether the switch to a staged copy is committed, but some members may not know it yet."""
        return self.phase == ConversionPhase.SWITCHED and bool(self.generation)

    def is_ahead_at(self, node: NodeId) -> bool:
        """Whether a node may have the new properties a round trip before the others.

        In FILLING, the driver applies the properties first, and then announces them.
        """
        return self.is_switching or (self.phase == ConversionPhase.FILLING and node == self.driver)

    def cancelled(self) -> Conversion:
        """Return the state after a cancellation.

        While the keys are in the spare bucket, OVER would let clients use the emptied original. FILLING keeps
        them waiting, and makes the driver begin the copy again.
        """
        phase = ConversionPhase.FILLING if self.are_keys_in_spare else ConversionPhase.OVER
        return msgspec.structs.replace(self, phase=phase)

    @property
    def properties(self) -> BucketProperties | None:
        return msgspec.json.decode(self.target, type=BucketProperties) if self.target else None


class StagedCopy(NamedTuple):
    """This node's copy of a bucket under the digests of the next generation, built during a conversion.

    Attributes:
        space: The engine's space for the copy. It stays recorded after the copy has ended, because startup
            takes records in any higher space for a lost flush (``lost_flushes.py``). Suppose that a bucket in
            space 5 has a cancelled copy in space 7. Without this number, a restart would move the bucket to
            that partial copy.
        stamp: The timestamp of its conversion; 0 once the copy has ended.
        is_prepared: The copy is complete, and on disk.
    """

    space: int
    stamp: int = 0
    is_prepared: bool = False


NO_COPY: Final = StagedCopy(0)


class Bucket:
    """A bucket's metadata in memory, as the request path uses it.

    Attributes:
        prefix: ``length | bucket``, the first part of the name of every record in it.
        flushed_at: The flush timestamp. Values with a timestamp at or below it are hidden.
        space: The engine's space for the keys since the last flush. Elements are in ``space | ELEMENTS``.
        stored: The bucket has an entry in the system table.
        stamp: The timestamp of the last change of any property; 0 for the defaults.
        timestamps: The timestamps of the individual properties (``merging.py``).
        resized: ``Layout.mark`` of the layout that last changed N; 0 if none has.
        newest: An upper bound of the timestamps that this node has written to it since its start.
            ``BucketRegistry.newest_before_start`` bounds the earlier ones.
        rule: The encoded placement of its keys (``KeyPlacement.rule``).
        hasher: The cluster's hash function; None for BLAKE3.
        is_strong: It is strongly consistent (the property ``consistent``). Its space then never changes, and
            its flush timestamp is 0.
        life: How often it has stopped being strongly consistent. Among metadata with equal ``life``, the
            strongly consistent side wins a merge.
        is_removed: It was removed, and no client has written to it since.
        conversion: Its latest conversion, which may be over.
        generation: The number of conversions that have copied its keys, or have gone ahead without some
            members. Each generation has other digests.
        staged: This node's staged copy. If there is none, its ``stamp`` is 0.
        is_sealed: A conversion is copying its last changes, or has done so. Even forwarded commands wait,
            because the copy would lack their writes.
        is_held: This node has briefly paused the writes of its clients.
        is_write_throttled: It is a cache, and this node evicts more slowly than clients write.
        is_paused: Client writes wait, because of ``is_held``, ``is_write_throttled``, or the end of a
            conversion.
        is_undecided: It has none of ``updates``, ``together`` and ``w=local``, which determine who
            coordinates its updates. So a transaction on keys of several partitions gives it ``updates=one``.
            This is unrelated to the quorum of an operation.
        n, lww, ttl_ms, evicts: Copies of properties, which compiled modules read without a lookup. ``ttl_ms``
            is -1 for none.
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
        self.name, self.prefix, self.rule = name, bytes([len(name)]) + name, b""
        self.space, self.flushed_at, self.stored, self.hasher = space, flushed_at, stored, hasher
        self.properties = properties
        self.stamp = self.resized = self.newest = self.life = self.generation = self.hits = self.misses = 0
        self.is_strong = self.is_removed = self.is_held = self.is_paused = self.is_write_throttled = (
            self.is_sealed
        ) = False
        self.is_undecided = True
        self.conversion: Conversion | None = None
        self.staged, self.timestamps = NO_COPY, NEVER_SET

    def __copy__(self) -> Bucket:
        other = Bucket(self.name, self.space, self.flushed_at, self._properties, self.stored, self.hasher)
        other.rule, other.stamp, other.resized, other.newest = (
            self.rule,
            self.stamp,
            self.resized,
            self.newest,
        )
        other.life, other.generation, other.hits, other.misses = (
            self.life,
            self.generation,
            self.hits,
            self.misses,
        )
        other.is_strong, other.is_removed, other.is_held = self.is_strong, self.is_removed, self.is_held
        other.is_paused, other.is_write_throttled, other.is_sealed = (
            self.is_paused,
            self.is_write_throttled,
            self.is_sealed,
        )
        other.is_undecided, other.conversion, other.staged = self.is_undecided, self.conversion, self.staged
        other.timestamps = self.timestamps
        return other

    @property
    def properties(self) -> BucketProperties:
        return self._properties

    @properties.setter
    def properties(self, properties: BucketProperties) -> None:
        self._properties = properties
        self.n, self.lww, self.evicts = properties.n, properties.lww, properties.evict is True
        self.ttl_ms = -1 if properties.ttl_ms is None else properties.ttl_ms

    @property
    def stops_reads(self) -> bool:
        return self.conversion is not None and self.conversion.stops_reads

    @property
    def stops_writes(self) -> bool:
        """Whether a conversion holds back all writes."""
        return self.conversion is not None and self.conversion.stops_writes

    def has_staged(self, timestamp: int) -> bool:
        """Return True if this node holds a staged copy for the conversion with this timestamp."""
        return self.staged.stamp == timestamp

    @property
    def is_converting(self) -> bool:
        """Whether a conversion of this bucket is in progress."""
        return self.conversion is not None and self.conversion.phase != ConversionPhase.OVER

    def owns_space(self, space: int) -> bool:
        """Whether a space holds this bucket's keys or their elements."""
        return space & ~ELEMENTS == self.space


class StoredBucket(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bucket's metadata in the system table.

    Attributes:
        space: The space, or once a copy was staged, (space, generation, copy). Older versions reject the
            latter form, as they must: they would not find the keys, or would take the copy for a lost flush.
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
    """The metadata that all Sadik versions include in the gossip digest. Every change alters some field.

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
    non_default = None if properties == DEFAULTS else properties
    newer_fields = (
        updates,
        bucket.life,
        bucket.is_removed,
        bucket.conversion,
        bucket.generation,
        bucket.timestamps,
    )
    return GossipedBucket(
        bucket.name, bucket.flushed_at, bucket.stamp, non_default, bucket.resized, *newer_fields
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
    # A bucket that never had a copy keeps the plain number, which older versions can read. That form has no
    # generation, but loses none: whenever the generation rises, `BucketRegistry.update` sets `staged.space`.
    space = (bucket.space, bucket.generation, bucket.staged) if bucket.staged.space else bucket.space
    newer_fields = (
        updates,
        bucket.life,
        bucket.is_removed,
        bucket.conversion,
        bucket.timestamps if bucket.stamp else None,
    )
    return StoredBucket(space, bucket.flushed_at, properties, bucket.stamp, bucket.resized, *newer_fields)


def spare_of(name: bytes) -> bytes:
    """Return the name of the spare bucket that older versions use for a bucket's conversion."""
    return SPARE_PREFIX + digest.digest(name).hex().encode()
