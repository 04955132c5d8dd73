# This file has over 600 lines because it also documents the native kernel.
"""In-memory indexes of collections: ``CollectionIndex`` for one collection, ``Index`` for a node's.

Each element of a collection is stored as a record of its own. These indexes hold the visible elements, so
that counts, ranks and ranges need no scan of storage. ``features/collections/collection_cache.py`` loads and
evicts them.

An element is visible while its record has a value newer than the collection's clear timestamp, ``cleared_at``
(see ``typed``). It is identified by ``low``, the second half of its digest. Its *position* is the first 52
bits of ``low``. Scan cursors are positions, so they stay valid when the collection changes. An element of a
sorted set also has a *rank*, counted from 0 in the order of scores and then of names. Lists and streams are
ordered by name, and each name has a value.

Memory: about 90 bytes per element, plus its name and value. A sorted set takes 16 to 64 more per element, and
at least 4 KiB.

The reference uses a dict, a list and a sorted list.
"""

from __future__ import annotations

import math
import re
import struct
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Any, Final

from sadik.kernels.buffers import Buffer, Hasher
from sadik.kernels.reference.batch import Batch, numbers
from sadik.kernels.reference.digest import digest_by
from sadik.kernels.reference.typed import HEAD, TOTAL, look, written_at
from sadik.kernels.reference.versions import TOMBSTONE, decode, mix

# Kinds of collections.
SET: Final = 1
HASH: Final = 2
SORTED: Final = 3
LIST: Final = 4
STREAM: Final = 5

# The parts that ``encode`` can give.
NAMES: Final = 1
VALUES: Final = 2
BOTH: Final = 3
POSITION_BITS: Final = 52
SMALL_MAX: Final = 512
"""A hash or set of up to this many elements is read in the order of names. A set's integers come first and
ascend. Applications rely on an order, because Redis keeps such collections in a listpack or intset."""

_STEP: Final = 0x9E3779B97F4A7C15
_PARTS_MAX: Final = 16
_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_NOTES: Final = 128
_WALKED_MAX: Final = 128
_PASSES_MAX: Final = 8


_AddUp = Callable[[int, bytes | None, int], bytes]


def score_text(score: float) -> bytes:
    """Format a score as Redis 7.2 does: the shortest text that parses to the same number."""
    if not math.isfinite(score) or (abs(score) <= 2**62 and score == int(score)):
        return b"%.0f" % score
    number = Decimal(repr(score)).normalize()
    power = number.adjusted()
    last = power + 1 - len(number.as_tuple().digits)
    is_plain = 0 <= last < 8 or (last < 0 and (last > -7 or abs(power) < 4))
    return format(number, "f" if is_plain else "e").encode()


def _mixed(state: int, words: Iterable[int]) -> int:
    for word in words:
        state = mix(((state ^ word) + _STEP) % 2**64)
    return state


def _bulk(text: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(text), text)


@dataclass(slots=True)
class _Element:
    """A visible element.

    ``newest`` and ``oldest`` bound the timestamps of its visible parts: the value, and the counter totals.
    ``print`` is its fingerprint, and ``expiry`` is in Unix milliseconds, or -1.
    """

    low: int
    name: bytes
    value: bytes
    score: float
    newest: int
    oldest: int
    print: int
    expiry: int


class CollectionIndex:
    """The visible elements of one collection.

    Args:
        key: The name of the key (``digest.address_name``).
        kind: SET, HASH, SORTED, LIST or STREAM.
        cleared_at: The clear timestamp. Elements written at or before it are hidden.
        add_up: Computes the value of an element that has been incremented. It takes the kind of the
            collection, the element's base payload or None, and the sum of its counter totals.
        hasher: The hash function that produced the digests of the elements, as in ``digest``.
    Attributes:
        fingerprint: The xor of ``versions.fingerprint`` over all visible elements. It is equal on replicas
            that show the same versions.
        record: The key's own version set, as ``Index.update`` last saw it; None if unknown.
        record_print: The fingerprint of ``record``; 0 if that is not known.
        is_whole: False while the collection is being loaded from disk. The loader sets it.
        holder: Any object that the owner of the collection attaches; None at first.
        expired_at_ms: The expiry of the last field that ``expire`` has removed, or 0. ``put`` reads version
            sets at this time.

    Callers may assign only ``record``, ``is_whole`` and ``holder``.
    """

    def __init__(
        self, key: bytes, kind: int, cleared_at: int, add_up: _AddUp, hasher: Hasher | None = None
    ) -> None:
        if not SET <= kind <= STREAM:
            raise ValueError(f"{kind} is not a valid collection kind")
        self.key = key
        self.kind = kind
        self.cleared_at = cleared_at
        self._add_up = add_up
        self.hasher = hasher
        self._record: bytes | None = None
        self.is_whole = False
        self.expired_at_ms = 0
        # Once set, ``advance_cleared_at`` refuses to advance the clear timestamp, because a later one might
        # cancel a field's expiry and so revive its increments.
        self._must_reload_to_clear = False
        self.holder: Any = None
        self._changes = 0
        self._notes: dict[int, int] | None = None
        self._all: list[_Element] = []
        self._slots: dict[int, int] = {}
        self._order: list[tuple[float, bytes]] = []

    @property
    def record(self) -> bytes | None:
        return self._record

    @record.setter
    def record(self, stored: bytes | None) -> None:
        if stored is not None:
            decode(stored)
        self._record = stored

    @property
    def record_print(self) -> int:
        if self._record is None:
            return 0
        return _mixed(1, [word for value in decode(self._record)[1] for word in value[:2]]) or 1

    @property
    def fingerprint(self) -> int:
        return int.from_bytes(self.fingerprints(0), "little")

    def use_disk(
        self,
        read: Callable[[bytes], tuple[bytes, bytes] | None],
        long_bytes: int,
        spare_bytes_max: int,
        read_bytes_max: int,
    ) -> None:
        """Allow the collection to leave long values, and long names without a value, on disk.

        This applies to elements added by ``load`` and ``Index.update``, which the storage engine already has.
        Reading such an element raises ``Misrouted`` if the engine has another version by then.

        Args:
            read: Takes the second half of a digest, and returns the name and the version set, or None. If it
                has a method ``expect``, that is called with all these halves before a range is read, and may
                raise.
            long_bytes: An element is long if leaving it on disk saves this many bytes. At least 1.
            spare_bytes_max: Long elements stay in memory until ``spare_bytes`` reaches this.
            read_bytes_max: A call that would read more from disk raises ``LimitReached``.
        """
        # The disk is optional, and the reference keeps all bytes in memory.

    @property
    def spare_bytes(self) -> int:
        """The bytes of long elements that are in memory, and that ``free_spare`` would free."""
        return 0

    @property
    def is_outdated(self) -> bool:
        """Whether reading an element from disk has failed. The collection must then be reloaded."""
        return False

    def free_spare(self) -> None:
        """Leave all long elements on disk, from now on."""
        # The reference has no spare bytes.

    def bytes_whole(self) -> int:
        """``bytes_used`` plus the bytes that were left on disk."""
        return self.bytes_used()

    def bytes_used(self) -> int:
        return 512 + len(self.key) + sum(80 + len(element.name) + len(element.value) for element in self._all)

    def __len__(self) -> int:
        """Number of elements."""
        return len(self._all)

    def _find(self, name: Buffer) -> _Element | None:
        text = bytes(memoryview(name))
        low = int.from_bytes(digest_by(self.hasher, self.key + bytes([self.kind]) + text)[:8], "big")
        element = self._all[self._slots[low]] if low in self._slots else None
        return element if element is not None and element.name == text else None

    # Fields that expire. A hash shows such a field until ``expire`` removes it.

    def _expired(self, now_ms: int) -> list[_Element]:
        found = [element for element in self._all if 0 <= element.expiry <= now_ms]
        return sorted(found, key=lambda element: (element.expiry, element.name))

    def next_expiry(self) -> int:
        """The earliest expiry of a field; -1 for none."""
        return min((element.expiry for element in self._all if element.expiry >= 0), default=-1)

    def expiry(self, name: Buffer) -> int:
        """The expiry of a field; -1 if it has none, or is missing."""
        return -1 if (element := self._find(name)) is None else element.expiry

    def count_expired(self, now_ms: int) -> int:
        """The number of fields that ``expire`` would remove."""
        return len(self._expired(now_ms))

    def expired(self, now_ms: int, most: int) -> list[tuple[bytes, bytes]]:
        """The earliest expired fields, each as the second half of its digest and its name."""
        return [
            (element.low.to_bytes(8, "big"), element.name)
            for element in self._expired(now_ms)[: max(0, most)]
        ]

    def expire(self, now_ms: int) -> None:
        """Remove the fields that have expired. The cost does not depend on the other fields."""
        for element in self._expired(now_ms):
            self.expired_at_ms = element.expiry
            self._drop(element.low)

    # Changes.

    def put(self, digest: Buffer, name: Buffer, stored: Buffer) -> bool:
        """Update an element from its version set; False if the record is not of this collection.

        An empty version set removes the element.

        Args:
            name: As it is stored (``digest.element_name``).
        Raises:
            CorruptRecord: ``stored`` is no version set.
        """
        whole, prefix = bytes(memoryview(name)), self.key + bytes([self.kind])
        if not whole.startswith(prefix):
            return False
        self._take(_low(digest), whole[len(prefix) :], stored)
        return True

    def _take(self, low: int, name: bytes, stored: Buffer) -> None:
        if self._notes is not None:
            self._notes[self._changes] = low
            self._notes.pop(self._changes - _NOTES, None)
        self._changes += 1
        values = decode(stored)[1]
        if len(values) > 1 and any(version.expires_at_ms >= 0 or version.kind == HEAD for version in values):
            self._must_reload_to_clear = True
        view = look(stored, self.cleared_at, self.expired_at_ms, True)
        if view.value is None and view.total is None:
            self._drop(low)
            return
        payload = None if view.value is None else view.value.payload
        timestamps = [] if view.value is None else [written_at(view.value)]
        state = low
        for value in values:
            # Tombstones are left out of the fingerprint, because replicas purge them at different times.
            if value.flags != TOMBSTONE:
                state = _mixed(state, value[:2])
                since = int.from_bytes(value.payload[:8], "little") if value.kind == TOTAL else 0
                timestamps += [since] * (since > view.cleared_at)
        if view.total is not None:
            payload = self._add_up(self.kind, payload, view.total)
        assert payload is not None
        score = 0.0
        if self.kind == SORTED:
            score = struct.unpack("<d", payload)[0] if len(payload) == 8 else 0.0
            # A score that is not a number cannot be ranked.
            payload, score = b"", 0.0 if math.isnan(score) else score
        expiry = min(view.expires_at_ms, 2**48) if self.kind == HASH else -1
        element = _Element(low, name, payload, score, max(timestamps), min(timestamps), state, expiry)
        if low in self._slots:
            old = self._all[self._slots[low]]
            if self.kind >= SORTED:
                del self._order[self._rank_of(old)]
            self._all[self._slots[low]] = element
        else:
            self._slots[low] = len(self._all)
            self._all.append(element)
        if self.kind >= SORTED:
            insort(self._order, (score, name))

    def _rank_of(self, element: _Element) -> int:
        return bisect_left(self._order, (element.score, element.name))

    def _drop(self, low: int) -> None:
        """Remove an element if it is present. The last element of ``_all`` moves into its slot."""
        slot = self._slots.pop(low, None)
        if slot is None:
            return
        removed, last = self._all[slot], self._all.pop()
        if last is not removed:
            self._all[slot] = last
            self._slots[last.low] = slot
        if self.kind >= SORTED:
            del self._order[self._rank_of(removed)]

    def load(
        self,
        count: int,
        digests: Buffer,
        names: Buffer,
        name_lengths: Buffer,
        values: Buffer,
        value_lengths: Buffer,
    ) -> None:
        """Apply ``put`` to the columns of ``Engine.scan_packed``. The lengths are uint32 each.

        Raises:
            ValueError: A column is too short. CorruptRecord as ``put``. Earlier elements stay loaded.
        Cost: 0.3 us each.
        """
        if count < 0:
            raise ValueError("count must not be negative")
        packed_digests, name, value = bytes(digests), bytes(names), bytes(values)
        sizes, lengths = numbers(name_lengths, "I"), numbers(value_lengths, "I")
        if len(packed_digests) < 16 * count or min(len(sizes), len(lengths)) < count:
            raise ValueError(f"input array is too short: expected {count} items")
        for i in range(count):
            if sizes[i] > len(name) or lengths[i] > len(value):
                raise ValueError("declared lengths exceed the names or values buffer")
            self.put(packed_digests[16 * i : 16 * i + 16], name[: sizes[i]], value[: lengths[i]])
            name, value = name[sizes[i] :], value[lengths[i] :]

    def mark(self) -> int:
        """The current position in the history of changes, for ``since``. The last 128 changes are kept."""
        if self._notes is None:
            self._notes = {}
        return self._changes

    def since(self, mark: int) -> list[bytes] | None:
        """The ``low`` of each element written since ``mark``, or None if the history is too short."""
        if self._notes is None or any(at not in self._notes for at in range(mark, self._changes)):
            return None
        if mark > self._changes:
            return None
        return sorted({self._notes[at].to_bytes(8, "big") for at in range(mark, self._changes)})

    def remove(self, digest: Buffer) -> bool:
        """Remove the element of a deleted record; False if the element was not visible."""
        low = _low(digest)
        is_here = low in self._slots
        self._drop(low)
        return is_here

    def advance_cleared_at(self, cleared_at: int) -> bool:
        """Advance the clear timestamp to ``cleared_at``, and remove the elements that it hides.

        Returns False and changes nothing if the collection must be reloaded instead, for example because
        ``cleared_at`` would hide only a part of an element.
        """
        if self._must_reload_to_clear and cleared_at > self.cleared_at:
            return False
        if any(element.oldest <= cleared_at < element.newest for element in self._all):
            return False
        self.cleared_at = max(self.cleared_at, cleared_at)
        kept = [element for element in self._all if element.newest > cleared_at]
        if len(kept) * 2 < len(self._all):
            self._all = kept
            self._slots = {element.low: slot for slot, element in enumerate(kept)}
            self._order = (
                sorted((element.score, element.name) for element in kept) if self.kind >= SORTED else []
            )
        for element in reversed(list(self._all)):
            if element.newest <= cleared_at:
                self._drop(element.low)
        return True

    def clearance(self, first: int, stop: int, latest: int) -> tuple[int, int]:
        """Find a clear timestamp that hides only elements of the ranks ``first`` <= rank < ``stop``.

        This lets one write remove many members. Returns the timestamp and the number of elements that it
        hides. It is as low as these elements allow, and not above ``latest``. It must not fall between the
        oldest and the newest timestamp of one element, so it may hide none.

        Cost: a few nanoseconds for each element of the sorted set.
        """
        self._check_sorted()
        inside = {name for _, name in self._order[max(0, first) : max(0, stop)]}
        chosen = [element for element in self._all if element.name in inside]
        cleared_at = min(
            [latest, *(element.oldest - 1 for element in self._all if element.name not in inside)]
        )
        # A clear between an element's oldest and newest timestamp would hide only a part of it.
        for _ in range(_PASSES_MAX):
            straddling = [
                element.oldest for element in chosen if element.oldest <= cleared_at < element.newest
            ]
            if not straddling:
                break
            cleared_at = min(straddling) - 1
        else:
            return self.cleared_at, 0
        hidden = [element.newest for element in chosen if element.newest <= cleared_at]
        return max([self.cleared_at, *hidden]), len(hidden)

    def above(self, cleared_at: int, in_memory: bool = False) -> CollectionIndex:
        """Copy the elements whose newest timestamp is above ``cleared_at``. Cost: 0.3 us for each of them."""
        copy = CollectionIndex(
            self.key, self.kind, max(self.cleared_at, cleared_at), self._add_up, self.hasher
        )
        copy.is_whole, copy.expired_at_ms = self.is_whole, self.expired_at_ms
        copy._must_reload_to_clear = self._must_reload_to_clear
        copy._all = [replace(element) for element in self._all if element.newest > cleared_at]
        copy._slots = {element.low: slot for slot, element in enumerate(copy._all)}
        if self.kind >= SORTED:
            copy._order = sorted((element.score, element.name) for element in copy._all)
        return copy

    def fingerprints(self, bits: int) -> bytearray:
        """Split the elements by position into ``2**bits`` parts, and return each part's fingerprint.

        ``bits`` is 0 to 16. The result is an array of uint64, in which replicas can locate their differences.
        """
        if not 0 <= bits <= _PARTS_MAX:
            raise ValueError(f"bits must be 0 to {_PARTS_MAX}, not {bits}")
        parts = [0] * (1 << bits)
        for element in self._all:
            parts[element.low >> (64 - bits)] ^= element.print
        return bytearray(struct.pack(f"={1 << bits}Q", *parts))

    def prints(self, bits: int, part: int) -> list[tuple[bytes, int]]:
        """Return (``low``, fingerprint) for each element in one of the parts of ``fingerprints``."""
        if not 0 <= bits <= _PARTS_MAX or not 0 <= part < 1 << bits:
            raise ValueError(f"part {part} is out of range for 2**{bits} parts")
        found = sorted(
            (element.low, element.print) for element in self._all if element.low >> (64 - bits) == part
        )
        return [(low.to_bytes(8, "big"), element_print) for low, element_print in found]

    # Reads of any kind of collection.

    def _name_order(self, element: _Element) -> tuple[int, bytes]:
        name = element.name
        is_integer = self.kind == SET and _INTEGER.fullmatch(name) and -(2**63) <= int(name) < 2**63
        return int(name) if is_integer else 2**63, name

    def _listed(self) -> list[_Element]:
        """All elements, after sorting those of a small hash or set in place."""
        if self.kind < SORTED and len(self._all) <= SMALL_MAX:
            self._all.sort(key=self._name_order)
            self._slots = {element.low: slot for slot, element in enumerate(self._all)}
        return self._all

    def _value(self, element: _Element) -> bytes:
        return score_text(element.score) if self.kind == SORTED else element.value

    def __contains__(self, name: Buffer) -> bool:
        return self._find(name) is not None

    def get(self, name: Buffer) -> bytes | None:
        """The value of an element, or None if it is missing.

        An element of a set has the value ``b""``, and one of a sorted set has its score as text.
        """
        element = self._find(name)
        return None if element is None else self._value(element)

    def names(self) -> list[bytes]:
        return [element.name for element in self._listed()]

    def values(self) -> list[bytes]:
        return [self._value(element) for element in self._listed()]

    def items(self) -> list[tuple[bytes, bytes]]:
        """Names with their values, as ``get`` gives them."""
        return [(element.name, self._value(element)) for element in self._listed()]

    def page(self, cursor: int, count: int) -> tuple[int, list[tuple[bytes, bytes]]]:
        """The next cursor, and about ``count`` >= 1 items from ``cursor`` on. A scan begins and ends at 0.

        An element that exists throughout the scan is in exactly one page. A page exceeds ``count`` if
        positions are equal. A small collection that fits the first page is ordered by name or rank.
        """
        if count < 1:
            raise ValueError("count must be at least 1")
        shift = 64 - POSITION_BITS
        if not 0 <= cursor < 1 << POSITION_BITS:
            return 0, []
        if cursor == 0 and len(self) <= min(count, SMALL_MAX):
            return 0, self.entries(0, len(self)) if self.kind >= SORTED else self.items()
        rest = sorted(
            (element for element in self._all if element.low >> shift >= cursor),
            key=lambda element: element.low,
        )
        while count < len(rest) and rest[count].low >> shift == rest[count - 1].low >> shift:
            count += 1
        following = rest[count].low >> shift if count < len(rest) else 0
        return following, [(element.name, self._value(element)) for element in rest[:count]]

    def random(self, count: int, seed: int, repeats: bool = False) -> list[bytes]:
        """The names of up to ``count`` distinct random elements, drawn from the uint64 ``seed``.

        With ``repeats`` there are ``count`` independent draws. The cost is linear in the result.
        """
        if count < 0:
            raise ValueError("count must not be negative")
        if not self._all or (count >= len(self._all) and not repeats):
            return self.names()
        slots: list[int] = []
        for i in range(count):
            seed = (seed + _STEP) % 2**64
            if repeats:
                slots.append(mix(seed) % len(self._all))
            else:
                last = len(self._all) - count + i
                chosen = mix(seed) % (last + 1)
                slots.append(last if chosen in slots else chosen)
        return [self._all[slot].name for slot in slots]

    def encode(self, part: int, protocol: int) -> bytes:
        """The Redis reply of NAMES (SMEMBERS, HKEYS), VALUES (HVALS) or BOTH (HGETALL) in protocol 2 or 3.

        A collection of more than ``SMALL_MAX`` elements is listed in digest order, so all nodes give the same
        reply.
        """
        if self.kind >= SORTED or not NAMES <= part <= BOTH or not 2 <= protocol <= 3:
            raise ValueError("unknown reply format")
        marker, count = b"*", len(self._all)
        if protocol == 3 and part == BOTH:
            marker = b"%"
        elif protocol == 3 and self.kind == SET:
            marker = b"~"
        elif part == BOTH:
            count *= 2
        parts = [b"%b%d\r\n" % (marker, count)]
        for element in (
            self._listed() if len(self) <= SMALL_MAX else sorted(self._all, key=lambda element: element.low)
        ):
            parts += [_bulk(element.name)] * bool(part & NAMES) + [_bulk(element.value)] * bool(part & VALUES)
        return b"".join(parts)

    # Ordered collections. Ranks ascend: the last of n elements has rank n - 1.

    def _check_sorted(self) -> None:
        if self.kind < SORTED:
            raise ValueError("this collection type is not ordered")

    def score(self, name: Buffer) -> float | None:
        self._check_sorted()
        element = self._find(name)
        return None if element is None else element.score

    def rank(self, name: Buffer) -> int | None:
        self._check_sorted()
        element = self._find(name)
        return None if element is None else self._rank_of(element)

    def by_score(
        self, low: float, high: float, low_open: bool = False, high_open: bool = False
    ) -> tuple[int, int]:
        """The range of ranks (first, stop) with scores from ``low`` to ``high``. An open end is excluded."""
        self._check_sorted()
        if math.isnan(low) or math.isnan(high):
            raise ValueError("score bound is not a number (NaN)")
        scores = [score for score, _ in self._order]
        first = sum(score < low or (low_open and score == low) for score in scores)
        stop = sum(score < high or (not high_open and score == high) for score in scores)
        return first, max(first, stop)

    def by_name(
        self,
        low: Buffer | None,
        high: Buffer | None,
        low_open: bool = False,
        high_open: bool = False,
        reverse: bool = False,
    ) -> tuple[int, int]:
        """The range of ranks (first, stop) between two names, as for ZRANGEBYLEX. None means no bound.

        If scores differ, the names are not sorted, and the result imitates Redis: from the first name within
        one bound up to the next name beyond the other bound, and with ``reverse`` from the highest rank down.
        With more than 128 members, the start is found by bisection.
        """
        self._check_sorted()
        names = [name for _, name in self._order]
        least = None if low is None else bytes(memoryview(low)) + b"\0" * low_open
        most = None if high is None else bytes(memoryview(high)) + b"\0" * (not high_open)

        def is_above(name: bytes) -> bool:
            return least is None or name >= least

        def is_below(name: bytes) -> bool:
            return most is None or name < most

        has_order = not names or self._order[0][0] == self._order[-1][0]
        if not (has_order or (is_above(names[-1]) and is_below(names[0]))):
            return 0, 0
        is_past_start, is_before_end = (is_below, is_above) if reverse else (is_above, is_below)
        if reverse:
            names.reverse()
        if len(names) <= _WALKED_MAX:
            first = next((at for at, name in enumerate(names) if is_past_start(name)), len(names))
        else:
            first = bisect_left(names, True, key=is_past_start)
        stop = next((at for at in range(first, len(names)) if not is_before_end(names[at])), len(names))
        return (len(names) - stop, len(names) - first) if reverse else (first, stop)

    def range(self, first: int, stop: int, reverse: bool = False) -> list[tuple[bytes, float]]:
        """Names and scores of the ranks ``first`` <= rank < ``stop``, the highest first with ``reverse``."""
        self._check_sorted()
        ranked = [(name, score) for score, name in self._order[max(0, first) : max(0, stop)]]
        return ranked[::-1] if reverse else ranked

    def entries(self, first: int, stop: int) -> list[tuple[bytes, bytes]]:
        """Names and values of the ranks ``first`` <= rank < ``stop``."""
        return [(name, self.get(name) or b"") for name, _ in self.range(first, stop)]

    def name_at(self, rank: int) -> bytes:
        """The name of the element with a rank. Raises ``IndexError`` if there is none."""
        ranked = self.entries(rank, rank + 1)
        if not ranked:
            raise IndexError(f"rank {rank} is out of range")
        return ranked[0][0]

    def ranks_of(self, value: bytes, most: int, looked_max: int, reverse: bool = False) -> list[int]:
        """The ranks of up to ``most`` elements of a list that have a value, in the order of the search.

        The search looks at ``looked_max`` elements at most, from the last one on with ``reverse``.
        """
        if self.kind < LIST:
            raise ValueError("operation requires a list or stream")
        ranked = list(enumerate(self.entries(0, len(self))))[:: -1 if reverse else 1][: max(0, looked_max)]
        return [rank for rank, (_, stored) in ranked if stored == value][: max(0, most)]

    def encode_range(self, first: int, stop: int, reverse: bool, scores: bool, protocol: int) -> bytes:
        """The Redis reply of ``range`` in protocol 2 or 3, with or without scores.

        A list gives its values, and takes neither ``reverse`` nor ``scores``.
        """
        ranked = self.range(first, stop, reverse)
        if not 2 <= protocol <= 3:
            raise ValueError(f"unsupported RESP version {protocol}")
        if self.kind != SORTED:
            if reverse or scores:
                raise ValueError("unknown reply format")
            return b"*%d\r\n" % len(ranked) + b"".join(_bulk(value) for _, value in self.entries(first, stop))
        parts = [b"*%d\r\n" % (len(ranked) << (scores and protocol == 2))]
        for name, score in ranked:
            text = score_text(score)
            if scores and protocol == 3:
                parts.append(b"*2\r\n%b,%b\r\n" % (_bulk(name), text))
            else:
                parts += [_bulk(name)] + [_bulk(text)] * scores
        return b"".join(parts)


class Index:
    """The collections that a node has in memory, by key digest. ``update`` applies each write to them."""

    def __init__(self) -> None:
        self._members: dict[bytes, CollectionIndex] = {}

    def __len__(self) -> int:
        return len(self._members)

    def add(self, digest: Buffer, members: CollectionIndex) -> None:
        """Keep a collection up to date from now on. It replaces any other one with this key's digest."""
        self._members[_half(digest)] = members

    def get(self, digest: Buffer) -> CollectionIndex | None:
        return self._members.get(_half(digest))

    def prefetch(self, digests: bytes) -> None:
        """Bring the collections of some packed digests into the CPU cache."""
        # The reference does nothing, because only the speed of later reads depends on this.

    def discard(self, digest: Buffer) -> None:
        self._members.pop(_half(digest), None)

    def update(self, batch: Batch) -> None:
        """Apply the version sets that a batch has written to the collections in memory.

        Cost: a few nanoseconds per operation, and 0.3 us for each that affects a collection in memory.
        """
        offsets = numbers(batch.set_offsets, "q")
        for i in range(batch.count if self._members else 0):
            members = self._members.get(batch.digest(i)[:8])
            if members is not None and offsets[i + 1] > offsets[i]:
                version_set = batch.set(i)
                if (
                    not members.put(batch.digest(i), batch.name(i), version_set)
                    and batch.name(i) == members.key
                ):
                    members.record = version_set


def _checked(digest: Buffer) -> bytes:
    raw = bytes(memoryview(digest))
    if len(raw) < 16:
        raise ValueError(f"digest is too short: expected 16 bytes, got {len(raw)}")
    return raw


def _half(digest: Buffer) -> bytes:
    return _checked(digest)[:8]


def _low(digest: Buffer) -> int:
    return int.from_bytes(_checked(digest)[8:16], "big")
