"""Fast-path operations in strongly consistent buckets. ``core_hooks.py`` calls this module.

The routing kernel forwards each operation to the leader of its partition, like any forwarded operation. The
operations that it forwards to no other node arrive at ``StrongBatches.run``. There, the operations of each
open term (``term.py``) run as a sub-batch, and their results are held until a majority of the term has
confirmed them. All other operations are retried or rejected.

A batch stores its operations in columns (``kernels/reference/batch.py``). An ``index`` is a packed int32
array of operation numbers. A status up to ``columns.NOTHING`` is a result, and any higher one is an error or
leaves the operation to its command handler.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from functools import partial
from itertools import pairwise, repeat
from typing import Final

from sadik.errors import Misrouted, SadikError, StorageError, Unavailable
from sadik.features.consistent import expiry
from sadik.features.consistent.hard_state import TIMESTAMP_LIMIT
from sadik.features.consistent.partition_routes import PartitionRoute
from sadik.features.consistent.request_errors import LEADER_CHANGED, no_leader, with_outcome
from sadik.features.consistent.service import StrongService
from sadik.features.consistent.term import Term
from sadik.kernels import batch as columns
from sadik.kernels import packets, quorum, replica, resp, versions
from sadik.members.view import View
from sadik.node.coordinator import refusals
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.refusals import encode_failures
from sadik.node.data.batch_store import BatchSpan
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.load import REWRITE_BYTES
from sadik.node.quorums.options import ANY_ORDER
from sadik.storage.engine import ReadBatch

Answer = Callable[[PendingBatch, bytes, bytes], None]
"""A callback that takes a pending batch, the indexes of some operations, and their encoded results."""

_READS: Final = bytes(kind for kind in range(256) if not kind & columns.WRITES)
_TTL_COMMANDS: Final = frozenset(1 << 8 | resp.FAST_PATH.index(name) for name in ("ttl", "pttl"))
"""The values that stand for TTL and PTTL in a batch's ``commands`` column."""


def leave_to_handlers(pending: PendingBatch, span: BatchSpan) -> None:
    """Remove client commands from the fast path if only their handlers run them correctly.

    A batch does not preserve the order between keys, so it must not run a pipeline that contains a write
    (``commands/execution/ordering.py``). It would compute TTL and PTTL from the clock of the client's node
    instead of the leader's. A put with a context needs the leader's timestamps.
    """
    batch = pending.batch
    # A command's first operation holds the command's operation count, and its row in the lowest byte.
    commands = memoryview(batch.commands).cast("i")
    if batch.writes and pending.options is not ANY_ORDER:
        for first, stop in pairwise([0, *pending.stops]):
            writes = (
                batch.kinds[first:stop].translate(None, _READS) if span.first <= first < span.stop else b""
            )
            # Hand over a client's whole run if it has several commands, or a put with a context.
            if writes and (0 < commands[first] >> 8 < stop - first or columns.CONTEXT_PUT in writes):
                batch.routing[first:stop] = bytes((columns.END,)) * (stop - first)
                batch.status[first:stop] = bytes((columns.AGAIN,)) * (stop - first)
    if columns.LOOK in batch.kinds:
        for i in [i for i in range(span.first, span.stop) if commands[i] in _TTL_COMMANDS]:
            refusals.leave(batch, i)


class StrongBatches:
    """Routes and runs the fast-path operations of strongly consistent buckets."""

    def __init__(
        self,
        strong: StrongService,
        store: Store,
        instruments: CoordinatorInstruments,
        answer: Answer,
        value_bytes_max: int,
    ) -> None:
        self._strong = strong
        self._store = store
        self._instruments = instruments
        self._answer = answer
        # An APPEND with a larger result goes to its handler, which reports it to ``sadik doctor``.
        self._value_bytes_max = min(value_bytes_max, REWRITE_BYTES)
        self._tables: dict[tuple[bytes, bool], tuple[list[PartitionRoute], View, quorum.Table]] = {}

    def table(self, name: bytes, view: View, *, is_forwarded: bool) -> quorum.Table:
        """Return the routing table that maps each partition to the node number of its leader.

        The number after the view's last node means that ``run`` handles the operation on this node.
        ``is_forwarded`` is true if another node forwarded the operations.
        """
        routes = self._strong.buckets[name].routes(is_forwarded=is_forwarded)
        cached = self._tables.get((name, is_forwarded))
        if cached is None or cached[0] is not routes or cached[1] is not view:
            here = len(view.nodes)
            numbers: dict[PartitionRoute, int] = {node: number for number, node in enumerate(view.nodes)}
            leaders = array("H", map(numbers.get, routes, repeat(here)))
            # The table has one replica per partition. This node gets the number -1, so the kernel forwards
            # every operation, and never applies one as in an eventually consistent bucket.
            table = quorum.Table(1, -1, here + 1, view.partition_bits, leaders, leaders, leaders)
            cached = self._tables[name, is_forwarded] = routes, view, table
        return cached[2]

    def run(self, pending: PendingBatch, index: bytes, view: View) -> None:
        """Run or reject the batch's operations listed in ``index``. Their results may come later."""
        batch, chosen = pending.batch, memoryview(index).cast("i").tolist()
        partitions = view.partitions_of(batch.count, batch.digests).tolist()
        shares: dict[Term, array[int]] = {}
        for span in batch.spans:
            if (bucket := self._strong.buckets.get(span.bucket.name)) is None:
                continue
            routes = bucket.routes()
            own = chosen if len(batch.spans) == 1 else [i for i in chosen if span.first <= i < span.stop]
            terms = [routes[partitions[i]] for i in own]
            refused = array("i")
            for term in dict.fromkeys(terms):
                share = [i for i, route in zip(own, terms, strict=True) if route == term]
                if isinstance(term, Term):
                    shares.setdefault(term, array("i")).extend(share)
                else:
                    refused.extend(share)
            if refused:
                self._refuse(pending, refused.tobytes(), [no_leader(bucket, partitions[i]) for i in refused])
        for term, numbers in shares.items():
            self._run_here(term, pending, numbers.tobytes())

    def _refuse(self, pending: PendingBatch, index: bytes, errors: list[Unavailable]) -> None:
        """Fail each operation of ``index`` with its error, because its partition has no open term here."""
        sub_batch = pending.batch.pick(index)
        sub_batch.link()
        for i, error in enumerate(errors):
            refusals.end(sub_batch, i, error)
            self._instruments.refused.value += not isinstance(error, Misrouted)
        # The batcher does not wait for a batch with this flag before it starts the next. Without it, other
        # clients would wait for the election while these operations are retried.
        pending.is_cross_site = True
        pending.outstanding += 1
        self._finish(pending, index, sub_batch)

    def _run_here(self, term: Term, pending: PendingBatch, index: bytes) -> None:
        """Run operations as the leader, and hold their results until a majority has confirmed them."""
        sub_batch = pending.batch.pick(index)
        # ``link`` chains the operations on each record, and allocates the result columns.
        sub_batch.link()
        # This keeps the batch alive until ``_finish`` has answered, like a request to another node.
        pending.outstanding += 1
        try:
            self._apply(term, sub_batch)
        except SadikError as error:
            refusals.refuse(sub_batch, error)
            self._finish(pending, index, sub_batch)
            return
        if min(sub_batch.status[: sub_batch.count]) <= columns.NOTHING:
            term.confirm(
                partial(self._on_confirmed, pending, index, sub_batch),
                pending.deadline_ns,
                lambda: [term.hard_state.partition_of(sub_batch.digest(i)) for i in range(sub_batch.count)],
            )
        else:
            # Every operation has failed or was left to its handler, so there is no result to confirm.
            self._finish(pending, index, sub_batch)
        term.flush()

    def _apply(self, term: Term, sub_batch: columns.Batch) -> None:
        """Run operations on the leader's records. A ``SadikError`` means that none was applied."""
        store = self._store
        if not term.is_open:
            raise Misrouted(LEADER_CHANGED)
        # This fills in the storage space of each operation.
        store.lay_out(sub_batch)
        now_ms = store.clock.wall_ms()
        stored = store.read(sub_batch)
        if expired := _expired(term, sub_batch, stored, now_ms):
            expiry.delete(term, expired)
            stored = store.read(sub_batch)
        # A read has a size limit, and ``taken`` is the number of operations that it has covered.
        if stored.taken < sub_batch.count:
            refusals.leave_to_slow_path(sub_batch, stored.taken)
        timestamp = term.timestamp_above(0)
        # The kernel calls this for gets with a context. ``leave_to_handlers`` has removed the puts.
        gets = partial(store.run_context, None, sub_batch, now_ms)
        timestamp = replica.apply(
            sub_batch,
            stored,
            term.actor,
            timestamp,
            TIMESTAMP_LIMIT,
            now_ms,
            self._value_bytes_max,
            run_context=gets,
        )
        # The kernel returns the greatest timestamp that it has used, or 0 if no operation has written.
        if timestamp:
            try:
                if store.memory.is_full or term in store.memory.full_terms:
                    store.memory.refuse_growth(sub_batch)
                term.write(sub_batch, expiry.packet_of(sub_batch), timestamp=timestamp)
            except StorageError as error:
                refusals.fail_writes(sub_batch, error)

    def _on_confirmed(
        self, pending: PendingBatch, index: bytes, sub_batch: columns.Batch, error: Unavailable | None
    ) -> None:
        """Release the results of a sub-batch, or fail them if no majority has confirmed them."""
        took_ns = self._store.clock.monotonic_ns() - pending.started_ns
        self._instruments.count_confirmed(
            error is None, took_ns, sub_batch.count - sub_batch.writes, sub_batch.writes
        )
        if error is not None:
            write_error, read_error = with_outcome(error, wrote=True), with_outcome(error, wrote=False)
            for i in range(sub_batch.count):
                if sub_batch.status[i] <= columns.NOTHING:
                    # Only an operation that has produced a version set may still take effect.
                    refusals.end(sub_batch, i, write_error if sub_batch.set(i) else read_error)
        self._finish(pending, index, sub_batch)

    def _finish(self, pending: PendingBatch, index: bytes, sub_batch: columns.Batch) -> None:
        """Hand the results of a sub-batch back to the coordinator, as if another node had sent them."""
        failures = encode_failures(sub_batch.errors, 0, sub_batch.count)
        self._answer(pending, index, packets.encode_answers(sub_batch, 0, sub_batch.count, failures))


def _expired(term: Term, sub_batch: columns.Batch, stored: ReadBatch, now_ms: int) -> list[Item]:
    """Return the keys and hash fields of a batch that have expired but are not deleted yet."""
    expired: dict[bytes, Item] = {}
    data, offsets = bytes(stored.data), memoryview(stored.offsets).cast("q").tolist()
    next_expiry = versions.next_expiry
    for i, (start, stop) in enumerate(pairwise(offsets[: stored.taken + 1])):
        version_set = data[start:stop]
        # The earliest expiry, or -1 for none. This cheap test spares most records the exact one.
        if 0 <= next_expiry(version_set, -1) <= now_ms:
            name = sub_batch.name(i)
            if expiry.has_expired(term, name, version_set, now_ms):
                expired[name] = sub_batch.digest(i), name, version_set
    return list(expired.values())
