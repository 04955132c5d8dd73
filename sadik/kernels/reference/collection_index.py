# This file has over 600 lines because it also documents the native kernel.
"""Collections in memory: the elements of one collection, and the collections of a node.

An element is visible while its record has a value above the collection's floor (``typed``). Its *position* is
the first 52 bits of the second half of its digest. Cursors are positions, so they stay valid when the
collection changes. An element of a sorted set also has a *rank*, counted from 0 in the order of scores and
then of names. Lists and streams are ordered by name, and each name has a value.

Memory: some 90 bytes an element, its name and its value; 16 to 64 more in a sorted set, and 4 KiB at least.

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
    low: int
    name: bytes
    value: bytes
    score: float
    newest: int
    oldest: int
    print: int
    expiry: int


class CollectionIndex:
    """One collection.

    Args:
        key: The name of the key (``digest.address_name``).
        kind: SET, HASH, SORTED, LIST or STREAM.
        floor: Stamp at or below which elements are gone.
        add_up: Gives the value of an element that has totals: from its kind, its plain payload or None, and
            the sum of the totals.
        hasher: The hash that has made the digests of the elements, as in ``digest``.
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
        self, key: bytes, kind: int, floor: int, add_up: _AddUp, hasher: Hasher | None = None
    ) -> None:
        if not SET <= kind <= STREAM:
            raise ValueError(f"{kind} is no kind of collection")
        self.key = key
        self.kind = kind
        self.floor = floor
        self._add_up = add_up
        self.hasher = hasher
        self._record: bytes | None = None
        self.is_whole = False
        self.expired_at_ms = 0
        # A higher floor might end the expiry of a field, and spare its increments.
        self._is_floor_fixed = False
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

        This holds for the elements of ``load`` and ``Index.update``, which the engine has. A read of such an
        element raises ``Misrouted`` if the engine has another version by then.

        Args:
            read: Takes the second half of a digest. Gives the name and the version set, or None. If it has
                a method ``expect``, that gets all halves before the read of a range, and may raise.
            long_bytes: An element is long if it would save this many bytes, one at least.
            spare_bytes_max: Long elements stay in memory until ``spare_bytes`` reaches this.
            read_bytes_max: A call that would read more from disk raises ``LimitReached``.
        """
        # The disk is optional, and the reference keeps all bytes in memory.

    @property
    def spare_bytes(self) -> int:
        """The part of ``bytes_used`` that ``free_spare`` would free."""
        return 0

    @property
    def is_outdated(self) -> bool:
        """Whether the disk has failed to give an element. The collection must then be loaded again."""
        return False

    def free_spare(self) -> None:
        """Leave all long elements on disk, from now on."""
        # The reference has no spare bytes.

    def bytes_whole(self) -> int:
        """``bytes_used`` with the bytes that are on disk only."""
        return self.bytes_used()

    def bytes_used(self) -> int:
        return 512 + len(self.key) + sum(80 + len(one.name) + len(one.value) for one in self._all)

    def __len__(self) -> int:
        """Number of elements."""
        return len(self._all)

    def _find(self, name: Buffer) -> _Element | None:
        text = bytes(memoryview(name))
        low = int.from_bytes(digest_by(self.hasher, self.key + bytes([self.kind]) + text)[:8], "big")
        found = self._all[self._slots[low]] if low in self._slots else None
        return found if found is not None and found.name == text else None

    # Fields that expire. A hash shows such a field until ``expire`` removes it.

    def _expired(self, now_ms: int) -> list[_Element]:
        found = [one for one in self._all if 0 <= one.expiry <= now_ms]
        return sorted(found, key=lambda one: (one.expiry, one.name))

    def next_expiry(self) -> int:
        """The earliest expiry of a field; -1 for none."""
        return min((one.expiry for one in self._all if one.expiry >= 0), default=-1)

    def expiry(self, name: Buffer) -> int:
        """The expiry of a field; -1 if it has none, or is missing."""
        return -1 if (one := self._find(name)) is None else one.expiry

    def count_expired(self, now_ms: int) -> int:
        """The number of fields that ``expire`` would remove."""
        return len(self._expired(now_ms))

    def expired(self, now_ms: int, most: int) -> list[tuple[bytes, bytes]]:
        """The earliest expired fields, each as the second half of its digest and its name."""
        return [(one.low.to_bytes(8, "big"), one.name) for one in self._expired(now_ms)[: max(0, most)]]

    def expire(self, now_ms: int) -> None:
        """Remove the fields that have expired. The other fields cost nothing."""
        for one in self._expired(now_ms):
            self.expired_at_ms = one.expiry
            self._drop(one.low)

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
        if len(values) > 1 and any(one.expires_at_ms >= 0 or one.kind == HEAD for one in values):
            self._is_floor_fixed = True
        view = look(stored, self.floor, self.expired_at_ms, True)
        if view.value is None and view.total is None:
            self._drop(low)
            return
        payload = None if view.value is None else view.value.payload
        stamps = [] if view.value is None else [written_at(view.value)]
        state = low
        for value in values:
            # Tombstones are left out, because replicas forget them at different times.
            if value.flags != TOMBSTONE:
                state = _mixed(state, value[:2])
                since = int.from_bytes(value.payload[:8], "little") if value.kind == TOTAL else 0
                stamps += [since] * (since > view.bottom)
        if view.total is not None:
            payload = self._add_up(self.kind, payload, view.total)
        assert payload is not None
        score = 0.0
        if self.kind == SORTED:
            score = struct.unpack("<d", payload)[0] if len(payload) == 8 else 0.0
            # A score that is not a number cannot be ranked.
            payload, score = b"", 0.0 if math.isnan(score) else score
        expiry = min(view.expires_at_ms, 2**48) if self.kind == HASH else -1
        made = _Element(low, name, payload, score, max(stamps), min(stamps), state, expiry)
        if low in self._slots:
            old = self._all[self._slots[low]]
            if self.kind >= SORTED:
                del self._order[self._place(old)]
            self._all[self._slots[low]] = made
        else:
            self._slots[low] = len(self._all)
            self._all.append(made)
        if self.kind >= SORTED:
            insort(self._order, (score, name))

    def _place(self, one: _Element) -> int:
        return bisect_left(self._order, (one.score, one.name))

    def _drop(self, low: int) -> None:
        """Remove an element, if it is there; the last one of all takes its slot."""
        slot = self._slots.pop(low, None)
        if slot is None:
            return
        gone, last = self._all[slot], self._all.pop()
        if last is not gone:
            self._all[slot] = last
            self._slots[last.low] = slot
        if self.kind >= SORTED:
            del self._order[self._place(gone)]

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
        places, name, value = bytes(digests), bytes(names), bytes(values)
        sizes, lengths = numbers(name_lengths, "I"), numbers(value_lengths, "I")
        if len(places) < 16 * count or min(len(sizes), len(lengths)) < count:
            raise ValueError("a column has fewer bytes than are needed")
        for i in range(count):
            if sizes[i] > len(name) or lengths[i] > len(value):
                raise ValueError("names or values are shorter than their lengths say")
            self.put(places[16 * i : 16 * i + 16], name[: sizes[i]], value[: lengths[i]])
            name, value = name[sizes[i] :], value[lengths[i] :]

    def mark(self) -> int:
        """The current position in the history of changes, for ``since``. The last 128 changes are kept."""
        if self._notes is None:
            self._notes = {}
        return self._changes

    def since(self, mark: int) -> list[bytes] | None:
        """Second halves of the digests of all elements that were written since a mark; None: not known."""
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

    def raise_floor(self, floor: int) -> bool:
        """Remove the elements at or below a floor.

        Returns False and changes nothing if the records must be read again for that.
        """
        if self._is_floor_fixed and floor > self.floor:
            return False
        if any(one.oldest <= floor < one.newest for one in self._all):
            return False
        self.floor = max(self.floor, floor)
        left = [one for one in self._all if one.newest > floor]
        if len(left) * 2 < len(self._all):
            self._all = left
            self._slots = {one.low: slot for slot, one in enumerate(left)}
            self._order = sorted((one.score, one.name) for one in left) if self.kind >= SORTED else []
        for one in reversed(list(self._all)):
            if one.newest <= floor:
                self._drop(one.low)
        return True

    def clearance(self, first: int, stop: int, latest: int) -> tuple[int, int]:
        """Find a floor that hides only elements of the ranks ``first`` <= rank < ``stop``.

        Returns the floor and the number of elements that it hides. The floor is as low as these elements
        allow, and not above ``latest``. It must not fall between the oldest and the newest stamp of one
        element, so it may hide none.

        Cost: a few nanoseconds for each element of the sorted set.
        """
        self._check_sorted()
        inside = {name for _, name in self._order[max(0, first) : max(0, stop)]}
        chosen = [one for one in self._all if one.name in inside]
        floor = min([latest, *(one.oldest - 1 for one in self._all if one.name not in inside)])
        # A floor between an element's oldest and newest stamp would hide only a part of it.
        for _ in range(_PASSES_MAX):
            parted = [one.oldest for one in chosen if one.oldest <= floor < one.newest]
            if not parted:
                break
            floor = min(parted) - 1
        else:
            return self.floor, 0
        gone = [one.newest for one in chosen if one.newest <= floor]
        return max([self.floor, *gone]), len(gone)

    def above(self, floor: int, in_memory: bool = False) -> CollectionIndex:
        """A copy with the elements whose newest part is above a floor. Cost: 0.3 us for each of them."""
        made = CollectionIndex(self.key, self.kind, max(self.floor, floor), self._add_up, self.hasher)
        made.is_whole, made.expired_at_ms = self.is_whole, self.expired_at_ms
        made._is_floor_fixed = self._is_floor_fixed
        made._all = [replace(one) for one in self._all if one.newest > floor]
        made._slots = {one.low: slot for slot, one in enumerate(made._all)}
        if self.kind >= SORTED:
            made._order = sorted((one.score, one.name) for one in made._all)
        return made

    def fingerprints(self, bits: int) -> bytearray:
        """``fingerprint`` of each of ``2**bits`` (0 to 16) parts by position: uint64 each."""
        if not 0 <= bits <= _PARTS_MAX:
            raise ValueError(f"bits must be 0 to {_PARTS_MAX}, not {bits}")
        parts = [0] * (1 << bits)
        for one in self._all:
            parts[one.low >> (64 - bits)] ^= one.print
        return bytearray(struct.pack(f"={1 << bits}Q", *parts))

    def prints(self, bits: int, part: int) -> list[tuple[bytes, int]]:
        """(digest's second half, fingerprint) of the elements in one part."""
        if not 0 <= bits <= _PARTS_MAX or not 0 <= part < 1 << bits:
            raise ValueError(f"there is no part {part} of 2**{bits}")
        found = sorted((one.low, one.print) for one in self._all if one.low >> (64 - bits) == part)
        return [(low.to_bytes(8, "big"), one) for low, one in found]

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

    def _value(self, one: _Element) -> bytes:
        return score_text(one.score) if self.kind == SORTED else one.value

    def __contains__(self, name: Buffer) -> bool:
        return self._find(name) is not None

    def get(self, name: Buffer) -> bytes | None:
        """The value of an element, or None if it is missing.

        An element of a set has the value ``b""``, and one of a sorted set has its score as text.
        """
        one = self._find(name)
        return None if one is None else self._value(one)

    def names(self) -> list[bytes]:
        return [one.name for one in self._listed()]

    def values(self) -> list[bytes]:
        return [self._value(one) for one in self._listed()]

    def items(self) -> list[tuple[bytes, bytes]]:
        """Names with their values, as ``get`` gives them."""
        return [(one.name, self._value(one)) for one in self._listed()]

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
        rest = sorted((one for one in self._all if one.low >> shift >= cursor), key=lambda one: one.low)
        while count < len(rest) and rest[count].low >> shift == rest[count - 1].low >> shift:
            count += 1
        following = rest[count].low >> shift if count < len(rest) else 0
        return following, [(one.name, self._value(one)) for one in rest[:count]]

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

        Over ``SMALL_MAX`` elements are in the order of their digests, so all nodes give the same reply.
        """
        if self.kind >= SORTED or not NAMES <= part <= BOTH or not 2 <= protocol <= 3:
            raise ValueError("there is no such reply")
        marker, count = b"*", len(self._all)
        if protocol == 3 and part == BOTH:
            marker = b"%"
        elif protocol == 3 and self.kind == SET:
            marker = b"~"
        elif part == BOTH:
            count *= 2
        parts = [b"%b%d\r\n" % (marker, count)]
        for one in self._listed() if len(self) <= SMALL_MAX else sorted(self._all, key=lambda one: one.low):
            parts += [_bulk(one.name)] * bool(part & NAMES) + [_bulk(one.value)] * bool(part & VALUES)
        return b"".join(parts)

    # Ordered collections. Ranks ascend: the last of n elements has rank n - 1.

    def _check_sorted(self) -> None:
        if self.kind < SORTED:
            raise ValueError("this collection has no order")

    def score(self, name: Buffer) -> float | None:
        self._check_sorted()
        one = self._find(name)
        return None if one is None else one.score

    def rank(self, name: Buffer) -> int | None:
        self._check_sorted()
        one = self._find(name)
        return None if one is None else self._place(one)

    def by_score(
        self, low: float, high: float, low_open: bool = False, high_open: bool = False
    ) -> tuple[int, int]:
        """The range of ranks (first, stop) with scores from ``low`` to ``high``. An open end is excluded."""
        self._check_sorted()
        if math.isnan(low) or math.isnan(high):
            raise ValueError("a bound must be a number")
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

        Where scores differ, names have no order, and the result is that of Redis: from the first name within
        one bound up to the next one beyond the other bound; with ``reverse`` from the highest rank down. In
        more than 128 members the start is found by bisection.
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
        near, far = (is_below, is_above) if reverse else (is_above, is_below)
        if reverse:
            names.reverse()
        if len(names) <= _WALKED_MAX:
            first = next((at for at, name in enumerate(names) if near(name)), len(names))
        else:
            first = bisect_left(names, True, key=near)
        stop = next((at for at in range(first, len(names)) if not far(names[at])), len(names))
        return (len(names) - stop, len(names) - first) if reverse else (first, stop)

    def range(self, first: int, stop: int, reverse: bool = False) -> list[tuple[bytes, float]]:
        """Names and scores of the ranks ``first`` <= rank < ``stop``, the highest first with ``reverse``."""
        self._check_sorted()
        found = [(name, score) for score, name in self._order[max(0, first) : max(0, stop)]]
        return found[::-1] if reverse else found

    def entries(self, first: int, stop: int) -> list[tuple[bytes, bytes]]:
        """Names and values of the ranks ``first`` <= rank < ``stop``."""
        return [(name, self.get(name) or b"") for name, _ in self.range(first, stop)]

    def name_at(self, rank: int) -> bytes:
        """The name of the element with a rank. Raises ``IndexError`` if there is none."""
        found = self.entries(rank, rank + 1)
        if not found:
            raise IndexError(f"there is no rank {rank}")
        return found[0][0]

    def ranks_of(self, value: bytes, most: int, looked_max: int, reverse: bool = False) -> list[int]:
        """The ranks of up to ``most`` elements of a list that have a value, in the order of the search.

        The search looks at ``looked_max`` elements at most, from the last one on with ``reverse``.
        """
        if self.kind < LIST:
            raise ValueError("this collection has no values in order")
        ranked = list(enumerate(self.entries(0, len(self))))[:: -1 if reverse else 1][: max(0, looked_max)]
        return [rank for rank, (_, one) in ranked if one == value][: max(0, most)]

    def encode_range(self, first: int, stop: int, reverse: bool, scores: bool, protocol: int) -> bytes:
        """The Redis reply of ``range`` in protocol 2 or 3, with or without scores.

        A list gives its values, and takes neither ``reverse`` nor ``scores``.
        """
        found = self.range(first, stop, reverse)
        if not 2 <= protocol <= 3:
            raise ValueError(f"there is no protocol {protocol}")
        if self.kind != SORTED:
            if reverse or scores:
                raise ValueError("there is no such reply")
            return b"*%d\r\n" % len(found) + b"".join(_bulk(value) for _, value in self.entries(first, stop))
        parts = [b"*%d\r\n" % (len(found) << (scores and protocol == 2))]
        for name, score in found:
            text = score_text(score)
            if scores and protocol == 3:
                parts.append(b"*2\r\n%b,%b\r\n" % (_bulk(name), text))
            else:
                parts += [_bulk(name)] + [_bulk(text)] * scores
        return b"".join(parts)


class Index:
    """The collections that a node has in memory, by their keys. They are kept up to date by its writes."""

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

        Cost: a few nanoseconds per operation, and 0.3 us for each in a collection that is here.
        """
        offsets = numbers(batch.set_offsets, "q")
        for i in range(batch.count if self._members else 0):
            members = self._members.get(batch.digest(i)[:8])
            if members is not None and offsets[i + 1] > offsets[i]:
                made = batch.set(i)
                if not members.put(batch.digest(i), batch.name(i), made) and batch.name(i) == members.key:
                    members.record = made


def _checked(digest: Buffer) -> bytes:
    raw = bytes(memoryview(digest))
    if len(raw) < 16:
        raise ValueError(f"digest has {len(raw)} bytes, 16 are needed")
    return raw


def _half(digest: Buffer) -> bytes:
    return _checked(digest)[:8]


def _low(digest: Buffer) -> int:
    return int.from_bytes(_checked(digest)[8:16], "big")
