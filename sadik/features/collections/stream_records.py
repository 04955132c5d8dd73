"""The encoding of a stream's records: entries, and the state of its writers and consumer groups.

A stream is a collection whose elements sort by name. The handlers in ``commands/handlers/streams/`` read it
through this module. A *rank* is an index in that order.

A stream id is represented as one number: its milliseconds times 2**64, plus its sequence number. No entry has
the id 0. The names of *state records* begin with that id (``STATE``), so they sort before all entries. Their
values are RESP arrays of numbers. In a name, an id has 16 bytes, a tag 4, and [x] is x after its length.

    record         name                                         value
    entry          id, tag, distance to its predecessor's id    its fields and values
    last id        empty (``LAST_ID``); not a state record      a RESP array with the id in Redis notation
    added          ``ADDED``                                    a count
    deleted        ``MAX_DELETED``                              an id
    series         ``SERIES``, actor, tag                       the other fields of ``EntrySeries``
    group          ``GROUPS``, group                            the fields of ``GroupProgress``

The names of a group's other records begin with ``group_prefix``:

    consumer       ``CONSUMERS``, consumer                      seen_ms, active_ms
    gap            ``GAPS``, low id, high id, tag               written_ms, the group's epoch
    pending entry  ``BY_ID``, id, [rest of its name], consumer  the numbers of ``PendingEntry``
    pending entry  ``BY_OWNER``, [consumer], its name           the same

Several nodes may add entries concurrently, as during a network partition. This has two consequences:

* Two entries may have the same id. Their tags differ, so both are kept, and each needs its own XACK.
* An entry can reach a replica after a consumer group's cursor has passed its id. Series and gaps let the
  group still deliver it. A *series* is a run of consecutive entries added by one node, and is unrelated to
  the series of counters. Its *tag* identifies it. A *gap* is a range of ids that a group's cursor has passed,
  but in which a series may have undelivered entries. An entry outside any series has no distance.

This module is compiled (``stream_records.pxd``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

from sadik.kernels import collection_index as kernel
from sadik.kernels import resp, typed

ID_BYTES: Final = 16
ID_MAX: Final = (1 << 128) - 1
TAG_BYTES: Final = 4
NAME_BYTES: Final = ID_BYTES + TAG_BYTES
"""The length of an entry's name without a series. In a series the distance to its predecessor follows."""

LAST_ID: Final = b""
"""The name of the record with the stream's last id, if no entry has that id."""
STATE: Final = bytes(ID_BYTES)
FIRST_ENTRY: Final = (1).to_bytes(ID_BYTES)
ADDED: Final = STATE + b"a"
"""The name of the record with the number of added entries that no series counts."""
MAX_DELETED: Final = STATE + b"d"
GROUPS: Final = STATE + b"g"
SERIES: Final = STATE + b"s"
_OF_GROUPS: Final = STATE + b"h"
# The kinds of a group's records, which follow ``group_prefix`` in their names. The last two are the pending
# entries, indexed by their consumer (owner) and by their id.
CONSUMERS: Final = b"c"
GAPS: Final = b"l"
BY_OWNER: Final = b"o"
BY_ID: Final = b"p"

# A *shape* has one letter for each number in a state record's value: ``i`` for an id, and ``n`` for another
# number. ``is_state`` rejects imported records of other shapes, so each shape must change with its value.
_CONSUMER_SHAPE: Final = "nn"
_GAP_SHAPE: Final = "nn"
_ACTOR_BYTES: Final = 8
_GAP_BYTES: Final = 2 * ID_BYTES + TAG_BYTES
"""The length of a gap's name after ``GAPS``."""

_PAGE: Final = 16
_SHORT_DIGITS: Final = 18
_BYTES: Final = [bytes((number,)) for number in range(256)]
_number_of: Final = int.from_bytes
_INT64: Final = range(-(1 << 63), 1 << 63)
_INT64_MAX: Final = _INT64[-1]
_ABOVE_IDS: Final = b"\xff" * 64

Element = tuple[bytes, bytes]
"""The name and the value of a record."""


def encode_numbers(numbers: Iterable[int]) -> bytes:
    """Encode the value of a state record, as a RESP array of decimal numbers."""
    return resp.bulk_array(
        [resp.decimal(number) if -1 <= number <= _INT64_MAX else b"%d" % number for number in numbers]
    )


def numbers_in(value: bytes) -> list[int]:
    """Decode the value of a state record."""
    # The words are the array's header, and then a length and the digits for each number.
    words = value.split()
    return [_number_in(words[at]) for at in range(2, len(words), 2)]


def _number_in(word: bytes) -> int:
    """``int(word)``. Compiled, this is several times faster for a short number."""
    number = 0
    if len(word) > _SHORT_DIGITS:
        return int(word)
    for byte in word:
        if not ord("0") <= byte <= ord("9"):
            return int(word)
        number = 10 * number + byte - ord("0")
    return number


def number_under(collection: kernel.CollectionIndex, name: bytes) -> int:
    """The number in ``ADDED`` or ``MAX_DELETED``; 0 without that record."""
    value = collection.get(name)
    return 0 if value is None else numbers_in(value)[0]


def _sized(text: bytes) -> bytes:
    """Prefix bytes with their length, so that further parts of a name can follow."""
    return len(text).to_bytes(4) + text


def _split_sized(text: bytes) -> tuple[bytes, bytes]:
    stop = 4 + _number_of(text[:4])
    return text[4:stop], text[stop:]


# Ranges.


def ranks_under(collection: kernel.CollectionIndex, prefix: bytes) -> tuple[int, int]:
    """The ranks of the names that begin with a prefix of state records."""
    # The range ends before the next prefix, which has the last byte below 0xFF increased by one. The two
    # flags of ``by_name`` say whether the lower and the upper bound are excluded.
    stem = prefix.rstrip(b"\xff") if prefix[-1] == 255 else prefix
    return collection.by_name(prefix, stem[:-1] + _BYTES[stem[-1] + 1], False, True)


def ranks_of_ids(
    collection: kernel.CollectionIndex, low: int = 1, high: int = ID_MAX, prefix: bytes = b""
) -> tuple[int, int]:
    """Return the ranks of the names that consist of ``prefix`` and an id from ``low`` to ``high``.

    A ``low`` of 0 counts as 1, which leaves out the state records.
    """
    if low > high:
        return 0, 0
    top = (high + 1).to_bytes(ID_BYTES) if high < ID_MAX else _ABOVE_IDS
    return collection.by_name(
        prefix + (low.to_bytes(ID_BYTES) if low > 1 else FIRST_ENTRY), prefix + top, False, True
    )


def count_of(ranks: tuple[int, int]) -> int:
    first, stop = ranks
    return stop - first


def elements_at(collection: kernel.CollectionIndex, first: int, stop: int) -> Iterable[Element]:
    """The records of some ranks, for a caller that may stop early."""
    return collection.entries(first, stop) if stop - first <= _PAGE else _in_pages(collection, first, stop)


def _in_pages(collection: kernel.CollectionIndex, first: int, stop: int) -> Iterator[Element]:
    for at in range(first, stop, _PAGE):
        yield from collection.entries(at, min(stop, at + _PAGE))


def elements_under(collection: kernel.CollectionIndex, prefix: bytes) -> list[Element]:
    """The records with a prefix, each with the rest of its name."""
    first, stop = ranks_under(collection, prefix)
    return [(name[len(prefix) :], value) for name, value in collection.entries(first, stop)]


# Entries and series.


def id_in(entry: bytes) -> int:
    return _number_of(entry[:ID_BYTES])


def tag_in(entry: bytes) -> int:
    """The tag of an entry's series; -1 if it has none."""
    return _number_of(entry[ID_BYTES:NAME_BYTES]) if len(entry) > NAME_BYTES else -1


def predecessor_in(entry: bytes) -> int:
    """The id of the previous entry in an entry's series."""
    return id_in(entry) - _number_of(entry[NAME_BYTES:])


def linked_name(number: int, tag: bytes, predecessor: int) -> bytes:
    """The name of an entry in a series."""
    distance = number - predecessor
    return number.to_bytes(ID_BYTES) + tag + distance.to_bytes((distance.bit_length() + 7) // 8)


_SERIES_SHAPE: Final = "iinn"
"""The fields of ``EntrySeries`` from ``base`` on."""


class EntrySeries(msgspec.Struct, frozen=True, gc=False):
    """A series, whose ids are above ``base`` and end with ``last``. Only its actor continues it."""

    actor: int
    base: int
    last: int
    added: int
    written_ms: int


def series_in(collection: kernel.CollectionIndex) -> dict[int, EntrySeries]:
    """The series of a stream by their tags."""
    return {
        _number_of(name[_ACTOR_BYTES:]): EntrySeries(_number_of(name[:_ACTOR_BYTES]), *numbers_in(value))
        for name, value in elements_under(collection, SERIES)
    }


def entries_added(collection: kernel.CollectionIndex, series: dict[int, EntrySeries] | None = None) -> int:
    """The number of entries ever added. It is at least the length, as older versions kept no count."""
    counted = number_under(collection, ADDED)
    series = series_in(collection) if series is None else series
    for entry_series in series.values():
        counted += entry_series.added
    return min(max(counted, count_of(ranks_of_ids(collection))), _INT64_MAX)


# Groups.


def group_prefix(group: bytes) -> bytes:
    """The beginning of the names of a group's consumers, gaps and pending entries."""
    return _OF_GROUPS + _sized(group)


def is_of_group(element: bytes) -> bool:
    """Return True if an element is a record of a consumer group. ``element`` is its kind and its name."""
    return element.startswith((GROUPS, _OF_GROUPS), 1) and element[0] == typed.STREAM


def owner_prefix(prefix: bytes, consumer: bytes) -> bytes:
    """The beginning of the names of one consumer's pending entries. ``prefix`` is its group's."""
    return prefix + BY_OWNER + _sized(consumer)


class EntryGap(NamedTuple):
    """The ids above ``low`` up to ``high`` in a series. Their entries were written by ``written_ms``."""

    tag: int
    low: int
    high: int
    written_ms: int

    def name_in(self, prefix: bytes) -> bytes:
        ends = self.low.to_bytes(ID_BYTES) + self.high.to_bytes(ID_BYTES)
        return prefix + GAPS + ends + self.tag.to_bytes(TAG_BYTES)


def gap_in(name: bytes, written_ms: int) -> EntryGap:
    """Decode the name of a stored gap."""
    rest = name[-_GAP_BYTES:]
    return EntryGap(_number_of(rest[-TAG_BYTES:]), id_in(rest), id_in(rest[ID_BYTES:]), written_ms)


_PROGRESS_SHAPE: Final = "ininnn"
"""The fixed numbers of ``GroupProgress.encode``. A tag and an id follow for each item of ``reached``."""


class GroupProgress:
    """A consumer group's delivery state. Losing a version of it only causes redeliveries.

    Attributes:
        cursor: The greatest id that was delivered.
        entries_read: Redis' counter of that name; -1 if it is unknown.
        start: The group delivers no entry up to this id.
        epoch: The time of the last XGROUP SETID, or 0. Gaps and progress of earlier epochs do not count.
        stale_ms: The time since which ``reached`` has listed a series that the stream lacks; otherwise 0.
        reached: By the tag of a series, the id up to which each entry is delivered or in a stored gap.
    """

    def __init__(
        self,
        cursor: int,
        entries_read: int,
        start: int,
        created_ms: int,
        epoch: int = 0,
        stale_ms: int = 0,
        *reached: int,
    ) -> None:
        self.cursor, self.entries_read, self.start = cursor, entries_read, start
        self.created_ms, self.epoch, self.stale_ms = created_ms, epoch, stale_ms
        self.reached = dict(zip(reached[::2], reached[1::2], strict=True)) if reached else {}

    def encode(self) -> bytes:
        numbers = [self.cursor, self.entries_read, self.start, self.created_ms, self.epoch, self.stale_ms]
        for pair in self.reached.items():
            numbers += pair
        return encode_numbers(numbers)

    def reached_in(self, tag: int, series: EntrySeries) -> int:
        """The id up to which the group has dealt with each entry of a series."""
        return max(self.reached.get(tag, 0), series.base, self.start)

    def open_gaps(self, series: dict[int, EntrySeries]) -> list[EntryGap]:
        """Return the undelivered tails of series that the cursor has passed. These gaps are not stored."""
        gaps = []
        for tag, entry_series in series.items():
            low, high = self.reached_in(tag, entry_series), min(entry_series.last, self.cursor)
            if low < high:
                gaps.append(EntryGap(tag, low, high, entry_series.written_ms))
        return gaps


def merged_progress(values: Iterable[bytes]) -> GroupProgress:
    """Merge concurrent versions. The last XGROUP SETID wins, and then the first XGROUP CREATE.

    Counts of two nodes do not add up, so the caller must recompute ``entries_read`` from the merged cursor.
    """
    versions = [GroupProgress(*numbers_in(value)) for value in values]
    best, *others = sorted(
        versions, key=lambda progress: (-progress.epoch, progress.created_ms, progress.start)
    )
    for other in others:
        # A version with a later start has skipped entries without delivering them, so it is ignored.
        if other.epoch == best.epoch and other.start <= best.start:
            best.cursor = max(best.cursor, other.cursor)
            for tag, number in other.reached.items():
                best.reached[tag] = max(number, best.reached.get(tag, 0))
    return best


def backlog_of(collection: kernel.CollectionIndex, name: bytes) -> tuple[int, bool] | None:
    """The number of entries above a group's cursor, and whether it has gaps. None without the group.

    Args:
        name: The name of the group's own record.
    """
    if (value := collection.get(name)) is None:
        return None
    progress = GroupProgress(*numbers_in(value))
    stored = count_of(ranks_under(collection, group_prefix(name[len(GROUPS) :]) + GAPS))
    has_gaps = bool(stored or progress.open_gaps(series_in(collection)))
    return count_of(ranks_of_ids(collection, progress.cursor + 1)), has_gaps


_PENDING_SHAPE: Final = "nnn"
"""The numbers of ``PendingEntry.encode``."""


class PendingEntry(msgspec.Struct, frozen=True, gc=False):
    """An entry that a consumer has not acknowledged. It is stored twice: by its id, and by its consumer.

    Attributes:
        entry: The name of the entry.
        is_acknowledged: 1 if different entries with this id are pending at different consumers, and an XACK
            was counted for this one; else 0. XACK names no consumer, so all stay pending until the last one.
    """

    entry: bytes
    consumer: bytes
    delivered_ms: int
    deliveries: int
    is_acknowledged: int = 0

    def names_in(self, prefix: bytes) -> tuple[bytes, bytes]:
        """The names of the two records, by id and by consumer. ``prefix`` is that of the group."""
        by_id = prefix + BY_ID + self.entry[:ID_BYTES] + _sized(self.entry[ID_BYTES:]) + self.consumer
        return by_id, owner_prefix(prefix, self.consumer) + self.entry

    def encode(self) -> bytes:
        return encode_numbers((self.delivered_ms, self.deliveries, self.is_acknowledged))


def pending_in(rest: bytes, value: bytes) -> PendingEntry:
    """Decode either record of a pending entry. ``rest`` is its name after the group's prefix."""
    if rest.startswith(BY_OWNER):
        consumer, entry = _split_sized(rest[1:])
    else:
        tail, consumer = _split_sized(rest[1 + ID_BYTES :])
        entry = rest[1 : 1 + ID_BYTES] + tail
    return PendingEntry(entry, consumer, *numbers_in(value))


class GroupConsumer(msgspec.Struct, frozen=True, gc=False):
    """A consumer of a group. ``active_ms`` is -1 if it has never got an entry."""

    name: bytes
    pending: int
    seen_ms: int
    active_ms: int


def consumers_in(collection: kernel.CollectionIndex, prefix: bytes) -> list[GroupConsumer]:
    """The consumers of a group by name. A pending entry may arrive before the record of its consumer."""
    times = {name: numbers_in(value) for name, value in elements_under(collection, prefix + CONSUMERS)}
    counts = {}
    for consumer, (first, stop) in pending_by_owner(collection, prefix).items():
        counts[consumer] = stop - first
        if consumer not in times:
            # Use the delivery time of its first pending entry as both ``seen_ms`` and ``active_ms``.
            times[consumer] = numbers_in(collection.entries(first, first + 1)[0][1])[:1] * 2
    return [GroupConsumer(name, counts.get(name, 0), *times[name]) for name in sorted(times)]


def pending_by_owner(collection: kernel.CollectionIndex, prefix: bytes) -> dict[bytes, tuple[int, int]]:
    """The ranks of the pending entries of each consumer that has any."""
    ranks_by_consumer = {}
    first, stop = ranks_under(collection, prefix + BY_OWNER)
    while first < stop:
        consumer = _split_sized(collection.name_at(first)[len(prefix + BY_OWNER) :])[0]
        ranks = ranks_by_consumer[consumer] = ranks_under(collection, owner_prefix(prefix, consumer))
        first = ranks[1]
    return ranks_by_consumer


def all_gaps(collection: kernel.CollectionIndex, prefix: bytes, progress: GroupProgress) -> list[EntryGap]:
    """The open and the stored gaps of a group."""
    stored = [(name, numbers_in(value)) for name, value in elements_under(collection, prefix + GAPS)]
    # XGROUP SETID begins a new epoch, in which the gaps behind the old cursor no longer count.
    current = [gap_in(name, written_ms) for name, (written_ms, epoch) in stored if epoch == progress.epoch]
    return current + progress.open_gaps(series_in(collection))


# Copied and imported records.


def in_copy_order(collection: kernel.CollectionIndex) -> Iterator[Element]:
    """Yield all records for a copy that is made in several parts, while the stream may change.

    The state records are read first, so that cursors and pending entries agree. The groups are yielded last,
    so that no consumer reads an incomplete copy.
    """
    first, stop = ranks_of_ids(collection)
    state = collection.entries(0, first)
    # Without entries this is the last state record, because a stored collection is never empty.
    last = collection.name_at(stop - 1)
    while page := collection.entries(first, min(stop, first + _PAGE)):
        yield from page
        # Ranks may have shifted during the yield, so continue after the last name.
        reached, _ = page[-1]
        first, stop = collection.by_name(reached, last, low_open=True)
    yield from sorted(state, key=lambda record: record[0].startswith(GROUPS))


def is_entry_name(name: bytes) -> bool:
    return NAME_BYTES <= len(name) <= NAME_BYTES + ID_BYTES and id_in(name) > 0 and predecessor_in(name) >= 0


def is_state(name: bytes, value: bytes) -> bool:
    """Return True if a state record is well-formed, so that commands can read it."""
    try:
        numbers = numbers_in(value)
    except ValueError:
        return False
    shape = _shape_of(name, len(numbers))
    if not 0 < len(shape) == len(numbers) or encode_numbers(numbers) != value:
        return False
    pairs = zip(shape, numbers, strict=True)
    return all(0 <= number <= ID_MAX if kind == "i" else number in _INT64 for kind, number in pairs)


def _shape_of(name: bytes, count: int) -> str:
    """The shape that a state record with ``count`` numbers must have; empty if its name is malformed."""
    if name.startswith(GROUPS):
        return _PROGRESS_SHAPE + "ni" * ((count - len(_PROGRESS_SHAPE)) // 2)
    if name.startswith(SERIES):
        return _SERIES_SHAPE if len(name) == len(SERIES) + _ACTOR_BYTES + TAG_BYTES else ""
    if name.startswith(_OF_GROUPS):
        _, rest = _split_sized(name[len(_OF_GROUPS) :])
        return _shape_in_group(rest)
    return {ADDED: "n", MAX_DELETED: "i"}.get(name, "")


def _shape_in_group(rest: bytes) -> str:
    """``_shape_of`` for a record whose name is a ``group_prefix`` followed by ``rest``."""
    if rest.startswith((BY_ID, BY_OWNER)):
        # Decode the name with a placeholder value. A well-formed one is then encoded the same way again.
        pending_entry = pending_in(rest, encode_numbers((0, 0)))
        is_well_formed = is_entry_name(pending_entry.entry) and rest in pending_entry.names_in(b"")
        return _PENDING_SHAPE if is_well_formed else ""
    if rest.startswith(GAPS):
        return _GAP_SHAPE if len(rest) == len(GAPS) + _GAP_BYTES else ""
    return _CONSUMER_SHAPE if rest.startswith(CONSUMERS) else ""
