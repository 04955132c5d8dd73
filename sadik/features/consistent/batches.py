"""Fast-path operations in strongly consistent buckets. ``core_hooks.py`` calls this module.

``StrongBatches.route`` has the routing kernel forward each operation to the leader of its partition, like any
forwarded operation. The operations that go to no other node arrive at ``StrongBatches.run``. There, the
operations of each open *term*, a group of partitions that this node leads (``term.py``), are copied into a
*sub-batch* and run. Their results are held until a majority of the term has confirmed them. All other
operations are retried or rejected.

A batch stores its operations in columns (``kernels/reference/batch.py``). An ``index`` is a packed int32
array of operation numbers. A status up to ``columns.NOTHING`` is a result, and any higher one is an error or
leaves the operation to its command handler.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from functools import partial
from itertools import pairwise, repeat
from typing import Final, NamedTuple

from sadik.errors import Misrouted, SadikError, StorageError, Unavailable
from sadik.features.consistent import entries, expiry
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
from sadik.node.coordinator.quorum_errors import encode_failures
from sadik.node.data.batch_store import BatchSpan
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.load import REWRITE_BYTES
from sadik.node.quorums.options import ANY_ORDER
from sadik.storage.engine import ReadBatch

Answer = Callable[[PendingBatch, bytes, bytes], None]
"""A callback that takes a pending batch, the indexes of some operations, and their encoded results.

It lowers ``pending.outstanding`` by one, like the reply of another node.
"""

_READS: Final = bytes(kind for kind in range(256) if not kind & columns.WRITES)
_TTL_COMMANDS: Final = frozenset(resp.FAST_PATH.index(name) for name in ("ttl", "pttl"))


class _CachedTable(NamedTuple):
    """A routing table, with the routes and the view from which it was built."""

    routes: list[PartitionRoute]
    view: View
    table: quorum.Table


def _command_at(batch: columns.Batch, index: int) -> tuple[int, int]:
    """Return the number of operations of the Redis command that begins at ``index``, and the command.

    The command is an index into ``resp.FAST_PATH``. The number is 0 if no Redis command begins there: for a
    command's later operations, and for a get or put with a context.
    """
    return divmod(memoryview(batch.commands).cast("i")[index], 256)


def _leave_to_handlers(batch: columns.Batch, first: int, stop: int) -> None:
    """End some operations with the status AGAIN before they run, so that command handlers run instead."""
    batch.routing[first:stop] = bytes((columns.END,)) * (stop - first)
    batch.status[first:stop] = bytes((columns.AGAIN,)) * (stop - first)


def _divert_ordered_writes(pending: PendingBatch, span: BatchSpan) -> None:
    """Leave a client's whole run to the handlers if it has a write that a batch would not run correctly.

    - A pipeline with a write must keep its order (``commands/execution/ordering.py``), but the keys of a
      batch go to their leaders concurrently. After ``SET a 1; SET b 1``, a reader could see only ``b``.
    - A put with a context needs the leader's timestamps.
    """
    batch = pending.batch
    if not batch.writes or pending.options is ANY_ORDER:
        return
    for first, stop in pairwise([0, *pending.stops]):
        # A client's run is on the one bucket that it has selected, so it lies within one span.
        if not span.first <= first < span.stop:
            continue
        write_kinds = batch.kinds[first:stop].translate(None, delete=_READS)
        if not write_kinds:
            continue
        first_command_operations, _ = _command_at(batch, first)
        has_several_commands = 0 < first_command_operations < stop - first
        if has_several_commands or columns.CONTEXT_PUT in write_kinds:
            _leave_to_handlers(batch, first, stop)


def _divert_ttl_reads(batch: columns.Batch, span: BatchSpan) -> None:
    """Leave TTL and PTTL to their handlers. A batch would use this node's clock instead of the leader's."""
    if columns.LOOK not in batch.kinds:
        return
    for i in range(span.first, span.stop):
        if batch.kinds[i] == columns.LOOK:
            operations, command = _command_at(batch, i)
            if operations == 1 and command in _TTL_COMMANDS:
                _leave_to_handlers(batch, i, i + 1)


def _route_range(pending: PendingBatch, table: quorum.Table, *, first: int, stop: int, source: int) -> None:
    """Run the routing kernel. One reply completes an operation, because the leader collects the majority."""
    pending.tally.route(first, stop, table, r=1, w=1, pr=0, pw=0, source=source, are_updates=False)


def _unblock_next_batch(pending: PendingBatch) -> None:
    """Let the batcher start its next batch without waiting for this one, as for a quorum in another site."""
    pending.is_cross_site = True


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
        # By bucket name and ``is_forwarded``.
        self._tables: dict[tuple[bytes, bool], _CachedTable] = {}

    def route(self, pending: PendingBatch, span: BatchSpan, source: int, view: View) -> None:
        """Assign the operations of one bucket in a batch to their leaders, or to the command handlers."""
        # The coordinator's sub-batches retry misrouted operations, which have passed these checks already.
        if source == quorum.CLIENT and not pending.is_sub_batch:
            _divert_ordered_writes(pending, span)
            _divert_ttl_reads(pending.batch, span)
        table = self._table(span.bucket.name, view, is_forwarded=source == quorum.PEER)
        is_first_span = span.first == 0
        if is_first_span:
            # The tally takes the source of the whole batch from the first call, so give it the real one.
            _route_range(pending, table, first=0, stop=0, source=source)
        # The kernel refuses to forward a peer's operations again, so pass them off as a client's. Their table
        # has only the leaders that this node follows, and no guessed routes, which prevents loops.
        _route_range(pending, table, first=span.first, stop=span.stop, source=quorum.CLIENT)
        if len(view.site_names) > 1:
            _unblock_next_batch(pending)

    def _table(self, name: bytes, view: View, *, is_forwarded: bool) -> quorum.Table:
        """Return the routing table that maps each partition to the node number of its leader.

        The number after the view's last node means that ``run`` handles the operation on this node.
        ``is_forwarded`` is true if another node forwarded the operations.
        """
        routes = self._strong.buckets[name].routes(is_forwarded=is_forwarded)
        cached = self._tables.get((name, is_forwarded))
        if cached is None or cached.routes is not routes or cached.view is not view:
            here = len(view.nodes)
            numbers: dict[PartitionRoute, int] = {node: number for number, node in enumerate(view.nodes)}
            # A ``Term`` and None (no leader) both map to ``here``, where ``run`` tells them apart.
            leaders = array("H", map(numbers.get, routes, repeat(here)))
            # The table has one replica per partition. This node gets the number -1, so the kernel forwards
            # every operation, and never applies one as in an eventually consistent bucket.
            table = quorum.Table(
                n=1,
                me=-1,
                nodes=here + 1,
                partition_bits=view.partition_bits,
                primaries=leaders,
                reachable=leaders,
                coordinators=leaders,
            )
            cached = self._tables[name, is_forwarded] = _CachedTable(routes, view, table)
        return cached.table

    def run(self, pending: PendingBatch, index: bytes, view: View) -> None:
        """Run or reject the batch's operations listed in ``index``. Their results may come later."""
        batch, chosen = pending.batch, memoryview(index).cast("i").tolist()
        partitions = view.partitions_of(batch.count, batch.digests).tolist()
        shares: dict[Term, array[int]] = {}
        for span in batch.spans:
            bucket = self._strong.buckets.get(span.bucket.name)
            if bucket is None:
                # An eventually consistent bucket. ``index`` has none of its operations, because only
                # ``route`` sends any here, and it ran in this same call of the coordinator.
                continue
            routes = bucket.routes()
            own = chosen if len(batch.spans) == 1 else [i for i in chosen if span.first <= i < span.stop]
            own_routes = [routes[partitions[i]] for i in own]
            refused = array("i")
            for route in dict.fromkeys(own_routes):
                share = [i for i, own_route in zip(own, own_routes, strict=True) if own_route == route]
                if isinstance(route, Term):
                    shares.setdefault(route, array("i")).extend(share)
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
            if not isinstance(error, Misrouted):  # A misrouted operation is retried.
                self._instruments.refused.value += 1
        # Other clients must not wait for the election while these operations are retried.
        _unblock_next_batch(pending)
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
        # This only saves latency. Each write and each ``confirm`` has also scheduled a flush.
        term.flush()

    def _apply(self, term: Term, sub_batch: columns.Batch) -> None:
        """Run operations on the leader's records. A ``SadikError`` means that none was applied."""
        store = self._store
        if not term.is_open:
            raise Misrouted(LEADER_CHANGED)
        # This fills in the storage space of each operation.
        store.resolve_buckets(sub_batch)
        now_ms = store.clock.wall_ms()
        stored = store.read(sub_batch)
        if expired := _expired(term, sub_batch, stored, now_ms):
            expiry.delete(term, expired)
            stored = store.read(sub_batch)
        # A read has a size limit, and ``taken`` is the number of operations that it has covered.
        if stored.taken < sub_batch.count:
            refusals.leave_to_slow_path(sub_batch, stored.taken)
        timestamp = term.timestamp_above(0)
        # The kernel calls this for gets with a context. Without a writer (None), it runs no put.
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
                with store.changes.as_of(now_ms):
                    term.write(sub_batch, entries.packet_of(sub_batch), timestamp=timestamp)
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
