"""The takeover service: exchanges views with the peers, and publishes the routes of the data path.

Every event (a peer's view, a tick, a change of links, layout, buckets or health) leads to ``_step``, which:

1. advances each *scope* (the cluster, and this node's site), which decides who is demoted (``scopes.py``);
2. sends this node's takeover view (``ReportedView``) to its peers, if that has changed;
3. gives the batch coordinator new ``Routes``, which name each key's coordinator;
4. validates the updates in flight, if this node was demoted (``conflicts.py``).

Read ``agreement.py`` first: it defines *routing state*, *drained* and the numbered rules.
``site_failover.py`` defines *stale marks*. ``View`` is not a takeover view, but the layout and the live
nodes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

from sadik.comms.links import Links
from sadik.comms.messages import MESSAGE_CHARACTERS_MAX, Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.config import ClusterConfig
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, StorageError
from sadik.ids import NodeId, node_of
from sadik.members.membership import Membership
from sadik.members.persistence import reading
from sadik.members.view import View
from sadik.node.background import wait_all
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.resume_guard import PROBE, TICK_NS, ResumeGuard
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.routing_inputs import RoutingInputs, RoutingMode
from sadik.node.data.fence import FencedBackdating
from sadik.node.load import LoadMonitor
from sadik.node.repair.hints.store import HintStore
from sadik.node.takeover.agreement import UpdateAction, demoting
from sadik.node.takeover.backoff import SLOW, SUSPECTED
from sadik.node.takeover.conflicts import EarlierUpdates, needs_validation
from sadik.node.takeover.fitness import Fitness, LostData
from sadik.node.takeover.held_commands import HeldCommands
from sadik.node.takeover.messages import ReportedView, RoutingState
from sadik.node.takeover.modes import BucketModes
from sadik.node.takeover.reachability import distances_to_report, suspected_of
from sadik.node.takeover.scopes import NodeSituation, Scope, SiteScope, is_last_primary
from sadik.node.takeover.site_failover import SiteFailover

log = logging.getLogger("sadik.members")

EPOCHS: Final = "epochs"
SITE_EPOCHS: Final = "site_epochs"
"""The names of the stored values with the epochs of the two scopes."""
MARKS: Final = "stale_replicas"

_MS: Final = 1_000_000
_POLL_S: Final = 0.004
"""The polling interval while commands are held, or updates from an earlier routing state are in flight."""
_LINK_ROUND_TRIPS: Final = 6
"""The round trips in which a new link comes up and gossips."""
_TICK_COST_MAX: Final = 256
"""Once a tick's steps times the number of nodes exceed this, views are coalesced to save messages."""

_Scope = TypeVar("_Scope", bound=Scope)


class Takeover:
    """Maintains this node's takeover view, reports it to the peers, and merges their views.

    Args:
        stored: The last values given to ``store``, by name.

    Attributes:
        is_silent: Returns whether a node's reply is slightly late. It is *overdue* after ``--takeover-ms``.
        is_complete: Returns whether this node has all data that the running nodes can give it.
        is_warm: Returns whether this node has loaded what requests need. Until then it stays demoted.
        on_health: Called with the nodes that should not coordinate, and those that are newly suspected.
        on_stale: Called while some node marks this one as stale.
        on_demoted: Called with each change of the routes while this node is demoted in some scope.
    """

    def __init__(
        self,
        config: ClusterConfig,
        *,
        backdating: FencedBackdating,
        batches: BatchCoordinator,
        buckets: BucketRegistry,
        hints: HintStore,
        members: Membership,
        peers: Peers,
        links: Links,
        resume_guard: ResumeGuard,
        load: LoadMonitor,
        is_complete: Callable[[], bool],
        stored: Mapping[str, bytes],
        store: Callable[[str, bytes], None],
    ) -> None:
        self.is_silent = links.is_silent
        self.is_complete = is_complete
        self.is_warm: Callable[[], bool] = lambda: True
        self._batches, self._buckets, self._hints = batches, buckets, hints
        self._members, self._peers, self._links, self._store = members, peers, links, store
        self._me, self._health, self._now_ns = batches.node, batches.health, batches.now_ns
        self._takeover_ns, self._timeout_ns = config.takeover_ms * _MS, config.peer_timeout_ms * _MS
        self._backdating, self._load, self._fitness = backdating, load, Fitness(batches, load)
        self._loop, self._resume_guard = asyncio.get_running_loop(), resume_guard
        self._view = view = batches.view
        self._modes = BucketModes(buckets)
        self._earlier_updates = EarlierUpdates(batches, peers, self._update)
        self._cluster = self._load_scope(Scope, stored.get(EPOCHS), is_shared=not view.alone)
        self._site = self._load_scope(SiteScope, stored.get(SITE_EPOCHS), is_shared=len(view.site_names) > 1)
        # The scopes in use. `_site` is among them only with several sites, but always merges views.
        self._scopes: tuple[Scope, ...] = (self._cluster,)
        self._agreement = self._cluster.agreement
        self.site_failover = SiteFailover(
            self._me, buckets, self._agreement.reported, stored.get(MARKS), partial(store, MARKS)
        )
        self.on_stale: Listeners[[]] = Listeners()
        self._own_view: ReportedView | None = None
        self._overdue: list[NodeId] = []
        self._suspected: frozenset[NodeId] = frozenset()
        self._held = HeldCommands()
        self._poller: asyncio.TimerHandle | None = None
        self._ticked_ns = self._first_link_ns = self._now_ns()
        # When this process last resumed from a pause. Its start does not count as one.
        self._woke_ns = self._ticked_ns - self._timeout_ns
        self._is_settled = self._is_updating = self._needs_update = self._is_stopped = False
        self._tick_cost = 0
        links.on_peer_view = self._on_peer_view
        self._health.on_change.subscribe(self._update)
        self.on_health: Listeners[[Collection[NodeId], Collection[NodeId]]] = Listeners()
        self.on_demoted: Listeners[[]] = Listeners()
        peers.watch(lambda peer: None, self._on_link_down)
        self._update()

    def _load_scope(self, kind: type[_Scope], stored: bytes | None, *, is_shared: bool) -> _Scope:
        """Make a scope from its stored epochs. This node starts demoted in one that it shares with others."""
        with reading("takeover epochs"):
            epochs = {} if stored is None else decoded(stored, RoutingState).epochs
        view = self._view
        if view.me >= 0 and is_shared:
            epochs = demoting(epochs, [self._me])
        state = RoutingState(epochs, view.layout.mark, self._modes.digest)
        inputs = RoutingInputs(view, modes=self._modes.by_name)
        return kind(self._me, state, inputs, self._earlier_updates, self._takeover_ns, self._now_ns())

    def stop(self) -> None:
        self._is_stopped = True
        if self._poller is not None:
            self._poller.cancel()

    # For commands and operators.

    @property
    def is_demoted(self) -> bool:
        return all(scope.is_demoted for scope in self._scopes)

    def has_changed_since(self, begun_ns: int) -> bool:
        """Return True if coordinators may have changed since a request arrived."""
        return any(begun_ns <= scope.changed_ns for scope in self._scopes)

    def reasons(self) -> dict[NodeId, str]:
        """Return the demoted nodes of the layout, each with the reason."""
        view, agreement, reasons = self._view, self._agreement, {}
        for node, is_up in zip(view.nodes, view.up, strict=True):
            if agreement.state.is_demoted(node):
                reported = self._own_view if node == self._me else agreement.reported.get(node)
                answer = reported.reason if reported is not None and node not in self._overdue else ""
                reasons[node] = (answer or "it is not responding") if is_up else "it is down"
        return reasons

    def impaired(self) -> set[NodeId]:
        """Return the demoted nodes that are slow or have a broken link. The others only wait to return."""
        unlinked = {node for link in self._agreement.inputs.topology.broken for node in link}
        return {node for node, reason in self.reasons().items() if reason == SLOW or node in unlinked}

    def hold(self, resume: Callable[[], None], deadline_ns: int, node: NodeId | None = None) -> None:
        """Call ``resume`` after a change of the routes, an answer of a silent ``node``, or the deadline."""
        self._held.add(resume, deadline_ns, node)
        self._poll_soon()

    async def next_routes(self, routes: Routes, deadline_ns: int) -> None:
        """Wait until ``routes`` are no longer the current routes, or the deadline has passed."""
        if routes is self._batches.routes:
            changed = asyncio.Event()
            self.hold(changed.set, deadline_ns)
            await changed.wait()

    # For failover and failback between sites.

    def enable_site_failover(self) -> None:
        self.site_failover.is_enabled = True
        self._batches.quorums.on_failover_write = self._on_failover_write
        self._update()

    def _on_failover_write(self, name: bytes) -> None:
        """Mark the skipped primaries of a bucket as stale, just before a write bypasses them."""
        self.site_failover.mark(name, self.site_failover.unmarked.pop(name))
        # The routes must not change while a batch is being sent.
        self._loop.call_soon(self._update)

    def needs_anti_entropy(self) -> bool:
        """Return True if this node serves for unavailable replicas, and has not run anti-entropy since."""
        routes = self._batches.routes
        servings = (routes.serving(self._buckets.get(name)) for name in self._modes.by_name)
        return any(serving and serving.needs_anti_entropy for serving in servings)

    def note_anti_entropy(self) -> None:
        self.site_failover.has_run_anti_entropy = True
        self._update()

    def ready_to_return(self) -> set[NodeId]:
        """Return the fit nodes for which no hints wait; none unless this node reaches all running nodes."""
        inputs = self._site.agreement.inputs
        if self._overdue or inputs.topology.indirect or inputs.missing:
            return set()
        hinted = [view.hinted for view in self._agreement.reported.values()]
        return {self._me, *self._others(are_up=True)}.difference(inputs.unfit, self._hints.waiting, *hinted)

    async def finish_failback(self, name: bytes, nodes: Collection[NodeId]) -> None:
        """Remove this node's stale marks on nodes that have caught up, and wait until its peers know."""
        if name in self.site_failover.marks:
            self.site_failover.unmark(name, {*nodes}.difference(self._others(are_up=False)))
            self._update()
            # A view precedes all later messages (rule 1), so any round trip proves that it has arrived.
            call = partial(self._peers.call, timeout_ms=self._timeout_ns // _MS)
            await wait_all(call(node, Kind.CONFLICTS, PROBE) for node in self._members.linked())

    # Events.

    def on_view(self, view: View) -> None:
        """Handle a change of the layout or of the set of live nodes."""
        # No peer was up in the previous view, so a link in the new view is this node's first.
        if not self._others(are_up=True):
            self._first_link_ns = self._now_ns()
        self._view = view
        self._update()

    def on_bucket(self, name: bytes) -> None:
        if self._modes.update(name):
            self._update()

    def on_refill(self, *, is_in_flight: bool) -> None:
        """Note that this node has lost its data and is copying it back, or that it has finished."""
        if not is_in_flight:
            self._fitness.lost_data = LostData.NONE
        elif self._fitness.lost_data is LostData.NONE:
            # Otherwise ``before_cache_drop`` has already noted which data is lost.
            self._fitness.lost_data = LostData.ALL
        self._update()

    def before_cache_drop(self, caches: Collection[bytes]) -> None:
        """Note that only some caches will be refilled, so that this node can keep serving its site."""
        is_local = any(self._modes.by_name.get(name, RoutingMode()).is_local for name in caches)
        if self._fitness.lost_data is not LostData.ALL:
            self._fitness.lost_data = LostData.ALL if is_local else LostData.CACHES
        self._update()

    def on_tick(self, now_ns: int) -> None:
        """Find the overdue peers, and recompute the view unless the cluster is healthy and unchanged."""
        self._note_stall(now_ns)
        self._ticked_ns, self._tick_cost = now_ns, 0
        overdue = self._links.find_overdue(now_ns)
        is_any_demoted = any(scope.agreement.inputs.demoted or scope.is_demoted for scope in self._scopes)
        self._fitness.compare_speed(len(self._agreement.reported))
        # These inputs change without an event, such as the delivery of hints that a peer waits for.
        may_have_changed = (
            self._needs_update
            or self._fitness.is_slow
            or self._site.lags
            or (self._own_view and not all(node in self._hints.waiting for node in self._own_view.hinted))
            or self._batches.overload()
            or (self._own_view and self._own_view.is_busy) != self._load.is_busy
        )
        if is_any_demoted or overdue or self._overdue or not self._is_settled or may_have_changed:
            self._overdue = overdue
            self._update()
        self._links.flush_view()
        if self._overdue:
            # Stop waiting for overdue replicas in requests that do not need them for their quorum.
            self._batches.quorums.unanswered.abandon_unneeded(self._overdue, now_ns - self._timeout_ns // 5)

    def _note_stall(self, now_ns: int) -> None:
        """Detect from a late tick that this process was paused, and restart its backoff."""
        if now_ns - self._ticked_ns > TICK_NS + self._takeover_ns:
            self._woke_ns = now_ns
            for scope in self._scopes:
                scope.backoff.note_unhealthy(now_ns)

    def _poll_soon(self) -> None:
        if self._poller is None and not self._is_stopped:
            self._poller = self._loop.call_later(_POLL_S, self._poll)

    def _poll(self) -> None:
        self._poller, now_ns = None, self._now_ns()
        overdue = self._links.find_overdue(now_ns)
        if overdue != self._overdue or not self._is_settled:
            self._overdue = overdue
            self._update()
        self._held.resume_due(now_ns, self.is_silent)
        if self._held:
            self._poll_soon()

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._site.agreement.reported.pop(node, None)
        if self._agreement.reported.pop(node, None) is not None:
            self._update()

    def _on_peer_view(self, node: NodeId, payload: bytes) -> None:
        """Merge the view of another node. Raises ``ProtocolError``."""
        if node not in self._members.linked():
            return
        view, before = decoded(payload, ReportedView), self._agreement.reported.get(node)
        self._backdating.merge_fence(view.fence, view.changes)
        # Its view shows that the peer responds.
        self._overdue = [peer for peer in self._overdue if peer != node]
        is_demoted = self._cluster.merge_view(node, view)
        is_demoted |= self._site.merge_view(node, view) and self._site in self._scopes
        if is_demoted:
            # A request that a peer forwarded before this demotion may since have been retried elsewhere. The
            # probe makes this node return such requests unexecuted.
            self._resume_guard.probe()
        has_new_metadata = before is not None and not view.state.has_same_metadata(before.state)
        if has_new_metadata and not view.state.has_same_metadata(self._agreement.state):
            # The peer has changed to a layout or buckets that this node does not know. Gossip with it.
            self._members.catch_up(node)
        if is_demoted or self._tick_cost <= _TICK_COST_MAX:
            # With a deferred view (`_needs_update`), replies in the inbox may be younger than that view. So
            # `_validate_updates` must not deliver them first, which `is_from_peer` would do.
            self._update(is_from_peer=not self._needs_update)
        else:
            self._needs_update = True
            # Defer the step, but run it before any further message is handled (rule 1).
            self._peers.before_next_messages(self._update)

    # Computing the next view.

    def _update(self, *, is_from_peer: bool = False) -> None:
        """Recompute the view and routes. A reentrant call only makes the running loop repeat."""
        self._needs_update = True
        if self._is_updating:
            return
        self._is_updating = True
        try:
            while self._needs_update:
                self._needs_update = False
                self._peers.before_next_messages(None)
                self._tick_cost += len(self._view.nodes)
                self._step(is_from_peer)
        finally:
            self._is_updating = False

    def _step(self, is_from_peer: bool) -> None:
        """Run the four stages in the module docstring. ``is_from_peer``: a peer's view is the cause."""
        self._earlier_updates.advance()
        situation, routes, changes = self._situation(), self._batches.routes, []
        has_sites = len(situation.view.site_names) > 1
        self._scopes = (self._cluster, self._site) if has_sites else (self._cluster,)
        for scope in self._scopes:
            before = scope.agreement.state
            if scope is self._site:
                self._apply_marks(situation)
            changes.append(scope.step(situation))
            if scope.agreement.state != before:
                self._on_state_change(scope, before, situation)
        if has_sites:
            self.site_failover.note_routes(self._site.agreement.inputs)
            self._batches.quorums.failover_buckets = self.site_failover.unmarked
        elif self.site_failover.marks or self._site.lags:
            self._apply_marks(situation)
        # Track the updates before reporting the view, which would otherwise claim that they are drained.
        if any(change is not UpdateAction.NONE for change in changes):
            self._earlier_updates.track_in_flight()
            self._earlier_updates.advance()
        for scope in self._scopes:
            scope.confirm_if_agreed(situation)
        views = self._agreement.reported
        self._load.busy_peers = [node for node, view in views.items() if view.is_busy]
        # Log the keys used here while a peer disagrees, to answer its CONFLICTS call later. The log must
        # start, and the view must be sent (rule 1), before `_publish` lets updates use the new routes.
        self._batches.touched.follow(
            [node for node in views if all(scope.agrees(node) for scope in self._scopes)], views
        )
        self._report_view(situation)
        self._publish(situation)
        # A peer with another layout or other buckets may pick other coordinators without waiting.
        has_new_disagreement = bool(self._batches.routes.disagreeing - routes.disagreeing)
        for scope, change in zip(self._scopes, changes, strict=True):
            if change is UpdateAction.VALIDATE or has_new_disagreement or scope.agreement.awaits_layout:
                self._validate_updates(scope, is_from_peer)
        self._is_settled = self._earlier_updates.is_empty and all(scope.is_settled for scope in self._scopes)
        if not self._earlier_updates.is_empty:
            self._poll_soon()

    def _apply_marks(self, situation: NodeSituation) -> None:
        """Apply the stale marks. A change of the bypassed nodes is a change of coordinators."""
        site, before = self._site, self.site_failover.bypassed
        site.lags = self.site_failover.step(situation, self._agreement.inputs, is_starting=site.is_starting)
        if self.site_failover.bypassed != before:
            site.changed_ns = situation.now_ns
            self._backdating.raise_fence(self._members.health.clocks_ms())
            self._earlier_updates.track_in_flight()
            self._earlier_updates.advance()
        if self._me in self.site_failover.all_marked():
            self.on_stale()

    def _situation(self) -> NodeSituation:
        now_ns, up, slowest_ns = self._now_ns(), self._others(are_up=True), self._links.slowest_ns()
        linking_ns = self._timeout_ns + _LINK_ROUND_TRIPS * slowest_ns
        self._note_stall(now_ns)
        is_hinted = any(self._me in view.hinted for view in self._agreement.reported.values())
        return NodeSituation(
            view=self._view,
            now_ns=now_ns,
            up=up,
            down=self._others(are_up=False),
            reached=[node for node in up if node not in self._overdue],
            is_silent=self.is_silent,
            is_last_primary=lambda demoted: is_last_primary(self._view, demoted, self._me, self._buckets),
            modes=self._modes.by_name,
            modes_digest=self._modes.digest,
            linking_ns=linking_ns,
            grace_ns=self._takeover_ns + 3 * slowest_ns,
            is_linking=bool(up) and now_ns - self._first_link_ns < linking_ns,
            trusts_link_failures=now_ns - self._woke_ns > self._timeout_ns,
            own_reason=self._fitness.reason,
            is_behind=is_hinted or not (self.is_complete() and self.is_warm()),
            is_refilling=self._fitness.lost_data is LostData.ALL,
            degraded=self._degraded(),
        )

    def _on_state_change(self, scope: Scope, before: RoutingState, situation: NodeSituation) -> None:
        """Raise the fence (``node/data/fence.py``), store and log new epochs, and start a backoff."""
        state, is_site = scope.agreement.state, scope is self._site
        # Both scopes have the same layout and buckets, and the cluster's raises the fence for those.
        if not is_site or state.epochs != before.epochs:
            self._backdating.raise_fence(self._members.health.clocks_ms())
        if state.epochs == before.epochs:
            return
        # The failure is safe to ignore, because a node whose disk accepts no writes acknowledges no update.
        with suppress(InvalidRequest, StorageError):
            self._store(SITE_EPOCHS if is_site else EPOCHS, encode(RoutingState(state.epochs, 0, 0)))
        where = " in its site" if is_site else ""
        for node in state.epochs:
            if state.is_demoted(node) != before.is_demoted(node):
                text = "is demoted" if state.is_demoted(node) else "coordinates its keys again"
                log.info("node %s %s%s", node, text, where, extra={"subject": f"role of {node}{where}"})
        if scope.is_demoted and not before.is_demoted(self._me):
            self._load.demotions.value += not is_site
            scope.backoff.begin(situation.own_reason or SUSPECTED, situation.now_ns)

    def _validate_updates(self, scope: Scope, is_from_peer: bool) -> None:
        """Hold back and validate the updates that another coordinator may have missed (rule 3).

        If a peer's view caused this step, the replies that arrived before that view still count.
        """
        if is_from_peer:
            self._peers.deliver()
            self._earlier_updates.advance()
        epoch, present = scope.agreement.state.epochs.get(self._me, 0), self._batches.routes
        self._earlier_updates.hold_replies(
            partial(needs_validation, current=present, me=self._me, epoch=epoch, in_site=scope is self._site)
        )

    def _others(self, *, are_up: bool) -> list[NodeId]:
        pairs = zip(self._view.nodes, self._view.up, strict=True)
        return [node for node, is_up in pairs if is_up == are_up and node != self._me]

    def _degraded(self) -> frozenset[NodeId]:
        """Return the linked nodes, and this one, that accept no writes or are stopping."""
        others = [node for node, view in self._agreement.reported.items() if view.is_degraded]
        return frozenset([*others, self._me] if self._is_degraded else others)

    @property
    def _is_degraded(self) -> bool:
        """Whether this node accepts no writes, or is stopping and has drained and demoted itself."""
        return self._health.write_error is not None or (self._health.is_stopping and self.is_demoted)

    # Reporting the view and publishing the routes.

    def _report_view(self, situation: NodeSituation) -> None:
        """Build this node's takeover view, and send it to all peers if it has changed."""
        cluster, site, views = self._cluster, self._site, self._agreement.reported
        reason = (situation.own_reason or cluster.backoff.reason) if cluster.is_demoted else ""
        if (
            self._own_view is not None
            and self._own_view.reason
            and situation.own_reason
            and self._own_view.is_degraded
        ):
            # Keep the text, because a number in it may change at each check and cause needless views.
            reason = self._own_view.reason
        state = [scope.agreement.state for scope in self._scopes]
        marked = self.site_failover.all_marked() if site in self._scopes else set()
        # A demoted or stale node does not return while a peer reports hints for it.
        hinted = [
            node
            for node in self._hints.waiting
            if node in marked or any(scope_state.is_demoted(node) for scope_state in state)
        ]
        view = ReportedView(
            state=state[0],
            is_drained=self._earlier_updates.is_empty,
            reached=tuple(situation.reached),
            hinted=tuple(sorted(hinted)),
            is_degraded=self._is_degraded,
            reason=reason[:MESSAGE_CHARACTERS_MAX],
            is_refilling=situation.is_refilling,
            fence=self._backdating.fence,
            changes=self._backdating.changes,
            distances=distances_to_report(
                situation.down,
                {peer: views[peer] for peer in situation.up if peer in views},
                len(situation.view.nodes),
            ),
            site_epochs=site.agreement.state.epochs,
            site_order=site.order,
            is_starting=site.is_starting,
            is_busy=self._load.is_busy,
            marks=self.site_failover.marks if self.site_failover.is_enabled else None,
            yielded=tuple(name for name, nodes in self.site_failover.bypassed.items() if self._me in nodes),
            refills_caches=self._fitness.lost_data is LostData.CACHES,
        )
        if view != self._own_view:
            self._own_view = view
            self._links.send_view(encode(view), is_lazy=self._tick_cost > _TICK_COST_MAX)

    def _publish(self, situation: NodeSituation) -> None:
        """Give the data path new routes if they differ, and let the held commands try them."""
        health, demoted, degraded = self._health, self._agreement.inputs.demoted, self._degraded()
        site = self._routes_of(self._site, situation, degraded, None) if self._site in self._scopes else None
        routes = self._routes_of(self._cluster, situation, degraded, site)
        health.degraded_nodes = degraded
        if demoted != health.demoted_nodes:
            health.demoted_nodes = demoted
        if routes != self._batches.routes:
            self._batches.on_routes(routes)
            if any(scope.is_demoted for scope in self._scopes):
                self.on_demoted()
            self.retry_held()
        self._report_health()

    def _routes_of(
        self, scope: Scope, situation: NodeSituation, degraded: frozenset[NodeId], site: Routes | None
    ) -> Routes:
        """Build the routes of one scope. Those of the cluster contain those of the ``site``."""
        agreement, views = scope.agreement, self._agreement.reported
        refilling = [node for node in situation.reached if node in views and views[node].lacks_data]
        if self._fitness.lost_data is not LostData.NONE:
            refilling.append(self._me)
        unreached = {*situation.view.nodes} - {*situation.reached, self._me} if refilling else ()
        # The shift keeps equal tags of the two scopes from cancelling out.
        tag = agreement.tag ^ (0 if site is None else site.tag >> 1)
        is_site = scope is self._site
        has_outage = is_site and (situation.down or agreement.inputs.unfit)
        return Routes(
            agreement.inputs,
            agreement.earlier,
            avoided=(agreement.inputs.demoted - {self._me}) | degraded,
            holds_updates=scope.is_leaving or agreement.holds_updates,
            disagreeing=agreement.disagreeing(),
            epochs=agreement.state.epochs,
            tag=tag,
            refilling=frozenset(refilling),
            unreached=len({*map(node_of, unreached)}),
            site=site,
            responsive=frozenset([self._me, *situation.reached] if has_outage else ()),
            has_run_anti_entropy=is_site and self.site_failover.has_run_anti_entropy,
        )

    def retry_held(self) -> None:
        """Resume all held commands, because their routes may have changed."""
        self._held.resume_all(self._loop.call_soon)
        # Operations that a coordinator rejected during a layout change are routed again by a tick.
        if self._batches.quorums.misrouted:
            self._loop.call_soon(self._batches.on_tick, self._now_ns())

    def _report_health(self) -> None:
        suspected = suspected_of(self._agreement.inputs.demoted, self._agreement.reported, self._overdue)
        newly, self._suspected = suspected - self._suspected, suspected
        self.on_health(self._health.demoted_nodes | self._health.degraded_nodes, newly)
