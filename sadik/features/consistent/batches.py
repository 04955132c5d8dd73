"""Fast-path operations in exact buckets.

The routing kernel sends each operation to the owner of its partition, like any forwarded operation. The
operations that no other node gets come here as one share. Those of an open term run as a batch of their own,
and their answers wait for the term's majority. All others are repeated, or refused.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from functools import partial
from itertools import pairwise, repeat
from typing import Final

from sadik.errors import Misrouted, QuorumMissed, SadikError, StorageError, Unavailable
from sadik.features.consistent import expiry, voting
from sadik.features.consistent.bucket import ExactBucket
from sadik.features.consistent.hard_state import STAMP_LIMIT
from sadik.features.consistent.places import PartitionRoute
from sadik.features.consistent.service import ExactService
from sadik.features.consistent.term import OWNER_CHANGED, Term, outcome_of
from sadik.features.consistent.voting import INCOMPLETE, SOUND
from sadik.kernels import batch as columns
from sadik.kernels import packets, quorum, replica, resp, versions
from sadik.members.view import View
from sadik.node.coordinator import refusals
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.refusals import encode_failures
from sadik.node.data.batch_store import BatchSpan
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.load import REWRITE_BYTES
from sadik.node.quorums.options import ANY_ORDER
from sadik.storage.engine import ReadBatch

Answer = Callable[[Flight, bytes, bytes], None]
"""Gets a batch, some of its operations, and their encoded answers."""

_READS: Final = bytes(kind for kind in range(256) if not kind & columns.WRITES)
_TIMES_LEFT: Final = frozenset(1 << 8 | resp.FAST_PATH.index(name) for name in ("ttl", "pttl"))
"""TTL and PTTL in the column ``commands``."""


def _shortage(bucket: ExactBucket, partition: int) -> QuorumMissed | None:
    """The refusal of a request if this node reaches too few replicas to expect an owner."""
    cursor = bucket.hard_state.cursors[partition]
    is_voter = (
        bucket.me in voting.nodes_of(cursor.voters) and bucket.hard_state.conditions[partition] > INCOMPLETE
    )
    sets = (
        [[voter.node for voter in one] for one in cursor.voters] if is_voter else [bucket.wanted[partition]]
    )
    for nodes in sets:
        # An only replica that stops has no successor, so its requests must not wait for one.
        is_last = bucket.has_resigned and len(sets) == 1 and list(nodes) == [bucket.me]
        down = [node for node in nodes if is_last or not bucket.is_up(node)]
        needed = len(nodes) // 2 + 1
        if len(nodes) - len(down) < needed:
            return QuorumMissed(
                f"{len(nodes) - len(down)} of {needed} replicas of the exact partition can be reached; "
                "nothing was done",
                required=needed,
                reasons=tuple((str(node), "down") for node in down),
            )
    return None


def no_owner(bucket: ExactBucket, partition: int) -> Unavailable:
    """The refusal of a request that no owner can take now."""
    if (shortage := _shortage(bucket, partition)) is not None:
        return shortage
    text = f"partition {partition} of the exact bucket has no owner now"
    # A partition without a sound copy waits for all members, also for those without data.
    if bucket.hard_state.conditions[partition] != SOUND and (
        down := [node for node in sorted(bucket.members()) if not bucket.is_up(node)]
    ):
        text += f", and {', '.join(down)} cannot be reached"
    return Misrouted(f"{text}; nothing was done")


def leave_to_handlers(flight: Flight, span: BatchSpan) -> None:
    """Take those commands of clients out of a batch that only a handler gets right in an exact bucket.

    A batch keeps no order between keys, so it takes no pipeline with a write (``commands/ordering.py``). And
    it would count a time to live by the clock of the client's node. A put needs the leader's timestamps.
    """
    batch = flight.batch
    # The first operation of a command has the number of its operations, and its row in the lowest byte.
    commands = memoryview(batch.commands).cast("i")
    if batch.writes and flight.options is not ANY_ORDER:
        for first, stop in pairwise([0, *flight.stops]):
            writes = (
                batch.kinds[first:stop].translate(None, _READS) if span.first <= first < span.stop else b""
            )
            if writes and (0 < commands[first] >> 8 < stop - first or columns.CONTEXT_PUT in writes):
                batch.places[first:stop] = bytes((columns.END,)) * (stop - first)
                batch.status[first:stop] = bytes((columns.AGAIN,)) * (stop - first)
    if columns.LOOK in batch.kinds:
        for i in [i for i in range(span.first, span.stop) if commands[i] in _TIMES_LEFT]:
            refusals.end(batch, i, None)


class ExactBatches:
    """Routes and runs the operations of exact buckets."""

    def __init__(
        self,
        exact: ExactService,
        store: Store,
        instruments: CoordinatorInstruments,
        answer: Answer,
        value_bytes_max: int,
    ) -> None:
        self._exact = exact
        self._store = store
        self._instruments = instruments
        self._answer = answer
        self._value_bytes_max = min(value_bytes_max, REWRITE_BYTES)
        self._tables: dict[tuple[bytes, bool], tuple[list[PartitionRoute], View, quorum.Table]] = {}

    def table(self, name: bytes, view: View, *, is_passed: bool) -> quorum.Table:
        """The owner of each partition. The number after the view's last node stands for ``run``."""
        places = self._exact.buckets[name].places(is_passed=is_passed)
        known = self._tables.get((name, is_passed))
        if known is None or known[0] is not places or known[1] is not view:
            here = len(view.nodes)
            numbers: dict[PartitionRoute, int] = {node: number for number, node in enumerate(view.nodes)}
            owners = array("H", map(numbers.get, places, repeat(here)))
            table = quorum.Table(1, -1, here + 1, view.partition_bits, owners, owners, owners)
            known = self._tables[name, is_passed] = places, view, table
        return known[2]

    def run(self, flight: Flight, index: bytes, view: View) -> None:
        """Answer some operations of a batch, now or later."""
        batch, chosen = flight.batch, memoryview(index).cast("i").tolist()
        partitions = view.partitions_of(batch.count, batch.digests).tolist()
        shares: dict[Term, array[int]] = {}
        for span in batch.spans:
            if (bucket := self._exact.buckets.get(span.bucket.name)) is None:
                continue
            places = bucket.places()
            own = chosen if len(batch.spans) == 1 else [i for i in chosen if span.first <= i < span.stop]
            terms = [places[partitions[i]] for i in own]
            refused = array("i")
            for term in dict.fromkeys(terms):
                share = [i for i, one in zip(own, terms, strict=True) if one == term]
                if isinstance(term, Term):
                    shares.setdefault(term, array("i")).extend(share)
                else:
                    refused.extend(share)
            if refused:
                self._refuse(flight, refused.tobytes(), [no_owner(bucket, partitions[i]) for i in refused])
        for term, numbers in shares.items():
            self._run_here(term, flight, numbers.tobytes())

    def _refuse(self, flight: Flight, index: bytes, errors: list[Unavailable]) -> None:
        part = flight.batch.pick(index)
        part.link()
        for i, error in enumerate(errors):
            refusals.end(part, i, error)
            self._instruments.refused.value += not isinstance(error, Misrouted)
        # Other clients must not wait for an election.
        flight.is_far = True
        flight.open += 1
        self._end(flight, index, part)

    def _run_here(self, term: Term, flight: Flight, index: bytes) -> None:
        part = flight.batch.pick(index)
        part.link()
        flight.open += 1
        try:
            self._apply(term, part)
        except SadikError as error:
            refusals.refuse(part, error)
            self._end(flight, index, part)
            return
        if min(part.status[: part.count]) <= columns.NOTHING:
            term.confirm(
                partial(self._on_confirmed, flight, index, part),
                flight.deadline_ns,
                lambda: [term.hard_state.partition_of(part.digest(i)) for i in range(part.count)],
            )
        else:
            # All operations are left to handlers, or have failed. So there is no answer to confirm.
            self._end(flight, index, part)
        term.flush()

    def _apply(self, term: Term, part: columns.Batch) -> None:
        """Run operations on this node's records. Raises a ``SadikError`` if nothing is done."""
        store = self._store
        if not term.is_open:
            raise Misrouted(OWNER_CHANGED)
        store.lay_out(part)
        now_ms = store.clock.wall_ms()
        stored = store.read(part)
        if expired := _expired(term, part, stored, now_ms):
            expiry.delete(term, expired)
            stored = store.read(part)
        if stored.taken < part.count:
            refusals.leave(part, stored.taken)
        stamp = term.stamp_above(0)
        gets = partial(store.run_context, None, part, now_ms)
        stamp = replica.apply(
            part, stored, term.actor, stamp, STAMP_LIMIT, now_ms, self._value_bytes_max, run_context=gets
        )
        if stamp:
            try:
                if store.memory.is_full or term in store.memory.full_terms:
                    store.memory.refuse_growth(part)
                term.write(part, expiry.packet_of(part), stamp=stamp)
            except StorageError as error:
                refusals.fail_writes(part, error)

    def _on_confirmed(
        self, flight: Flight, index: bytes, part: columns.Batch, error: Unavailable | None
    ) -> None:
        took_ns = self._store.clock.monotonic_ns() - flight.started_ns
        self._instruments.count_confirmed(error is None, took_ns, part.count - part.writes, part.writes)
        if error is not None:
            unknown, unread = outcome_of(error, wrote=True), outcome_of(error, wrote=False)
            for i in range(part.count):
                if part.status[i] <= columns.NOTHING:
                    refusals.end(part, i, unknown if part.set(i) else unread)
        self._end(flight, index, part)

    def _end(self, flight: Flight, index: bytes, part: columns.Batch) -> None:
        failures = encode_failures(part.errors, 0, part.count)
        self._answer(flight, index, packets.encode_answers(part, 0, part.count, failures))


def _expired(term: Term, part: columns.Batch, stored: ReadBatch, now_ms: int) -> list[Item]:
    """The keys and fields of a batch that have expired, and have no delete yet."""
    found: dict[bytes, Item] = {}
    data, offsets = bytes(stored.data), memoryview(stored.offsets).cast("q").tolist()
    next_expiry = versions.next_expiry
    for i, (start, stop) in enumerate(pairwise(offsets[: stored.taken + 1])):
        one = data[start:stop]
        if 0 <= next_expiry(one, -1) <= now_ms:
            name = part.name(i)
            if expiry.has_expired(term, name, one, now_ms):
                found[name] = part.digest(i), name, one
    return list(found.values())
