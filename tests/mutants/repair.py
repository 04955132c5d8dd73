"""Bugs of hinted handoff, anti-entropy and tombstone purging."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from sadik.errors import CorruptRecord
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.data.items import Item
from sadik.node.garbage_collection import collector
from sadik.node.repair.anti_entropy.comparison import MerkleComparison
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.repair.hints import owners
from sadik.node.repair.hints import store as hints
from sadik.node.repair.hints.handoff import HintedHandoff
from sadik.node.repair.hints.lifetime import HintLifetime
from sadik.node.repair.hints.records import Hint, decode
from sadik.node.repair.hints.store import HintStore
from tests.mutants.mutant import mutant, replaced

_AAE_TIMER_NS = 15 * 60 * 1_000_000_000


@mutant("Z9", caught_by=("H1", "C1"), profiles=("fallbacks", "crashes"))
def hints_of_an_earlier_run_stay() -> Iterator[None]:
    """riak_core#154, riak_kv#847. A node restarts with hints on its disk, and delivers only hints that are
    newer than the restart. So a key has one replica fewer than all nodes believe, and old data is delivered
    much later."""
    start, due = HintedHandoff.start, HintedHandoff._due

    def remember(self: Any) -> None:
        self.earlier = set(self._hint_store.owners())
        start(self)

    def later(self: Any) -> list[Any]:
        return [target for target in due(self) if target.owner not in self.earlier]

    with replaced(HintedHandoff, "start", remember), replaced(HintedHandoff, "_due", later):
        yield


@mutant("Z10", caught_by=("H1", "C1", "C2"), profiles=("fallbacks", "crashes"), fast=True)
def hints_wait_for_the_exchange_timer() -> Iterator[None]:
    """riak_kv#1706. Hints are delivered only when the anti-entropy timer fires, after 15 minutes."""
    reachable, on_view = HintedHandoff._is_reachable, HintedHandoff.on_view

    def note(self: Any, view: View) -> None:
        before = self._up
        on_view(self, view)
        now_ns = self._clock.monotonic_ns()
        self.since = getattr(self, "since", {}) | dict.fromkeys(self._up - before, now_ns)

    def late(self: Any, owner: NodeId) -> bool:
        since_ns = getattr(self, "since", {}).get(owner, 0)
        return reachable(self, owner) and self._clock.monotonic_ns() - since_ns > _AAE_TIMER_NS

    with replaced(HintedHandoff, "on_view", note), replaced(HintedHandoff, "_is_reachable", late):
        yield


@mutant("Z16", caught_by=("H1", "C1"), profiles=("hints",))
def a_corrupt_hint_is_tried_for_ever() -> Iterator[None]:
    """Scylla#4364. An unreadable hint is neither dropped nor reported. Every round of delivery begins with
    it, and fails again."""

    def fail(value: bytes | None, name: bytes, digest: bytes) -> Hint:
        if value is None:
            raise CorruptRecord("unreadable")
        return decode(value, name, digest)

    with replaced(hints, "try_decode", fail), replaced(owners, "try_decode", fail):
        yield


@mutant("Z16", caught_by=("H1",), profiles=("hints",))
def a_corrupt_hint_goes_without_an_account() -> Iterator[None]:
    """Scylla#31602. The flag that says "corrupt" is overwritten. So unreadable hints vanish uncounted, and no
    anti-entropy exchange is started for their targets."""
    remove = HintStore._remove

    def forget(self: Any, owner: Any, digests: Sequence[bytes], ending: Any) -> int:
        dropped = self._outcomes["dropped"]
        removed = remove(self, owner, digests, ending)
        self._outcomes["dropped"] = dropped
        return removed

    with replaced(HintStore, "_remove", forget):
        yield


@mutant("H1", caught_by=("H1", "D2", "C1", "T1"), profiles=("flapping", "fallbacks"))
def hints_go_without_an_answer() -> Iterator[None]:
    """A hint is removed when it has been sent, not when its target has it on disk."""
    ask = HintedHandoff._push_to

    async def sent(self: Any, walk: Any, node: NodeId, items: list[Item]) -> bytes:
        await ask(self, walk, node, items)
        walk.error = ""
        return bytes(len(items))

    with replaced(HintedHandoff, "_push_to", sent):
        yield


@mutant("H1", caught_by=("H1", "D2", "C1", "T1", "M6"), profiles=("fallbacks",))
def hints_go_to_the_wrong_node() -> Iterator[None]:
    """A hint is delivered to the next node in the layout, not to its target."""
    ask = HintedHandoff._push_to

    async def next_one(self: Any, walk: Any, node: NodeId, items: list[Item]) -> bytes:
        names = sorted(self._layout)
        other = names[(names.index(node) + 1) % len(names)]
        return await ask(self, walk, other, items)

    with replaced(HintedHandoff, "_push_to", next_one):
        yield


@mutant("Z19", caught_by=("T1", "D2"), profiles=("absence",))
def tombstones_go_at_once() -> Iterator[None]:
    """Cassandra's gc_grace. A tombstone is removed before every replica has it. A node that was away brings
    the deleted value back."""
    collect = collector.prune_string

    def eager(*arguments: Any, **named: Any) -> bytes:
        named["tombstone_horizon"] = named["entry_horizon"] = (1 << 63) - 1
        return collect(*arguments, **named)

    with replaced(collector, "prune_string", eager):
        yield


@mutant("C1", caught_by=("C1",), profiles=("disks", "crashes"))
def exchange_skips_a_leaf() -> Iterator[None]:
    """An off-by-one error at the leaf level of the Merkle tree. The first of the differing leaves is never
    compared."""
    descend = MerkleComparison._descend

    async def skipping(self: MerkleComparison, *arguments: Any) -> list[int]:
        return (await descend(self, *arguments))[1:]

    with replaced(MerkleComparison, "_descend", skipping):
        yield


@mutant(
    "H1",
    claims=("test_write_to_a_hint_during_its_delivery_is_delivered_too",),
)
def a_hint_is_removed_with_a_newer_write() -> Iterator[None]:
    """A write is merged into a hint that is being delivered. The target confirms the older part, and the
    whole hint is removed."""
    with replaced(owners.HintOwner, "touch", lambda self, digests: None):
        yield


@mutant("C1", claims=("test_a_commit_that_was_not_replicated_spreads_after_the_restart",))
def a_crash_starts_no_repair() -> Iterator[None]:
    """A commit that only its coordinator had stored before a crash waits for the periodic round."""
    with replaced(AntiEntropy, "needs_crash_repair", False):
        yield


@mutant("C1", claims=("test_a_repair_covers_a_bucket_whose_n_changes_meanwhile",))
def a_round_misses_a_bucket_with_a_new_n() -> Iterator[None]:
    """A bucket's keys move to the Merkle trees of another N during a round, which counts as complete."""
    compare = MerkleComparison._compare

    async def unaware(self: MerkleComparison, n: Any) -> None:
        rebuilds = self._trees.rebuilds
        await compare(self, n)
        self._trees.rebuilds = rebuilds

    with replaced(MerkleComparison, "_compare", unaware):
        yield


@mutant("D1", claims=("test_a_write_that_only_fallbacks_have_outlasts_the_age_limit_of_hints",))
def the_only_copy_of_a_write_expires_as_a_hint() -> Iterator[None]:
    """All primaries of a key are down for longer than hints live, and the fallbacks drop its writes."""
    with replaced(HintLifetime, "_note_outage", lambda self: None):
        yield


MUTANTS = [value for value in globals().values() if type(value).__name__ == "Mutant"]
