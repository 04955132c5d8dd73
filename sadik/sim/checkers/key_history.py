"""Derives the order of one key's writes from the requests and replies of clients.

The writes and deletes of each key form a graph. Write b is *above* write a if b replaces a. That is certain
if b passed the context of a reply that showed a, or if b was blind and its coordinator held a. The relation
is transitive.

If the coordinator's state is unknown, a blind write is *perhaps* above all writes that began before it ended.
A value may be absent if a write is perhaps above it. It must be absent if a write is certainly above it.

The writes of a key are numbered by their start, so a set of writes is a bit mask.

An *update* (APPEND, GETSET, EXPIRE) replaces all values that it has read. Only the newest of them is known:
its *base*. The update is above its base, perhaps above the base's siblings, and never above a write that
replaced the base.

Limits: the vector clocks of nodes are used only to find the values that a blind write's coordinator held. A
context counts as complete even if it had more than the 64 entries that fit.

Source: Harry (Cassandra) for values that name their writer; Dynamo 4.4 for what a context covers.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from sadik.client.contexts import seen_by
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.history import (
    Dot,
    Flush,
    Operation,
    Seen,
    StoredSet,
)

FOREVER = float("inf")

TICK_MS: Final = 1
"""Clocks of nodes count whole milliseconds, so a value may expire this much early."""


def bits(mask: int) -> Iterator[int]:
    """Yield the positions of the set bits, in ascending order."""
    while mask:
        low = mask & -mask
        yield low.bit_length() - 1
        mask ^= low


def until(operation: Operation | TypedRequest | Flush | QueueRequest) -> float:
    """The latest time at which an operation can take effect; infinite if its outcome is unknown."""
    return FOREVER if operation.outcome == "unknown" or operation.end_ms < 0 else operation.end_ms


class KeyHistory:
    """The reads and writes of one key, and the order of the writes.

    Attributes:
        writes: All writes, sorted by start. Refused ones take no part in the order.
        bit: The position in ``writes`` for each operation number.
        reads: The successful reads, sorted by start.
        below, maybe_below: For each write, the mask of the writes that it certainly, or perhaps, replaces.
        done, refused, deletes: Masks of writes. ``deletes`` leaves out refused deletes.
        rewritten: Whether an EXPIRE may have stored a value again under a new dot.
        looks: The successful updates with a known base, which count as reads too.

    Args:
        flushes: For each flush, its start and the latest start of a write that it may hide.
    """

    def __init__(
        self,
        key: bytes,
        operations: Sequence[Operation],
        skew_ms: float,
        flushes: Sequence[tuple[float, float]] = (),
    ) -> None:
        self.key = key
        self._flushes = flushes
        self.writes = sorted((one for one in operations if one.writes), key=start_order)
        self.reads = sorted(
            (one for one in operations if not one.writes and one.outcome == "done"), key=start_order
        )
        self.bit = {one.number: place for place, one in enumerate(self.writes)}
        self._position_by_value = {
            one.value: place for place, one in enumerate(self.writes) if one.value is not None
        }
        self._skew_ms = skew_ms
        self.done = self.refused = self.deletes = self._retried = 0
        self.rewritten = False
        self._writes_with_ttl: list[int] = []
        self._updates: list[int] = []
        self._expire_writes: list[int] = []
        for place, one in enumerate(self.writes):
            bit = 1 << place
            if one.outcome == "refused":
                self.refused |= bit
                continue
            if one.outcome == "done":
                self.done |= bit
            if one.deletes:
                self.deletes |= bit
            if one.attempts > 1:
                self._retried |= bit
            if one.ttl_ms >= 0:
                self._writes_with_ttl.append(place)
            if one.kind == "expire":
                self.rewritten = True
                self._expire_writes.append(place)
            elif one.kind == "update":
                self._updates.append(place)
        self.looks = [
            one for one in self.writes if one.builds and one.outcome == "done" and one.base is not None
        ]
        self.shown = {read.number: self.mask(read.values) for read in self.reads}
        self.shown |= {one.number: self._base_bit(one) for one in self.looks}
        self.dots = [self._dots(one) for one in self.writes]
        certain, perhaps = self._edges(operations)
        self.below = _transitive_closure(certain)
        for place in (*self._updates, *self._expire_writes):
            perhaps[place] = self._possible_siblings(place)
        self.maybe_below = self.below
        if any(perhaps):
            self.maybe_below = _transitive_closure(
                [one | other for one, other in zip(certain, perhaps, strict=True)]
            )

    def mask(self, values: Sequence[Seen]) -> int:
        """The mask of the writes whose values a read received. Unknown values are ignored."""
        found = 0
        for one in values:
            place = self._position_by_value.get(one.value)
            if place is not None:
                found |= 1 << place
        return found

    def mask_of(self, stored: StoredSet) -> int:
        """The mask of the writes whose values are live in a stored set."""
        found = 0
        for one in stored.values:
            if not one.tombstone:
                place = self._position_by_value.get(one.value)
                if place is not None:
                    found |= 1 << place
        return found

    def writer(self, value: bytes) -> int | None:
        """The position of the write that wrote a value; None if there is none."""
        return self._position_by_value.get(value)

    def writes_in(self, mask: int) -> list[Operation]:
        return [self.writes[place] for place in bits(mask)]

    def explained(self, shown: int, at_ms: float) -> int:
        """The mask of the writes that a reply at ``at_ms`` accounts for.

        These are the writes in ``shown``, the writes below them, and those that may be deleted or expired.
        """
        good = shown | self.gone(at_ms)
        for place in bits(self.deletes):
            if self.writes[place].start_ms <= at_ms:
                good |= 1 << place
        if self.rewritten:
            good |= self._rewriting_expires(shown, at_ms)
        found = good
        for place in bits(good):
            found |= self.maybe_below[place]
        return found

    def gone(self, at_ms: float) -> int:
        """The mask of the writes that may be expired or flushed at ``at_ms``, given the clock skew."""
        found = self.flushed(at_ms)
        for place in self._writes_with_ttl:
            one = self.writes[place]
            if one.start_ms + one.ttl_ms - TICK_MS - 2 * self._skew_ms < at_ms:
                found |= 1 << place
        # An update keeps the expiry of its base.
        for place in self._updates if found else ():
            one = self.writes[place]
            if one.base is None or self._base_bit(one) & found:
                found |= 1 << place
        return found

    def flushed(self, at_ms: float) -> int:
        """The mask of the writes that a flush may have hidden by ``at_ms``."""
        last_ms = max((last for start, last in self._flushes if start <= at_ms), default=-FOREVER)
        return sum(1 << place for place, one in enumerate(self.writes) if one.start_ms <= last_ms)

    def is_flushed(self, write: Operation) -> bool:
        """Whether a flush may have hidden a write before it was answered."""
        return bool(self.flushed(until(write)) >> self.bit[write.number] & 1)

    def obsolete(self, shown: int) -> int:
        """The mask of the shown writes that another shown write certainly replaces.

        Retried writes and keys with an EXPIRE are left out, because a value may have a second dot there.
        """
        if not shown & (shown - 1) or self.rewritten:
            return 0
        found = 0
        for place in bits(shown):
            found |= self.below[place] & ~(1 << place)
        return found & shown & ~self._retried

    def _dots(self, one: Operation) -> tuple[Dot, ...]:
        """The dots of a write. If none is recorded, this takes the newest dot of the reply's context."""
        if one.dots or one.outcome != "done" or one.blind or not one.context:
            return one.dots
        entries = seen_by(one.context).entries
        return (max(entries.items(), key=lambda entry: entry[1]),) if entries else ()

    def _edges(self, operations: Sequence[Operation]) -> tuple[list[int], list[int]]:
        """Return two lists of masks: the writes that each write replaces certainly, and perhaps."""
        certain = [0] * len(self.writes)
        perhaps = [0] * len(self.writes)
        answers: dict[bytes, list[Operation]] = {}
        for one in operations:
            if one.context and one.outcome == "done":
                answers.setdefault(one.context, []).append(one)
        for place, one in enumerate(self.writes):
            if one.outcome == "refused":
                continue
            if one.blind:
                certain[place], perhaps[place] = self._blind_edges(place)
            elif one.context_given:
                source = _context_source(one, answers.get(one.context_given, ()))
                if source is None:
                    perhaps[place] = self._possible_predecessors(place)
                elif source.writes:
                    certain[place] = 1 << self.bit[source.number]
                else:
                    certain[place] = self.shown[source.number]
                    perhaps[place] = self._rewriting_expires(certain[place], source.end_ms)
        return certain, perhaps

    def _base_bit(self, one: Operation) -> int:
        """The bit of the write whose value an update has read; 0 if unknown."""
        place = self._position_by_value.get(one.base or b"")
        return 0 if place is None else 1 << place

    def _rewriting_expires(self, shown: int, at_ms: float) -> int:
        """The mask of the EXPIREs that may have rewritten a shown value, and so dropped its siblings."""
        found = 0
        for place in self._expire_writes if shown else ():
            one = self.writes[place]
            if one.start_ms <= at_ms and (one.base is None or self._base_bit(one) & shown):
                found |= 1 << place
        return found

    def _possible_siblings(self, place: int) -> int:
        """The mask of the writes that an update may have read as siblings of its base.

        Writes above the base are left out, because they would have replaced it.
        """
        one = self.writes[place]
        before = self._possible_predecessors(place)
        if one.base is None:
            return before
        base = self._base_bit(one)
        if not base:
            # The update found no value. A newer delete, expiry or flush may have hidden older ones.
            hides = self.deletes or self._writes_with_ttl or self._flushes
            return before if hides or one.base else 0
        origins = base | self._rewriting_expires(base, until(one)) & ~(1 << place)
        return sum(1 << other for other in bits(before) if self.below[other] & origins != origins)

    def _blind_edges(self, place: int) -> tuple[int, int]:
        one = self.writes[place]
        before = self._possible_predecessors(place)
        if one.builds:
            return self._base_bit(one), 0
        if one.covered is None:
            return 0, before
        held = dict(one.covered)
        certain = perhaps = 0
        for other in bits(before):
            dots = self.dots[other]
            if not dots:
                perhaps |= 1 << other
            elif all(held.get(actor, 0) >= stamp for actor, stamp in dots):
                certain |= 1 << other
            elif (self.rewritten or len(dots) > self.writes[other].attempts) and any(
                held.get(actor, 0) >= stamp for actor, stamp in dots
            ):
                # The value has a second dot, from an EXPIRE or after a disk failure.
                perhaps |= 1 << other
        return certain, perhaps

    def _possible_predecessors(self, place: int) -> int:
        """The mask of the writes that began before the write at ``place`` ended."""
        end = until(self.writes[place])
        found = 0
        for other, one in enumerate(self.writes):
            if one.start_ms >= end:
                break
            found |= 1 << other
        return found & ~self.refused & ~(1 << place)


def start_order(operation: Operation) -> tuple[float, int]:
    return operation.start_ms, operation.number


def _context_source(write: Operation, answers: Sequence[Operation]) -> Operation | None:
    """The operation whose reply gave a write its context."""
    best: Operation | None = None
    for one in answers:
        if one.number == write.context_of:
            return one
        if one.end_ms <= write.start_ms and (best is None or one.session == write.session):
            best = one
    return best


def _transitive_closure(direct: list[int]) -> list[int]:
    """Compute the transitive closure by Warshall's algorithm. The graph may have cycles."""
    found = direct[:]
    for place, mine in enumerate(found):
        if not mine:
            continue
        bit = 1 << place
        for other, mask in enumerate(found):
            if mask & bit:
                found[other] = mask | mine
    return found
