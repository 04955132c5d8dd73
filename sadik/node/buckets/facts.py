"""The facts of a bucket in memory, in the system table, and in gossip.

Earlier versions refuse properties that they do not know, and pass over other fields that they do not know.
So a fact that an earlier version can do without stands beside the properties.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

from sadik.errors import InvalidRequest
from sadik.ids import NodeId
from sadik.kernels.buffers import Hasher
from sadik.node.buckets.properties import BucketProperties, check_properties

DEFAULTS: Final = BucketProperties()
ELEMENTS: Final = 1 << 31
"""The bit that marks the space of a bucket's elements, which are stored apart from its keys."""
SPARE_PREFIX: Final = b"sadik.spare."
"""The name prefix of the buckets that hold the keys of other buckets during a conversion."""

Updates: TypeAlias = Literal["one", "spread"] | None
_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]


class ConversionPhase(IntEnum):
    """The progress of a conversion (``node/whole_buckets/conversions.py``). Writes pause until it is over."""

    SAVING = 1
    """The keys are copied into a spare bucket. Any node may still call the conversion off."""
    SAVED = 2
    FILLING = 3
    """The bucket is emptied and filled again. Reads go to the spare bucket."""
    FILLED = 4
    OVER = 5


class Conversion(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The latest change of a bucket's placement or kind. Of two records the greater one wins.

    Attributes:
        stamp: Tells one conversion from another.
        takeovers: How often the driver has been replaced.
        driver: The node that does the work.
        has_records: Some node stores a record of the bucket, perhaps a tombstone.
        target: The properties afterwards, as JSON. Empty if the bucket is removed.
    """

    stamp: _Number
    phase: ConversionPhase
    takeovers: _Number
    driver: NodeId
    has_records: bool
    target: bytes

    @property
    def properties(self) -> BucketProperties | None:
        return msgspec.json.decode(self.target, type=BucketProperties) if self.target else None


@dataclass(slots=True)
class Bucket:
    """One bucket as the data path uses it.

    Attributes:
        prefix: ``length | bucket``, the first part of every name in it.
        floor: Values with a stamp <= this are hidden.
        space: The engine's space for the keys since the last flush. Elements are in ``space | ELEMENTS``.
        stamp: When the properties were set, 0 for the defaults.
        resized: Mark of the layout that last changed N, 0 where none did.
        newest: An upper bound of the stamps that this run of the node has written to it.
        rule: How its keys are placed (``KeyPlacement.rule``).
        hasher: The hash of the cluster; None for BLAKE3.
        is_exact: It has the property ``consistent``. Its space never changes then, and its floor is 0.
        life: How often it has stopped being exact. Within one life, exact properties win over plain ones.
        is_removed: It was removed, and no client has written to it since.
        conversion: The latest one, which may be over.
        is_held: This node has paused the writes of its clients for a moment.
        is_braked: It is a cache, and this node evicts more slowly than clients write.
        is_paused: The writes of clients wait, because it is held, braked, or being converted.
        is_undecided: A transaction on keys of several partitions gives it ``updates=one``.
    """

    name: bytes
    prefix: bytes
    space: int
    floor: int
    properties: BucketProperties
    stored: bool
    stamp: int = 0
    resized: int = 0
    newest: int = 0
    rule: bytes = b""
    hasher: Hasher | None = None
    is_exact: bool = False
    life: int = 0
    is_removed: bool = False
    conversion: Conversion | None = None
    is_held: bool = False
    is_paused: bool = False
    is_undecided: bool = True
    is_braked: bool = False

    @property
    def is_converted(self) -> bool:
        """Whether a conversion of this bucket is under way."""
        return self.conversion is not None and self.conversion.phase != ConversionPhase.OVER

    def has(self, space: int) -> bool:
        """Whether a space holds this bucket's keys or their elements."""
        return space & ~ELEMENTS == self.space


class StoredBucket(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bucket in the system table."""

    space: int
    truncate_before: int
    properties: BucketProperties
    stamp: int = 0
    resized: int = 0
    updates: Updates = None
    life: int = 0
    is_removed: bool = False
    conversion: Conversion | None = None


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
    later = updates, bucket.life, bucket.is_removed, bucket.conversion
    return GossipedBucket(bucket.name, bucket.floor, bucket.stamp, own, bucket.resized, *later)


def compared_facts(bucket: Bucket) -> bytes:
    """The facts of a bucket in the summary. A conversion that is over leaves no trace there."""
    shared = gossiped_facts(bucket)
    compared = ComparedFacts(shared.name, shared.floor, shared.stamp, shared.properties, shared.resized)
    return msgspec.msgpack.encode((compared, bucket.conversion) if bucket.is_converted else compared)


def rank_of(facts: GossipedBucket) -> tuple[object, ...]:
    """The rank of a bucket's properties in a merge. The greater rank wins."""
    properties = facts.properties or DEFAULTS
    later = facts.life, bool(properties.consistent), facts.resized, facts.stamp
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
