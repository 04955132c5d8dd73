"""Vector clocks track the happened-before relation, for standalone use and study (Dynamo 4.4).

A clock is an immutable set of pairs (actor, counter), each with the time of its last update. Actors are
``str`` or ``int`` (0 to 2**64 - 1), mixed at will; ints sort before strs, strs by code point. An absent
actor counts as 0. The times are used only by ``truncate``, and not by ``==``, ``hash`` or ``compare``.

The bytes, little-endian, pinned by test vectors::

    0  version, 1        u8
    1  pairs             u32
    5  pairs, by actor:  counter u64 (>= 1) | time_ms u64 (< 2**63) | kind u8 | actor
       kind 0, int:      u64
       kind 1, str:      length u16 | UTF-8

The entries of a version set (``versions``) are such a clock, too. Both kernels merge and compare clocks with
the same code, ``csrc/clocks/clock_walk.pxd``.

The reference keeps one dict from actor to (counter, time).
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from operator import index
from typing import Any, Final, Literal, final

from sadik.arguments import by_key, several
from sadik.errors import CorruptRecord, InvalidRequest
from sadik.kernels.buffers import Buffer

Actor = int | str
Order = Literal["before", "after", "equal", "concurrent"]

PAIRS_MAX: Final = 10
"""The default size for ``truncate``: 10 pairs, as the Dynamo paper suggests."""
_NAME_BYTES_MAX: Final = 65535
_HEADER = struct.Struct("<BI")
_PAIR = struct.Struct("<QQB")


def _checked_actor(actor: Actor) -> Actor:
    if isinstance(actor, str):
        try:
            size = len(actor.encode())
        except UnicodeEncodeError:
            raise InvalidRequest("an actor's name cannot be encoded as UTF-8") from None
        if size > _NAME_BYTES_MAX:
            raise InvalidRequest(f"an actor's name is longer than {_NAME_BYTES_MAX} bytes")
        return str.__str__(actor)
    if not isinstance(actor, int):
        raise TypeError(f"an actor must be an int or a str, not {type(actor).__name__}")
    return _checked(actor, 2**64, "an actor")


def _checked(number: int, stop: int, name: str) -> int:
    number = int(index(number))
    if not 0 <= number < stop:
        raise InvalidRequest(f"{name} must be 0 to {stop - 1}")
    return number


def _rank(actor: Actor) -> tuple[bool, Any]:
    return isinstance(actor, str), actor


@final
class VectorClock(Mapping[Actor, int]):
    """An immutable vector clock.

    ``a <= b`` means that b descends from a, and ``a < b`` that it has also seen more. Neither holds between
    concurrent clocks. ``a | b`` is ``a.merge(b)``. A clock is a read-only mapping from actors, in order, to
    their counters, but never equals a dict. It is hashable, and can be pickled and copied.

    Args:
        counters: Counter of each actor, 1 to 2**64 - 1; 0 leaves the actor out.
        now_ms: Time given to every pair, 0 <= now_ms < 2**63.
    Raises:
        InvalidRequest: A number out of range, a name of more than 65535 bytes or not encodable as UTF-8, or
            no mapping.
        TypeError: An actor that is neither ``int`` nor ``str``.
    """

    def __init__(
        self,
        # A Mapping is invariant in its key type, so all three types are listed.
        counters: Mapping[Actor, int] | Mapping[str, int] | Mapping[int, int] | tuple[()] = (),
        now_ms: int = 0,
    ) -> None:
        if hasattr(self, "_pairs"):
            raise TypeError("VectorClock is immutable")
        _checked(now_ms, 2**63, "a time")
        self._pairs: dict[Actor, tuple[int, int]] = {}
        given: Any = counters
        if given != ():
            self._fill((actor, counter, now_ms) for actor, counter in by_key(given, "counters").items())

    def _fill(self, triples: Iterable[tuple[Actor, int, int]]) -> None:
        for actor, counter, time_ms in triples:
            pair = _checked(counter, 2**64, "a counter"), _checked(time_ms, 2**63, "a time")
            actor = _checked_actor(actor)
            if counter and actor in self._pairs:
                raise InvalidRequest("duplicate actor in vector clock")
            if counter:
                self._pairs[actor] = pair

    @staticmethod
    def from_pairs(pairs: Iterable[tuple[Actor, int, int]]) -> VectorClock:
        """A clock of (actor, counter, time_ms) in any order. Raises as the class and on a repeated actor."""
        clock = VectorClock()
        clock._fill(several(pairs, "pairs"))
        return clock

    @staticmethod
    def decode(data: Buffer) -> VectorClock:
        """The inverse of ``encode``.

        Raises:
            CorruptRecord: ``data`` is not an encoded clock.
        """
        return decode(data)

    def encode(self) -> bytes:
        """The clock's canonical bytes, times included."""
        parts = [_HEADER.pack(1, len(self._pairs))]
        for actor, counter, time_ms in self.pairs():
            parts.append(_PAIR.pack(counter, time_ms, isinstance(actor, str)))
            if isinstance(actor, str):
                name = actor.encode()
                parts.append(struct.pack("<H", len(name)) + name)
            else:
                parts.append(struct.pack("<Q", actor))
        return b"".join(parts)

    def increment(self, actor: Actor, now_ms: int = 0) -> VectorClock:
        """Return a clock with the counter of ``actor`` one higher.

        The pair's time becomes ``now_ms``, unless it was later already.

        Raises:
            InvalidRequest: The counter is 2**64 - 1 already. Otherwise as the class.
        """
        _checked(now_ms, 2**63, "a time")
        counter, time_ms = self._pairs.get(_checked_actor(actor), (0, 0))
        if counter == 2**64 - 1:
            raise InvalidRequest("the actor's counter has reached its maximum")
        changed = {**self._pairs, actor: (counter + 1, max(time_ms, now_ms))}
        return VectorClock.from_pairs((name, *pair) for name, pair in changed.items())

    def merge(self, other: VectorClock) -> VectorClock:
        """Return the least upper bound of two clocks: the greater counter of each actor, with its time.

        Of equal counters, the later time is kept. If one of the two clocks is the result, that object is
        returned. Cost: O(pairs of both); tens of nanoseconds for a few.
        """
        _check_clock(other)
        actors = self._pairs.keys() | other._pairs.keys()
        nothing = (0, 0)
        return VectorClock.from_pairs(
            (actor, *max(self._pairs.get(actor, nothing), other._pairs.get(actor, nothing)))
            for actor in sorted(actors, key=_rank)
        )

    def compare(self, other: VectorClock) -> Order:
        """The relation of this clock to ``other``: "before", "after", "equal" or "concurrent"."""
        if self.descends(other):
            return "equal" if other.descends(self) else "after"
        return "before" if other.descends(self) else "concurrent"

    def descends(self, other: VectorClock) -> bool:
        """Whether this clock has seen all of ``other``. A version with that clock may then be dropped."""
        _check_clock(other)
        return all(self.counter(actor) >= counter for actor, counter in other.items())

    def truncate(self, pairs_max: int = PAIRS_MAX) -> VectorClock:
        """Drop the pairs with the oldest times until ``pairs_max`` >= 1 are left (Dynamo 4.4).

        Of equal times, the first actor is dropped first. Afterwards a descendant may look concurrent, which
        creates a false sibling. The paper accepts this cost.
        """
        if index(pairs_max) < 1:
            raise InvalidRequest("pairs_max must be at least 1")
        oldest_first = sorted(self.pairs(), key=lambda pair: pair[2])
        return VectorClock.from_pairs(oldest_first[-pairs_max:])

    def counter(self, actor: Actor) -> int:
        """The number of events of ``actor`` that this clock has seen; 0 for none."""
        return self._pairs.get(_checked_actor(actor), (0, 0))[0]

    def items(self) -> tuple[tuple[Actor, int], ...]:  # type: ignore[override]
        """The (actor, counter) pairs, sorted by actor."""
        return tuple((actor, counter) for actor, counter, _ in self.pairs())

    def pairs(self) -> tuple[tuple[Actor, int, int], ...]:
        """The (actor, counter, time_ms) triples, sorted by actor."""
        return tuple((actor, *self._pairs[actor]) for actor in sorted(self._pairs, key=_rank))

    def __len__(self) -> int:
        return len(self._pairs)

    def __getitem__(self, actor: Actor) -> int:
        if not isinstance(actor, int | str):
            raise KeyError(actor)
        return self._pairs[actor][0]

    def __reversed__(self) -> Iterator[Actor]:
        return reversed(list(self))

    def __iter__(self) -> Iterator[Actor]:
        return iter([actor for actor, _ in self.items()])

    def __hash__(self) -> int:
        return hash(self.items())

    def __eq__(self, other: object) -> bool:
        return self.items() == other.items() if isinstance(other, VectorClock) else NotImplemented

    def __le__(self, other: VectorClock) -> bool:
        return other.descends(self) if isinstance(other, VectorClock) else NotImplemented

    def __lt__(self, other: VectorClock) -> bool:
        return self.compare(other) == "before" if isinstance(other, VectorClock) else NotImplemented

    def __ge__(self, other: VectorClock) -> bool:
        return self.descends(other) if isinstance(other, VectorClock) else NotImplemented

    def __gt__(self, other: VectorClock) -> bool:
        return self.compare(other) == "after" if isinstance(other, VectorClock) else NotImplemented

    def __or__(self, other: VectorClock) -> VectorClock:
        return self.merge(other) if isinstance(other, VectorClock) else NotImplemented

    def __repr__(self) -> str:
        return f"VectorClock({dict(self.items())!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return decode, (self.encode(),)


def _check_clock(other: object) -> None:
    if not isinstance(other, VectorClock):
        raise TypeError(f"expected a VectorClock, got {type(other).__name__}")


def decode(data: Buffer) -> VectorClock:
    raw = bytes(data)
    triples: list[tuple[Actor, int, int]] = []
    try:
        version, count = _HEADER.unpack_from(raw)
        at = _HEADER.size
        for _ in range(count):
            counter, time_ms, kind = _PAIR.unpack_from(raw, at)
            at += _PAIR.size
            actor: Actor
            if kind == 1:
                (size,) = struct.unpack_from("<H", raw, at)
                at += 2
                name = raw[at : at + size]
                if len(name) < size:
                    raise CorruptRecord("invalid vector clock: truncated data")
                actor = name.decode()
                at += size
            elif kind == 0:
                (actor,) = struct.unpack_from("<Q", raw, at)
                at += 8
            else:
                raise CorruptRecord("invalid vector clock: unknown actor type")
            triples.append((actor, counter, time_ms))
        clock = VectorClock.from_pairs(triples)
    except (struct.error, UnicodeDecodeError, InvalidRequest):
        raise CorruptRecord("invalid vector clock: malformed data") from None
    if version != 1 or at != len(raw) or clock.encode() != raw:
        raise CorruptRecord("invalid vector clock: non-canonical encoding")
    return clock
