"""The batch: operations in columns, from a client's socket, or another node's, to the disk and back.

Kernels that work on a batch take it whole. Its columns are bytearrays of one item an operation, in native
byte order, so engines take them as buffers; nobody may change their length.

A batch is filled (``append``, the parser, or a packet), then *linked* once, and then worked on.
"""

from collections.abc import Iterable
from typing import Any, Final

from sadik.errors import SadikError
from sadik.kernels.buffers import Buffer

# Kinds.
GET: Final[int]
SET: Final[int]
"""Replace the value."""
MERGE: Final[int]
"""Merge a version set from elsewhere: the payload."""
LOOK: Final[int]
"""Find a value without reading it out: int64 of its expiry in Unix milliseconds, -1 for none, and of its
length.
"""
DELETE: Final[int]
"""Write a tombstone where the own replica has a live value; NOTHING where it has none, and nothing is
written.
"""
ADD: Final[int]
"""Add to a counter: the payload is the number, int64 in the machine's order."""
KEY: Final[int]
"""Look at a key for the operations on its elements that follow: it says what is hidden. OK for a collection,
NOTHING where the key has no value.
"""
MAKE: Final[int]
"""Behind a KEY that found nothing: make the key a collection of the kind that the payload, a byte, names
(``typed``). NOTHING where there is something.
"""
CLAIM: Final[int]
"""A SET of a key without a value. NOTHING where the key has one, and nothing is written."""
APPEND: Final[int]
"""Add the payload to the end of a key's value. The answer is the new length, in decimal digits."""
SCORE: Final[int]
"""Add to the score of a member of a sorted set. The payload is a decimal number of up to 15 digits, and the
answer is the text of the new score.
"""
UPDATES: Final[int]
"""The bit of CLAIM, APPEND and SCORE. An update is a function of the old value, so its coordinator asks the
other replicas before it runs.
"""
WRITES: Final[int]
"""Bits one of which each kind that writes has, and no kind that reads."""

# Statuses.
OK: Final[int]
NOTHING: Final[int]
"""No live value was found."""
AGAIN: Final[int]
"""Not done here: a record that cannot be read, or too much for one batch. To be run by itself."""
LIMIT: Final[int]
"""The set has as many actors as it may have; as AGAIN."""
CLOCK: Final[int]
"""The stamp needed lies too far ahead; as AGAIN."""
FAILED: Final[int]
"""``Batch.errors`` says why."""

# Places: who coordinates an operation.
HERE: Final[int]
"""This node, which holds a replica. The place of every operation that was not routed."""
OTHER: Final[int]
"""Another node."""
END: Final[int]
"""Nobody: its status is final."""
STAND_IN: Final[int]
"""This node, in the place of all primaries."""
HERE_BLIND: Final[int]
"""This node, whose own copy does not count: there is none, or it cannot be read."""
ASKING: Final[int]
"""This node, once it has asked the other replicas for the key."""

class Batch:
    """Operations and what becomes of them.

    Args:
        operations_max, bytes_max: Limits; room is taken as it is needed.
    Attributes:
        count: Operations. writes: Those of them that write.
        used: Bytes of names and payloads. longest: Of the longest payload.
        data: Names and payloads, as slices of int64 starts and lengths.
        kinds: uint8. digests: 16 bytes each.
        ttl_ms: int64: relative time to live of a SET, or of a key that another write begins; -1 for none.
        commands: int32: which client's command an operation is of (``resp.PLAIN``), and 256 times how many
            operations that has, where it is the first of them.
        previous: int32: the latest write before it on the same address, -1 for none.
        latest: int32: the last write of the batch on the same address, itself perhaps, -1 for none.
        places, status: uint8.
        spaces: uint32. floors: uint64. newest_only: uint8. Of the buckets, by ``set_bucket``.
        flags: uint8: the engine's, for the sets.
        sets, set_offsets: Version sets that writes have made; int64, count + 1.
        before, after: uint64: fingerprints of the set that an operation has met and left.
        due: int64: Unix milliseconds at which a value expires in the set that a write has left, where none in
            the set before it expires until then; else -1. It is the present time if ``replica.merge`` or
            ``replica.describe`` finds that a key hides further elements, or holds a hidden total.
        values, value_starts, value_lengths: What reads have found; int64.
        spans: What the node knows of the buckets: (first, stop, bucket).
        errors: By operation, of those with status FAILED.
    """

    def __init__(self, operations_max: int = ..., bytes_max: int = ...) -> None: ...
    @property
    def operations_max(self) -> int: ...
    @property
    def bytes_max(self) -> int: ...
    @property
    def count(self) -> int: ...
    @property
    def writes(self) -> int: ...
    @property
    def used(self) -> int: ...
    @property
    def longest(self) -> int: ...
    @property
    def data(self) -> bytes | bytearray: ...
    @property
    def kinds(self) -> bytearray: ...
    @property
    def digests(self) -> bytearray: ...
    @property
    def name_starts(self) -> bytearray: ...
    @property
    def name_lengths(self) -> bytearray: ...
    @property
    def payload_starts(self) -> bytearray: ...
    @property
    def payload_lengths(self) -> bytearray: ...
    @property
    def ttl_ms(self) -> bytearray: ...
    @property
    def commands(self) -> bytearray: ...
    @property
    def previous(self) -> bytearray: ...
    @property
    def latest(self) -> bytearray: ...
    @property
    def places(self) -> bytearray: ...
    @property
    def spaces(self) -> bytearray: ...
    @property
    def floors(self) -> bytearray: ...
    @property
    def newest_only(self) -> bytearray: ...
    @property
    def flags(self) -> bytearray: ...
    @property
    def status(self) -> bytearray: ...
    @property
    def value_starts(self) -> bytearray: ...
    @property
    def value_lengths(self) -> bytearray: ...
    @property
    def set_offsets(self) -> bytearray: ...
    @property
    def before(self) -> bytearray: ...
    @property
    def after(self) -> bytearray: ...
    @property
    def due(self) -> bytearray: ...
    @property
    def sets(self) -> bytearray: ...
    @property
    def values(self) -> bytearray: ...
    spans: list[Any]
    errors: dict[int, SadikError]

    def append(self, kind: int, name: Buffer, payload: Buffer = b"", ttl_ms: int = -1) -> bool:
        """Add an operation; False, and nothing added, when it would exceed a limit.

        Raises:
            ValueError: A MERGE, a payload that does not fit the kind, a ``ttl_ms`` that is neither -1 nor a
                positive one of a SET or CLAIM, or a batch that is linked.
        """

    @staticmethod
    def of_sets(items: Iterable[tuple[bytes, bytes, bytes]], merging: bool = False) -> Batch:
        """A linked batch of (digest, name, version set) of each: writes whose ``sets`` these are, or, with
        ``merging``, sets to merge.
        """

    def digest(self, index: int) -> bytes: ...
    def name(self, index: int) -> bytes: ...
    def payload(self, index: int) -> bytes: ...
    def set(self, index: int) -> bytes:
        """The set that an operation has made, ``b""`` for none."""

    def link(self) -> None:
        """Find the order of operations on one address, and make room for results.

        Once, with all digests there: nothing can be added afterwards.

        Cost: some 10 ns an operation.
        """

    def buckets(self) -> list[tuple[bytes, int, int, bool]]:
        """(bucket, first, stop, whether it is written to) of each stretch of operations in one bucket.

        Raises:
            ValueError: A name is not that of an address.
        """

    def set_bucket(
        self, first: int, stop: int, space: int, floor: int, newest_only: bool = False, ttl_ms: int = -1
    ) -> None:
        """Tell operations ``first`` <= i < ``stop`` of their bucket.

        Args:
            space: Of its keys. Elements (``digest.element_name``) are in that with bit 31 set.
            ttl_ms: Of SETs of keys that have none of their own.
        """

    def pick(self, index: Buffer, reading: bool = False) -> Batch:
        """Some of the operations (int32 each) as a batch of their own, not linked yet. Names and payloads are
        shared, so nothing can be added.

        Args:
            reading: Each operation becomes a GET of its address.
        """

    def answer(self, index: int, status: int, payload: Buffer = b"") -> None:
        """Give an operation another status and value."""

    def drop_sets(self) -> None:
        """Forget the sets that were made: they are not stored."""

    def drop_values(self) -> None:
        """Give back the memory of what was read."""
