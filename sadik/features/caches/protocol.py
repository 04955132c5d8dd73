"""The eviction protocol: deletes keys on all their replicas, and quickly purges the tombstones.

Purpose: an evicted key needs a tombstone, or repair would bring it back. But an ordinary tombstone stays too
long for a cache. So the node that evicts (``evictor.py``) groups its tombstones into batches, called *lots*,
and purges each lot within about a second.

Messages (``messages.py``), which the evicting node sends in this order:

1. ``DeleteKeys``, to the keys' replicas: each merges the tombstones. From here on the keys are deleted, as
   after a DEL.
2. ``PreparePurge``, to all nodes: each syncs its log and runs a barrier (``node/barrier.py``). This confirms
   that the tombstones are on disk, and that no older value is in flight or in a hint.
3. ``Purge``, to all nodes: each replica removes the tombstones.

Steps 2 and 3 form a *purge round*, which has a timestamp, and covers all lots that have completed step 1.
If a node is down, an ``Exclusion`` request first asks the others to consent to a round without it. Under a
``volatile`` policy, a ``DeleteKeys`` with nominated keys first asks their coordinator to evict them.

States of a lot at the evicting node: it *waits* for the replicas' acknowledgements, is then *purgeable*, and
is finally *purged*. After any failure it is *untracked* instead: its tombstones stay, and repair spreads them
like any others.

Invariants:

- A tombstone is purged only after all nodes have answered ``PreparePurge``. The one exception is an excluded
  node, which drops its copy when it returns (``exclusion.py``).
- No node keeps values whose tombstones were purged. Each node persists the timestamps of its latest
  ``PreparePurge`` and ``Purge``, and sends the latter in an ``EvictionHistory`` to each node that connects. A
  receiver that has not prepared that round has started on an old copy of its disk. It drops its copy of the
  caches, and is refilled.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from types import NoneType
from typing import Any, Final

import numpy as np

from sadik.comms.endpoint import Endpoint, all_replies
from sadik.comms.messages import Kind, decoded, encode
from sadik.comms.time_limits import REQUEST_ROUND_TRIPS
from sadik.comms.transport import Frame
from sadik.env.listeners import Listeners
from sadik.errors import ClockError, SadikError, Unavailable
from sadik.features.caches.exclusion import Exclusions
from sadik.features.caches.messages import (
    AccessReport,
    DeleteKeys,
    EvictionHistory,
    EvictRequest,
    Exclusion,
    Notice,
    PreparePurge,
    Purge,
)
from sadik.features.caches.tombstones import EvictionTombstones
from sadik.features.caches.use_reports import other_replicas
from sadik.features.caches.volatile_eviction import confirmed_tombstones, is_taken_over
from sadik.features.transactions.interface import Replication
from sadik.ids import NodeId, node_of
from sadik.kernels import versions
from sadik.members.view import View
from sadik.node.background import wait_all
from sadik.node.barrier import Probe
from sadik.node.buckets.properties import evicts_only_volatile
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import Item, bucket_of
from sadik.node.hooks import Feature
from sadik.node.node import Node

log = logging.getLogger("sadik.caches")

_TIMEOUT_MS: Final = 10_000
_NOMINATION_MS: Final = 500
"""After this time a node nominates other keys, because the coordinator may hang."""
_UNANSWERED_MAX: Final = 256
_AWAITING_PURGE_MAX: Final = 1 << 16
_PREPARED: Final = b"caches:settled"
_PURGED: Final = b"caches:forgotten"
"""The system table keys for the timestamps of the latest ``PreparePurge`` and the latest ``Purge``."""


class EvictionProtocol(Feature):
    """Sends and answers the messages that evict keys on all replicas.

    Args:
        on_change: Called when space was freed, or this node may evict more.

    Attributes:
        on_remote_delete: Called with each ``DeleteKeys`` from another node.
        on_used: Called with the digests of keys that clients have accessed at another node.
        has_failed: The latest ``run_purge_round`` has failed.
        removing_elements: The buckets of which elements are being removed.
    """

    def __init__(
        self,
        core: Node,
        replication_of: Callable[[bytes], Replication],
        on_change: Callable[[], None],
    ) -> None:
        self.tombstones = EvictionTombstones(core.store, core.instruments.evicted)
        self.on_remote_delete: Listeners[[NodeId, DeleteKeys]] = Listeners()
        self.on_used: Listeners[[bytes]] = Listeners()
        self.exclusions = Exclusions(core)
        self.has_failed = False
        self.removing_elements: list[bytes] = []
        self._core, self._me = core, core.id
        self._buckets, self._engine = core.store.buckets, core.store.engine
        self._peers = peers = core.peers
        self._replication_of = replication_of
        self._on_change = on_change
        # This node's lots, each with the replicas that have not acknowledged it, and the view number at which
        # it was sent.
        self._lots: dict[int, tuple[set[NodeId], int]] = {}
        # The caches that an exclusion must name, because their tombstones may be purged without the node.
        self._buckets_with_lots: set[bytes] = set()
        self._unanswered = 0
        # For each conditional eviction in flight, a function that undoes its unaccepted tombstones.
        self._revocations: list[Callable[[], None]] = []
        core.takeover.on_demoted.subscribe(self._on_demoted)
        self._timestamps = dict.fromkeys((_PREPARED, _PURGED), 0)
        self._timestamps |= {
            k: int.from_bytes(v[:8]) for k, v in self._engine.system_items() if k in self._timestamps
        }
        self._advance_clock(self._timestamps[_PREPARED])
        self._limit_backdating(self._timestamps[_PREPARED])
        # The buckets that had data when this node started, each with whether it was a cache then.
        self._from_disk = {
            name: name in self._buckets.caches
            for name, bucket in self._buckets.by_name.items()
            if core.hints.has_sets or self.bytes_of(bucket)
        }
        # Nodes with complete data that have taken part in purge rounds which this node's disk has missed.
        self._newer_nodes: set[NodeId] = set()
        # The nodes that have stayed connected since the latest ``PreparePurge``, and so still have the same
        # disks.
        self._prepared_with: set[NodeId] = set()
        self._nodes = core.batches.view.nodes
        # ``PreparePurge`` waits for the requests in flight, and then probes all nodes.
        self._endpoint = Endpoint(
            peers,
            Kind.EVICT,
            EvictRequest,
            NoneType,
            self._answer,
            timeout_ms=_TIMEOUT_MS,
            round_trips=2 + REQUEST_ROUND_TRIPS,
        )
        peers.on_batch(Kind.CACHE, self._on_notices)
        peers.watch(lambda peer: self._send_history([peer.node]), self._on_link_down)

    def bytes_of(self, bucket: Bucket) -> int:
        """The bytes of a bucket on this node."""
        return self._engine.count_bytes(bucket.space) + self._engine.count_bytes(bucket.space | ELEMENTS)

    @property
    def are_all_replicas_up(self) -> bool:
        """Whether all nodes are up, and no former replica may still have a copy of a key."""
        view = self._core.batches.view
        return (view.holds_alone or all(view.up)) and self._has_no_former_replica()

    def can_exclude(self, bucket: Bucket) -> bool:
        """Whether a cache can purge its tombstones without the one node that is unreachable."""
        return (
            bool(self.exclusions.absent())
            and self.exclusions.allows(bucket)
            and self._has_no_former_replica()
        )

    def _has_no_former_replica(self) -> bool:
        """Whether rebalancing has left no copy of a cache's keys on a node that is no longer a replica."""
        view = self._core.batches.view
        if self._core.rebalancing.is_over():
            return True
        # There is no former replica if each member holds all keys.
        is_layout_all = view.layout.is_settled and self._core.members.present() == {*view.nodes}
        caches = self._buckets.caches.values()
        return is_layout_all and all(view.targets(cache.properties.n).everywhere for cache in caches)

    @property
    def is_busy(self) -> bool:
        """Whether eviction must wait, because too many tombstones or requests are pending."""
        return (
            self._unanswered >= _UNANSWERED_MAX or len(self.tombstones.awaiting_purge) >= _AWAITING_PURGE_MAX
        )

    @property
    def has_purgeable_lots(self) -> bool:
        """Whether a lot of this node has reached all its replicas, and is waiting for ``run_purge_round``."""
        return any(not waiting for waiting, _ in self._lots.values())

    # The sending side: the node that evicts.

    async def delete_keys(
        self, bucket: Bucket, items: Sequence[Item], *, purges: bool, is_conditional: bool = False
    ) -> None:
        """Store tombstones, and send them to the other replicas. Raises ``StorageError``.

        Args:
            purges: Track the tombstones as a lot, so that ``run_purge_round`` purges them.
            is_conditional: Revoke the tombstones that no other replica accepts. The next coordinator cannot
                see them, and may acknowledge a PERSIST.
        """
        digests = [item[0] for item in items] if is_conditional else []
        before = dict(zip(digests, self._core.store.sets(digests), strict=True))
        if not (items := self.tombstones.store(bucket, items)):
            return
        view, lot = self._core.batches.view, self._peers.next_request() if purges else 0
        remote_replicas = dict(other_replicas(view, bucket, b"".join([item[0] for item in items])))
        # The lot does not wait for a single absent node, because its purge round will exclude that node.
        absent = self.exclusions.absent()
        remote_replicas = {
            node: indexes for node, indexes in remote_replicas.items() if node_of(node) != absent
        }
        if lot:
            self._buckets_with_lots.add(bucket.name)
            self.tombstones.add_lot(self._me, lot, bucket, items)
            # This node, too, acknowledges the lot only once it has removed the keys' elements.
            self._lots[lot] = {self._me, *remote_replicas}, view.number
        answers: asyncio.Queue[list[int]] = asyncio.Queue()
        for node, indexes in remote_replicas.items():
            request = EvictRequest(DeleteKeys(bucket.name, lot, [items[index] for index in indexes.tolist()]))
            self._unanswered += 1
            self._endpoint.begin(
                node, request, partial(self._on_answer, lot, node, answers, indexes.tolist())
            )
        try:
            if is_conditional and remote_replicas:
                items = await self._accepted(bucket, items, before, answers, len(remote_replicas))
            await self._remove_elements(bucket, items)
        finally:
            if lot in self._lots:
                self._lots[lot][0].discard(self._me)

    async def _accepted(
        self,
        bucket: Bucket,
        items: Sequence[Item],
        before: dict[bytes, bytes | None],
        answers: asyncio.Queue[list[int]],
        count: int,
    ) -> list[Item]:
        """Return the tombstones that any of ``count`` replicas accepts, and revoke the others."""
        unaccepted, routes = dict(enumerate(items)), self._core.batches.routes
        self._revocations.append(revoke := partial(self.tombstones.revoke, unaccepted.values(), before))
        try:
            for _ in range(count):
                for index in await answers.get() if unaccepted else ():
                    unaccepted.pop(index, None)
        finally:
            self._revocations.remove(revoke)
        revoke()
        accepted = [item for index, item in enumerate(items) if index not in unaccepted]
        # If routing has changed, a demotion may have revoked the accepted ones too, so store them again.
        return accepted if self._core.batches.routes is routes else self.tombstones.store(bucket, accepted)

    def _on_demoted(self) -> None:
        """Revoke the unaccepted tombstones before the next coordinator's reads can spread them."""
        with suppress(SadikError):
            for revoke in self._revocations:
                revoke()

    async def nominate(self, node: NodeId, bucket: Bucket, keys: tuple[bytes, ...]) -> None:
        """Ask a coordinator to evict those keys that have a TTL. Raises if it evicts none."""
        await self._endpoint.call(
            node, EvictRequest(DeleteKeys(bucket.name, 0, [], keys)), timeout_ms=_NOMINATION_MS
        )

    async def _evict_nominated(self, request: DeleteKeys) -> None:
        """Handle a nomination: evict the keys that a quorum read confirms, or raise ``Unavailable``."""
        bucket = self._buckets.get(request.bucket)
        items = (
            []
            if self.is_busy
            else await confirmed_tombstones(
                self._core, self._replication_of(bucket.name), bucket, request.nominated
            )
        )
        can_purge = self.are_all_replicas_up and not self.has_failed
        if not can_purge:
            # Rewriting a tombstone that cannot be purged frees nothing, and the sender would nominate its key
            # again.
            stored = self._core.store.sets([item[0] for item in items])
            items = [item for index, item in enumerate(items) if not versions.is_dead(stored[index] or b"")]
        if not items:
            raise Unavailable(f"node {self._me} cannot evict any of the selected keys")
        # Several replicas may have nominated a key.
        items = [item for item in items if item[0] not in self.tombstones.awaiting_purge]
        await self.delete_keys(bucket, items, purges=can_purge, is_conditional=True)

    def _on_answer(
        self,
        lot: int,
        node: NodeId,
        answers: asyncio.Queue[list[int]],
        sent: list[int],
        error: Exception | None,
    ) -> None:
        """Handle a replica's reply to a ``DeleteKeys``. ``sent`` has the indexes of its tombstones."""
        answers.put_nowait(sent if error is None else [])
        self._unanswered -= 1
        if lot in self._lots and error is not None:
            self._fail([lot], error)
        elif lot in self._lots:
            self._lots[lot][0].discard(node)
        self._on_change()

    async def run_purge_round(self) -> None:
        """Send ``PreparePurge`` and then ``Purge``, for the lots that all their replicas have stored."""
        view = self._core.batches.view
        lots = {lot: number for lot, (waiting, number) in self._lots.items() if not waiting}
        try:
            # The timestamp must be above the latest exclusion, which this round renews or ends.
            timestamp, exclusion = self._core.store.timestamp_above(self.exclusions.latest.stamp), None
            nodes = [self._me, *self._others(absent := self.exclusions.absent())]
            if absent:
                exclusion = Exclusion(absent, timestamp, tuple(sorted(self._buckets_with_lots)))
                # Ask for consent first. Two nodes that cannot reach only each other must not exclude each
                # other.
                all_replies(await self._endpoint.ask_all(nodes, EvictRequest(exclusion)))
            request = PreparePurge(view.layout.mark, timestamp, exclusion)
            if not view.holds_alone:
                all_replies(await self._endpoint.ask_all(nodes, EvictRequest(request)))
            # Purge only the lots that were sent in the current view. After a change of view, a replica may
            # have restarted since its answer, and lost the tombstones.
            confirmed = [lot for lot, number in lots.items() if number == self._core.batches.view.number]
            self._finish_lots([lot for lot in lots if lot not in confirmed], 0)
            self._finish_lots(confirmed, request.stamp)
            self.has_failed = False
        except SadikError as error:
            self._fail(list(lots), error)

    def _fail(self, lots: list[int], error: Exception) -> None:
        """Stop tracking lots after an error. Their tombstones stay."""
        if not self.has_failed:
            log.info("the tombstones of evicted keys cannot be purged yet: %s", error)
        self.has_failed = True
        self._finish_lots(lots, 0)

    def _finish_lots(self, lots: list[int], timestamp: int) -> None:
        """Send ``Purge`` for some lots, and apply it locally. A timestamp of 0 keeps the tombstones."""
        if lots := [lot for lot in lots if self._lots.pop(lot, None)]:
            for node in () if self._core.batches.view.holds_alone else self._others():
                self.send_notice(node, Purge(lots, timestamp))
            self._on_purge(self._me, Purge(lots, timestamp))

    def _others(self, without: str = "") -> list[NodeId]:
        """Return all other nodes of the layout and all connected members, except the node ``without``."""
        nodes = {*self._core.batches.view.nodes, *self._core.members.linked()} - {self._me}
        return sorted(node for node in nodes if node_of(node) != without)

    def send_notice(self, node: NodeId, notice: Purge | AccessReport | EvictionHistory) -> None:
        """Send a one-way notice. It is lost if the connection breaks."""
        self._peers.send(node, Kind.CACHE, self._peers.next_request(), (encode(Notice(notice)),))

    def on_view(self, view: View) -> None:
        """Tell joining nodes of earlier evictions, or their disks would look old at their next start."""
        known, self._nodes = self._nodes, view.nodes
        if joined := [node for node in view.nodes if node not in known and self._peers.is_up(node)]:
            self._send_history(joined)

    def purged(self) -> Mapping[bytes, int]:
        """Return, by bucket, a timestamp above all tombstones that eviction has purged (``Retention``)."""
        return self.tombstones.purged_below

    def is_void(self, owner: NodeId, name: bytes) -> bool:
        """Whether a hint can be dropped: it is for an excluded node, which will be refilled anyway."""
        latest = self.exclusions.latest
        return node_of(owner) == latest.node and bucket_of(name) in latest.buckets

    def on_old_disk(self, *, is_backup: bool) -> None:
        """Reset the ``Purge`` timestamp of a disk that was restored from a backup.

        The nodes were backed up at different times, so one restored disk must not make another look outdated.
        """
        if is_backup and self._timestamps[_PURGED]:
            self._engine.system_put(_PURGED, bytes(8))
            self._timestamps[_PURGED] = 0

    def _send_history(self, nodes: Iterable[NodeId]) -> None:
        """Tell some nodes about the flushes and evictions that they may have missed."""
        exclusion, timestamp = (
            self.exclusions.latest if self.exclusions.latest.node else None,
            self._timestamps[_PURGED],
        )
        if self._buckets.caches or exclusion or timestamp:
            # The receiver may drop its copy on the strength of this list, so it names no node that may lack
            # data. While any node is being refilled, this node vouches only for itself.
            complete = [] if self._core.batches.routes.refilling else sorted(self._prepared_with)
            if self._core.anti_entropy.is_complete_in([*self._buckets.caches, *self.tombstones.purged_below]):
                complete.append(self._me)
            history = EvictionHistory(
                self._buckets.export(self._buckets.caches), timestamp, exclusion, tuple(complete)
            )
            for node in sorted(self._core.members.present().intersection(nodes)):
                self.send_notice(node, history)

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        """Give up all lots if a replica has disconnected, because no purge round can now confirm them."""
        self._newer_nodes.discard(node)
        self._prepared_with.discard(node)
        if node in self._core.batches.view.nodes:
            self._finish_lots(list(self._lots), 0)
            self._buckets_with_lots.clear()
            self.tombstones.untrack_overdue(all_of_them=True)
            self._on_change()

    # The receiving side.

    def _answer(self, peer: NodeId, request: EvictRequest) -> Coroutine[Any, Any, None] | None:
        """Handle an EVICT request. A ``Probe`` is part of another node's barrier."""
        match message := request.order:
            case DeleteKeys() if message.nominated:
                return self._evict_nominated(message)
            case DeleteKeys():
                return self._on_delete_keys(peer, message)
            case PreparePurge():
                return self._on_prepare_purge(message)
            case Probe():
                self._core.barrier.check_hints(message.without)
            case Exclusion():
                self.exclusions.check(message)
        return None

    def _on_delete_keys(self, peer: NodeId, request: DeleteKeys) -> Coroutine[Any, Any, None] | None:
        """Merge another node's tombstones, and remove the elements of the deleted collections."""
        bucket = self._buckets.for_merge(request.bucket)
        # The sender's successor may have acknowledged a PERSIST, which these tombstones would override.
        if evicts_only_volatile(bucket.properties) and is_taken_over(self._core, peer, bucket, request.items):
            raise Unavailable(f"node {peer} is no longer the coordinator of the evicted keys")
        if len(self.tombstones.store(bucket, request.items)) < len(request.items):
            raise Unavailable(f"node {self._me} rejected some tombstones of evicted keys")
        self.on_remote_delete(peer, request)
        if request.lot:
            self.tombstones.add_lot(peer, request.lot, bucket, request.items)
        return (
            self._remove_elements(bucket, request.items)
            if self._engine.count_bytes(bucket.space | ELEMENTS)
            else None
        )

    async def _remove_elements(self, bucket: Bucket, items: Sequence[Item]) -> None:
        """Remove the elements of evicted collections, yielding to the event loop between pages."""
        self.removing_elements.append(bucket.name)
        try:
            for _ in self.tombstones.remove_elements(bucket, items):
                await asyncio.sleep(0)
        finally:
            self.removing_elements.remove(bucket.name)
            self._on_change()

    async def _on_prepare_purge(self, request: PreparePurge) -> None:
        """Handle a ``PreparePurge``: persist its timestamp, sync the log, and drain messages in flight."""
        core = self._core
        exclusion, without, ticket = request.exclusion, "", 0
        can_prepare = self._has_no_former_replica() if exclusion else self.are_all_replicas_up
        # Under another layout, or during rebalancing, a node that got no tombstone may hold the keys.
        if request.layout != core.batches.view.layout.mark or not can_prepare:
            raise Unavailable(f"node {self._me} cannot reach all nodes, or rebalancing is in progress")
        if exclusion is not None:
            self.exclusions.check(exclusion)
            without, ticket = exclusion.node, self.exclusions.record(exclusion)
        # Waiting for the engine's latest ticket makes the tombstones durable too.
        ticket = max(ticket, self._persist_timestamp(_PREPARED, request.stamp), core.store.ticket_last)
        drained = core.barrier.drain(self._others(without), _TIMEOUT_MS, without)
        await wait_all([core.sync.secure(ticket), drained])
        self._prepared_with = {node for node in self._others(without) if self._peers.is_up(node)}

    def _on_purge(self, peer: NodeId, notice: Purge) -> None:
        """Handle a ``Purge``: purge its lots, or stop tracking them if its timestamp is 0."""
        # Record only a round that this node has prepared. Any other says nothing about the nodes' disks.
        if notice.stamp <= self._timestamps[_PREPARED]:
            self._persist_timestamp(_PURGED, notice.stamp)
            self._limit_backdating(notice.stamp)
            self.exclusions.end(notice.stamp)
        for lot in notice.lots:
            (self.tombstones.purge if notice.stamp else self.tombstones.untrack)(peer, lot)
        self._on_change()

    def _on_notices(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, frame in messages:
            try:
                match notice := decoded(frame.payload, Notice).news:
                    case Purge():
                        self._on_purge(node, notice)
                    case AccessReport():
                        self.on_used(notice.digests)
                    case EvictionHistory():
                        self._catch_up(node, notice)
            except SadikError as error:
                log.warning("cannot apply a cache notice from node %s: %s", node, error)

    def _catch_up(self, node: NodeId, history: EvictionHistory) -> None:
        """Handle an ``EvictionHistory``: apply the missed flushes, and drop outdated copies."""
        try:
            self._buckets.merge(history.metadata)
        finally:
            # Gossip would resend the bucket metadata, but nothing resends the rest of this notice.
            self._drop_outdated(node, history)

    def _drop_outdated(self, node: NodeId, history: EvictionHistory) -> None:
        """Drop this node's copies of caches if it was excluded, or has started on an old disk."""
        self._limit_backdating(history.stamp)
        if history.exclusion is not None and self.exclusions.applies_to_this_node(history.exclusion):
            self._limit_backdating(history.exclusion.stamp)
            self.exclusions.apply(history.exclusion)
            # The copies are dropped, so the rounds missed until then must not make this disk look old.
            self._persist_timestamp(_PREPARED, history.exclusion.stamp)
        if history.stamp <= self._timestamps[_PREPARED]:
            return
        # This disk lacks tombstones that the others have purged, so its caches may have deleted values. So
        # may a bucket that has become a cache, or stopped being one, since the disk was copied. Each is
        # dropped only if it can be refilled, or replicas that all have old disks would lose every key.
        self._newer_nodes.update((node,) if history.complete is None else history.complete)
        stale = [
            name for name, was_cache in self._from_disk.items() if was_cache or name in self._buckets.caches
        ]
        if replaceable := [name for name in stale if self._can_refill(self._buckets.get(name))]:
            self.exclusions.drop_copies(replaceable)
            log.warning("this node started from an outdated copy of its data directory; refilling its caches")
        self._from_disk = {name: True for name in stale if name not in replaceable}
        # While an outdated copy remains, keep the old timestamp, so that the next history or restart tries
        # again. A bucket with N=1 has no replica to be refilled from.
        if not any(self._core.routing.effective_n(name) > 1 for name in self._from_disk):
            self._persist_timestamp(_PREPARED, history.stamp)

    def _can_refill(self, bucket: Bucket) -> bool:
        """Whether each of this node's partitions of a bucket has a complete replica on a newer disk."""
        view = self._core.batches.view
        primaries = view.targets(bucket.properties.n, bucket.name).primaries
        is_ahead = np.array([node in self._newer_nodes for node in view.nodes], np.bool_)
        # ``primaries`` has a row of node numbers per partition. Each row with this node needs a newer one.
        return bool(is_ahead[primaries[(primaries == view.me).any(1)]].any(1).all())

    def _persist_timestamp(self, name: bytes, timestamp: int) -> int:
        """Raise a timestamp in the system table. Returns the engine's ticket, or 0 if it is not higher."""
        if timestamp <= self._timestamps[name]:
            return 0
        ticket = self._engine.system_put(name, timestamp.to_bytes(8))
        self._timestamps[name] = timestamp
        self._advance_clock(timestamp)
        return ticket

    def _advance_clock(self, timestamp: int) -> None:
        """Advance the hybrid clock, so that later blind writes rank above a ``PreparePurge``.

        A timestamp that comes from a faulty clock is ignored.
        """
        with suppress(ClockError):
            self._core.store.hybrid.observe(timestamp)

    def _limit_backdating(self, timestamp: int) -> None:
        """Stop updates from being backdated below the timestamp of purged tombstones.

        An update gets the lowest timestamp that it can, so that a concurrent blind write wins over it.

        This node may lack tombstones that another replica still has, and an update must rank above them. The
        limit must not be raised until all nodes have prepared the round. Before that, a blind write below the
        timestamp may be in flight, and would lose to an update that has missed it.
        """
        backdating = self._core.store.backdating
        backdating.evicted = max(backdating.evicted, timestamp)
