"""Checks each read for staleness, unwritten values, and broken session guarantees.

A write is *older* than another write if it ended before the other began, or if the other write's client knew
of it (causal order). An absent key is older than every write. A read *misses* a write of its key if all the
values that the read returns are older than that write.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final, NamedTuple

from sadik.study.histories.accesses import Access, by_key

GUARANTEES: Final = (
    "read your writes",
    "monotonic reads",
    "monotonic writes",
    "writes follow reads",
    "causal",
)


class Lag(NamedTuple):
    """A read that shows only values which were replaced before it began.

    Attributes:
        missed: The writes that began after the shown ones had ended, and that ended before the read began.
    """

    read: Access
    missed: list[Access]

    @property
    def age(self) -> float:
        """The time from the end of the first missed write to the start of the read."""
        # Equal times were moved apart by less than a nanosecond.
        return round(self.read.start - min(write.end for write in self.missed), 6)


def unwritten(accesses: Sequence[Access]) -> list[Access]:
    """Find each read or cas that saw a value which no write had begun to write.

    Values may repeat. With appends, a value counts as written if it consists of written parts.
    """
    whole: dict[bytes, dict[bytes, float]] = defaultdict(dict)
    appended: dict[bytes, dict[bytes, float]] = defaultdict(dict)
    for access in accesses:
        if access.value is not None:
            starts = (appended if access.kind == "append" else whole)[access.key]
            starts[access.value] = min(access.start, starts.get(access.value, inf))
    sizes = {key: sorted(set(map(len, parts))) for key, parts in appended.items()}

    def is_written(key: bytes, value: bytes, before: float) -> bool:
        # Strip appended parts from the end. Each entry is the length of a prefix that remains.
        lengths, known = [len(value)], set()
        while lengths:
            length = lengths.pop()
            if whole[key].get(value[:length], inf) < before or (value and not length):
                return True
            for size in sizes.get(key, ()):
                rest = length - size
                if rest >= 0 and rest not in known and appended[key].get(value[rest:length], inf) < before:
                    known.add(rest)
                    lengths.append(rest)
        return False

    return [
        access
        for access in accesses
        if access.end < inf and not all(is_written(access.key, value, access.end) for value in access.seen)
    ]


def lags(accesses: Sequence[Access]) -> Iterator[Lag]:
    """Yield the stale reads, key by key. The keys must have only reads and writes.

    If several writes (or several deletes) could be the source of a read's result, the one that ends last is
    assumed.
    """
    for own in by_key(accesses).values():
        writes = sorted((access for access in own if access.kind == "write"), key=lambda write: write.start)
        starts = [write.start for write in writes]
        # By value: the start of each of its writes, and the latest end up to that write.
        ends: dict[bytes | None, list[tuple[float, float]]] = {None: [(-inf, -inf)]}
        for write in writes:
            known = ends.setdefault(write.value, [(-inf, inf)])
            known.append((write.start, max(write.end, known[-1][1]) if len(known) > 1 else write.end))
        for read in own:
            if read.kind == "read":
                sources = (ends.get(value, [(-inf, inf)]) for value in read.seen or (None,))
                shown = max(value_ends[bisect_left(value_ends, (read.end,)) - 1][1] for value_ends in sources)
                between = writes[bisect_left(starts, shown) : bisect_left(starts, read.start)]
                if missed := [write for write in between if write.end <= read.start]:
                    yield Lag(read, missed)


class _RequiredWrites(NamedTuple):
    """Bit masks of the writes that a client must not miss, one for each of ``GUARANTEES``."""

    written: int = 0
    seen: int = 0
    written_before_seen: int = 0
    seen_before_seen: int = 0
    past: int = 0


def broken_guarantees(accesses: Sequence[Access]) -> dict[str, list[Access]]:
    """For each of ``GUARANTEES``, the reads that miss a write which it promises.

    Cost: three bits for each pair of writes, at most.
    """
    writes = sorted((access for access in accesses if access.kind == "write"), key=lambda write: write.start)
    indexes = {(write.key, write.value): index for index, write in enumerate(writes)}
    of_key: dict[bytes, int] = defaultdict(int)
    for index, access in enumerate(writes):
        of_key[access.key] |= 1 << index
    clients: dict[str, _RequiredWrites] = defaultdict(_RequiredWrites)
    at_start: dict[Access, _RequiredWrites] = {}
    violations: dict[str, list[Access]] = {name: [] for name in GUARANTEES}

    def misses(candidates: int, shown: Sequence[int]) -> bool:
        while candidates and (index := candidates.bit_length() - 1) > max(shown, default=-1):
            start, past = writes[index].start, at_start[writes[index]].past
            if all(writes[shown_index].end <= start or past >> shown_index & 1 for shown_index in shown):
                return True
            candidates ^= 1 << index
        return False

    events = [(access.start, True, access) for access in accesses] + [
        (access.end, False, access) for access in accesses
    ]
    for at, begins, access in sorted(events, key=lambda event: event[:2]):
        known = clients[access.client]
        if begins:
            at_start[access] = known
        elif access.kind == "write" and at < inf:
            bit = 1 << indexes[access.key, access.value]
            clients[access.client] = known._replace(written=known.written | bit, past=known.past | bit)
        elif access.kind == "read":
            promised = at_start.pop(access)
            shown = [indexes.get((access.key, value), -1) for value in access.seen]
            if any(index < 0 or writes[index] not in at_start for index in shown):
                continue
            for name, mask in zip(GUARANTEES, promised, strict=True):
                if misses(mask & of_key[access.key], shown):
                    violations[name].append(access)
            for index in shown:
                writer, bit = at_start[writes[index]], 1 << index
                learnt = (0, bit, writer.written, writer.seen, writer.past | bit)
                known = _RequiredWrites(
                    *(own | more if more else own for own, more in zip(known, learnt, strict=True))
                )
            clients[access.client] = known
    return violations
