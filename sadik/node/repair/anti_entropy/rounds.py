"""Anti-entropy (Dynamo 4.7): schedules the Merkle tree comparisons of this node with its peers.

**Purpose.** Anti-entropy repairs the differences between replicas that hinted handoff and read repair have
left. An *exchange* is one Merkle tree comparison with one peer. A *round* is a sequence of exchanges, nearest
site first, followed by the repair of this node's unreadable records.

**Messages** (``messages.py``). The initiator of an exchange (``comparison.py``) sends EXCHANGE calls, and
pushes the version sets that the peer lacks. This module also receives the peers' calls, and passes them to
``responder.py``. All messages use the bulk lane, and both sides are throttled in favour of clients.

**States.** A node runs one round at a time, of one of three kinds (``RoundKind``)::

    kind               runs                              peers              a live peer with waiting hints
    PERIODIC           every ``interval_ms``             with a greater id  is skipped
    AFTER_LOST_HINTS   after dropped hints, or a crash   all                is skipped
    URGENT             on request, and while incomplete  all                is compared

A request may name a single partition. A round is *full* if it tries to compare all shared partitions with all
peers. In a PERIODIC round each pair of nodes compares once, and between two sites only one replica of each
site compares a partition. The others get the differences within their site.

A node is *incomplete* in three cases:

* It is *empty*: it started without the data that the layout assigns to it.
* It has a *gap*: it has removed records of a bucket that it should hold.
* A region of its log is unreadable, so any key may be missing or stale (``Engine.in_doubt``).

**Invariants.**

* A node becomes complete only after a full round that has left out no node.
* Repairs only merge version sets, so an exchange may stop at any point, and never undoes a newer write.
* Two nodes are compared only while they have the same layout and bucket metadata.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from sadik.comms.messages import BULK, Kind
from sadik.comms.peers import Peers
from sadik.env.awaiting import until, woken
from sadik.env.clock import Clock
from sadik.env.entropy import Entropy, random_uint64
from sadik.env.listeners import Listeners
from sadik.errors import SadikError, Unavailable
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.view import View
from sadik.node.background import BackgroundWorker, WorkProgress
from sadik.node.data.items import Item
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.comparison import MerkleComparison, PageCopier, wait_for_flushes
from sadik.node.repair.anti_entropy.local_replica import LocalReplica
from sadik.node.repair.anti_entropy.messages import Begin
from sadik.node.repair.anti_entropy.partners import comparisons_in_round, nearest_first, shared_partitions
from sadik.node.repair.anti_entropy.responder import ExchangeResponder
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress, ExchangeStatistics
from sadik.node.repair.hints.store import HintStore
from sadik.node.repair.unreadable_records import ANY_SPACE, UnreadableRecords
from sadik.node.throttle import Throttle, WorkTimer

log = logging.getLogger("sadik.exchange")

PAUSE_MS: Final = 500
"""The pause before a difference is checked again. A write in flight arrives within milliseconds."""
CALL_TIMEOUT_MS: Final = 10_000
ERRORS_KEPT: Final = 8
_BEGINS_MAX: Final = 3
"""The most attempts to open an exchange while the two nodes have different bucket metadata."""
_REPEAT_S: Final = 15
"""``compare_with_live`` starts no further round after this time, so that its caller gets a result."""
_LOSSES_CHECK_MS: Final = 60_000
"""The interval between two checks for lost hints, if periodic rounds are switched off."""

_BACKOFF_MS: Final = 500
"""The wait before the first round after a crash or the loss of a disk. It doubles with each round."""
_GAP_MS: Final = 10_000
"""The longest wait between the rounds of a node that lacks some records (``AntiEntropy.note_gap``)."""


class RoundKind(Enum):
    """The kinds of round, which the module docstring describes."""

    PERIODIC = auto()
    AFTER_LOST_HINTS = auto()
    URGENT = auto()


class _RoundStart(NamedTuple):
    """The view and this node's counts of losses and failures at the start of a round."""

    view: View | None
    hint_losses: int
    gaps: int
    failures: int


class AntiEntropy(BackgroundWorker):
    """Runs this node's anti-entropy rounds after ``start``, and answers its peers at any time.

    Args:
        push: Sends a node items to merge, with a reason from ``pushes.REASONS``. Returns a status for each
            (``pushes.push``).
        interval_ms: The mean wait between two rounds. With 0, rounds run only on request, after hints were
            lost, and while this node is incomplete.
        sync_data: Returns once all current data is on disk.
        copies: Given a space (the engine's label of a bucket), returns that bucket's N. For ``ANY_SPACE`` it
            returns the N of all buckets.
        buckets_digest: Returns the digest of the bucket metadata. Nodes whose digests differ are not
            compared.
        hints: Periodic rounds skip the nodes for which hints are waiting.
        pause_ms: The pause before a difference is checked again.
    Attributes:
        rounds_begun: The number of the last round that has begun.
        rounds_with_all_nodes: Counts the full rounds that have left out no node, not even one that is down.
            Without periodic rounds, purging by age waits for these.
        last_round_with_live_peers: The number of the last full URGENT round that has reached every node that
            is up. Failbacks and takeover wait for it.
        last_round_for_proof: The number of the last round that counts for a purge proof: it has skipped no
            key, and no live peer with which this node has to initiate. A periodic round qualifies although
            it leaves out the peers with smaller ids, because a proof waits for such a round at every node.
        has_crashed: An earlier run has crashed, and may have left writes that have neither copies nor hints.
        merges_busy_keys: Rounds also merge the keys that clients are writing to. Tombstone purging sets this.
        accept_lost_regions: Makes the engine accept the loss of the log regions that it cannot read.
        refill: Returns an exchange's bulk copier (``rebalancing/refills.py``), or None to copy key by key. It
            gets the peer, the round's counters, and a function that the copier must call after each page.
        on_empty: Called with each new value of ``is_empty``.
    """

    def __init__(
        self,
        local_replica: LocalReplica,
        *,
        me: NodeId,
        push: Callable[[NodeId, Sequence[Item], str], Awaitable[bytes]],
        peers: Peers,
        clock: Clock,
        entropy: Entropy,
        interval_ms: int,
        copies: Callable[[int], Collection[Copies]],
        sync_data: Callable[[], Awaitable[None]],
        buckets_digest: Callable[[], bytes],
        hints: HintStore,
        throttle: Throttle,
        refill: Callable[[NodeId, ExchangeProgress, Callable[[], None]], PageCopier | None],
        accept_lost_regions: Callable[[], Awaitable[None]],
        pause_ms: int = PAUSE_MS,
    ) -> None:
        super().__init__("exchange")
        self._local_replica = local_replica
        self._me = me
        self._push = push
        self._peers = peers
        self._clock = clock
        self._entropy = entropy
        self._interval_ms = interval_ms
        self._buckets_digest = buckets_digest
        self._sync_data = sync_data
        self._hints = hints
        self._throttle = throttle
        self._pause_s = pause_ms / 1000
        self._unreadable = UnreadableRecords(local_replica, self._call, copies)
        self._responder = ExchangeResponder(local_replica, self.begin)
        self._view: View | None = None
        # The requested rounds: a partition each, or None for all partitions.
        self._requests: list[int | None] = []
        self._wake = asyncio.Event()
        self._running = False
        self._peer = ""
        self._round = ExchangeProgress()
        self._total = ExchangeProgress()
        # This round has not compared with some node that it should have (`_leave_out`).
        self._has_left_out_nodes = False
        # The first few reasons for that, only for operators.
        self._errors: list[str] = []
        self._failures = self._exchanges = 0
        self.rounds_begun = self._rounds_finished = 0
        # The results of rounds, which only `_record_results` sets.
        self.rounds_with_all_nodes = 0
        self.last_round_with_live_peers = 0
        self.last_round_for_proof = 0
        self._is_empty = False
        # `_rounds_finished` when `is_empty` last changed, for the backoff.
        self._rounds_when_empty = 0
        self.on_empty: Listeners[[bool]] = Listeners()
        self.has_crashed = False
        self.merges_busy_keys = False
        self.refill = refill
        self.accept_lost_regions = accept_lost_regions
        # `HintStore.losses` as of the start of the last successful full round.
        self._losses_repaired = 0
        # The number of `note_gap` calls, and that number as of the start of the last successful full round.
        self._gaps = self._gaps_filled = 0
        self._gap_buckets: set[bytes] = set()
        self._work = WorkTimer(clock, throttle)
        # When the current round began, if it is an URGENT round of all partitions.
        self._urgent_since_ns: int | None = None
        self._copies = copies
        peers.serve(Kind.EXCHANGE, self._answer)

    def on_view(self, view: View) -> None:
        """Adopt a new view of the cluster. An exchange under an older layout is aborted."""
        self._view = view

    @property
    def is_empty(self) -> bool:
        """True from a start without the data that the layout assigns, until a full round has succeeded."""
        return self._is_empty

    @is_empty.setter
    def is_empty(self, is_empty: bool) -> None:
        if is_empty != self._is_empty:
            self._is_empty = is_empty
            self._rounds_when_empty = self._rounds_finished
            self.on_empty(is_empty)

    @property
    def is_complete(self) -> bool:
        """True if this node has no known loss of data. Writes that wait as hints do not count."""
        return not (self._lacks_data or self._local_replica.engine.in_doubt)

    @property
    def has_caught_up(self) -> bool:
        """True if this node is complete, or its latest round has brought all that the live nodes have."""
        # An incomplete node cannot become complete while a peer is down, but should coordinate meanwhile.
        # For it this is False during each round. That only delays a demoted node's return until the pause
        # after the round, because takeover demotes no node for it (`takeover/service.py`).
        return self.is_complete or 0 < self.last_round_with_live_peers == self.rounds_begun

    @property
    def needs_crash_repair(self) -> bool:
        """True after a crash until a round has reached all nodes. False if periodic rounds are off."""
        return self.has_crashed and self._interval_ms > 0 and not self.rounds_with_all_nodes

    @property
    def _lacks_data(self) -> bool:
        return self.is_empty or self._gaps != self._gaps_filled

    def is_complete_in(self, buckets: Iterable[bytes]) -> bool:
        """Like ``is_complete``, but gaps in other buckets do not count."""
        return self._gap_buckets.isdisjoint(buckets) and not (
            self.is_empty or self._local_replica.engine.in_doubt
        )

    def note_gap(self, bucket: bytes) -> None:
        """Note that this node has removed records of a bucket that it should hold.

        The node counts as incomplete until a round has fetched them again.
        """
        self._gaps += 1
        self._gap_buckets.add(bucket)
        self._wake.set()

    @property
    def hops(self) -> int:
        """The number of rounds that a write needs to spread from one replica to all others.

        If periodic rounds are off, only full rounds count, and they compare every pair of replicas directly.
        """
        view = self._view
        if view is None or view.has_one_node:
            return 0
        # A write goes to the first replica of its site, then to the other site, then to the rest there.
        return 3 if self._interval_ms and len(set(view.sites)) > 1 else 1

    def repair(self, partition: int | None) -> None:
        """Compare one partition, or all of this node's, with all replicas now."""
        if partition not in self._requests:
            self._requests.append(partition)
        self._wake.set()

    async def compare_with_live(self, timeout_ms: int) -> bool:
        """Run a full round now. Returns whether it has compared everything with every node that is up.

        A round is repeated for some seconds if Merkle trees were still being built, or if a step of a
        rebalancing interrupted it. Both happen just after a bucket's N has changed.
        """
        begun, now_s = self.rounds_begun, asyncio.get_running_loop().time
        end_s = now_s() + _REPEAT_S
        while True:
            mark = self._view and self._view.layout.mark
            self.repair(None)
            await until(
                lambda: self.last_round_with_live_peers > begun or not (self._running or self._requests),
                timeout_ms,
            )
            is_transient = self._round.unbuilt or mark != (self._view and self._view.layout.mark)
            if self.last_round_with_live_peers > begun or not is_transient or now_s() > end_s:
                return self.last_round_with_live_peers > begun
            await asyncio.sleep(PAUSE_MS / 1000)

    def repair_record(self, digest: bytes) -> None:
        """Ask the other replicas for an unreadable record now."""
        self._local_replica.trees.note_unreadable(digest)
        self.repair(
            None if self._local_replica.engine.in_doubt else self._local_replica.trees.partition_of(digest)
        )

    def statistics(self) -> ExchangeStatistics:
        return ExchangeStatistics(
            running=self._running or bool(self._requests),
            peer=self._peer,
            round=replace(self._round),
            total=self._total + self._round,
            rounds=self._rounds_finished,
            exchanges=self._exchanges,
            failures=self._failures,
            errors=tuple(self._errors),
        )

    def progress(self) -> list[WorkProgress]:
        """The progress of a refill, or of a repair that an operator has asked for."""
        view, began_ns = self._view, self._urgent_since_ns
        if view is None or began_ns is None or not self._running:
            return []
        # The refill of an empty node gets nearly all keys from the first replica of each partition.
        total = sum(
            comparisons_in_round(view, self._me, n, once_per_partition=self.is_empty)
            for n in self._copies(ANY_SPACE)
        )
        part, taken_ns = self._round.partitions_done / max(1, total), self._clock.monotonic_ns() - began_ns
        return [WorkProgress.of("refill" if self.is_empty else "repair", part, taken_ns)]

    def begin(self) -> Begin:
        """Return the message that opens an exchange, with this node's layout and bucket digest."""
        return Begin(self._view.layout.mark if self._view is not None else -1, self._buckets_digest())

    # Rounds

    async def _run(self) -> None:
        while True:
            # Jittered, so that the nodes of a cluster started together do not exchange together.
            jitter = 0.75 + 0.5 * random_uint64(self._entropy) / (1 << 64)
            pause_ms = self._interval_ms or _LOSSES_CHECK_MS
            if self.is_empty or self.needs_crash_repair:
                # An operator who has made rounds rare does not expect one right after a crash.
                first_ms = _BACKOFF_MS if self.is_empty else max(_BACKOFF_MS, pause_ms // 120)
                pause_ms = min(pause_ms, first_ms << min(self._rounds_finished - self._rounds_when_empty, 16))
            if self._lacks_data and not self.is_empty:
                pause_ms = min(pause_ms, _GAP_MS)
            await woken(self._wake, pause_ms / 1000 * jitter)
            self._wake.clear()
            if not self._requests and (kind := self._due_round()) is not None:
                await self._run_round(kind)
            while self._requests:
                self._wake.clear()
                await self._run_round(RoundKind.URGENT, self._requests.pop(0))

    def _due_round(self) -> RoundKind | None:
        """Return the kind of round that should run without a request, if any."""
        if not self.is_complete:
            return RoundKind.URGENT
        if self._hints.losses != self._losses_repaired or self.needs_crash_repair:
            return RoundKind.AFTER_LOST_HINTS
        return RoundKind.PERIODIC if self._interval_ms else None

    async def _run_round(self, kind: RoundKind, partition: int | None = None) -> None:
        """Run one round: an exchange with each peer in turn, then the repair of unreadable records.

        Args:
            partition: The only partition to compare, or None for all.
        """
        self._running = True
        self._total += self._round
        self._round = ExchangeProgress()
        self._has_left_out_nodes = False
        self._errors = []
        self._work.restart()
        is_urgent_full_round = kind is RoundKind.URGENT and partition is None
        self._urgent_since_ns = self._clock.monotonic_ns() if is_urgent_full_round else None
        start = _RoundStart(self._view, self._hints.losses, self._gaps, self._failures)
        self.rounds_begun += 1
        try:
            skipped = await self._exchange_with_peers(kind, partition)
            is_full_round = kind is not RoundKind.PERIODIC and partition is None
            await self._record_failure_of(self._me, self._repair_unreadable(is_full_round=is_full_round))
            self._rounds_finished += 1
            if partition is None and self._failures == start.failures and not self._round.unbuilt:
                self._record_results(kind, start, has_skipped_peers=bool(skipped))
        finally:
            self._running = False
            self._peer = ""

    async def _exchange_with_peers(self, kind: RoundKind, partition: int | None) -> list[NodeId]:
        """Run the exchanges of a round. Returns the live peers that were skipped because of their hints.

        A change of the layout makes the round fail: this loop waits only within ``_compare``, which checks
        the layout at its end.
        """
        view = self._view
        skipped: list[NodeId] = []
        # A node outside the layout has no data to repair, so its round succeeds. If it joins, rebalancing
        # brings its partitions.
        if view is None or view.me < 0:
            return skipped
        all_peers = kind is not RoundKind.PERIODIC
        for node in nearest_first(view):
            if node == self._me or (node < self._me and not all_peers):
                continue
            # Hints bring the same writes as an exchange would.
            is_getting_hints = node in self._hints.waiting and node not in view.down
            if is_getting_hints and kind is not RoundKind.URGENT:
                skipped.append(node)
                if all_peers:
                    self._leave_out(node, "skipped, because hinted handoff to it is in progress")
            else:
                await self._exchange(node, partition, all_peers=all_peers)
        return skipped

    def _record_results(self, kind: RoundKind, start: _RoundStart, *, has_skipped_peers: bool) -> None:
        """Record the three independent results of a round of all partitions that had no failure."""
        # 1. This node's losses are repaired. That needs every node, even one that is down: if A is wiped
        # while B is down, B may have the only copy of a write that A and B had acknowledged.
        # Refused keys are ignored, because an oversized one would keep the node incomplete forever.
        if kind is not RoundKind.PERIODIC and not self._has_left_out_nodes:
            self.rounds_with_all_nodes += 1
            # The round repairs only the losses from before its start. A later one, such as a second drop of
            # the caches, may remove records that the round has already fetched.
            if self._gaps == start.gaps:
                self.is_empty = False
                self._gap_buckets.clear()
            self._losses_repaired = start.hint_losses
            self._gaps_filled = start.gaps
        # 2. This node has all that the live nodes have (`has_caught_up`). A node that is down is left out,
        # but that is no failure.
        if kind is RoundKind.URGENT:
            self.last_round_with_live_peers = self.rounds_begun
        # 3. The round counts for a purge proof, so it must have skipped no key. If a replica has missed a
        # delete and that key was skipped, its value would return once the tombstone is purged. A new view
        # may have brought a replica that this round has left out.
        is_same_view = start.view is not None and start.view is self._view
        if is_same_view and not has_skipped_peers and not self._has_skipped_keys():
            self.last_round_for_proof = self.rounds_begun

    def _has_skipped_keys(self) -> bool:
        """Return True if this round has left out some keys, or this node must still repair some data.

        ``keys_moving`` were skipped because clients were writing them on both nodes. ``keys_refused`` were
        rejected by a merge, or exceed a message.
        """
        if self._round.keys_moving or self._round.keys_refused:
            return True
        return not self.is_complete or self._unreadable.has_repairable()

    async def _repair_unreadable(self, *, is_full_round: bool) -> None:
        """Repair this node's unreadable records, or accept their loss.

        An engine that is ``in_doubt`` has lost a region of its log, and does not know which keys were in it.
        That state ends after a full round that has found nothing to repair. It never ends while some bucket
        has N=1.
        """
        view, progress, engine = self._view, self._round, self._local_replica.engine
        if view is None:
            return
        if not engine.in_doubt:
            await self._unreadable.repair_all(view, progress)
        elif is_full_round and view.me >= 0 and not view.has_one_node and self._unreadable.may_give_up():
            left = (
                progress.unbuilt + progress.keys_repaired + progress.keys_unreadable + progress.keys_refused
            )
            if not left and not self._has_left_out_nodes:
                await self.accept_lost_regions()
                log.warning("anti-entropy with all nodes completed; discarded the corrupt data")

    async def _exchange(self, node: NodeId, partition: int | None, *, all_peers: bool) -> None:
        """Compare one partition, or all shared ones, with a node, unless that node is down."""
        view = self._view
        # The node has left the layout. That has made this round fail already (`_exchange_with_peers`).
        if view is None or node not in view.nodes:
            return
        if not view.up[view.nodes.index(node)]:
            if all_peers:
                self._leave_out(node, "is down")
            return
        self._peer = node
        self._exchanges += 1
        repaired = self._round.keys_repaired
        comparison = partial(
            MerkleComparison,
            self._local_replica,
            shared=lambda n: [
                p
                for p in shared_partitions(view, node, n, once_per_site=not all_peers)
                if partition in (None, p)
            ],
            progress=self._round,
            call=partial(self._call, node, layout=view.layout.mark),
            push=partial(self._push_items, node),
            pause=self._pause,
            # A busy key may have an older sibling that this node has lost.
            merge_busy_keys=self.merges_busy_keys or not self.is_complete,
            pages=self.refill(node, self._round, partial(self._on_page, view.layout.mark)),
            # If both nodes initiate at once, they start at opposite ends and share the work.
            in_reverse=self._me > node,
        )
        await self._record_failure_of(node, self._compare(comparison, view.layout.mark))
        if self._round.keys_repaired > repaired:
            log.info(
                "anti-entropy with node %s: %d keys repaired", node, self._round.keys_repaired - repaired
            )

    async def _compare(self, comparison: Callable[..., MerkleComparison], layout_mark: int) -> None:
        """Run a comparison, and retry it while the two nodes have different bucket metadata.

        A bucket flush that gossip is still spreading would otherwise make the whole round fail.
        """
        for retries in reversed(range(_BEGINS_MAX)):
            try:
                await comparison(begin=self.begin()).run()
                # Under a new layout, the peers that the round has passed may share other partitions.
                self._check_layout(layout_mark)
                return
            except Unavailable as error:
                # A peer's refusal arrives only as a text.
                if not retries or str(error) != messages.BUCKETS_DIFFER:
                    raise
            await self._pause()

    def _check_layout(self, mark: int) -> None:
        """Abort the exchange unless the layout is still the one with this ``Layout.mark``."""
        if self._view is None or self._view.layout.mark != mark:
            raise Unavailable("the layout has changed")

    def _on_page(self, mark: int) -> None:
        self._check_layout(mark)
        # The bulk copier throttles itself, so its time does not count as work of the round.
        self._work.restart()

    async def _call(self, node: NodeId, payload: bytes, layout: int | None = None) -> bytes:
        async with self._throttled_wait():
            if layout is not None:
                self._check_layout(layout)
            self._round.bytes_sent += len(payload)
            reply = await self._peers.call(
                node, Kind.EXCHANGE, payload, timeout_ms=CALL_TIMEOUT_MS, lane=BULK
            )
        self._round.bytes_received += len(reply)
        return reply

    async def _push_items(self, node: NodeId, items: Sequence[Item]) -> bytes:
        async with self._throttled_wait():
            statuses = await self._push(node, items, "exchange")
        self._round.bytes_sent += sum(len(name) + len(stored) for _, name, stored in items)
        return statuses

    async def _answer(self, node: NodeId, payload: bytes) -> bytes:
        await self._throttle.rest_before_reply(CALL_TIMEOUT_MS)
        request = messages.decode_exchange_request(payload)
        if isinstance(request, messages.Roots | messages.Nodes):
            await wait_for_flushes(self._local_replica.trees)
        began_ns = self._clock.monotonic_ns()
        try:
            reply = self._responder.answer(request)
        finally:
            self._throttle.count(self._clock.monotonic_ns() - began_ns)
        if isinstance(request, messages.Same):
            # `Same` asks whether this node has certain version sets. For each one that it has, the sender
            # drops its hint, or its copy after a rebalancing. If the local copy were not on disk yet, a power
            # failure here would then lose both.
            await self._sync_data()
        return reply

    async def _pause(self) -> None:
        await asyncio.sleep(self._pause_s)
        self._work.restart()

    @asynccontextmanager
    async def _throttled_wait(self) -> AsyncIterator[None]:
        """Rest for the work so far. The block waits for a peer, which is no work even if it fails."""
        await self._work.rest()
        try:
            yield
        finally:
            self._work.restart()

    async def _record_failure_of(self, node: NodeId, work: Awaitable[None]) -> None:
        """Await an exchange, and record its failure instead of raising it."""
        try:
            await work
        except Exception as error:
            # Catch everything, because a dead loop would silently end anti-entropy.
            self._failures += 1
            self._leave_out(node, str(error))
            # The bulk copier may have waited long before it failed.
            self._work.restart()
            bug = None if isinstance(error, SadikError) else error
            log.warning("anti-entropy with node %s failed: %s", node, error, exc_info=bug)

    def _leave_out(self, node: NodeId, reason: str) -> None:
        """Note a node that has failed, or that a round with all peers has skipped."""
        self._has_left_out_nodes = True
        if len(self._errors) < ERRORS_KEPT:
            self._errors.append(f"{node}: {reason}")
