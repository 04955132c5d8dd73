"""The log engine's index: finds and reads the newest record of each digest. A key takes 36 to 41 bytes.

The keydir also holds the maps of the segments, so one call looks up, checks bounds and both CRCs, compares
the digest and copies the value out. Touching a map is guarded: a file that was cut, or a page that the disk
will not give, is an error of that record and not the end of the process
(``docs/inside/decisions/0002-mapped-reads.md``).

Handles name attached segments, from 0, and are used again after ``detach``. Live bytes of a segment are sums
of record lengths rounded up to eight significant bits, which is what a slot remembers.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from sadik.kernels.buffers import Buffer, ReadBatch

class Location(NamedTuple):
    """The location of a key's newest record. ``flags`` has ``FLAG_DEAD`` and ``FLAG_UNREADABLE``."""

    segment: int
    offset: int
    seq: int
    flags: int

class Keydir:
    """One table per partition (the top bits of the digest), each in digest order.

    Attributes:
        doubt_below: Keys with a smaller sequence number, and absent keys unless this is 0, read as errors: a
            newer record of them may lie where nothing can be read.

    Memory: a table grows by an eighth when nine tenths full. Digests that are not evenly spread are correct,
        but slow.
    """

    doubt_below: int

    def __init__(self, partitions: int) -> None:
        """``partitions``: a power of two, 1 to 2**20."""

    def __len__(self) -> int:
        """The number of keys, including dead and unreadable ones."""

    def bytes_used(self) -> int:
        """Memory of the tables."""

    def growth_bytes(self) -> int:
        """Further memory that the largest table takes for a moment when it grows."""

    def large_crowds(self, keys_min: int) -> dict[bytes, int]:
        """The first halves of digests that many keys share, with estimates of their numbers of keys."""

    def shrink(self, slots: int) -> bool:
        """Shrink tables of which a quarter is empty, about ``slots`` slots; False when all is done."""

    def attach(self, view: Buffer, salt: Buffer, size: int) -> int:
        """Make a segment known and return its handle; of ``view`` the first ``size`` bytes may be touched.

        Raises:
            ValueError: ``size`` is beyond the view, or 65535 segments are attached.
        """

    def detach(self, segment: int) -> Buffer:
        """Forget a segment; returns its view. ValueError when keys still point to it."""

    def set_size(self, segment: int, size: int) -> None:
        """Set the number of bytes of a segment that may be read."""

    def live(self, segment: int) -> tuple[int, int, int]:
        """The number of keys in a segment, their live bytes, and its oldest dead record.

        The last is the smallest sequence number of a replaced or removed record, or 2**48 - 1 for none.
        """

    def put(self, segment: int, base: int, records: Buffer) -> int:
        """Index the records that were just appended at ``base``. A removal record deletes its key.

        Each record must be newer than all before it.

        Trusts the records' CRCs, not their lengths. ``size`` grows with them. Returns how many there were.

        Raises:
            ValueError: They are cut, or reach beyond the segment's view. Those in front were taken.
            MemoryError: A table cannot grow. Those in front were taken.
        """

    def load(self, segment: int, entries: Buffer) -> tuple[int, int, int]:
        """Index records in any order: the greater sequence number wins.

        In a tie the first record wins, unless only the second is readable.

        Removals stay, as keys that cannot be found, until ``settle``. System entries are skipped.

        Returns:
            How many were taken, smallest and greatest sequence number of all.
        """

    def settle(self) -> int:
        """Loading is over: forget the removals; returns how many there were."""

    def select(self, segment: int, entries: Buffer) -> bytearray:
        """Decide how compaction treats each entry of a segment; returns one byte for each.

        0 means drop, and 1 copy. 2 is a removal that nothing newer covers, and 3 a system record. 4 is a live
        key with an unreadable record, which is flagged from now on.

        Keys of retired spaces are forgotten on the way.
        """

    def move(self, source: int, target: int, base: int, records: Buffer) -> int:
        """Point keys to the copies of their records at ``base`` of ``target``, unless they have changed.

        Returns how many keys were moved. ValueError when they reach beyond the target's view.
        """

    def relocate(self, segment: int, entries: Buffer) -> int:
        """Correct the offsets of a segment's keys; returns the number of corrections.

        A key moves if ``entries`` has a readable record with its sequence number at another offset.
        """

    def entries_of(self, segment: int) -> list[tuple[int, bytes]]:
        """(offset, digest) of all keys in a segment, by offset. Cost: a walk over the whole index."""

    def find(self, digest: Buffer) -> Location | None:
        """The location of a key's newest record, or None if the key is absent."""

    def present(self, digests: Iterable[bytes]) -> list[bytes]:
        """The digests for which ``find`` has a record."""

    def flag_unreadable(self, digest: Buffer) -> bool:
        """Answer reads of this key by an error until it is written or removed; False when it is absent."""

    def read(self, digest: Buffer) -> bytes | None:
        """The value, None when absent.

        Raises:
            CorruptRecord: It is unreadable, or in doubt.
        Cost: about 0.3 us with a million keys.
        """

    def read_many(self, digests: Sequence[bytes]) -> list[bytes | None]:
        """Read the values of many keys. Cost: about 0.2 us a key for hundreds, because of prefetching."""

    def read_batch(self, count: int, digests: Buffer, bytes_max: int) -> ReadBatch:
        """Read the values of some digests.

        The read stops before the values would exceed ``bytes_max``, but always takes the first one. The
        lengths come from the headers, so a value that then fails its check counts, too.
        """

    def entries(
        self, digests: Buffer, bytes_max: int = ...
    ) -> list[tuple[bytes, int, int, bytes, bytes | None]]:
        """The records of some digests, in the form of ``scan``.

        The list ends with the value that reaches ``bytes_max``. It leaves out absent keys and retired spaces.
        """

    def scan(
        self, after: Buffer, stop: Buffer, count: int, bytes_max: int = ..., space: int = 0
    ) -> list[tuple[bytes, int, int, bytes, bytes | None]]:
        """Up to ``count`` >= 1 (digest, space, flags, name, value) with ``after`` < digest <= ``stop``, in
        digest order; of one ``space`` unless that is 0.

        Ends with the value that brings the values to ``bytes_max``. ``after`` may be empty: from the very
        first. Value None and an empty name when unreadable.

        Cost with a space: its own keys, and 2 ns for each other one whose digest begins with the same 10 bits
        as one of them.
        """

    def scan_packed(
        self,
        after: Buffer,
        stop: Buffer,
        count: int,
        bytes_max: int,
        without: Iterable[int] = (),
        dead: bool | None = None,
    ) -> tuple[int, bytearray, bytearray, bytearray, bytes, bytes, bytes, int]:
        """Scan a page of records into the columns of ``Engine.scan_packed``. ``count`` is at least 1.

        128 keys that ``dead`` skips count as one. Keys in doubt or flagged unreadable are never skipped.

        Cost: about 0.15 us a key that is in no cache, and 0.2 us per KiB.
        """

    def count(self, space: int) -> int:
        """Keys of a space that are not dead; 0 when it is retired. Cost: O(1)."""

    def count_bytes(self, space: int) -> int:
        """The bytes of a space's records, dead ones included. Each is rounded up by less than 1%.

        Cost: O(1).
        """

    def spaces_known(self) -> list[int]:
        """The sorted spaces that have keys and are not retired.

        The keydir tracks 65534 spaces at a time. It stores the keys of further ones, but does not count them.
        """

    def retire(self, space: int) -> None:
        """Hide all keys of a space from reads and counts.

        This has no effect on a space beyond the 65534 that are tracked. Cost: O(1).
        """

    def forget(self, space: int, digests: Iterable[bytes]) -> None:
        """Drop the given keys if they are in ``space``, as ``sweep`` does for a retired one."""

    def sweep(self, tables: int) -> bool:
        """Forget the keys of retired spaces in the next ``tables`` tables; False when all is done."""
