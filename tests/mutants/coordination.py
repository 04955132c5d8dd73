"""Bugs of quorums, forwarding and the outcomes reported to clients."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from copy import copy
from typing import Any

import numpy as np

from sadik.errors import QuorumMissed
from sadik.kernels import batch as columns
from sadik.kernels import quorum
from sadik.kernels.buffers import Buffer
from sadik.node import node as assembly
from sadik.node.coordinator import batches, pending_batch, quorum_errors
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.pending_batch import PendingBatch, ReplicaRequest
from sadik.node.data.batch_store import BatchSpan
from sadik.node.quorums.sizes import QuorumSizes
from tests.mutants.mutant import Shim, mutant, overridden, replaced


@mutant("Z7", caught_by=("D4", "D1"), profiles=("wide",))
def a_lost_forward_is_coordinated_again() -> Iterator[None]:
    """riak_kv#1046. The answer to a forwarded write is lost, and a second node coordinates the write again.
    So one write has two dots, and is its own sibling."""

    def start(self: BatchCoordinator, **parts: Any) -> None:
        BatchCoordinator.__init__(self, **parts)
        unanswered: Any = self.quorums.unanswered
        fail_forward = unanswered.fail_forward

        def repeat(request: ReplicaRequest, reason: str, *, sent: bool = True) -> None:
            if not sent or self.view.alone:
                fail_forward(request, reason, sent=sent)
                return
            part = self._sub_batch(request.pending, request.index)
            part.deadline_ns = self.deadline_ns()
            request.pending.outstanding -= 1
            self.run(part, quorum.CLIENT)

        unanswered.fail_forward = repeat

    with overridden(assembly, "BatchCoordinator", __init__=start):
        yield


@mutant("Z22", caught_by=("D3",), profiles=("network", "three"), fast=True)
def a_timeout_is_called_a_failure() -> Iterator[None]:
    """Aerospike's in-doubt writes. W replicas did not confirm a write in time, but some may have it. The
    client is told that nothing was done."""

    def definite(text: str, *, maybe_applied: bool = False, **named: Any) -> QuorumMissed:
        return QuorumMissed(text.replace("may have been applied", "nothing was done"), **named)

    with replaced(quorum_errors, "QuorumMissed", definite):
        yield


@mutant("Q1", caught_by=("Q1", "S5"), profiles=("strict",))
def a_read_is_answered_too_early() -> Iterator[None]:
    """A read is answered after the first reply. It does not wait for R."""
    with _needs(lambda need: need._replace(r=1)):
        yield


@mutant("Q1", "D2", caught_by=("Q1", "Q4", "D2", "S5"), profiles=("strict",), fast=True)
def a_write_is_acknowledged_too_early() -> Iterator[None]:
    """A write is acknowledged once the coordinator's own replica has it. The other replicas count when their
    messages leave."""
    with _needs(lambda need: need._replace(w=1)):
        yield


def _needs(change: Any) -> Any:
    quorum_sizes_of = batches.quorum_sizes_of

    def changed(*arguments: Any) -> QuorumSizes:
        return change(quorum_sizes_of(*arguments))

    return replaced(batches, "quorum_sizes_of", changed)


@mutant("Q4", caught_by=("Q4", "Q1", "D2", "S1"), profiles=("strict", "powercuts"))
def one_node_counts_as_two() -> Iterator[None]:
    """With `--sync always` the coordinator's own replica counts twice: when it has a write, and when its
    disk has synced the write. With W=2 no other node is waited for."""

    class Twice(quorum.Tally):
        early: Sequence[int] = ()

        def ask(self, pending: bool = False) -> list[tuple[int, int, int, int, bytes]]:
            shares = super().ask(pending)
            runs: list[int] = []
            for what, _, _, _, index in shares:
                if what == quorum.DISK:
                    runs += self.settle(index, quorum.ALL)
            self.early = runs
            return shares

        def take(self) -> list[int]:
            runs, self.early = [*self.early, *super().take()], ()
            return runs

    with replaced(pending_batch, "quorum", Shim(quorum, Tally=Twice)):
        yield


@mutant(
    "Q3",
    caught_by=("Q3",),
    profiles=("default", "fallbacks"),
    claims=("test_fallback_does_not_count_towards_pw",),
)
def a_fallback_counts_as_a_primary() -> Iterator[None]:
    """PW counts every node that has answered, fallbacks too."""

    class Even(quorum.Tally):
        def settle(self, index: Buffer, sets: int, good: Buffer | None = None) -> list[int]:
            return super().settle(index, quorum.ALL | quorum.PRIMARIES, good)

    with replaced(pending_batch, "quorum", Shim(quorum, Tally=Even)):
        yield


@mutant(
    "Q1",
    claims=("test_read_through_a_non_replica_asks_two_replicas",),
)
def a_node_without_the_key_votes() -> Iterator[None]:
    """A read goes through a node that holds no replica of the key. The node counts its own empty copy towards
    R."""
    route = BatchCoordinator.route

    def vote(self: BatchCoordinator, pending_batch: PendingBatch, source: int) -> int:
        found = route(self, pending_batch, source)
        if source == quorum.READER:
            routing = pending_batch.batch.routing
            routing[:] = routing.replace(bytes((columns.HERE_BLIND,)), bytes((columns.HERE,)))
        return found

    with overridden(assembly, "BatchCoordinator", route=vote):
        yield


@mutant(
    "Q1",
    "Q4",
    claims=("test_write_uses_the_latest_quorum_of_its_bucket",),
)
def properties_are_looked_up_once() -> Iterator[None]:
    """A coordinator caches the R and W of a bucket until the layout changes, or a node goes down or comes up.
    A raised R or W has no effect until then."""
    route = BatchCoordinator.route

    def remembered(self: BatchCoordinator, pending_batch: PendingBatch, source: int) -> int:
        known: dict[Any, Any] = self.__dict__.setdefault("known", {})
        batch, spans = pending_batch.batch, pending_batch.batch.spans
        batch.spans = []
        for span in spans:
            bucket = span.bucket
            properties = known.setdefault((self.view.number, bucket.name), bucket.properties)
            old = copy(bucket)
            old.properties = properties
            batch.spans.append(BatchSpan(span.first, span.stop, old, span.writes))
        found = route(self, pending_batch, source)
        batch.spans = spans
        return found

    with overridden(assembly, "BatchCoordinator", route=remembered):
        yield


@mutant(
    "D3",
    "Q1",
    caught_by=("D3", "D2", "Q1", "Q4", "D5", "D4"),
    profiles=("wide",),
    claims=("test_pipeline_is_answered_once_all_its_coordinators_have_answered",),
)
def the_first_of_several_coordinators_answers_for_all() -> Iterator[None]:
    """The operations of one client go to several coordinators. When the first of them has answered, all
    forwarded operations count as done."""

    class Early(quorum.Tally):
        def finish(self, index: Buffer) -> list[int]:
            others = np.flatnonzero(np.frombuffer(self.batch.routing, np.uint8) == columns.OTHER)
            return super().finish(
                np.union1d(np.frombuffer(index, np.int32), others).astype(np.int32).tobytes()
            )

    with replaced(pending_batch, "quorum", Shim(quorum, Tally=Early)):
        yield


@mutant(
    "D2",
    "Q1",
    caught_by=("D2", "Q1"),
    profiles=("updates",),
    claims=("test_update_through_a_stale_coordinator_uses_the_newest_value",),
)
def an_update_asks_and_does_not_listen() -> Iterator[None]:
    """The coordinator of an APPEND or SETNX waits for R replicas, and does not merge their answers. It writes
    on its own older value."""
    with overridden(batches, "Updates", _merge_answers=lambda self, request, newer: {}):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
