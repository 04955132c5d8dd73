"""The facts of a bucket in memory, in the system table, and in gossip.

Earlier versions refuse properties that they do not know, and pass over other fields that they do not know.
So a fact that an earlier version can do without stands beside the properties.

This module is compiled (``facts.pxd``).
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
"""The name prefix of the buckets that hold another bucket's keys because of a conversion."""
_COMPARED_FIELDS: Final = 7
"""The fields of a ``Conversion`` that version 0.4 knows. The later ones are the same in all phases."""

Updates: TypeAlias = Literal["one", "spread"] | None
_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]


class ConversionPhase(IntEnum):
    """The progress of a conversion (``features/conversions/driver.py``)."""

    COPYING = 0
    """The keys are copied while clients read and write. In all later phases clients wait."""
    PAUSED = 1
    """The last changes are copied. Each member may still call the conversion off."""
    PREPARED = 2
    """Only the driver may call the conversion off."""
    FILLING = 3
    """A bucket without keys gets its properties, or a bucket is removed. Nobody may call that off."""
    SWITCHED = 4
    OVER = 5


class Uncopied(NamedTuple):
    """Consecutive conversions of an empty bucket without some members, whose records are still valid.

    Attributes:
        first, last: The generations before and after these conversions.
        floor: The latest flush before any of them, which a strongly consistent bucket does not remember.
        absent: The members that missed any of them.
    """

    first: _Number = 0
    last: _Number = 0
    floor: _Number = 0
    absent: tuple[NodeId, ...] = ()

    def extended(self, generation: int, floor: int, absent: tuple[NodeId, ...]) -> Uncopied:
        """Add a conversion from ``generation``. A copy or a removal since the last one starts a new run."""
        run = self if self.last == generation else Uncopied(generation)
        return Uncopied(
            run.first, generation + 1, max(run.floor, floor), tuple(sorted({*run.absent, *absent}))
        )


class Conversion(msgspec.Struct, frozen=True, array_like=True, order=True, omit_defaults=True):
    """The latest change of a bucket's placement or kind. Of two records the greater one wins.

    Attributes:
        stamp: Tells one conversion from another.
        takeovers: How often the driver has been replaced.
        driver: The node that does the work.
        has_spare: An earlier version has copied the keys into a spare bucket. It empties the bucket itself
            in the phase FILLING.
        target: The properties afterwards, as JSON. Empty if the bucket is removed.
        generation: That of the staged copy; 0 if there is none.
        absent: The members that take no part. That is possible only if no keys are copied.
        next_generation: The bucket gets it if members are absent, so that replicas refuse their old digests.
        uncopied: Each conversion inherits this, because a member may miss several.
        named: The properties that the change names. The others keep the values that they have at the switch.
            Empty if an earlier version has begun the conversion, which then replaces all properties.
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
    uncopied: Uncopied = Uncopied()
    named: tuple[str, ...] = ()

    @property
    def are_keys_in_spare(self) -> bool:
        is_refilled = bool(self.generation) and self.phase < ConversionPhase.FILLING
        return self.has_spare and bool(self.target) and (is_refilled or self.phase == ConversionPhase.FILLING)

    @property
    def stops_writes(self) -> bool:
        return self.are_keys_in_spare or ConversionPhase.COPYING < self.phase < ConversionPhase.OVER

    @property
    def stops_reads(self) -> bool:
        """Whether nodes may differ on the digests of the keys."""
        return self.stops_writes and (bool(self.generation) or self.phase == ConversionPhase.FILLING)

    @property
    def is_switching(self) -> bool:
        return self.phase == ConversionPhase.SWITCHED and bool(self.generation)

    def is_ahead_at(self, node: NodeId) -> bool:
        """Whether a node may have the new properties a round trip before the others."""
        return self.is_switching or (self.phase == ConversionPhase.FILLING and node == self.driver)

    def called_off(self) -> Conversion:
        phase = ConversionPhase.FILLING if self.are_keys_in_spare else ConversionPhase.OVER
        return msgspec.structs.replace(self, phase=phase)

    @property
    def properties(self) -> BucketProperties | None:
        return msgspec.json.decode(self.target, type=BucketProperties) if self.target else None


class StagedCopy(NamedTuple):
    """This node's copy of a bucket under the digests of the next generation.

    Attributes:
        space: The engine's space for the copy. Once the copy has ended, no lost flush can have given the
            bucket this space or a lower one.
        stamp: That of its conversion; 0 once the copy has ended.
        is_prepared: The copy is whole, and on disk.
    """

    space: int
    stamp: int = 0
    is_prepared: bool = False


NO_COPY: Final = StagedCopy(0)


class Bucket:
    """One bucket as the data path uses it.

    Attributes:
        prefix: ``length | bucket``, the first part of every name in it.
        floor: Values with a stamp <= this are hidden.
        space: The engine's space for the keys since the last flush. Elements are in ``space | ELEMENTS``.
        stamp: The timestamp of the last change of any property, 0 for the defaults.
        timestamps: The timestamps of the individual properties (``merging.py``).
        resized: Mark of the layout that last changed N, 0 where none did.
        newest: An upper bound of the stamps that this run of the node has written to it.
        rule: How its keys are placed (``KeyPlacement.rule``).
        hasher: The hash of the cluster; None for BLAKE3.
        is_exact: It has the property ``consistent``. Its space never changes then, and its floor is 0.
        life: How often it has stopped being exact. Within one life, exact properties win over plain ones.
        is_removed: It was removed, and no client has written to it since.
        conversion: The latest one, which may be over.
        generation: The number of conversions that have copied its keys. Each generation has other digests.
        is_sealed: A conversion has taken its last changes, so even forwarded commands wait.
        is_held: This node has paused the writes of its clients for a moment.
        is_braked: It is a cache, and this node evicts more slowly than clients write.
        is_paused: The writes of clients wait, because it is held, braked, or at the end of a conversion.
        is_undecided: A transaction on keys of several partitions gives it ``updates=one``.
        n, lww, ttl_ms, evicts: Copies of properties, which compiled modules read without a lookup.
            ``ttl_ms`` is -1 for none.
        hits, misses: The keys that reads at this node have found, and have not found.
    """

    def __init__(
        self,
        name: bytes,
        space: int,
        floor: int,
        properties: BucketProperties,
        stored: bool,
        hasher: Hasher | None,
    ) -> None:
        self.name, self.prefix, self.rule = name, bytes([len(name)]) + name, b""
        self.space, self.floor, self.stored, self.hasher = space, floor, stored, hasher
        self.properties = properties
        self.stamp = self.resized = self.newest = self.life = self.generation = self.hits = self.misses = 0
        self.is_exact = self.is_removed = self.is_held = self.is_paused = self.is_braked = self.is_sealed = (
            False
        )
        self.is_undecided = True
        self.conversion: Conversion | None = None
        self.staged, self.timestamps = NO_COPY, NEVER_SET

    def __copy__(self) -> Bucket:
        other = Bucket(self.name, self.space, self.floor, self._properties, self.stored, self.hasher)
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
        other.is_exact, other.is_removed, other.is_held = self.is_exact, self.is_removed, self.is_held
        other.is_paused, other.is_braked, other.is_sealed = self.is_paused, self.is_braked, self.is_sealed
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

    def has_staged(self, stamp: int) -> bool:
        """Whether this node takes part in the copy of the conversion with this stamp."""
        return self.staged.stamp == stamp

    @property
    def is_converted(self) -> bool:
        """Whether a conversion of this bucket is under way."""
        return self.conversion is not None and self.conversion.phase != ConversionPhase.OVER

    def has(self, space: int) -> bool:
        """Whether a space holds this bucket's keys or their elements."""
        return space & ~ELEMENTS == self.space


class StoredBucket(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bucket in the system table.

    Attributes:
        space: Once a copy was staged, also the generation and that copy. Earlier versions refuse this form,
            because they would not find the keys, or would take the copy for a lost flush.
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


class ComparedFacts(msgspec.Struct, frozen=True, array_like=True):
    """The facts of a bucket that all versions compare by digest. Every change alters one of them.

    Attributes:
        properties: None for the defaults, which most buckets have.
    """

    name: bytes
    floor: int
    stamp: int
    properties: BucketProperties | None = None
    resized: int = 0


class GossipedBucket(ComparedFacts, frozen=True, array_like=True):
    """A bucket in gossip. New fields come last and have defaults."""

    updates: Updates = None
    life: _Number = 0
    is_removed: bool = False
    conversion: Conversion | None = None
    generation: _Number = 0
    timestamps: FieldTimestamps | None = None


def split_updates(properties: BucketProperties) -> tuple[BucketProperties, Updates]:
    """Split off a value of ``updates`` that earlier versions refuse; returns the rest, and the value."""
    if properties.updates == "one" or properties.updates == "spread":
        return msgspec.structs.replace(properties, updates=msgspec.UNSET), properties.updates
    return properties, None


def with_updates(properties: BucketProperties | None, updates: Updates) -> BucketProperties:
    """The reverse of ``split_updates``."""
    properties = properties or DEFAULTS
    return msgspec.structs.replace(properties, updates=updates) if updates else properties


def gossiped_facts(bucket: Bucket) -> GossipedBucket:
    properties, updates = split_updates(bucket.properties)
    own = None if properties == DEFAULTS else properties
    later = updates, bucket.life, bucket.is_removed, bucket.conversion, bucket.generation, bucket.timestamps
    return GossipedBucket(bucket.name, bucket.floor, bucket.stamp, own, bucket.resized, *later)


def compared_facts(bucket: Bucket) -> bytes:
    """The facts of a bucket in the summary. A conversion that is over leaves no trace there."""
    shared = gossiped_facts(bucket)
    compared = ComparedFacts(shared.name, shared.floor, shared.stamp, shared.properties, shared.resized)
    if bucket.conversion is None or not bucket.is_converted:
        return msgspec.msgpack.encode(compared)
    return msgspec.msgpack.encode((compared, msgspec.structs.astuple(bucket.conversion)[:_COMPARED_FIELDS]))


def rank_of(facts: GossipedBucket) -> tuple[object, ...]:
    """The rank of a whole record. In a merge with a node of an earlier version, the greater rank wins."""
    properties = facts.properties or DEFAULTS
    later = facts.generation, facts.life, bool(properties.consistent), facts.resized, facts.stamp
    return *later, msgspec.msgpack.encode(properties), facts.updates or "", not facts.is_removed


def check_shared(entry: GossipedBucket) -> None:
    """Raise ``InvalidRequest``, or an error of decoding, for facts that no node can have made."""
    check_properties(with_updates(entry.properties, entry.updates))
    if not 1 <= len(entry.name) <= 255:
        raise InvalidRequest(f"a bucket name is 1 to 255 bytes, not {len(entry.name)}")
    for number in (entry.floor, entry.stamp, entry.resized):
        if not 0 <= number < 1 << 64:
            raise InvalidRequest(f"stamps and marks are uint64, not {number}")
    if entry.conversion is not None and (target := entry.conversion.properties) is not None:
        check_properties(target)


def stored_facts(bucket: Bucket) -> StoredBucket:
    properties, updates = split_updates(bucket.properties)
    space = (bucket.space, bucket.generation, bucket.staged) if bucket.staged.space else bucket.space
    later = (
        updates,
        bucket.life,
        bucket.is_removed,
        bucket.conversion,
        bucket.timestamps if bucket.stamp else None,
    )
    return StoredBucket(space, bucket.floor, properties, bucket.stamp, bucket.resized, *later)


def spare_of(name: bytes) -> bytes:
    """The bucket in which an earlier version keeps the keys of a bucket during its conversion."""
    return SPARE_PREFIX + digest.digest(name).hex().encode()
