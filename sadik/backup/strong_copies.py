"""Reads the strongly consistent buckets of a backup, taking each partition from a single replica.

Merging the replicas (``merging.py``) would be wrong. A strongly consistent bucket keeps no tombstones, so a
replica that lags would bring deleted keys back. Instead, the intact copy with the highest replication
position is chosen.

A copy's *condition* is ``INTACT`` (intact), ``UNVERIFIED`` (it may have lost records) or ``INCOMPLETE``
(unusable); see ``features/consistent/voting.py``. A large collection is restored in several *pieces*, each
with the key's record and some of its elements.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from sadik.features.consistent.hard_state import stored_states
from sadik.features.consistent.restoring import Piece, marked
from sadik.features.consistent.voting import INCOMPLETE, INTACT, UNVERIFIED, Position
from sadik.kernels import typed, versions
from sadik.node.buckets.registry import ELEMENTS, BucketRegistry
from sadik.node.data.items import EXCHANGE, Item, encode_items
from sadik.node.ranges import LAST_DIGEST, digest_range, range_of
from sadik.storage.engine import Engine, Entry

PACKET_RECORDS: Final = 1024
PACKET_BYTES: Final = 1 << 20
_NUMBERS_SHOWN: Final = 8

LEFT_OUT: Final = "the backup has no intact copy, and no other copy can be used"
SALVAGED: Final = "the backup has no intact copy, and the best copy may lack writes"
BEHIND: Final = "the newest copy is not intact, and the intact copy may lack writes"

Reader = Callable[[bytes, bytes, int], Iterable[Item]]
"""Reads a bucket's keys (0) or ``ELEMENTS`` after one digest and up to another, in digest order."""


class MissingPartitions(NamedTuple):
    """Strongly consistent partitions that may be incomplete in a backup. An empty list means all."""

    bucket: bytes
    partitions: list[int]
    reason: str

    def __str__(self) -> str:
        numbers = ", ".join(map(str, self.partitions[:_NUMBERS_SHOWN]))
        if len(self.partitions) > _NUMBERS_SHOWN:
            numbers += f" and {len(self.partitions) - _NUMBERS_SHOWN} more"
        which = f"partition{'s' * (len(self.partitions) > 1)} {numbers}" if numbers else "all partitions"
        return f"strongly consistent bucket {self.bucket.decode(errors='replace')}, {which}: {self.reason}"


class _LogPartition(NamedTuple):
    """One log's copy of a partition."""

    condition: int
    position: Position
    engine: Engine
    space: int


class StrongCopies:
    """The copies of all strongly consistent partitions in some logs.

    Attributes:
        gaps: The incomplete partitions that ``choose`` has found.
        unreadable: Digests of the records that ``packets`` could read from no copy at the chosen position.
        position: The progress of ``packets``, from 0 to 1.
    """

    def __init__(self) -> None:
        self.gaps: list[MissingPartitions] = []
        self.unreadable: set[bytes] = set()
        self.position = 0.0
        # By bucket and partition. After ``choose`` only the copies at the chosen position are left.
        self._copies: dict[bytes, dict[int, list[_LogPartition]]] = {}

    def add(self, engine: Engine, buckets: BucketRegistry, *, has_lost: bool) -> None:
        """Add one log's copies of strongly consistent partitions. Raises ``CorruptRecord``.

        Args:
            buckets: The log's own buckets, before any merge with those of other logs.
            has_lost: The log lacks records whose keys are unknown.
        """
        strong = [bucket for bucket in buckets.by_name.values() if bucket.is_strong]
        stored = dict(engine.system_items()) if strong else {}
        unattributed = _unreadable_without_bucket(engine) if strong else []
        for bucket in strong:
            states = stored_states(stored, bucket.space)
            shift = 16 - (len(states).bit_length() - 1)
            unverified = {int.from_bytes(digest[:2], "big") >> shift for digest in unattributed}
            copies = self._copies.setdefault(bucket.name, {})
            for partition, (position, condition) in states.items():
                best = UNVERIFIED if has_lost or partition in unverified else INTACT
                copy = _LogPartition(min(condition, best), position, engine, bucket.space)
                copies.setdefault(partition, []).append(copy)

    def choose(self) -> None:
        """Choose the position of each partition, once all logs are added."""
        for name, partitions in sorted(self._copies.items()):
            gaps: dict[str, list[int]] = {} if partitions else {LEFT_OUT: []}
            for partition, copies in sorted(partitions.items()):
                condition, position = max(copies, key=_rank)[:2]
                if condition != INTACT:
                    gaps.setdefault(LEFT_OUT if condition == INCOMPLETE else SALVAGED, []).append(partition)
                elif any(copy.condition > INCOMPLETE and copy.position > position for copy in copies):
                    gaps.setdefault(BEHIND, []).append(partition)
                chosen = [copy for copy in copies if copy[:2] == (condition, position)]
                partitions[partition] = [] if condition == INCOMPLETE else chosen
            self.gaps += [MissingPartitions(name, numbers, reason) for reason, numbers in gaps.items()]

    def packets(self, without: Collection[bytes] = ()) -> Iterator[tuple[int, bytes]]:
        """Packets of one bucket each, with their numbers of records. They must be restored in this order."""
        names = sorted(self._copies.keys() - {*without})
        for number, name in enumerate(names):
            yield from packets_of(self._pieces(name, number, len(names)))

    def plain_packets(self, name: bytes) -> Iterator[tuple[int, bytes]]:
        """Return the packets of a bucket that has become eventually consistent since the backup."""
        return packets_of(
            (Piece((*piece.key[:2], marked(piece.key[2], is_unfinished=False)), piece.elements), is_last)
            for piece, is_last in self._pieces(name, 0, 1)
        )

    def partitions_of(self, name: bytes) -> Iterator[tuple[Reader, bytes, bytes]]:
        """The reader and the digest range of each partition of a bucket that has a usable copy."""
        partitions = self._copies.get(name, {})
        for partition, copies in sorted(partitions.items()):
            if copies:
                yield (
                    partial(self._records, copies),
                    *digest_range(partition, len(partitions).bit_length() - 1),
                )

    def _pieces(self, name: bytes, number: int, count: int) -> Iterator[tuple[Piece, bool]]:
        for read, after, last in self.partitions_of(name):
            yield from pieces_in(read, after, last)
            self.position = (number + (int.from_bytes(last[:4]) + 1) / (1 << 32)) / count

    def _records(
        self, copies: Sequence[_LogPartition], after: bytes, last: bytes, part: int
    ) -> Iterator[Item]:
        """The keys or the ``ELEMENTS`` in a range of the first copy."""
        engine, space = copies[0].engine, copies[0].space | part
        while page := engine.scan(after, last, PACKET_RECORDS, PACKET_BYTES, space):
            after = page[-1].digest
            for entry in page:
                readable = (
                    entry
                    if entry.value is not None
                    else self._read_from_other_copies(copies[1:], entry.digest)
                )
                if readable is not None and readable.value is not None:
                    yield readable.digest, readable.name, readable.value

    def _read_from_other_copies(self, copies: Sequence[_LogPartition], digest: bytes) -> Entry | None:
        """Read a record from another copy at the same position.

        Returns None if that copy has no such record, or if no copy can read it.
        """
        for copy in copies:
            entries = copy.engine.entries(digest)
            if not entries or entries[0].value is not None:
                return next((entry for entry in entries if entry.space & ~ELEMENTS == copy.space), None)
        self.unreadable.add(digest)
        return None


def pieces_in(read: Reader, after: bytes, last: bytes) -> Iterator[tuple[Piece, bool]]:
    """Yield the keys of a range in pieces, each with a flag that marks the last piece of its key."""
    for key in read(after, last, 0):
        digest, name, stored = key
        if versions.is_dead(stored):
            continue
        elements: list[Item] = []
        size = _size([key])
        view = typed.look(stored, 0, 0)
        for item in read(*range_of(digest), ELEMENTS) if view.kind else ():
            element_view = typed.look(item[2], view.cleared_at, 0, True)
            is_gone = element_view.value is None and element_view.total is None
            if is_gone or not item[1].startswith(name + bytes((view.kind,))):
                continue
            item_size = _size([item])
            if elements and (len(elements) >= PACKET_RECORDS or size + item_size > PACKET_BYTES):
                yield Piece((digest, name, marked(stored, is_unfinished=True)), elements), False
                elements, size = [], _size([key])
            elements.append(item)
            size += item_size
        yield Piece(key, elements), True


def packets_of(pieces: Iterable[tuple[Piece, bool]]) -> Iterator[tuple[int, bytes]]:
    """Pack pieces, so that no packet has two of one key."""
    items: list[Item] = []
    size = 0
    for piece, is_last in pieces:
        piece_size = _size(piece.records)
        if items and size + piece_size > PACKET_BYTES:
            yield len(items), encode_items(items, EXCHANGE)
            items, size = [], 0
        items += piece.records
        size += piece_size
        if not is_last or len(items) >= PACKET_RECORDS:
            yield len(items), encode_items(items, EXCHANGE)
            items, size = [], 0
    if items:
        yield len(items), encode_items(items, EXCHANGE)


def _rank(copy: _LogPartition) -> tuple[bool, bool, Position, int]:
    """Return a copy's sort key: intact copies win, then complete ones, then the highest position."""
    return copy.condition == INTACT, copy.condition != INCOMPLETE, copy.position, copy.condition


def _size(items: Sequence[Item]) -> int:
    return sum(len(name) + len(stored) for _, name, stored in items)


def _unreadable_without_bucket(engine: Engine) -> list[bytes]:
    """Return the digests of unreadable records whose bucket is unknown, so any bucket may lack them."""
    digests: list[bytes] = []
    after = b""
    while engine.losses and (page := engine.scan(after, LAST_DIGEST, PACKET_RECORDS, PACKET_BYTES)):
        digests += [entry.digest for entry in page if entry.value is None and not entry.space]
        after = page[-1].digest
    return digests
