"""Bugs of clusters over several sites."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from sadik.ids import NodeId
from sadik.kernels import quorum
from sadik.node.coordinator import quorum_tracker
from sadik.node.coordinator.fallback import MissedWrites
from sadik.node.coordinator.pending_batch import ReplicaRequest
from sadik.node.coordinator.unanswered import UnansweredRequests
from sadik.node.repair import delivery
from sadik.node.repair.pushes import push
from sadik.node.takeover.service import Takeover
from tests.mutants.mutant import mutant, replaced


@mutant("S1", caught_by=("C1", "H1", "Q1", "D1", "D2"), profiles=("sites",))
def neighbours_are_taken_to_have_every_hint() -> Iterator[None]:
    """A node holds a hint for a node in another site. It assumes that a neighbour of that node has delivered
    the hint, although there may be no such neighbour."""

    async def push_once(peers: Any, view: Any, node: NodeId, items: Any) -> bytes:
        if node in view.nodes and view.sites[view.nodes.index(node)]:
            return bytes(len(items))
        return await push(peers, node, items, "hint")

    with replaced(delivery, "push_hints", push_once):
        yield


@mutant("C1", caught_by=("C1",), profiles=("handoff",))
def one_answer_speaks_for_a_site() -> Iterator[None]:
    """Another site has several replicas, and one of them gets the write. The others get neither the write nor
    a hint."""
    by_relay = quorum_tracker.by_relay

    def first_alone(shares: Any, sites: Any) -> Any:
        direct, passed = by_relay(shares, sites)
        return direct, {} if passed else passed

    with replaced(quorum_tracker, "by_relay", first_alone):
        yield


@mutant("C1", caught_by=("C1",), profiles=("handoff",))
def a_write_that_is_passed_on_is_taken_to_arrive() -> Iterator[None]:
    """A relay dies before it passes a write on to its neighbours. The coordinator stores a hint only for the
    relay, not for the neighbours."""
    with _no_hint_where(lambda request: request.relay is not None):
        yield


@mutant("C1", caught_by=("C1",), profiles=("handoff",))
def a_silent_fallback_is_taken_to_keep_its_hint() -> Iterator[None]:
    """A fallback does not answer, and the coordinator stores no hint instead. The unreachable primary never
    gets the write."""
    with _no_hint_where(lambda request: request.kind == quorum.HINT):
        yield


@contextmanager
def _no_hint_where(is_forgotten: Callable[[ReplicaRequest], bool]) -> Iterator[None]:
    lose = UnansweredRequests._abandon

    def forget(self: UnansweredRequests, request: int, reason: str, *, sent: bool = True) -> None:
        if not is_forgotten(self._requests[request]):
            lose(self, request, reason, sent=sent)
            return
        with replaced(MissedWrites, "store_hints", lambda *arguments: None):
            lose(self, request, reason, sent=sent)

    with replaced(UnansweredRequests, "_abandon", forget):
        yield


@mutant("Q1", claims=("test_a_site_keeps_its_other_buckets_while_its_only_node_refills_a_cache",))
def the_refill_of_a_cache_gives_a_site_away() -> Iterator[None]:
    """A node that has dropped a cache counts as empty. Another site serves its ``w=local`` buckets, and lacks
    their latest writes."""
    with replaced(Takeover, "before_cache_drop", lambda self, caches: None):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
