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
If a node is down, an ``Exclusion`` request first asks the others to consent to a round without it.

States of a lot at the evicting node: it *waits* for the replicas' acknowledgements, is then *purgeable*, and
is finally *purged*. After any failure it is *given up* instead: all nodes stop tracking it, its tombstones
stay, and repair spreads them like any others.

Under a ``volatile`` policy, eviction is *conditional*. A ``DeleteKeys`` with nominated keys first asks their
coordinator to evict those that still have a TTL (``volatile_eviction.py``). The coordinator then runs the
steps above, but *revokes* (undoes) the tombstones that no other replica accepts. Suppose n1 stores a
tombstone, and is cut off. Its successor n2 cannot see the tombstone, and acknowledges a PERSIST. If n1 kept
the tombstone, repair would later delete a key without a TTL.

Revoking is local, and takes any error for a rejection. So a replica may keep a revoked tombstone, if its
reply was lost or it rejected only other keys of the request. Repair then spreads the tombstone, and the
eviction takes effect after all, like a delete whose outcome was unknown. That replica has stored it while n1
was still the coordinator, because it rejects those of a demoted one (``_on_delete_keys``). The cases in which
such a late eviction overrides a PERSIST are a documented limit (``docs/inside/decisions/0024-caches.md``).

Invariants:

- A tombstone is purged only after all nodes have answered ``PreparePurge``, with two exceptions. An excluded
  node is left out, and drops its copy when it returns (``exclusion.py``). And the only replica of its keys
  (``View.holds_alone``) skips step 2, because no other copy exists that could bring a value back.
- No node keeps values whose tombstones were purged. A node that starts on an old copy of its disk finds that
  out from the ``EvictionHistory`` that each node sends it, and drops its copy (``purge_history.py``).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import NoneType
from typing import Any, Final, NamedTuple

from sadik.comms.endpoint import Endpoint, all_replies
from sadik.comms.messages import Kind, decoded, encode
from sadik.comms.time_limits import REQUEST_ROUND_TRIPS
from sadik.comms.transport import Frame
from sadik.env.listeners import Listeners
from sadik.errors import SadikError, Unavailable
from sadik.features.caches.exclusion import Exclusions
from sadik.features.caches.messages import (
    KEEP_TOMBSTONES,
    NO_LOT,
    AccessReport,
    DeleteKeys,
    EvictionHistory,
    EvictRequest,
    Exclusion,
    Notice,
    PreparePurge,
    Purge,
)
from sadik.features.caches.purge_history import PurgeHistory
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


class _SentLot(NamedTuple):
    """A lot of this node. It is purgeable once ``waiting_for`` is empty."""

    waiting_for: set[NodeId]
    view_number: int


@dataclass(slots=True, eq=False)
class _ConditionalEviction:
    """Tombstones of a ``volatile`` eviction that wait for the replicas' answers.

    Attributes:
        unaccepted: By index, those that no other replica has accepted so far.
        before: By digest, the version sets that they have replaced.
        was_revoked_early: This node was demoted during the wait, and has revoked those unaccepted by then.
    """

    unaccepted: dict[int, Item]
    before: dict[bytes, bytes | None]
    was_revoked_early: bool = False


class EvictionProtocol(Feature):
    """Sends and answers the messages that evict keys on all replicas.

    Args:
        on_change: Called when space was freed, or this node may evict more.

    Attributes:
        on_remote_delete: Called with each ``DeleteKeys`` from another node.
        on_used: Called with the digests of keys that clients have accessed at another node.
        has_failed: A ``DeleteKeys`` of a lot or a purge round has failed, for any cache. While it is set,
            evictions form no lots. A successful round clears it, and so does ``retry_with_exclusion``.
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
        self._lots: dict[int, _SentLot] = {}
        # The caches that an exclusion must name, because their tombstones may be purged without the node.
        self._buckets_with_lots: set[bytes] = set()
        # The number of ``DeleteKeys`` requests without a reply.
        self._unanswered = 0
        self._conditional_evictions: list[_ConditionalEviction] = []
        core.takeover.on_demoted.subscribe(self._on_demoted)
        self._history = PurgeHistory(core, self.exclusions, self.bytes_of)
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
        # ``holds_alone``: this process is the only replica of its keys, so no other node matters.
        return (view.holds_alone or all(view.up)) and self._has_no_former_replica()

    def can_exclude(self, bucket: Bucket) -> bool:
        """Whether a cache can purge its tombstones without the one node that is unreachable."""
        return (
            bool(self.exclusions.absent_node())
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
    def has_backlog(self) -> bool:
        """Whether eviction must wait, because too many tombstones or requests are pending."""
        return (
            self._unanswered >= _UNANSWERED_MAX or len(self.tombstones.awaiting_purge) >= _AWAITING_PURGE_MAX
        )

    @property
    def has_purgeable_lots(self) -> bool:
        """Whether a lot of this node has reached all its replicas, and is waiting for ``run_purge_round``."""
        return any(not lot.waiting_for for lot in self._lots.values())

    def retry_with_exclusion(self) -> None:
        """Let evictions form lots again after a failure. Their purge round will exclude the absent node."""
        self.has_failed = False

    # The sending side: the node that evicts.

    async def delete_keys(
        self, bucket: Bucket, items: Sequence[Item], *, forms_lot: bool, is_conditional: bool = False
    ) -> None:
        """Store tombstones, and send them to the other replicas. Raises ``StorageError``.

        Args:
            forms_lot: Track the tombstones as a lot, so that ``run_purge_round`` purges them.
            is_conditional: Revoke the tombstones that no other replica accepts.
        """
        digests = [digest for digest, _, _ in items] if is_conditional else []
        before = dict(zip(digests, self._core.store.sets(digests), strict=True))
        items = self.tombstones.store(bucket, items)
        if not items:
            return
        lot = self._peers.next_request() if forms_lot else NO_LOT
        replicas = self._remote_replicas(bucket, items)
        if lot != NO_LOT:
            self._buckets_with_lots.add(bucket.name)
            # The lot includes tombstones that are revoked later. Purging skips them, as their keys have
            # values.
            self.tombstones.add_lot(self._me, lot, bucket, items)
            # The lot waits for this node too, so that its round does not overtake the removal of elements.
            self._lots[lot] = _SentLot({self._me, *replicas}, self._core.batches.view.number)
        # For each reply, the indexes of the items that it accepts.
        answers: asyncio.Queue[list[int]] = asyncio.Queue()
        for node, indexes in replicas.items():
            request = EvictRequest(DeleteKeys(bucket.name, lot, [items[index] for index in indexes]))
            self._unanswered += 1
            self._endpoint.begin(node, request, partial(self._on_answer, lot, node, answers, indexes))
        try:
            if is_conditional and replicas:
                items = await self._revoke_unaccepted(bucket, items, before, answers, len(replicas))
            await self._remove_elements(bucket, items)
        finally:
            # This is safe after a failure too: purging keeps the tombstone of a key that still has elements.
            if lot in self._lots:
                self._lots[lot].waiting_for.discard(self._me)

    def _remote_replicas(self, bucket: Bucket, items: Sequence[Item]) -> dict[NodeId, list[int]]:
        """Return the other replicas that must get some tombstones, each with the indexes of its items."""
        digests = b"".join([digest for digest, _, _ in items])
        # A lot does not wait for a single absent node, because its purge round will exclude that node.
        absent = self.exclusions.absent_node()
        return {
            node: indexes.tolist()
            for node, indexes in other_replicas(self._core.batches.view, bucket, digests)
            if node_of(node) != absent
        }

    async def _revoke_unaccepted(
        self,
        bucket: Bucket,
        items: Sequence[Item],
        before: dict[bytes, bytes | None],
        answers: asyncio.Queue[list[int]],
        answer_count: int,
    ) -> list[Item]:
        """Wait for the replicas' answers, revoke the tombstones that none accepts, and return the others."""
        unaccepted = dict(enumerate(items))
        eviction = _ConditionalEviction(unaccepted, before)
        self._conditional_evictions.append(eviction)
        try:
            for _ in range(answer_count):
                if not unaccepted:
                    break
                for index in await answers.get():
                    unaccepted.pop(index, None)
        finally:
            # Only a shutdown cancels the wait. A graceful one has demoted this node, and so revoked, before.
            self._conditional_evictions.remove(eviction)
        # Revoking a tombstone for the second time does nothing.
        self.tombstones.revoke(unaccepted.values(), before)
        accepted = [item for index, item in enumerate(items) if index not in unaccepted]
        if eviction.was_revoked_early:
            # A replica may have accepted some of the revoked tombstones afterwards, so store them again.
            return self.tombstones.store(bucket, accepted)
        return accepted

    def _on_demoted(self) -> None:
        """Revoke the unaccepted tombstones before the next coordinator's reads can spread them."""
        for eviction in self._conditional_evictions:
            eviction.was_revoked_early = True
            # After a failure, ``_revoke_unaccepted`` tries again once the replicas have answered.
            with suppress(SadikError):
                self.tombstones.revoke(eviction.unaccepted.values(), eviction.before)

    async def nominate(self, node: NodeId, bucket: Bucket, keys: tuple[bytes, ...]) -> None:
        """Ask a coordinator to evict those keys that have a TTL. Raises if it finds none to evict."""
        await self._endpoint.call(
            node,
            EvictRequest(DeleteKeys(bucket.name, NO_LOT, items=[], nominated=keys)),
            timeout_ms=_NOMINATION_MS,
        )

    async def _evict_nominated(self, request: DeleteKeys) -> None:
        """Handle a nomination: evict the keys that a quorum read confirms, or raise ``Unavailable``."""
        bucket = self._buckets.get(request.bucket)
        items: list[Item] = []
        if not self.has_backlog:
            replication = self._replication_of(bucket.name)
            items = await confirmed_tombstones(self._core, replication, bucket, request.nominated)
        can_purge = self.are_all_replicas_up and not self.has_failed
        if not can_purge:
            # Rewriting a tombstone that cannot be purged frees nothing, and the sender would nominate its key
            # again.
            stored = self._core.store.sets([digest for digest, _, _ in items])
            items = [item for index, item in enumerate(items) if not versions.is_dead(stored[index] or b"")]
        if not items:
            raise Unavailable(f"node {self._me} cannot evict any of the selected keys")
        # Several replicas may have nominated a key. Its repeated nomination succeeds without a new tombstone.
        awaiting_purge = self.tombstones.awaiting_purge
        items = [
            (digest, name, tombstone) for digest, name, tombstone in items if digest not in awaiting_purge
        ]
        await self.delete_keys(bucket, items, forms_lot=can_purge, is_conditional=True)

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
            self._lots[lot].waiting_for.discard(node)
        self._on_change()

    async def run_purge_round(self) -> None:
        """Send ``PreparePurge`` and then ``Purge``, for the lots that all their replicas have stored."""
        purgeable = {number: lot for number, lot in self._lots.items() if not lot.waiting_for}
        try:
            timestamp = await self._prepare_on_all_nodes()
            # Purge only the lots that were sent in the current view. After a change of view, a replica may
            # have restarted since its answer, and lost the tombstones.
            view_number = self._core.batches.view.number
            confirmed = [number for number, lot in purgeable.items() if lot.view_number == view_number]
            self._finish_lots([number for number in purgeable if number not in confirmed], KEEP_TOMBSTONES)
            self._finish_lots(confirmed, timestamp)
            self.has_failed = False
        except SadikError as error:
            self._fail(list(purgeable), error)

    async def _prepare_on_all_nodes(self) -> int:
        """Have all nodes but an excluded one prepare a purge. Returns the round's timestamp."""
        view = self._core.batches.view
        # The timestamp must be above the latest exclusion, which this round renews or ends.
        timestamp = self._core.store.timestamp_above(self.exclusions.latest.stamp)
        absent = self.exclusions.absent_node()
        nodes = [self._me, *self._others(without=absent)]
        exclusion = None
        if absent:
            exclusion = Exclusion(absent, timestamp, tuple(sorted(self._buckets_with_lots)))
            # Ask for consent first. If only the link between two nodes is broken, each takes the other for
            # absent, and the remaining nodes refuse both.
            all_replies(await self._endpoint.ask_all(nodes, EvictRequest(exclusion)))
        if not view.holds_alone:
            request = PreparePurge(view.layout.mark, timestamp, exclusion)
            all_replies(await self._endpoint.ask_all(nodes, EvictRequest(request)))
        return timestamp

    def _fail(self, lots: list[int], error: Exception) -> None:
        """Give up lots after an error. Their tombstones stay."""
        if not self.has_failed:
            log.info("the tombstones of evicted keys cannot be purged yet: %s", error)
        self.has_failed = True
        self._finish_lots(lots, KEEP_TOMBSTONES)

    def _finish_lots(self, lots: list[int], timestamp: int) -> None:
        """Send ``Purge`` for some lots, and apply it locally. ``timestamp`` may be ``KEEP_TOMBSTONES``."""
        # A broken link may have given up some of them meanwhile.
        tracked = [lot for lot in lots if lot in self._lots]
        if not tracked:
            return
        for lot in tracked:
            del self._lots[lot]
        purge = Purge(tracked, timestamp)
        if not self._core.batches.view.holds_alone:
            for node in self._others():
                self.send_notice(node, purge)
        self._on_purge(self._me, purge)

    def _others(self, without: str = "") -> list[NodeId]:
        """Return all other nodes of the layout and all connected members, except the node ``without``."""
        nodes = {*self._core.batches.view.nodes, *self._core.members.linked()} - {self._me}
        return sorted(node for node in nodes if node_of(node) != without)

    def send_notice(self, node: NodeId, notice: Purge | AccessReport | EvictionHistory) -> None:
        """Send a one-way notice. It is lost if the connection breaks."""
        self._peers.send(node, Kind.CACHE, self._peers.next_request(), (encode(Notice(notice)),))

    # The core calls the next four methods (``Feature`` and ``Retention`` in ``node/hooks.py``).

    def on_view(self, view: View) -> None:
        """Tell joining nodes of earlier evictions, or their disks would look old at their next start."""
        known, self._nodes = self._nodes, view.nodes
        if joined := [node for node in view.nodes if node not in known and self._peers.is_up(node)]:
            self._send_history(joined)

    def purged(self) -> Mapping[bytes, int]:
        """Return, by bucket, a timestamp above all tombstones that eviction has purged (``Retention``)."""
        return self.tombstones.purged_below

    def is_void(self, owner: NodeId, name: bytes) -> bool:
        """Return True if a hint is obsolete: it is for an excluded node, which will be refilled anyway."""
        latest = self.exclusions.latest
        return node_of(owner) == latest.node and bucket_of(name) in latest.buckets

    def on_old_disk(self, *, is_backup: bool) -> None:
        """Handle the discovery that this node runs on an old copy of its disk."""
        if is_backup:
            self._history.on_restored_backup()

    # Links that come up or go down.

    def _send_history(self, nodes: Iterable[NodeId]) -> None:
        """Tell some nodes about the flushes and evictions that they may have missed."""
        if (history := self._history.report(former_caches=self.tombstones.purged_below)) is not None:
            for node in sorted(self._core.members.present().intersection(nodes)):
                self.send_notice(node, history)

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        """Give up all lots if a replica has disconnected, because no purge round can now confirm them."""
        self._history.on_link_down(node)
        if node in self._core.batches.view.nodes:
            self._finish_lots(list(self._lots), KEEP_TOMBSTONES)
            self._buckets_with_lots.clear()
            self.tombstones.untrack_all()
            self._on_change()

    # The receiving side.

    def _answer(self, peer: NodeId, request: EvictRequest) -> Coroutine[Any, Any, None] | None:
        """Handle an EVICT request. A ``Probe`` is part of another node's barrier."""
        match message := request.message:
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
        if request.lot != NO_LOT:
            self.tombstones.add_lot(peer, request.lot, bucket, request.items)
        # A coroutine delays the reply until it ends. Without elements, reply at once and without a task.
        if not self._engine.count_bytes(bucket.space | ELEMENTS):
            return None
        return self._remove_elements(bucket, request.items)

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
        core, exclusion = self._core, request.exclusion
        can_prepare = self._has_no_former_replica() if exclusion else self.are_all_replicas_up
        # Under another layout, or during rebalancing, a node that got no tombstone may hold the keys.
        if request.layout != core.batches.view.layout.mark or not can_prepare:
            raise Unavailable(f"node {self._me} cannot reach all nodes, or rebalancing is in progress")
        excluded, ticket = "", 0
        if exclusion is not None:
            self.exclusions.check(exclusion)
            ticket = self.exclusions.record(exclusion)
            excluded = exclusion.node
        # Waiting for the fsync of the engine's latest ticket makes the tombstones durable too.
        ticket = max(ticket, self._history.begin_prepare(request.stamp), core.store.ticket_last)
        drained = core.barrier.drain(self._others(excluded), _TIMEOUT_MS, excluded)
        await wait_all([core.sync.secure(ticket), drained])
        self._history.end_prepare(node for node in self._others(excluded) if self._peers.is_up(node))

    def _on_purge(self, peer: NodeId, purge: Purge) -> None:
        """Handle a ``Purge``: purge its lots, or stop tracking them."""
        if purge.stamp == KEEP_TOMBSTONES:
            for lot in purge.lots:
                self.tombstones.untrack(peer, lot)
        else:
            self._history.on_purge(purge.stamp)
            for lot in purge.lots:
                self.tombstones.purge(peer, lot)
        self._on_change()

    def _on_notices(self, messages: Sequence[tuple[NodeId, Frame]]) -> None:
        for node, frame in messages:
            try:
                match notice := decoded(frame.payload, Notice).message:
                    case Purge():
                        self._on_purge(node, notice)
                    case AccessReport():
                        self.on_used(notice.digests)
                    case EvictionHistory():
                        self._history.catch_up(node, notice)
            except SadikError as error:
                log.warning("cannot apply a cache notice from node %s: %s", node, error)
