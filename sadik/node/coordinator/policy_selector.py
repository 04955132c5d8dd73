"""Applies a ``ReplicaSelection`` policy to a node's batches. Without a policy, none of this code runs.

The policy's ranking of peers becomes a routing table for the quorum kernel (``BatchCoordinator.route``). Its
hedge delays are scheduled on one timer, which all batches share. A *hedge* repeats a slow read at other
replicas. Default delays need no timer, because the coordinator's tick checks them.

A policy is user code (``quorums/selection_policy.py``), so all calls go through a ``PolicyGuard``, which
contains its exceptions and invalid results. The node then falls back to its default behaviour.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import compress, groupby, pairwise, takewhile
from numbers import Real
from operator import itemgetter
from typing import Any, Final

from sadik.env.clock import Clock
from sadik.env.policy_guard import PolicyGuard
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum
from sadik.node.coordinator.pending_batch import NEVER_NS, PendingBatch, ReplicaRequest
from sadik.node.coordinator.routing import Routes
from sadik.node.data.batch_store import BatchSpan
from sadik.node.quorums.selection_policy import ReplicaSelection

RANK_INTERVAL_NS: Final = 1_000_000
_IS_WRITE: Final = bytes(kind & columns.WRITES > 0 for kind in range(256))
"""A table for ``bytes.translate``, which maps each kind of operation to 1 if it writes."""


class PolicySelector:
    """Calls a policy, validates its results, and lets them affect only the route and timing of reads.

    Args:
        requests: The node's outstanding requests by request number, oldest first.
        hedge_forwarded_reads: Hedges a forwarded read, by coordinating it on this node.
        send_deferred_reads: Hedges a batch's reads, by sending them to its spare replicas.
    Attributes:
        hedges: By request number, the monotonic time of each hedge whose delay differs from the default. The
            tick skips the forwarded reads that are listed here.
    """

    def __init__(
        self,
        policy: ReplicaSelection,
        clock: Clock,
        requests: dict[int, ReplicaRequest],
        routes: Callable[[], Routes],
        hedge_forwarded_reads: Callable[[ReplicaRequest], None],
        send_deferred_reads: Callable[[PendingBatch], object],
    ) -> None:
        self.hedges: dict[int, int] = {}
        self._guard = PolicyGuard(policy)
        self._requests, self._routes = requests, routes
        self._hedge_forwarded_reads, self._send_deferred_reads = hedge_forwarded_reads, send_deferred_reads
        self._clock = clock
        self._ranking: tuple[NodeId, ...] = ()
        self._rank_due_ns = -NEVER_NS
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_ns = NEVER_NS

    def on_response(self, request: ReplicaRequest) -> None:
        if request.kind != quorum.DISK:
            time_ms = (self._clock.monotonic_ns() - request.sent_ns) / 1e6
            self._guard.call("on_response", request.node, time_ms, request.kind == quorum.FORWARD)

    # Ranking.

    def tables(
        self, pending: PendingBatch, span: BatchSpan, default: quorum.Table
    ) -> Iterator[tuple[int, int, quorum.Table]]:
        """Split one bucket's operations into ranges, and yield each as (first, stop, routing table).

        Only runs without writes use the policy's ranking. So a client's writes keep one coordinator, and a
        read cannot overtake a write in its pipeline.
        """
        ranking = self._current_ranking()
        if not ranking:
            yield span.first, span.stop, default
            return
        ranked = self._routes().table(span.bucket, ranking=ranking)
        is_write = pending.batch.kinds[: pending.batch.count].translate(_IS_WRITE)
        # A run is one client's operations. Adjacent runs share a range if both write, or both only read.
        runs = [(1 in is_write[start:end], end) for start, end in pairwise([0, *pending.stops])]
        first = span.first
        for has_writes, group in groupby(runs, itemgetter(0)):
            stop = min(max(end for _, end in group), span.stop)
            if first < stop:
                yield first, stop, default if has_writes else ranked
                first = stop

    def _current_ranking(self) -> tuple[NodeId, ...]:
        now_ns, view = self._clock.monotonic_ns(), self._routes().view
        if now_ns >= self._rank_due_ns and not self._guard.has_failed:
            self._rank_due_ns = now_ns + RANK_INTERVAL_NS
            counts = Counter(request.node for request in self._requests.values())
            me = view.nodes[view.me] if view.me >= 0 else None
            outstanding = {node: counts[node] for node in compress(view.nodes, view.up) if node != me}
            # Remove duplicates. A failed call returns None, which selects the default order.
            self._ranking = tuple(
                dict.fromkeys(self._guard.call("rank", outstanding, valid=_is_ranking) or ())
            )
        return () if self._guard.has_failed else self._ranking

    # Hedging.

    def on_forward(self, request_id: int, usual_ns: int) -> None:
        """Schedule the hedge of a forwarded request, unless the policy keeps the default ``usual_ns``."""
        request = self._requests[request_id]
        if request.pending.batch.writes < request.pending.batch.count:
            delay_ns = self._delay_ns(request.node, usual_ns)
            if delay_ns != usual_ns:
                self._schedule(request_id, request.sent_ns + delay_ns)

    def defer(self, pending: PendingBatch, near: Mapping[NodeId, int], has_fallback: bool) -> int:
        """Schedule the hedged reads of the batch that was just sent, and return their delay.

        Args:
            near: The default hedge delay of each replica that was queried immediately.
            has_fallback: The hedge would query a fallback.
        """
        usual_ns = max(near.values(), default=0)
        delay_ns = max(map(self._delay_ns, near, near.values(), strict=True), default=0)
        if has_fallback:
            # A fallback lacks older writes, so a quorum with it may miss acknowledged ones.
            delay_ns = max(delay_ns, usual_ns)
        if delay_ns != usual_ns:
            requests = self._requests
            # The batch's requests are the newest ones.
            for request_id in takewhile(
                lambda request_id: requests[request_id].pending is pending, reversed(requests)
            ):
                if requests[request_id].kind == quorum.READ:
                    self._schedule(request_id, pending.started_ns + delay_ns)
        return delay_ns

    def drop_answered(self) -> None:
        """Cancel the hedges of requests that are no longer outstanding."""
        requests = self._requests
        self.hedges = {
            request_id: due_ns for request_id, due_ns in self.hedges.items() if request_id in requests
        }

    def cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_due_ns = None, NEVER_NS

    def _delay_ns(self, node: NodeId, usual_ns: int) -> int:
        delay_ms = self._guard.call("hedge_ms", node, usual_ns / 1e6, valid=_is_delay)
        return usual_ns if delay_ms is None else round(min(float(delay_ms) * 1e6, NEVER_NS))

    def _schedule(self, request_id: int, due_ns: int) -> None:
        self.hedges[request_id] = due_ns
        self._set_timer(due_ns)

    def _set_timer(self, due_ns: int) -> None:
        if due_ns < self._timer_due_ns:
            self.cancel_timer()
            delay_s = max(0, due_ns - self._clock.monotonic_ns()) / 1e9
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)
            self._timer_due_ns = due_ns

    def _on_timer(self) -> None:
        # An event loop may round a delay down.
        now_ns = max(self._clock.monotonic_ns(), self._timer_due_ns)
        self._timer, self._timer_due_ns = None, NEVER_NS
        self.drop_answered()
        for request_id in [request_id for request_id, due_ns in self.hedges.items() if due_ns <= now_ns]:
            del self.hedges[request_id]
            request = self._requests.get(request_id)
            if request is None:
                continue
            if request.kind != quorum.FORWARD:
                self._send_deferred_reads(request.pending)
            elif self._has_all_primaries(request):
                self._hedge_forwarded_reads(request)
        self._set_timer(min(self.hedges.values(), default=NEVER_NS))

    def _has_all_primaries(self, request: ReplicaRequest) -> bool:
        """Return True if all primaries of the request's keys are up, so that an early hedge is safe.

        Otherwise a fallback might count in the hedge's quorum, so the tick hedges after the default delay.
        """
        view, pending = self._routes().view, request.pending
        if all(view.up):
            return True
        for i in memoryview(request.index).cast("i"):
            bucket = pending.bucket(i)
            targets = view.targets(bucket.properties.n, bucket.name)
            if targets.live_primaries[view.partition_of(pending.batch.digest(i))] < targets.n:
                return False
        return True


def _is_ranking(result: Any) -> bool:
    is_sequence = isinstance(result, Sequence) and not isinstance(result, str)
    return is_sequence and all(isinstance(node, str) for node in result)


def _is_delay(result: Any) -> bool:
    return isinstance(result, Real) and float(result) >= 0
