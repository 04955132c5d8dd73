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
"""Read a value's expiry (Unix milliseconds, or -1) and its length, as two int64, but not its bytes."""
DELETE: Final[int]
"""Write a tombstone. Without a live value in this replica, nothing is written and the status is NOTHING."""
ADD: Final[int]
"""Add to a counter: the payload is the number, int64 in the machine's order."""
KEY: Final[int]
"""Read a key's own record, which tells the following operations which elements are hidden.

The status is OK for a collection, and NOTHING for a key without a value.
"""
MAKE: Final[int]
"""Create a collection if the preceding KEY found no value; otherwise the status is NOTHING.

The payload is one byte, the kind of the collection (``typed``).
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
"""A mask: ``kind & WRITES`` is not zero exactly for the kinds that write."""

# Statuses.
OK: Final[int]
NOTHING: Final[int]
"""No live value was found."""
AGAIN: Final[int]
"""The operation must run again by itself, for example because its record is unreadable or too large."""
LIMIT: Final[int]
"""The version set has too many actors. The operation must run again by itself."""
CLOCK: Final[int]
"""The write needs a stamp too far ahead of the clock. The operation must run again by itself."""
FAILED: Final[int]
"""The operation has failed, and ``Batch.errors`` has the reason."""

# Places: who coordinates an operation.
HERE: Final[int]
"""This node coordinates, and holds a replica. Operations have this place until they are routed."""
OTHER: Final[int]
"""Another node coordinates."""
END: Final[int]
"""No node coordinates, because the operation's status is final."""
STAND_IN: Final[int]
"""This node coordinates as a fallback for all primaries."""
HERE_BLIND: Final[int]
"""This node coordinates, but its own copy is missing or unreadable, and does not count."""
ASKING: Final[int]
"""This node coordinates, after it has read the key from the other replicas."""

class Batch:
    """Operations and their results, in columns.

    Args:
        operations_max, bytes_max: Limits; room is taken as it is needed.
    Attributes:
        count, writes: The number of all operations, and of those that write.
        used, longest: The bytes of all names and payloads, and of the longest payload.
        data: Names and payloads, as slices of int64 starts and lengths.
        kinds: uint8. digests: 16 bytes each.
        ttl_ms: int64: relative time to live of a SET, or of a key that another write begins; -1 for none.
        commands: int32: the index of its command in ``resp.FAST_PATH``. A command's first operation
            adds 256 times the number of the command's operations.
        previous: int32: the latest write before it on the same address, -1 for none.
        latest: int32: the last write of the batch on the same address, itself perhaps, -1 for none.
        places, status: uint8.
        spaces: uint32. floors: uint64. newest_only: uint8. Of the buckets, by ``set_bucket``.
        flags: uint8: the engine's, for the sets.
        sets, set_offsets: Version sets that writes have made; int64, count + 1.
        before, after: uint64: fingerprints of the version set before and after an operation.
        due: int64: Unix milliseconds at which a value expires in the set that a write has left, where none in
            the set before it expires until then; else -1. It is the present time if ``replica.merge`` or
            ``replica.describe`` finds that a key hides further elements, or holds a hidden total. It is 0 if
            they find that a collection is back whose elements a tombstone had hidden.
        values, value_starts, value_lengths: The results of reads; starts and lengths are int64.
        spans: (first, stop, bucket) for each stretch of operations in one bucket.
        errors: The error of each operation with the status FAILED.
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
        """Build a linked batch from (digest, name, version set) items.

        The version sets become the ``sets`` of finished writes, or with ``merging`` the payloads of MERGEs.
        """

    def digest(self, index: int) -> bytes: ...
    def name(self, index: int) -> bytes: ...
    def payload(self, index: int) -> bytes: ...
    def set(self, index: int) -> bytes:
        """The set that an operation has made, ``b""`` for none."""

    def link(self) -> None:
        """Find the order of operations on one address, and make room for results.

        Call this once, after all digests are set. Nothing can be added afterwards.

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
        """Set the bucket's columns for the operations ``first`` <= i < ``stop``.

        Args:
            space: The space of the bucket's keys. Elements are in this space with bit 31 set.
            ttl_ms: The time to live for SETs of keys that have none of their own.
        """

    def has_place(self, place: int) -> bool:
        """Whether some operation has this value in the column ``places``."""
    def has_due(self, first_ms: int, last_ms: int) -> bool:
        """Whether the column ``due`` has a time in this range, which includes both ends."""
    def pick(self, index: Buffer, reading: bool = False) -> Batch:
        """Copy the operations at ``index`` (int32 each) to a new, unlinked batch.

        Names and payloads are shared, so nothing can be added.

        Args:
            reading: Each operation becomes a GET of its address.
        """

    def answer(self, index: int, status: int, payload: Buffer = b"") -> None:
        """Give an operation another status and value."""

    def drop_sets(self) -> None:
        """Forget the sets that were made: they are not stored."""

    def drop_values(self) -> None:
        """Free the results of the reads."""
