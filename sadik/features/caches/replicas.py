"""Evicts keys on all of their replicas, in three steps.

1. *Bury*: each replica merges the tombstones. From here on the keys are gone, as after a DEL.
2. *Settle*: all nodes confirm that the tombstones are on disk, and that no older value is on its way.
3. *Forget*: each replica removes the tombstones.

If a step fails, the tombstones stay, and repair spreads them like any others. While one node is away, the
steps can go on without it (``exclusion.py``).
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
from sadik.features.caches.conditional import confirmed_tombstones, is_taken_over
from sadik.features.caches.exclusion import Exclusions
from sadik.features.caches.messages import (
    Bury,
    EvictRequest,
    Exclusion,
    Forget,
    Notice,
    Past,
    Settle,
    Used,
)
from sadik.features.caches.tombstones import EvictionTombstones
from sadik.features.caches.uses import other_replicas
from sadik.features.transactions.interface import Replication
from sadik.ids import NodeId, node_of
from sadik.kernels import versions
from sadik.members.view import View
from sadik.node.background import wait_all
from sadik.node.barrier import Probe
from sadik.node.buckets.properties import keeps_some_keys
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import Item
from sadik.node.hooks import Feature
from sadik.node.node import Node

log = logging.getLogger("sadik.caches")

_TIMEOUT_MS: Final = 10_000
_NOMINATION_MS: Final = 500
"""After this time a node nominates other keys, because the coordinator may hang."""
_UNANSWERED_MAX: Final = 256
_LEAVING_MAX: Final = 1 << 16
_SETTLED: Final = b"caches:settled"
_FORGOTTEN: Final = b"caches:forgotten"
"""In the system table: the stamps of the latest ``Settle`` and the latest ``Forget``."""


class EvictionProtocol(Feature):
    """Sends and answers the messages that evict keys on all replicas.

    Args:
        on_change: Called when this node has more room, or may evict more.

    Attributes:
        on_buried: Called with each eviction by another node.
        on_used: Takes the digests of keys that clients have used at another node.
        has_failed: The latest ``settle`` has failed.
        sweeping: The buckets of which elements are being removed.
    """

    def __init__(
        self,
        core: Node,
        replication_of: Callable[[bytes], Replication],
        on_change: Callable[[], None],
    ) -> None:
        self.tombstones = EvictionTombstones(core.store, core.instruments.evicted)
        self.on_buried: Listeners[[NodeId, Bury]] = Listeners()
        self.on_used: Listeners[[bytes]] = Listeners()
        self.exclusions = Exclusions(core)
        self.has_failed = False
        self.sweeping: list[bytes] = []
        self._core, self._me = core, core.id
        self._buckets, self._engine = core.store.buckets, core.store.engine
        self._peers = peers = core.peers
        self._replication_of = replication_of
        self._on_change = on_change
        # This node's lots, each with the replicas that have not answered, and the number of its view.
        self._lots: dict[int, tuple[set[NodeId], int]] = {}
        self._with_lots: set[bytes] = set()
        self._unanswered = 0
        self._revocations: list[Callable[[], None]] = []
        core.takeover.on_demoted.subscribe(self._on_demoted)
        self._stamps = dict.fromkeys((_SETTLED, _FORGOTTEN), 0)
        self._stamps |= {
            k: int.from_bytes(v[:8]) for k, v in self._engine.system_items() if k in self._stamps
        }
        self._advance_clock(self._stamps[_SETTLED])
        self._limit_backdating(self._stamps[_SETTLED])
        # The buckets with data from before this start, each with whether it was a cache then.
        self._from_disk = {
            name: name in self._buckets.caches
            for name, bucket in self._buckets.by_name.items()
            if core.hints.has_sets or self.bytes_of(bucket)
        }
        # Complete nodes that have settled evictions which this disk has missed.
        self._ahead: set[NodeId] = set()
        # The nodes whose links have stayed up since the latest Settle, so they still have the same disks.
        self._settled_with: set[NodeId] = set()
        self._nodes = core.batches.view.nodes
        # Settle waits for the requests under way, and then probes all nodes.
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
        peers.watch(lambda peer: self._tell_past([peer.node]), self._on_link_down)

    def bytes_of(self, bucket: Bucket) -> int:
        """The bytes of a bucket on this node."""
        return self._engine.count_bytes(bucket.space) + self._engine.count_bytes(bucket.space | ELEMENTS)

    @property
    def are_all_replicas_up(self) -> bool:
        """Whether all nodes are up, and no former replica may still have a copy of a key."""
        view = self._core.batches.view
        return (view.holds_alone or all(view.up)) and self._has_no_former_replica()

    def can_exclude(self, bucket: Bucket) -> bool:
        """Whether a cache can forget its tombstones without the node that is away."""
        return (
            bool(self.exclusions.absent())
            and self.exclusions.allows(bucket)
            and self._has_no_former_replica()
        )

    def _has_no_former_replica(self) -> bool:
        view = self._core.batches.view
        if self._core.moves.is_over():
            return True
        # There is no former replica if each member holds all keys.
        is_layout_all = view.layout.is_settled and self._core.members.present() == {*view.nodes}
        caches = self._buckets.caches.values()
        return is_layout_all and all(view.targets(one.properties.n).everywhere for one in caches)

    @property
    def is_busy(self) -> bool:
        """Whether eviction must wait, because too many tombstones or requests are pending."""
        return self._unanswered >= _UNANSWERED_MAX or len(self.tombstones.leaving) >= _LEAVING_MAX

    @property
    def has_buried(self) -> bool:
        """Whether some tombstones of this node have reached all replicas, and wait for ``settle``."""
        return any(not waiting for waiting, _ in self._lots.values())

    # For the node that evicts.

    async def bury(
        self, bucket: Bucket, items: Sequence[Item], *, forgets: bool, is_conditional: bool = False
    ) -> None:
        """Store tombstones, and send them to the replicas that are up. Raises ``StorageError``.

        Args:
            is_conditional: Revoke the tombstones that no other replica accepts. The next coordinator cannot
                see them, and may acknowledge a PERSIST.
        """
        digests = [item[0] for item in items] if is_conditional else []
        before = dict(zip(digests, self._core.store.sets(digests), strict=True))
        if not (items := self.tombstones.store(bucket, items)):
            return
        view, lot = self._core.batches.view, self._peers.next_request() if forgets else 0
        others = dict(other_replicas(view, bucket, b"".join([item[0] for item in items])))
        absent = self.exclusions.absent()
        others = {node: theirs for node, theirs in others.items() if node_of(node) != absent}
        if lot:
            self._with_lots.add(bucket.name)
            self.tombstones.add_lot(self._me, lot, bucket, items)
            self._lots[lot] = {self._me, *others}, view.number
        answers: asyncio.Queue[list[int]] = asyncio.Queue()
        for node, theirs in others.items():
            request = EvictRequest(Bury(bucket.name, lot, [items[at] for at in theirs.tolist()]))
            self._unanswered += 1
            self._endpoint.begin(node, request, partial(self._on_answer, lot, node, answers, theirs.tolist()))
        try:
            if is_conditional and others:
                items = await self._accepted(bucket, items, before, answers, len(others))
            await self._sweep(bucket, items)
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
        """Return the tombstones that one of ``count`` replicas accepts, and revoke the others."""
        unaccepted, routes = dict(enumerate(items)), self._core.batches.routes
        self._revocations.append(revoke := partial(self.tombstones.revoke, unaccepted.values(), before))
        try:
            for _ in range(count):
                for at in await answers.get() if unaccepted else ():
                    unaccepted.pop(at, None)
        finally:
            self._revocations.remove(revoke)
        revoke()
        accepted = [item for at, item in enumerate(items) if at not in unaccepted]
        # A demotion may have revoked these, too.
        return accepted if self._core.batches.routes is routes else self.tombstones.store(bucket, accepted)

    def _on_demoted(self) -> None:
        """Revoke the unaccepted tombstones before the next coordinator's reads can spread them."""
        with suppress(SadikError):
            for revoke in self._revocations:
                revoke()

    async def nominate(self, node: NodeId, bucket: Bucket, keys: tuple[bytes, ...]) -> None:
        """Ask a coordinator to evict those of some keys that have a TTL. Raises if it evicts none."""
        await self._endpoint.call(
            node, EvictRequest(Bury(bucket.name, 0, [], keys)), timeout_ms=_NOMINATION_MS
        )

    async def _evict_nominated(self, order: Bury) -> None:
        bucket = self._buckets.get(order.bucket)
        items = (
            []
            if self.is_busy
            else await confirmed_tombstones(
                self._core, self._replication_of(bucket.name), bucket, order.nominated
            )
        )
        forgets = self.are_all_replicas_up and not self.has_failed
        if not forgets:
            # Replacing a tombstone that must stay frees nothing, and the sender would nominate it again.
            stored = self._core.store.sets([item[0] for item in items])
            items = [item for at, item in enumerate(items) if not versions.is_dead(stored[at] or b"")]
        if not items:
            raise Unavailable(f"node {self._me} cannot evict any of these keys")
        # Several replicas may have nominated a key.
        items = [item for item in items if item[0] not in self.tombstones.leaving]
        await self.bury(bucket, items, forgets=forgets, is_conditional=True)

    def _on_answer(
        self,
        lot: int,
        node: NodeId,
        answers: asyncio.Queue[list[int]],
        sent: list[int],
        error: Exception | None,
    ) -> None:
        answers.put_nowait(sent if error is None else [])
        self._unanswered -= 1
        if lot in self._lots and error is not None:
            self._fail([lot], error)
        elif lot in self._lots:
            self._lots[lot][0].discard(node)
        self._on_change()

    async def settle(self) -> None:
        """Run the steps Settle and Forget for the tombstones that all replicas have stored."""
        view = self._core.batches.view
        lots = {lot: number for lot, (waiting, number) in self._lots.items() if not waiting}
        try:
            stamp, exclusion = self._core.store.stamp_above(self.exclusions.latest.stamp), None
            nodes = [self._me, *self._others(absent := self.exclusions.absent())]
            if absent:
                exclusion = Exclusion(absent, stamp, tuple(sorted(self._with_lots)))
                # Two nodes that only lack their own link must not exclude each other.
                all_replies(await self._endpoint.ask_all(nodes, EvictRequest(exclusion)))
            order = Settle(view.layout.mark, stamp, exclusion)
            if not view.holds_alone:
                all_replies(await self._endpoint.ask_all(nodes, EvictRequest(order)))
            # A replica that has restarted since its answer may have lost the tombstones.
            sound = [lot for lot, number in lots.items() if number == self._core.batches.view.number]
            self._end([lot for lot in lots if lot not in sound], 0)
            self._end(sound, order.stamp)
            self.has_failed = False
        except SadikError as error:
            self._fail(list(lots), error)

    def _fail(self, lots: list[int], error: Exception) -> None:
        if not self.has_failed:
            log.info("the tombstones of evicted keys stay for now: %s", error)
        self.has_failed = True
        self._end(lots, 0)

    def _end(self, lots: list[int], stamp: int) -> None:
        if lots := [lot for lot in lots if self._lots.pop(lot, None)]:
            for node in () if self._core.batches.view.holds_alone else self._others():
                self.tell(node, Forget(lots, stamp))
            self._forget(self._me, Forget(lots, stamp))

    def _others(self, without: str = "") -> list[NodeId]:
        nodes = {*self._core.batches.view.nodes, *self._core.members.linked()} - {self._me}
        return sorted(node for node in nodes if node_of(node) != without)

    def tell(self, node: NodeId, news: Forget | Used | Past) -> None:
        """Send a notice. It may be lost with its link."""
        self._peers.send(node, Kind.CACHE, self._peers.next_request(), (encode(Notice(news)),))

    def on_view(self, view: View) -> None:
        """Tell joining nodes of earlier evictions, or their disks would look old at their next start."""
        known, self._nodes = self._nodes, view.nodes
        if joined := [node for node in view.nodes if node not in known and self._peers.is_up(node)]:
            self._tell_past(joined)

    def purged(self) -> Mapping[bytes, int]:
        return self.tombstones.forgotten

    def is_void(self, owner: NodeId, name: bytes) -> bool:
        """Void the hints for an excluded node, whose refill replaces them."""
        latest = self.exclusions.latest
        return node_of(owner) == latest.node and name[1 : 1 + name[0]] in latest.buckets

    def on_old_disk(self, *, is_backup: bool) -> None:
        """A disk from a backup outdates no other, because the nodes were copied at different times."""
        if is_backup and self._stamps[_FORGOTTEN]:
            self._engine.system_put(_FORGOTTEN, bytes(8))
            self._stamps[_FORGOTTEN] = 0

    def _tell_past(self, nodes: Iterable[NodeId]) -> None:
        exclusion, stamp = (
            self.exclusions.latest if self.exclusions.latest.node else None,
            self._stamps[_FORGOTTEN],
        )
        if self._buckets.caches or exclusion or stamp:
            complete = [] if self._core.batches.routes.refilling else sorted(self._settled_with)
            if self._core.exchange.is_complete_in([*self._buckets.caches, *self.tombstones.forgotten]):
                complete.append(self._me)
            past = Past(self._buckets.export(self._buckets.caches), stamp, exclusion, tuple(complete))
            for node in sorted(self._core.members.present().intersection(nodes)):
                self.tell(node, past)

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._ahead.discard(node)
        self._settled_with.discard(node)
        if node in self._core.batches.view.nodes:
            self._end(list(self._lots), 0)
            self._with_lots.clear()
            self.tombstones.give_up_overdue(all_of_them=True)
            self._on_change()

    # For all nodes.

    def _answer(self, peer: NodeId, request: EvictRequest) -> Coroutine[Any, Any, None] | None:
        match order := request.order:
            case Bury() if order.nominated:
                return self._evict_nominated(order)
            case Bury():
                return self._bury_here(peer, order)
            case Settle():
                return self._settle_here(order)
            case Probe():
                self._core.barrier.check_hints(order.without)
            case Exclusion():
                self.exclusions.check(order)
        return None

    def _bury_here(self, peer: NodeId, order: Bury) -> Coroutine[Any, Any, None] | None:
        bucket = self._buckets.for_merge(order.bucket)
        if keeps_some_keys(bucket.properties) and is_taken_over(self._core, peer, bucket, order.items):
            raise Unavailable(f"node {peer} no longer coordinates these keys")
        if len(self.tombstones.store(bucket, order.items)) < len(order.items):
            raise Unavailable(f"node {self._me} refuses some tombstones")
        self.on_buried(peer, order)
        if order.lot:
            self.tombstones.add_lot(peer, order.lot, bucket, order.items)
        return self._sweep(bucket, order.items) if self._engine.count_bytes(bucket.space | ELEMENTS) else None

    async def _sweep(self, bucket: Bucket, items: Sequence[Item]) -> None:
        self.sweeping.append(bucket.name)
        try:
            for _ in self.tombstones.sweep(bucket, items):
                await asyncio.sleep(0)
        finally:
            self.sweeping.remove(bucket.name)
            self._on_change()

    async def _settle_here(self, order: Settle) -> None:
        core = self._core
        exclusion, without, ticket = order.exclusion, "", 0
        is_able = self._has_no_former_replica() if exclusion else self.are_all_replicas_up
        if order.layout != core.batches.view.layout.mark or not is_able:
            raise Unavailable(f"node {self._me} does not see all nodes, or data moves")
        if exclusion is not None:
            self.exclusions.check(exclusion)
            without, ticket = exclusion.node, self.exclusions.record(exclusion)
        ticket = max(ticket, self._record(_SETTLED, order.stamp), core.store.ticket_last)
        drained = core.barrier.drain(self._others(without), _TIMEOUT_MS, without)
        await wait_all([core.sync.secure(ticket), drained])
        self._settled_with = {node for node in self._others(without) if self._peers.is_up(node)}

    def _forget(self, peer: NodeId, order: Forget) -> None:
        # Only a stamp that the nodes have settled says something about their disks.
        if order.stamp <= self._stamps[_SETTLED]:
            self._record(_FORGOTTEN, order.stamp)
            self._limit_backdating(order.stamp)
            self.exclusions.end(order.stamp)
        for lot in order.lots:
            (self.tombstones.forget if order.stamp else self.tombstones.give_up)(peer, lot)
        self._on_change()

    def _on_notices(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, frame in messages:
            try:
                match news := decoded(frame.payload, Notice).news:
                    case Forget():
                        self._forget(node, news)
                    case Used():
                        self.on_used(news.digests)
                    case Past():
                        self._catch_up(node, news)
            except SadikError as error:
                log.warning("a notice of node %s on its caches is not taken: %s", node, error)

    def _catch_up(self, node: NodeId, past: Past) -> None:
        try:
            self._buckets.merge(past.facts)
        finally:
            # Gossip repeats the facts, but nothing repeats this notice.
            self._drop_outdated(node, past)

    def _drop_outdated(self, node: NodeId, past: Past) -> None:
        self._limit_backdating(past.stamp)
        if past.exclusion is not None and self.exclusions.is_news(past.exclusion):
            self._limit_backdating(past.exclusion.stamp)
            self.exclusions.take(past.exclusion)
            self._record(_SETTLED, past.exclusion.stamp)
        if past.stamp <= self._stamps[_SETTLED]:
            return
        # This disk lacks tombstones that the others have purged, so its caches may have deleted values.
        self._ahead.update((node,) if past.complete is None else past.complete)
        stale = [
            name for name, was_cache in self._from_disk.items() if was_cache or name in self._buckets.caches
        ]
        if replaceable := [name for name in stale if self._can_refill(self._buckets.get(name))]:
            self.exclusions.drop_copies(replaceable)
            log.warning("this node has started on an old copy of its disk, so its caches are refilled")
        self._from_disk = {name: True for name in stale if name not in replaceable}
        if not any(self._core.routing.effective_n(name) > 1 for name in self._from_disk):
            self._record(_SETTLED, past.stamp)

    def _can_refill(self, bucket: Bucket) -> bool:
        """Whether each of this node's partitions of a bucket has a complete replica on a newer disk."""
        view = self._core.batches.view
        primaries = view.targets(bucket.properties.n, bucket.name).primaries
        is_ahead = np.array([node in self._ahead for node in view.nodes], np.bool_)
        return bool(is_ahead[primaries[(primaries == view.me).any(1)]].any(1).all())

    def _record(self, name: bytes, stamp: int) -> int:
        """Raise a stamp in the system table; returns the ticket, or 0."""
        if stamp <= self._stamps[name]:
            return 0
        ticket = self._engine.system_put(name, stamp.to_bytes(8))
        self._stamps[name] = stamp
        self._advance_clock(stamp)
        return ticket

    def _advance_clock(self, stamp: int) -> None:
        """Order later blind writes above the stamp of a ``Settle``, unless it comes from a wrong clock."""
        with suppress(ClockError):
            self._core.store.hybrid.observe(stamp)

    def _limit_backdating(self, stamp: int) -> None:
        """Keep updates above tombstones that this node may lack while another replica still has them.

        This must wait until all nodes have settled. Before that, a blind write below the stamp may be in
        flight, and would lose to an update that has missed it.
        """
        backdating = self._core.store.backdating
        backdating.evicted = max(backdating.evicted, stamp)
