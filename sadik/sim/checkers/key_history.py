"""Derives the causal order of one key's writes from the requests and replies of clients.

``Oracle`` builds one ``KeyHistory`` per key, and the checkers ask it which values a read may or must return.

The writes and deletes of a key form a graph. Write b is *above* write a, and a is *below* b, if b replaces
(supersedes) a. That is certain if b passed the context of a reply that returned a, or if b was blind (it had
no context) and its coordinator held a. The relation is transitive.

If the coordinator's state is unknown, a blind write is *perhaps* above all writes that began before it ended.
A value may be absent if a write is perhaps above it. It must be absent if a write is certainly above it.

The writes of a key are indexed in the order of their start times, so a set of writes is a bit mask. A read or
a replica *shows* a write if it has that write's value.

An *update* (APPEND, GETSET, EXPIRE) replaces all values that it has read. Only the newest of them is known:
its *base*. The update is above its base, perhaps above the base's siblings, and never above a write that
replaced the base.

Limits: the vector clocks of nodes are used only to find the values that a blind write's coordinator held. A
context counts as complete even if it had more than the 64 entries that fit.

Source: Harry (Cassandra) for values that identify their writer; Dynamo 4.4 for what a context covers.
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
        below, maybe_replaces: For each write, the mask of the writes that it certainly, or perhaps, replaces.
        done, refused, deletes: Masks of writes. ``deletes`` leaves out refused deletes.
        rewritten: Whether an EXPIRE may have stored a value again under a new dot.
        update_reads: The successful updates with a known base, which count as reads too.
        shown: By operation number, the mask of the writes that a read returned, or that an update read.
        dots: The dots of each write; empty if unknown.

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
        self.writes = sorted((operation for operation in operations if operation.writes), key=start_order)
        self.reads = sorted(
            (operation for operation in operations if not operation.writes and operation.outcome == "done"),
            key=start_order,
        )
        self.bit = {write.number: index for index, write in enumerate(self.writes)}
        self._position_by_value = {
            write.value: index for index, write in enumerate(self.writes) if write.value is not None
        }
        self._skew_ms = skew_ms
        self.done = self.refused = self.deletes = self._retried = 0
        self.rewritten = False
        self._writes_with_ttl: list[int] = []
        self._updates: list[int] = []
        self._expire_writes: list[int] = []
        for index, write in enumerate(self.writes):
            bit = 1 << index
            if write.outcome == "refused":
                self.refused |= bit
                continue
            if write.outcome == "done":
                self.done |= bit
            if write.deletes:
                self.deletes |= bit
            if write.attempts > 1:
                self._retried |= bit
            if write.ttl_ms >= 0:
                self._writes_with_ttl.append(index)
            if write.kind == "expire":
                self.rewritten = True
                self._expire_writes.append(index)
            elif write.kind == "update":
                self._updates.append(index)
        self.update_reads = [
            write
            for write in self.writes
            if write.builds and write.outcome == "done" and write.base is not None
        ]
        self.shown = {read.number: self.mask(read.values) for read in self.reads}
        self.shown |= {update.number: self._base_bit(update) for update in self.update_reads}
        self.dots = [self._dots(write) for write in self.writes]
        certain, perhaps = self._edges(operations)
        self.below = _transitive_closure(certain)
        for index in (*self._updates, *self._expire_writes):
            perhaps[index] = self._possible_siblings(index)
        self.maybe_replaces = self.below
        if any(perhaps):
            self.maybe_replaces = _transitive_closure(
                [sure | possible for sure, possible in zip(certain, perhaps, strict=True)]
            )

    def mask(self, values: Sequence[Seen]) -> int:
        """The mask of the writes whose values a read received. Unknown values are ignored."""
        mask = 0
        for value in values:
            index = self._position_by_value.get(value.value)
            if index is not None:
                mask |= 1 << index
        return mask

    def mask_of(self, stored: StoredSet) -> int:
        """The mask of the writes whose values are live in a stored set."""
        mask = 0
        for value in stored.values:
            if not value.tombstone:
                index = self._position_by_value.get(value.value)
                if index is not None:
                    mask |= 1 << index
        return mask

    def writer(self, value: bytes) -> int | None:
        """The position of the write that wrote a value; None if there is none."""
        return self._position_by_value.get(value)

    def writes_in(self, mask: int) -> list[Operation]:
        return [self.writes[index] for index in bits(mask)]

    def explained(self, shown: int, at_ms: float) -> int:
        """The mask of the writes that a reply at ``at_ms`` accounts for.

        These are the writes in ``shown``, the writes below them, and those that may be deleted or expired.
        """
        accounted = shown | self.gone(at_ms)
        for index in bits(self.deletes):
            if self.writes[index].start_ms <= at_ms:
                accounted |= 1 << index
        if self.rewritten:
            accounted |= self._rewriting_expires(shown, at_ms)
        mask = accounted
        for index in bits(accounted):
            mask |= self.maybe_replaces[index]
        return mask

    def gone(self, at_ms: float) -> int:
        """The mask of the writes that may be expired or flushed at ``at_ms``, given the clock skew."""
        mask = self.flushed(at_ms)
        for index in self._writes_with_ttl:
            write = self.writes[index]
            if write.start_ms + write.ttl_ms - TICK_MS - 2 * self._skew_ms < at_ms:
                mask |= 1 << index
        # An update keeps the expiry of its base.
        for index in self._updates if mask else ():
            write = self.writes[index]
            if write.base is None or self._base_bit(write) & mask:
                mask |= 1 << index
        return mask

    def flushed(self, at_ms: float) -> int:
        """The mask of the writes that a flush may have hidden by ``at_ms``."""
        last_ms = max((last for start, last in self._flushes if start <= at_ms), default=-FOREVER)
        return sum(1 << index for index, write in enumerate(self.writes) if write.start_ms <= last_ms)

    def is_flushed(self, write: Operation) -> bool:
        """Whether a flush may have hidden a write before it was answered."""
        return bool(self.flushed(until(write)) >> self.bit[write.number] & 1)

    def obsolete(self, shown: int) -> int:
        """The mask of the shown writes that another shown write certainly replaces.

        Retried writes and keys with an EXPIRE are left out, because a value may have a second dot there.
        """
        if not shown & (shown - 1) or self.rewritten:
            return 0
        mask = 0
        for index in bits(shown):
            mask |= self.below[index] & ~(1 << index)
        return mask & shown & ~self._retried

    def _dots(self, write: Operation) -> tuple[Dot, ...]:
        """The dots of a write. If none is recorded, this takes the newest dot of the reply's context."""
        if write.dots or write.outcome != "done" or write.blind or not write.context:
            return write.dots
        entries = seen_by(write.context).entries
        return (max(entries.items(), key=lambda entry: entry[1]),) if entries else ()

    def _edges(self, operations: Sequence[Operation]) -> tuple[list[int], list[int]]:
        """Return two lists of masks: the writes that each write replaces certainly, and perhaps."""
        certain = [0] * len(self.writes)
        perhaps = [0] * len(self.writes)
        by_context: dict[bytes, list[Operation]] = {}
        for operation in operations:
            if operation.context and operation.outcome == "done":
                by_context.setdefault(operation.context, []).append(operation)
        for index, operation in enumerate(self.writes):
            if operation.outcome == "refused":
                continue
            if operation.blind:
                certain[index], perhaps[index] = self._blind_edges(index)
            elif operation.context_given:
                source = _context_source(operation, by_context.get(operation.context_given, ()))
                if source is None:
                    perhaps[index] = self._possible_predecessors(index)
                elif source.writes:
                    certain[index] = 1 << self.bit[source.number]
                else:
                    certain[index] = self.shown[source.number]
                    perhaps[index] = self._rewriting_expires(certain[index], source.end_ms)
        return certain, perhaps

    def _base_bit(self, update: Operation) -> int:
        """The bit of the write whose value an update has read; 0 if unknown."""
        index = self._position_by_value.get(update.base or b"")
        return 0 if index is None else 1 << index

    def _rewriting_expires(self, shown: int, at_ms: float) -> int:
        """The mask of the EXPIREs that may have rewritten a shown value, and so dropped its siblings."""
        mask = 0
        for index in self._expire_writes if shown else ():
            expire = self.writes[index]
            if expire.start_ms <= at_ms and (expire.base is None or self._base_bit(expire) & shown):
                mask |= 1 << index
        return mask

    def _possible_siblings(self, index: int) -> int:
        """The mask of the writes that an update may have read as siblings of its base.

        Writes above the base are left out, because they would have replaced it.
        """
        update = self.writes[index]
        before = self._possible_predecessors(index)
        if update.base is None:
            return before
        base = self._base_bit(update)
        if not base:
            # The update found no value. A newer delete, expiry or flush may have hidden older ones.
            hides = self.deletes or self._writes_with_ttl or self._flushes
            return before if hides or update.base else 0
        origins = base | self._rewriting_expires(base, until(update)) & ~(1 << index)
        return sum(1 << other for other in bits(before) if self.below[other] & origins != origins)

    def _blind_edges(self, index: int) -> tuple[int, int]:
        """Return the masks of the writes that a blind write replaces certainly, and perhaps."""
        write = self.writes[index]
        before = self._possible_predecessors(index)
        if write.builds:
            return self._base_bit(write), 0
        if write.covered is None:
            return 0, before
        held = dict(write.covered)
        certain = perhaps = 0
        for other in bits(before):
            dots = self.dots[other]
            if not dots:
                perhaps |= 1 << other
            elif all(held.get(actor, 0) >= timestamp for actor, timestamp in dots):
                certain |= 1 << other
            elif (self.rewritten or len(dots) > self.writes[other].attempts) and any(
                held.get(actor, 0) >= timestamp for actor, timestamp in dots
            ):
                # The value has a second dot, from an EXPIRE or after a disk failure.
                perhaps |= 1 << other
        return certain, perhaps

    def _possible_predecessors(self, index: int) -> int:
        """The mask of the writes that began before the write at ``index`` ended."""
        end = until(self.writes[index])
        mask = 0
        for other, write in enumerate(self.writes):
            if write.start_ms >= end:
                break
            mask |= 1 << other
        return mask & ~self.refused & ~(1 << index)


def start_order(operation: Operation) -> tuple[float, int]:
    return operation.start_ms, operation.number


def _context_source(write: Operation, candidates: Sequence[Operation]) -> Operation | None:
    """The operation whose reply gave a write its context."""
    best: Operation | None = None
    for source in candidates:
        if source.number == write.context_of:
            return source
        if source.end_ms <= write.start_ms and (best is None or source.session == write.session):
            best = source
    return best


def _transitive_closure(direct: list[int]) -> list[int]:
    """Compute the transitive closure by Warshall's algorithm. The graph may have cycles."""
    closure = direct[:]
    for index, reachable in enumerate(closure):
        if not reachable:
            continue
        bit = 1 << index
        for other, mask in enumerate(closure):
            if mask & bit:
                closure[other] = mask | reachable
    return closure
