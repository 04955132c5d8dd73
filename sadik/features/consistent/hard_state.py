"""The persistent state of a replica of a strongly consistent bucket (Raft's "hard state").

It consists of the records and, per partition, the promised ballot, the position and the condition of the copy
(``voting.py``). Elections, leaders and followers all write through ``HardState``.

The engine's *system values* are small named values outside all buckets. This module stores its table as
``exact:<space>``, and each term's latest timestamp as ``exact:<space>:<first partition>``, where the space
is the bucket's storage space.

Every change is one *step*, an atomic write of the engine (``Engine.write_step``), so records and positions
agree after any crash. The partitions of one term share their position, a ``TermCursor``. A write therefore
stores only one small value with its records. The *table* of all partitions is stored only when other state
changes, such as the leader.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgspec
import numpy as np

from sadik.env.entropy import Entropy, random_uint64
from sadik.errors import ProtocolError, StorageError, StorageFailed
from sadik.features.consistent.voting import (
    INCOMPLETE,
    INTACT,
    NO_BALLOT,
    NO_POSITION,
    UNVERIFIED,
    Ballot,
    Position,
    Voters,
)
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica
from sadik.members.persistence import reading
from sadik.node.buckets.registry import Bucket
from sadik.node.data.memory import growing_sets
from sadik.node.data.pages import as_replacements
from sadik.node.data.store import Store
from sadik.storage.service import SyncService

TIMESTAMP_LIMIT: Final = (1 << 64) - 1
"""The timestamps of a strongly consistent bucket may be arbitrarily far ahead of the wall clock."""
LOSS_REPORTED_MS: Final = 86_400_000
"""A node reports a data loss for this long (one day)."""

_TIMESTAMP: Final = struct.Struct("<QQ")
"""The stored form of a cursor's serial number and timestamp."""


@dataclass(slots=True, eq=False)
class TermCursor:
    """A mutable position that the partitions of one term share.

    Attributes:
        serial: A number that is unique among the cursors of this hard state.
        first_partition: Names the system value in which ``append`` stores the timestamp.
    """

    ballot: Ballot
    stamp: int
    voters: Voters
    serial: int = 0
    first_partition: int = 0

    @property
    def position(self) -> Position:
        return Position(self.ballot, self.stamp, self.voters)


class SalvagedPartitions(NamedTuple):
    """Partitions that a node has continued from the best remaining copy, which may lack writes.

    Attributes:
        is_total: No replica had a copy, so the partitions began empty.
    """

    bucket: bytes
    time_ms: int
    partitions: list[int]
    is_total: bool


class _StoredCursor(NamedTuple):
    """A ``TermCursor`` in the stored table."""

    ballot: Ballot
    stamp: int
    voters: Voters
    serial: int
    first_partition: int


class _StateRow(msgspec.Struct, array_like=True):
    """Partitions with the same state. ``serial`` identifies their cursor."""

    promised: Ballot
    serial: int
    condition: int
    partitions: list[int]


class _StateTable(msgspec.Struct, array_like=True):
    """The stored table. ``serial`` is the last serial number that a cursor was given."""

    incarnation: int
    serial: int
    cursors: list[_StoredCursor]
    rows: list[_StateRow]
    opened_bitmap: bytes = b""
    losses: list[SalvagedPartitions] = []


def _table_name(space: int) -> bytes:
    return b"exact:%d" % space


def _timestamp_name(table_name: bytes, cursor: TermCursor) -> bytes:
    return b"%b:%d" % (table_name, cursor.first_partition)


def is_hard_state(name: bytes, space: int) -> bool:
    """Return True if a system value belongs to the hard state of a storage space."""
    return name == _table_name(space) or name.startswith(_table_name(space) + b":")


def _cursors_of(table: _StateTable, name: bytes, stored: Mapping[bytes, bytes]) -> dict[int, TermCursor]:
    """Return a table's cursors by serial number, advanced to the timestamps stored after the table."""
    cursors = {cursor.serial: TermCursor(*cursor) for cursor in table.cursors}
    for cursor in cursors.values():
        serial, timestamp = _TIMESTAMP.unpack(
            stored.get(_timestamp_name(name, cursor), bytes(_TIMESTAMP.size))
        )
        # A later term with the same first partition reuses the name. Its timestamp must not advance an older
        # cursor that other partitions still have, or they would claim writes that they lack.
        if serial == cursor.serial:
            cursor.stamp = max(cursor.stamp, timestamp)
    return cursors


def stored_states(stored: Mapping[bytes, bytes], space: int) -> dict[int, tuple[Position, int]]:
    """Read each partition's position and condition from an engine's system values; empty if absent.

    Raises:
        CorruptRecord: The hard state cannot be read.
    """
    name = _table_name(space)
    if name not in stored:
        return {}
    with reading("the state of a strongly consistent bucket"):
        table = msgspec.msgpack.decode(stored[name], type=_StateTable)
        cursors = _cursors_of(table, name, stored)
        return {
            partition: (cursors[row.serial].position, row.condition)
            for row in table.rows
            for partition in row.partitions
        }


class HardState:
    """Stores one replica's records, promises and positions for one bucket, in atomic steps.

    Other classes read the stored attributes, but change them only through the methods. A method that changes
    one must reset ``_is_saved``, so that the next step writes the table. If it changes ``promised``,
    ``cursors`` or ``conditions``, it must also add the partition to ``_moved``, so that it gets its new row.
    ``changed``, ``emptied`` and ``absent_since_creation`` are not stored, and may be written directly.

    Args:
        stored: The system values of the engine.
        always_syncs: A step counts only after fsync, whatever the node's sync mode is.

    Attributes:
        incarnation: A random number that changes when this replica may have lost a promise or a write.
        promised: By partition, the highest ballot that this replica has promised.
        cursors: By partition, the position of this replica's copy.
        conditions: By partition, the condition of the copy (``voting.CONDITIONS``).
        changed: By partition, a timestamp after which its records have not changed.
        emptied: The partitions that ``cleanup.py`` has emptied, and need not scan again. A replica gets
            records only after a new promise, so ``promise`` takes a partition out.
        opened_bitmap: The partitions that have ever served requests, as far as this node knows. The first
            byte holds partitions 0 to 7.
        losses: The recent salvages by this node.
        absent_since_creation: The members that have been absent since this process saw the bucket created.
            They have no copy, so the first election does not wait for them.
    """

    def __init__(
        self,
        bucket: Bucket,
        partition_bits: int,
        store: Store,
        sync: SyncService,
        entropy: Entropy,
        stored: Mapping[bytes, bytes],
        *,
        always_syncs: bool,
    ) -> None:
        count = 1 << partition_bits
        self.bucket = bucket
        self.partition_bits = partition_bits
        self.store = store
        self.incarnation = random_uint64(entropy)
        self.promised = [NO_BALLOT] * count
        self.cursors = [TermCursor(*NO_POSITION)] * count
        self.conditions = [INCOMPLETE] * count
        self.changed = np.zeros(count, np.uint64)
        self.emptied: set[int] = set()
        self.opened_bitmap = bytes(-(-count // 8))
        self.losses: list[SalvagedPartitions] = []
        self.absent_since_creation: set[NodeId] = set()
        self._sync = sync
        self._awaits_syncs = always_syncs or sync.is_always_awaited
        self._entropy = entropy
        self._name = _table_name(bucket.space)
        self._shift = np.uint16(16 - partition_bits)
        self._serial = self._ticket = 0
        # The rows of the last table, each partition's row, and the partitions whose state has changed since.
        self._rows: defaultdict[tuple[Ballot, TermCursor, int], set[int]] = defaultdict(set)
        self._row_of = [set[int]()] * count
        self._moved = set(range(count))
        self._is_saved = self._name in stored
        if self._is_saved:
            with reading("the state of a strongly consistent bucket"):
                self._load(stored)

    def _load(self, stored: Mapping[bytes, bytes]) -> None:
        table = msgspec.msgpack.decode(stored[self._name], type=_StateTable)
        self.incarnation, self._serial = table.incarnation, table.serial
        self.opened_bitmap = table.opened_bitmap or self.opened_bitmap
        self.losses = table.losses
        cursors = _cursors_of(table, self._name, stored)
        for row in table.rows:
            cursor = cursors[row.serial]
            # ``changed`` is not stored. Assuming the latest possible time costs only needless comparisons.
            self.changed[row.partitions] = cursor.stamp
            for partition in row.partitions:
                self.promised[partition], self.cursors[partition] = row.promised, cursor
                self.conditions[partition] = row.condition

    def _table(self) -> bytes:
        """Encode the table of all partitions, regrouping only those whose state has changed."""
        rows = self._rows
        for partition in self._moved:
            self._row_of[partition].discard(partition)
            row = self._row_of[partition] = rows[
                self.promised[partition], self.cursors[partition], self.conditions[partition]
            ]
            row.add(partition)
        self._moved = set()
        for state in [state for state, row in rows.items() if not row]:
            del rows[state]
        cursors = dict.fromkeys(cursor for _, cursor, _ in rows)
        table = _StateTable(
            self.incarnation,
            self._serial,
            [_StoredCursor(*cursor.position, cursor.serial, cursor.first_partition) for cursor in cursors],
            [
                _StateRow(ballot, cursor.serial, condition, list(partitions))
                for (ballot, cursor, condition), partitions in rows.items()
            ],
            self.opened_bitmap,
            self.losses,
        )
        return msgspec.msgpack.encode(table)

    # Changes in memory, which the next step persists.

    def new_cursor(self, position: Position, *, first_partition: int = 0) -> TermCursor:
        """Create a cursor at a position. It is stored once some partition refers to it.

        Only a cursor that ``append`` will advance needs its term's ``first_partition``. A partition is in one
        term at a time, so no two advancing cursors share that system value.
        """
        self._serial += 1
        self._is_saved = False
        return TermCursor(*position, self._serial, first_partition)

    def promise(self, partitions: Iterable[int], ballot: Ballot) -> None:
        """Raise the promised ballot of some partitions. A lower ballot changes nothing."""
        for partition in partitions:
            if self.promised[partition] < ballot:
                self.promised[partition] = ballot
                self._moved.add(partition)
                self.emptied.discard(partition)
        self._is_saved = False

    def mark_intact(self, partitions: Iterable[int], cursor: TermCursor) -> None:
        """Mark partitions as intact: they have exactly the records of the cursor's position."""
        for partition in partitions:
            self.cursors[partition], self.conditions[partition] = cursor, INTACT
            self._moved.add(partition)
        self._is_saved = False

    def downgrade(self, partitions: Iterable[int], condition: int) -> None:
        """Downgrade the condition of some partitions. Their positions still count in elections.

        The copy can no longer be a source, but its position still rules out the copies that are behind it.
        """
        for partition in partitions:
            if self.conditions[partition] > condition:
                self.conditions[partition] = condition
                self._moved.add(partition)
                self._is_saved = False

    def note_opened(self, bits: bytes) -> bool:
        """Add a bitmap of partitions that have served requests. Returns whether any was new."""
        size = len(self.opened_bitmap)
        known = int.from_bytes(self.opened_bitmap, "little")
        merged = known | int.from_bytes(bits[:size], "little")
        if merged == known:
            return False
        self.opened_bitmap = merged.to_bytes(size, "little")
        self._is_saved = False
        return True

    def bits_of(self, partitions: Iterable[int]) -> bytes:
        """Encode partitions as a bitmap like ``opened_bitmap``."""
        return sum([1 << partition for partition in partitions]).to_bytes(len(self.opened_bitmap), "little")

    def has_opened(self, partition: int) -> bool:
        return bool(self.opened_bitmap[partition >> 3] >> (partition & 7) & 1)

    def note_loss(self, partitions: Iterable[int], *, is_total: bool) -> None:
        """Record that partitions were salvaged, so that operators see a possible data loss."""
        now_ms = self.store.clock.wall_ms()
        self.losses = [
            *self.recent_losses(),
            SalvagedPartitions(self.bucket.name, now_ms, sorted(partitions), is_total),
        ]
        self._is_saved = False

    def recent_losses(self) -> list[SalvagedPartitions]:
        now_ms = self.store.clock.wall_ms()
        return [loss for loss in self.losses if now_ms - loss.time_ms < LOSS_REPORTED_MS]

    def renew_incarnation(self) -> None:
        """Make this replica a new voter, because its disk may have lost promises and writes."""
        self.incarnation = random_uint64(self._entropy)
        self.downgrade(range(len(self.cursors)), UNVERIFIED)
        self._is_saved = False

    # Steps. If the engine rejects one, it raises StorageError and stores nothing.

    def save(self) -> None:
        """Persist the changes in memory, if there are any."""
        if not self._is_saved:
            self._step(batch=None, removed=(), system=[])

    def append(
        self,
        cursor: TermCursor,
        timestamp: int,
        batch: columns.Batch | None,
        removed: Sequence[bytes],
        voters: Voters | None,
    ) -> None:
        """Store an entry of a term, and advance the term's cursor.

        Records and timestamp are one step. Otherwise a crash between them would leave a replica that votes
        with a position whose records it lacks.
        """
        before = cursor.voters
        if voters is not None:
            cursor.voters = voters
            self._is_saved = False
        try:
            self._step(
                batch,
                removed,
                [(_timestamp_name(self._name, cursor), _TIMESTAMP.pack(cursor.serial, timestamp))],
            )
        except StorageError:
            cursor.voters = before
            raise
        cursor.stamp = timestamp
        if batch is not None:
            # A digest is eight uint16, and the leading bits of the first one are its partition.
            self.changed[np.frombuffer(batch.digests, ">u2", 8 * batch.count)[::8] >> self._shift] = timestamp
        for digest in removed:
            self.changed[self.partition_of(digest)] = timestamp

    def adopt(
        self, batch: columns.Batch | None, removed: Sequence[bytes], cursors: Mapping[int, TermCursor]
    ) -> None:
        """Store records copied from another replica, and give finished partitions their ``cursors``.

        Without records or removals, no step is written. The new positions then wait for the next step or
        ``save``.
        """
        before = [(partition, self.cursors[partition], self.conditions[partition]) for partition in cursors]
        for partition, cursor in cursors.items():
            self.mark_intact([partition], cursor)
        try:
            if batch is not None or removed:
                # The table says which position and condition these records belong to. Always writing it
                # with them is simply the safe choice: this is not the path of client writes.
                self._is_saved = False
                self._step(batch, removed, system=[])
        except StorageError:
            for partition, cursor, condition in before:
                self.cursors[partition], self.conditions[partition] = cursor, condition
                self._moved.add(partition)
            raise
        for partition, cursor in cursors.items():
            self.changed[partition] = cursor.stamp

    def _step(
        self, batch: columns.Batch | None, removed: Sequence[bytes], system: list[tuple[bytes, bytes]]
    ) -> None:
        """Write records and system values atomically, together with the table if that has changed."""
        if not self._is_saved:
            system.append((self._name, self._table()))
        self._ticket = store_step(self.store, batch, removed, system)
        self._is_saved = True

    async def durable(self) -> None:
        """Wait until all steps are durable, if the sync mode requires it. Raises ``StorageFailed``."""
        if self._awaits_syncs:
            await self._sync.on_disk(self._ticket)

    def when_durable(self, done: Callable[[], object]) -> None:
        """Call ``done`` once all steps are durable, or at once if the sync mode does not wait.

        After a failed fsync ``done`` is never called, and the other nodes treat the silence as an unknown
        outcome.
        """
        if not self._awaits_syncs or self._ticket <= self.store.engine.durable_ticket:
            done()
            return

        def on_sync(error: StorageFailed | None) -> None:
            if error is None:
                done()

        self._sync.wait(self._ticket, on_sync)

    # Records.

    def partition_of(self, digest: bytes) -> int:
        return int.from_bytes(digest[:2], "big") >> (16 - self.partition_bits)

    def batch_of(self, *given: bytes) -> columns.Batch | None:
        """Decode packets of version sets into a batch of writes that replace the stored sets.

        Raises:
            MemoryFull, ProtocolError: This replica cannot accept the sets.
        """
        if not any(given):
            return None
        batch = packets.decode_sets(list(given))[0]
        # ``is_overfull`` is 10% above the limit. At the limit itself (``is_full``) a follower only tells its
        # leader, and still stores entries, because rejecting one ends its session.
        if self.store.memory.is_overfull and growing_sets(self.store.engine, batch):
            raise self.store.memory.error()
        as_replacements(batch, self.bucket.space, TIMESTAMP_LIMIT)
        if batch.status.count(replica.MERGED) < batch.count:
            raise ProtocolError("invalid version set in a replicated write to a strongly consistent bucket")
        return batch


def store_step(
    store: Store, batch: columns.Batch | None, removed: Sequence[bytes], system: Sequence[tuple[bytes, bytes]]
) -> int:
    """Write records and hard state atomically, and return the engine's sync ticket.

    This is the counterpart of ``BatchStore._store``, without the parts that only eventually consistent
    buckets need:

    - The Merkle trees, because there is no anti-entropy.
    - The hybrid clock and its stored bound, because a term issues its own timestamps, above its position.
    - ``Bucket.newest``, because a flush deletes the keys instead of hiding them by a timestamp.
    """
    has_listeners = store.changes.has_listeners
    if has_listeners:
        store.changes.prepare(batch, removed)
    try:
        store.ticket_last = store.engine.write_step(batch, removed, system)
    except StorageError as error:
        store.write_error = error
        raise
    if has_listeners:
        store.changes.notify(batch)
    if batch is not None:
        store.write_error = None
        # The observer is the collection cache, and ``deadlines`` schedules the removal of expiring records.
        store.observer.update(batch)
        store.deadlines.add(batch.count, batch.digests, batch.due)
    store.observer.remove(removed)
    return store.ticket_last
