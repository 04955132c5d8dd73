"""A handler's view of a consumer group: its progress, its consumers and its pending entries (PEL).

A *series* is the entries that one node adds in a row, identified by a *tag*. A *gap* is a range of ids below
the group's cursor in which a series may have undelivered entries, because they were replicated late.
``features/collections/stream_records.py`` defines the records.

This module is compiled (``consumer_group.pxd``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from sadik.commands.core.arguments import as_text
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.commands.handlers.datatypes.whole_collections import sum_of_parts
from sadik.commands.handlers.streams.stream_series import is_settled
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import (
    ID_MAX,
    EntryGap,
    EntrySeries,
    GroupProgress,
    PendingEntry,
)
from sadik.features.transactions.interface import ONE_NODE, REPLICA
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed, versions
from sadik.node.data.records import Record

REFERENCE_OPTIONS: Final = (b"KEEPREF", b"DELREF", b"ACKED")
"""How a removal treats groups: keep their pending entries, delete those too, or skip needed entries."""
SEEN_STEP_MS: Final = 5000
"""The record of an idle consumer is written at most once in this time, so most polls only read."""


class ConsumerGroup:
    """One consumer group of an existing stream.

    Attributes:
        prefix: The name prefix of the records for the group's consumers, gaps and pending entries.
    """

    def __init__(self, call: Call, owner: Record, name: bytes) -> None:
        self.call, self.owner, self.name = call, owner, name
        self.prefix = records.group_prefix(name)
        self._series: dict[int, EntrySeries] | None = None
        self._progress: GroupProgress | None = None
        self._gaps: list[EntryGap] | None = None

    @property
    def members(self) -> kernel.CollectionIndex:
        """The stream including all changes so far. Ranks from an earlier access may be out of date."""
        collection = self.call.transaction.whole_collection(self.owner, typed.STREAM)
        assert collection is not None, "the stream must exist"
        return collection

    def record(self, name: bytes) -> Record:
        return self.call.transaction.element(self.owner, typed.STREAM, name)

    # Progress.

    @property
    def series(self) -> dict[int, EntrySeries]:
        if self._series is None:
            self._series = records.series_in(self.members)
        return self._series

    @property
    def progress(self) -> GroupProgress:
        """The group's progress, merged from the versions that nodes have written concurrently."""
        if self._progress is None:
            self._progress = self._read_progress()
        return self._progress

    @progress.setter
    def progress(self, progress: GroupProgress) -> None:
        self._progress = progress

    def _read_progress(self) -> GroupProgress:
        name = records.GROUPS + self.name
        values = {self.members.get(name) or b""}
        if self.call.transaction.needs_quorum and (stored := self.record(name).encoded):
            values.update(
                [sibling.payload for sibling in versions.siblings(stored, self.owner.cleared_at, 0)]
            )
        if len(values) == 1:
            return GroupProgress(*records.numbers_in(values.pop()))
        progress = records.merged_progress(sorted(values))
        self.recount(progress)
        return progress

    @property
    def gaps(self) -> list[EntryGap]:
        if self._gaps is None:
            self._gaps = records.all_gaps(self.members, self.prefix, self.progress)
        return self._gaps

    def recount(self, progress: GroupProgress) -> None:
        """Recompute ``entries_read`` from the cursor, because the counters of two nodes do not add up."""
        unread = records.count_of(records.ranks_of_ids(self.members, progress.cursor + 1))
        progress.entries_read = records.entries_added(self.members) - unread

    def save(self) -> None:
        """Write the progress, if it has changed."""
        name, value = records.GROUPS + self.name, self.progress.encode()
        if value != self.members.get(name):
            self.record(name).put(value)

    def has_all_of(self, gap: EntryGap) -> bool:
        """True if no entry of the gap can still be in flight to this node."""
        series, written_ms = self.series.get(gap.tag), gap.written_ms
        if series is not None and gap.high <= series.last:
            if series.actor == self.owner.dot_source.actor and not self.owner.is_foreign:
                return True
            written_ms = min(written_ms, series.written_ms)
        return is_settled(self.call, self.owner, written_ms)

    def store_gap(self, gap: EntryGap) -> None:
        value = records.encode_numbers((gap.written_ms, self.progress.epoch))
        self.record(gap.name_in(self.prefix)).put(value)

    def note_missing(self, gap: EntryGap) -> None:
        """Record a gap for entries that this node lacks, unless they must have been deleted."""
        if gap.low < gap.high and not self.has_all_of(gap):
            self.store_gap(gap)

    # Consumers.

    def consumer_name(self, consumer: bytes) -> bytes:
        return self.prefix + records.CONSUMERS + consumer

    def touch(self, consumer: bytes, is_active: bool) -> None:
        """Create a consumer or update its seen time. ``is_active`` means that it has received entries."""
        name, now_ms = self.consumer_name(consumer), self.call.now_ms
        value = self.members.get(name)
        seen_ms, active_ms = (0, -1) if value is None else records.numbers_in(value)
        if value is None or now_ms - seen_ms >= SEEN_STEP_MS or (is_active and active_ms != now_ms):
            self.record(name).put(records.encode_numbers((now_ms, now_ms if is_active else active_ms)))

    # Pending entries.

    def pending_ranks(
        self, low: int = 1, high: int = ID_MAX, consumer: bytes | None = None
    ) -> tuple[int, int]:
        by = self.prefix + records.BY_ID if consumer is None else records.owner_prefix(self.prefix, consumer)
        return records.ranks_of_ids(self.members, low, high, by)

    def pending_at(self, first: int, stop: int) -> Iterator[PendingEntry]:
        """Yield the pending entries in a range of ranks. The caller must consume them before it writes."""
        for name, value in records.elements_at(self.members, first, stop):
            yield records.pending_in(name[len(self.prefix) :], value)

    def pending_with(self, number: int) -> list[PendingEntry]:
        """The pending entries with an id. After a network partition there may be several."""
        first, stop = self.pending_ranks(number, number)
        return [
            records.pending_in(name[len(self.prefix) :], value)
            for name, value in self.members.entries(first, stop)
        ]

    def put_pending(self, pending: PendingEntry) -> None:
        value = pending.encode()
        for name in pending.names_in(self.prefix):
            self.record(name).put(value)

    def assign(self, pending: PendingEntry) -> None:
        """Give an entry to a consumer, and take it from all others."""
        for other in self.pending_with(records.id_in(pending.entry)):
            if other.entry == pending.entry and other.consumer != pending.consumer:
                self.remove_pending(other)
        self.put_pending(pending)

    def remove_pending(self, pending: PendingEntry) -> None:
        for name in pending.names_in(self.prefix):
            self.record(name).delete()

    def release(self, pending: PendingEntry) -> None:
        """Remove a pending entry. If its entry has not been replicated here, record a gap to redeliver it."""
        entry, tag = pending.entry, records.tag_in(pending.entry)
        if tag >= 0 and entry not in self.members and not self.record(entry).encoded:
            ends = records.predecessor_in(entry), records.id_in(entry)
            self.note_missing(EntryGap(tag, *ends, self.call.now_ms))
        self.remove_pending(pending)

    def release_all(self, number: int) -> None:
        for pending in self.pending_with(number):
            self.release(pending)

    def needs(self, number: int) -> bool:
        """Whether an entry with this id is pending, or not delivered yet."""
        if number > self.progress.cursor or records.count_of(self.pending_ranks(number, number)):
            return True
        collection = self.members
        names = map(collection.name_at, range(*records.ranks_of_ids(collection, number, number)))
        tags = [records.tag_in(name) for name in names]
        return any(gap.low < number <= gap.high and gap.tag in tags for gap in self.gaps)

    def acknowledge(self, number: int) -> bool:
        """Apply one XACK of an id. Returns False if the id is not pending.

        The two sides of a network partition may assign one id to different entries. Each needs its own XACK.
        """
        with_id = self.pending_with(number)
        unacknowledged = [pending for pending in with_id if not pending.is_acknowledged]
        if len({pending.consumer for pending in with_id}) == 1:
            with_id = with_id[:1]
        elif len({pending.entry for pending in unacknowledged}) > 1:
            # XACK does not name its consumer, so all entries stay until the last XACK.
            for delivery in unacknowledged:
                if delivery.entry == unacknowledged[0].entry:
                    self.put_pending(msgspec.structs.replace(delivery, is_acknowledged=1))
            return True
        for delivery in with_id:
            self.release(delivery)
        return bool(with_id)


def find_group(call: Call, key_record: Record, name: bytes) -> ConsumerGroup | None:
    """A group of a key. Raises ``WrongType`` if the key is no stream."""
    collection = call.transaction.whole_collection(key_record, typed.STREAM)
    return (
        None
        if collection is None or records.GROUPS + name not in collection
        else ConsumerGroup(call, key_record, name)
    )


def require_group(call: Call, key_record: Record, name: bytes, where: str = "") -> ConsumerGroup:
    if (group := find_group(call, key_record, name)) is None:
        key = as_text(key_record.key)
        raise CommandError(f"NOGROUP No such key '{key}' or consumer group '{as_text(name)}'{where}")
    return group


def groups_in(call: Call, collection: kernel.CollectionIndex) -> list[ConsumerGroup]:
    """The groups of the command's key."""
    group_records = records.elements_under(collection, records.GROUPS)
    return [ConsumerGroup(call, call.record, name) for name, _ in group_records]


def group_row(
    name: str,
    arity: int,
    flags: str,
    summary: str,
    handler: Handler,
    since: str = "5.0.0",
    combine: Callable[[Sequence[Reply]], Reply] = sum_of_parts,
) -> Command:
    """The table row of a group command. Its writes run on one node, even with ``updates=anywhere``."""
    at = 2 if "|" in name else 1
    return Command(
        *(name, arity, tuple(flags.split()), at, at, 1, "stream", since, summary, handler),
        combine=combine,
        need=ONE_NODE if "write" in flags else REPLICA,
    )
