"""State transfer: makes one replica's records equal to another's, page by page.

A candidate copies from the most up-to-date replica (``election.py``), and a follower from its leader
(``following.py``). The receiver sends ``Compare`` with a hash of each record that it has, and the source
replies with the ``Differences``.

The receiver buffers a partition's differences and stores them in one atomic write if it can. The partition
therefore stays intact at its old position if the source dies during the transfer. Only a partition with large
differences is temporarily ``MIXED`` (``voting.py``).

A leader keeps writing while a follower copies. Its replicated writes, called *entries*, and its pages arrive
in the order in which it produced them, so a page reflects all entries before it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from sadik.errors import CorruptRecord, ProtocolError
from sadik.features.consistent.hard_state import HardState, TermCursor
from sadik.features.consistent.messages import Difference, Range
from sadik.features.consistent.voting import MIXED
from sadik.kernels import digest as hashing
from sadik.kernels import packets
from sadik.node.buckets.registry import ELEMENTS
from sadik.node.data.items import EXCHANGE, Item, encode_items
from sadik.node.ranges import digest_range
from sadik.storage.engine import DIGEST_BYTES
from sadik.storage.engine import Entry as StoredRecord

PAGE_RECORDS: Final = 1024
"""The size of a page, counting records and partitions. A page takes a node about two milliseconds."""
PAGE_BYTES: Final = 1 << 20
BUFFER_BYTES_MAX: Final = 8 << 20
"""The most bytes of one partition's differences that are buffered until its last page arrives."""
PAGES_BEFORE_SPLIT: Final = 8
"""After a transfer of this many pages, the copied partitions get their own term instead of waiting longer.

Candidates (``election.py``) and leaders (``term.py``) both apply it, and double it for each further split.
"""

_HASHED_RECORD_BYTES: Final = 2 * DIGEST_BYTES


class UnreadableSource(CorruptRecord):
    """A record of the source cannot be read."""

    def __init__(self, partition: int) -> None:
        super().__init__(f"a record of partition {partition} cannot be read")
        self.partition = partition


def page_of(hard_state: HardState, after: bytes, last: bytes, count: int) -> tuple[list[StoredRecord], bytes]:
    """Return a page of the keys and elements in a digest range, and the last digest that the page covers."""
    records: list[StoredRecord] = []
    for space in (hard_state.bucket.space, hard_state.bucket.space | ELEMENTS):
        page = hard_state.store.engine.scan(after, last, count, PAGE_BYTES, space)
        # Keys and elements are in separate spaces. If one has more records, the page of both ends here, or
        # the caller would take the records that were left out for absent.
        if page and hard_state.store.engine.scan(page[-1].digest, last, 1, 1, space):
            last = page[-1].digest
        records += page
    return [record for record in records if record.digest <= last], last


def _hash_of(record: StoredRecord) -> bytes:
    """Return a record's digest and a hash of its bytes.

    A version set's fingerprint would not do, because two leaders may use the same timestamp.
    """
    # An unreadable record gets zeros, which match no hash, so the source sends its version.
    return record.digest + (
        bytes(DIGEST_BYTES) if record.value is None else hashing.digest(record.value)[:16]
    )


def differences(
    hard_state: HardState, ranges: Sequence[Range], *, skips_unreadable: bool
) -> list[Difference]:
    """Compute the source's reply to ``Compare``, for as many ranges as fit in a page.

    Raises:
        UnreadableSource: A record cannot be read, and ``skips_unreadable`` is false.
    """
    result: list[Difference] = []
    records = size = 0
    for partition, after, last, hashes in ranges:
        remote_hashes = {
            hashes[at : at + _HASHED_RECORD_BYTES] for at in range(0, len(hashes), _HASHED_RECORD_BYTES)
        }
        page, reached = page_of(hard_state, after, last, PAGE_RECORDS)
        if not skips_unreadable and any(record.value is None for record in page):
            raise UnreadableSource(partition)
        items = [
            (record.digest, record.name, record.value)
            for record in page
            if record.value is not None and _hash_of(record) not in remote_hashes
        ]
        removed_digests = {hashed[:DIGEST_BYTES] for hashed in remote_hashes} - {
            record.digest for record in page
        }
        # Beyond ``reached`` the source has not looked, so a digest there may well exist.
        result.append(
            Difference(reached, items, sorted(digest for digest in removed_digests if digest <= reached))
        )
        records += len(page) + 1
        size += sum(len(record.value or b"") for record in page)
        if reached < last or records >= PAGE_RECORDS or size >= PAGE_BYTES:
            break
    return result


class CopyReceiver:
    """The receiving side of a state transfer, which builds the requests and stores the differences.

    Args:
        cursor_of: Returns the position that a partition has once it is copied.

    Attributes:
        uncopied: The partitions that are not copied yet, in ascending order. One digest, ``_after``, marks
            the progress, so any other order would skip records.
    """

    def __init__(
        self, hard_state: HardState, partitions: Iterable[int], cursor_of: Callable[[int], TermCursor]
    ) -> None:
        self.uncopied = deque(sorted(partitions))
        self._hard_state = hard_state
        self._cursor_of = cursor_of
        self._asked: list[Range] = []
        # The first partition has been compared up to this digest. Its differences are buffered in
        # ``_buffer``, where None stands for a removal.
        self._after = b""
        self._buffer: dict[bytes, Item | None] = {}
        self._buffer_bytes = 0

    def split(self) -> CopyReceiver:
        """Move all partitions but the first to a new receiver. No request may be outstanding."""
        rest = CopyReceiver(self._hard_state, list(self.uncopied)[1:], self._cursor_of)
        self.uncopied = deque(list(self.uncopied)[:1])
        return rest

    def next_request(self) -> list[Range]:
        """Build the next request: digest ranges, with the hashes of this replica's records in them."""
        self._asked = []
        records = size = 0
        for partition in self.uncopied:
            start, end = digest_range(partition, self._hard_state.partition_bits)
            after = max(start, self._after)
            page, last = page_of(self._hard_state, after, end, PAGE_RECORDS)
            self._asked.append(Range(partition, after, last, b"".join(map(_hash_of, page))))
            records += len(page) + 1
            size += sum(len(record.value or b"") for record in page)
            if last < end or records >= PAGE_RECORDS or size >= PAGE_BYTES:
                break
        return self._asked

    def store_reply(self, answer: Sequence[Difference]) -> None:
        """Store the reply to the last request. Raises ``ProtocolError`` or ``StorageError``."""
        if not 0 < len(answer) <= len(self._asked):
            raise ProtocolError(
                f"a state transfer reply has {len(answer)} ranges, but {len(self._asked)} were requested"
            )
        cursors: dict[int, TermCursor] = {}
        for asked, (reached, items, removed) in zip(self._asked, answer, strict=False):
            is_last = reached == digest_range(asked.partition, self._hard_state.partition_bits)[1]
            # Store the finished partitions before the buffer gets a part of the next one, which must stay
            # unchanged until it is complete.
            if not is_last and cursors:
                self._store(cursors)
                cursors = {}
            self._add_to_buffer(items, removed)
            self._after = reached
            if is_last:
                cursors[asked.partition] = self._cursor_of(self.uncopied.popleft())
        self._asked = []
        if cursors:
            self._store(cursors)
        else:
            self._spill()

    def filter_entry(self, packet: bytes, removed: Sequence[bytes]) -> tuple[bytes, list[bytes]]:
        """Filter a leader's entry down to the changes in partitions that are already copied.

        Changes in the range that has already been compared join the buffered differences. All others are
        dropped, because a later page brings them. Raises the same errors as ``store_reply``.
        """
        uncopied, partition_of = set(self.uncopied), self._hard_state.partition_of
        items = _items_of(packet) if packet else []

        def is_buffered(digest: bytes) -> bool:
            return digest <= self._after and partition_of(digest) in uncopied

        self._add_to_buffer(
            [(digest, name, stored) for digest, name, stored in items if is_buffered(digest)],
            [digest for digest in removed if is_buffered(digest)],
        )
        self._spill()
        items = [
            (digest, name, stored) for digest, name, stored in items if partition_of(digest) not in uncopied
        ]
        return _packet_of(items), [digest for digest in removed if partition_of(digest) not in uncopied]

    def _add_to_buffer(self, items: Sequence[Item], removed: Sequence[bytes]) -> None:
        """Buffer writes and removals until their partition is complete."""
        self._buffer |= {digest: (digest, name, stored) for digest, name, stored in items}
        self._buffer |= dict.fromkeys(removed)
        self._buffer_bytes += sum(len(stored) for _, _, stored in items) + DIGEST_BYTES * len(removed)

    def _spill(self) -> None:
        """Store the buffer early if it exceeds ``BUFFER_BYTES_MAX``, which makes the partition ``MIXED``.

        The downgrade must come first, so that it is in the same atomic write as the records. Otherwise the
        replica could offer a half-updated copy to a candidate as intact.
        """
        if self._buffer_bytes > BUFFER_BYTES_MAX:
            self._hard_state.downgrade([self.uncopied[0]], MIXED)
            self._store({})

    def _store(self, cursors: dict[int, TermCursor]) -> None:
        """Write the buffer atomically, and give the completed partitions their new positions."""
        batch = self._hard_state.batch_of(_packet_of([item for item in self._buffer.values() if item]))
        self._hard_state.adopt(batch, [digest for digest, item in self._buffer.items() if not item], cursors)
        self._buffer, self._buffer_bytes = {}, 0


def _items_of(packet: bytes) -> list[Item]:
    batch = packets.decode_sets([packet])[0]
    return [(batch.digest(index), batch.name(index), batch.payload(index)) for index in range(batch.count)]


def _packet_of(items: Sequence[Item]) -> bytes:
    return encode_items(items, EXCHANGE) if items else b""
