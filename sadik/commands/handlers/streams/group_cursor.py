"""Finds the entries that a consumer group has not delivered, and counts them.

Usually these are the entries above the group's cursor (its last delivered id). A *late* entry is one that was
replicated to this node after the cursor had passed its id. It lies in a *gap*: a range of ids below the
cursor in which a *series*, the consecutive entries of one node, may be incomplete
(``features/collections/stream_records.py``). XREADGROUP delivers late entries first.

This module is compiled (``group_cursor.pxd``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from sadik.commands.core.arguments import INT64_MAX
from sadik.commands.handlers.datatypes.whole_collections import PART_BYTES, PART_ELEMENTS
from sadik.commands.handlers.streams.consumer_group import ConsumerGroup
from sadik.commands.handlers.streams.entry_ids import last_id_of
from sadik.commands.handlers.streams.stream_series import is_settled
from sadik.features.collections import stream_records as records
from sadik.features.collections.stream_records import Element, EntryGap, count_of, id_in, ranks_of_ids, tag_in
from sadik.kernels import collection_index as kernel

_GAPS_MAX: Final = 16
"""The most stored gaps that one read examines."""
_SEARCHED_MAX: Final = 64
"""The most entries that a read examines in a gap that may be empty."""


class StreamCounts:
    """The stream metadata from which Redis computes a group's ``entries-read`` and ``lag``."""

    def __init__(
        self, collection: kernel.CollectionIndex, series: dict[int, records.EntrySeries] | None = None
    ) -> None:
        first, stop = ranks_of_ids(collection)
        self.length = stop - first
        self.first_id = id_in(collection.name_at(first)) if self.length else 0
        self.last_id = last_id_of(collection)
        self.added = records.entries_added(collection, series)
        self.max_deleted = records.number_under(collection, records.MAX_DELETED)

    def has_deletes_from(self, number: int) -> bool:
        return self.length > 0 and self.max_deleted >= max(number, self.first_id)

    def added_up_to(self, number: int) -> int:
        """The number of entries that were added up to an id; -1 if it is unknown."""
        if not self.added or number == self.last_id or (not self.length and number < self.last_id):
            return self.added
        if number > self.first_id or self.has_deletes_from(0):
            return -1
        return self.added - self.length + (number == self.first_id)


class EntryPortion:
    """The entries of one part of a reply, up to a count and about ``PART_BYTES``."""

    def __init__(self, count: int) -> None:
        self.entries: list[Element] = []
        self.left = min(count, PART_ELEMENTS)
        self.size = 0

    def fill(self, entries: Iterable[Element]) -> list[Element]:
        """Take the entries that fit, and return them."""
        first = len(self.entries)
        for entry in islice(entries, self.left):
            self.entries.append(entry)
            self.left, self.size = self.left - 1, self.size + len(entry[1])
            if self.size >= PART_BYTES:
                self.left = 0
                break
        return self.entries[first:]


def take_undelivered(group: ConsumerGroup, portion: EntryPortion) -> None:
    """Fill a portion with undelivered entries, and write the group's progress."""
    progress = group.progress
    for gap, is_current in _stored_gaps(group):
        low = _take_late(group, gap, portion) if is_current else gap.high
        if low != gap.low:
            group.record(gap.name_in(group.prefix)).delete()
            if low < gap.high:
                group.store_gap(gap._replace(low=low))
    for gap in progress.open_gaps(group.series):
        if (low := _take_late(group, gap, portion)) != gap.low:
            progress.reached[gap.tag] = low
    if portion.entries:
        portion.entries.sort()
        group.recount(progress)
    _take_new(group, portion)
    _forget_ended_series(group)
    group.save()


def _stored_gaps(group: ConsumerGroup) -> list[tuple[EntryGap, bool]]:
    """Up to ``_GAPS_MAX`` stored gaps, each with a flag that is False if XGROUP SETID came after it."""
    first, stop = records.ranks_under(group.members, group.prefix + records.GAPS)
    if stop - first > _GAPS_MAX:
        first += group.call.random() % (stop - first) // _GAPS_MAX * _GAPS_MAX
    gaps = []
    for name, value in group.members.entries(first, min(stop, first + _GAPS_MAX)):
        written_ms, epoch = records.numbers_in(value)
        gap = records.gap_in(name, written_ms)
        # A gap may be replicated before the progress record that it belongs to.
        if epoch < group.progress.epoch or (
            epoch == group.progress.epoch and gap.high <= group.progress.cursor
        ):
            gaps.append((gap, epoch == group.progress.epoch))
    return gaps


def _late_in(group: ConsumerGroup, gap: EntryGap) -> Iterator[Element]:
    """The late entries in a gap.

    A long search is allowed only if it will find an entry or close the gap, so that no later read repeats it.
    """
    collection = group.members
    first, stop = ranks_of_ids(collection, gap.low + 1, gap.high)
    tops = map(collection.name_at, range(*ranks_of_ids(collection, gap.high, gap.high)))
    if not (gap.tag in map(tag_in, tops) or group.has_all_of(gap)):
        stop = min(stop, first + _SEARCHED_MAX)
    return (entry for entry in records.elements_at(collection, first, stop) if tag_in(entry[0]) == gap.tag)


def _take_late(group: ConsumerGroup, gap: EntryGap, portion: EntryPortion) -> int:
    """Add the late entries of a gap to ``portion``. Returns the lower end of the remaining gap."""
    low = gap.low
    for name, _ in portion.fill(_late_in(group, gap)):
        group.note_missing(gap._replace(low=low, high=records.predecessor_in(name)))
        low = id_in(name)
    return gap.high if portion.left and group.has_all_of(gap) else low


def _take_new(group: ConsumerGroup, portion: EntryPortion) -> None:
    collection, progress = group.members, group.progress
    first, stop = ranks_of_ids(collection, progress.cursor + 1)
    taken = portion.fill(records.elements_at(collection, first, min(stop, first + portion.left)))
    if not taken:
        return
    # No gap can track an entry without a series, so deliver it together with the other entries of its id.
    for rank in range(first + len(taken), ranks_of_ids(collection, 1, id_in(taken[-1][0]))[1]):
        if tag_in(collection.name_at(rank)) not in group.series:
            portion.entries += collection.entries(rank, rank + 1)
    counts, previous = StreamCounts(collection, group.series), progress.cursor
    for name, _ in taken:
        number, tag = id_in(name), tag_in(name)
        if (series := group.series.get(tag)) is not None:
            low, high = progress.reached_in(tag, series), records.predecessor_in(name)
            if low < high:
                gap = EntryGap(tag, low, high, group.call.now_ms)
                # A search limited to ``_SEARCHED_MAX`` may have left undelivered entries below the cursor.
                if low < progress.cursor:
                    group.store_gap(gap)
                else:
                    group.note_missing(gap)
            progress.reached[tag] = number
        if (
            progress.entries_read >= 0
            and previous >= counts.first_id
            and not counts.has_deletes_from(previous)
        ):
            progress.entries_read = min(progress.entries_read + 1, INT64_MAX)
        else:
            progress.entries_read = counts.added_up_to(number)
        previous = number
    progress.cursor = previous


def _forget_ended_series(group: ConsumerGroup) -> None:
    """Drop the group's progress for series whose record is deleted, once no replica still has it."""
    progress = group.progress
    if progress.reached.keys() <= group.series.keys():
        progress.stale_ms = 0
    elif not progress.stale_ms:
        progress.stale_ms = group.call.now_ms
    elif is_settled(group.call, group.owner, progress.stale_ms):
        progress.reached = {
            tag: reached_id for tag, reached_id in progress.reached.items() if tag in group.series
        }
        progress.stale_ms = 0


def lag_of(group: ConsumerGroup, counts: StreamCounts) -> int | None:
    """The number of undelivered entries as Redis reports it; None if it is unknown."""
    cursor, read = group.progress.cursor, group.progress.entries_read
    if late := sum(islice((1 for gap in group.gaps for _ in _late_in(group, gap)), PART_ELEMENTS)):
        return late + count_of(ranks_of_ids(group.members, cursor + 1))
    if not counts.length or max(cursor, counts.max_deleted) < counts.first_id:
        return counts.length
    if read < 0 or counts.has_deletes_from(cursor):
        read = counts.added_up_to(cursor)
    return None if read < 0 else counts.added - read
