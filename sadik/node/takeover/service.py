"""The takeover service: exchanges reports with the peers, and publishes the routes of the data path.

A *step* (``_step``) decides who is demoted in each *scope* (the cluster, and this node's site), sends this
node's *report* (``ReportedView``: its epochs and links), and gives the batch coordinator new ``Routes``.
``Links`` calls a report a view, as in ``send_view``; otherwise ``view`` is the layout with the live nodes.
The order within a step follows from three rules of ``agreement.py``:

- Report-first rule: a report precedes all later messages on a link, and takes effect before they do.
- Handover rule: a key's next coordinator waits until this node reports that it is *drained*, that is, has
  finished its *earlier updates*, which began under a previous routing state.
- Validation rule: no node waits for a demoted one, so that node asks the other primaries for conflicts
  before it acknowledges its earlier updates (``conflicts.py``).

Each change of a step's inputs must lead to a step (``scheduling.py``). A new input needs one of these rows:

| input | step comes from |
|---|---|
| layout, up and down nodes; routing modes | ``on_view``; ``on_bucket`` |
| peers' reports, with their hints, marks and health | ``_on_peer_report``, ``_on_link_down`` |
| write errors, stopping; lost data | ``health.on_change``; ``on_refill``, ``before_cache_drop`` |
| this node's stale marks and anti-entropy | the methods for failover between sites |
| overdue nodes, and so the reached ones | ``on_tick`` and ``_poll``, which look for them |
| the time, silent nodes, earlier updates | every tick and poll, unless ``_is_settled`` |
| speed, load, hints, ``is_complete``, ``is_warm`` | ``on_tick``, if ``_may_have_changed_silently`` |

``situation.py`` defines up, reached, overdue and similar terms, and ``site_failover.py`` the *stale marks*.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from sadik.comms.links import Links
from sadik.comms.messages import MESSAGE_CHARACTERS_MAX, Kind, decoded, encode
from sadik.comms.peers import Peers
from sadik.config import ClusterConfig
from sadik.env.listeners import Listeners
from sadik.errors import InvalidRequest, StorageError
from sadik.ids import NodeId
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
from sadik.node.takeover.fitness import Fitness
from sadik.node.takeover.held_commands import HeldCommands
from sadik.node.takeover.messages import ReportedView, RoutingState
from sadik.node.takeover.modes import BucketModes
from sadik.node.takeover.publishing import hinted_of, log_demotions, reason_of, reasons_of, routes_of
from sadik.node.takeover.reachability import distances_to_report, suspected_of
from sadik.node.takeover.scheduling import StepScheduler
from sadik.node.takeover.scopes import Scope, SiteScope
from sadik.node.takeover.site_failover import SiteFailover
from sadik.node.takeover.situation import LostData, NodeSituation, is_last_primary

EPOCHS: Final = "epochs"
SITE_EPOCHS: Final = "site_epochs"
MARKS: Final = "stale_replicas"
"""The names on disk of the two scopes' epochs, and of this node's stale marks."""

_MS: Final = 1_000_000
_POLL_S: Final = 0.004
"""The polling interval while commands are held, or updates from an earlier routing state are in flight."""
_LINK_ROUND_TRIPS: Final = 6
"""The round trips in which a new link comes up and gossips."""
_GRACE_ROUND_TRIPS: Final = 3
"""The round trips that slow links add to ``NodeSituation.grace_ns``."""
_ABANDON_DIVISOR: Final = 5
"""An unneeded request to an overdue replica is abandoned after this fraction of the peer timeout."""


class Takeover:
    """Maintains this node's report, sends it to the peers, and merges their reports.

    Args:
        stored: The last values given to ``persist``, by name.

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
        persist: Callable[[str, bytes], None],
    ) -> None:
        self.is_silent = links.is_silent
        self.is_complete = is_complete
        self.is_warm: Callable[[], bool] = lambda: True
        self._batches, self._buckets, self._hints = batches, buckets, hints
        self._members, self._peers, self._links, self._persist = members, peers, links, persist
        self._me, self._health, self._now_ns = batches.node, batches.health, batches.now_ns
        self._takeover_ns, self._timeout_ns = config.takeover_ms * _MS, config.peer_timeout_ms * _MS
        self._backdating, self._load, self._fitness = backdating, load, Fitness(batches, load)
        self._loop, self._resume_guard = asyncio.get_running_loop(), resume_guard
        self._view = view = batches.view
        self._modes = BucketModes(buckets)
        self._steps = StepScheduler(self._step, peers, lambda: len(self._view.nodes))
        self._earlier_updates = EarlierUpdates(batches, peers, self._steps.run)
        self._cluster = self._load_scope(Scope, stored.get(EPOCHS), is_shared=not view.alone)
        self._site = self._load_scope(SiteScope, stored.get(SITE_EPOCHS), is_shared=len(view.site_names) > 1)
        # The scopes in use. `_site` is among them only with several sites, but always merges reports.
        self._scopes: tuple[Scope, ...] = (self._cluster,)
        # The cluster scope's dict, which `site_failover` reads too, so never rebind it. The site has its own.
        self._reports = self._cluster.agreement.reports
        self.site_failover = SiteFailover(
            self._me, buckets, self._reports, stored.get(MARKS), partial(persist, MARKS)
        )
        self.on_stale: Listeners[[]] = Listeners()
        self._own_report: ReportedView | None = None
        self._overdue: list[NodeId] = []
        self._suspected: frozenset[NodeId] = frozenset()
        self._held = HeldCommands()
        self._poller: asyncio.TimerHandle | None = None
        self._ticked_ns = self._first_link_ns = self._now_ns()
        # When this process last resumed from a pause. Its start does not count as one.
        self._woke_ns = self._ticked_ns - self._timeout_ns
        self._lost_data = LostData.NONE
        # No timeout runs and no earlier update is in flight, so ticks and polls need no step.
        self._is_settled = False
        self._is_stopped = False
        links.on_peer_view = self._on_peer_report
        self._health.on_change.subscribe(self._steps.run)
        self.on_health: Listeners[[Collection[NodeId], Collection[NodeId]]] = Listeners()
        self.on_demoted: Listeners[[]] = Listeners()
        peers.watch(lambda peer: None, self._on_link_down)
        self._steps.run()

    def _load_scope[ScopeT: Scope](
        self, kind: type[ScopeT], stored: bytes | None, *, is_shared: bool
    ) -> ScopeT:
        """Restore a scope from its stored epochs. This node starts demoted if the scope has others."""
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
    def is_demoted_everywhere(self) -> bool:
        return all(scope.is_demoted for scope in self._scopes)

    def has_changed_since(self, begun_ns: int) -> bool:
        """Return True if coordinators may have changed since a request arrived."""
        return any(begun_ns <= scope.changed_ns for scope in self._scopes)

    def reasons(self) -> dict[NodeId, str]:
        """Return the demoted nodes of the layout, each with the reason."""
        reports = {**self._reports, self._me: self._own_report}
        return reasons_of(self._view, self._cluster.agreement.state, reports, self._overdue)

    def impaired(self) -> set[NodeId]:
        """Return the demoted nodes that are slow or have a broken link. The others only wait to return."""
        unlinked = {node for link in self._cluster.agreement.inputs.topology.broken for node in link}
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
        self._steps.run()

    def _on_failover_write(self, name: bytes) -> None:
        """Mark the skipped primaries of a bucket as stale, just before a write bypasses them."""
        self.site_failover.mark(name, self.site_failover.to_mark.pop(name))
        # The routes must not change while a batch is being sent.
        self._loop.call_soon(self._steps.run)

    def needs_anti_entropy(self) -> bool:
        """Return True if this node serves keys as a fallback site, and has yet to run anti-entropy."""
        routes = self._batches.routes
        servings = (routes.serving(self._buckets.get(name)) for name in self._modes.by_name)
        return any(serving and serving.needs_anti_entropy for serving in servings)

    def note_anti_entropy(self) -> None:
        self.site_failover.has_run_anti_entropy = True
        self._steps.run()

    def ready_to_return(self) -> set[NodeId]:
        """Return the fit nodes for which no hints wait; none unless this node reaches all running nodes."""
        inputs = self._site.agreement.inputs
        if self._overdue or inputs.topology.indirect or inputs.missing:
            return set()
        hinted = [report.hinted for report in self._reports.values()]
        return {self._me, *self._others(are_up=True)}.difference(inputs.unfit, self._hints.waiting, *hinted)

    async def finish_failback(self, name: bytes, nodes: Collection[NodeId]) -> None:
        """Remove this node's stale marks on nodes that have caught up, and wait until its peers know."""
        if name in self.site_failover.marks:
            self.site_failover.unmark(name, {*nodes}.difference(self._others(are_up=False)))
            self._steps.run()
            # By the report-first rule, any round trip proves that the new report has arrived.
            call = partial(self._peers.call, timeout_ms=self._timeout_ns // _MS)
            await wait_all(call(node, Kind.CONFLICTS, PROBE) for node in self._members.linked())

    # Events.

    def on_view(self, view: View) -> None:
        """Handle a change of the layout or of the set of live nodes."""
        # No peer was up in the previous view, so a link in the new view is this node's first.
        if not self._others(are_up=True):
            self._first_link_ns = self._now_ns()
        self._view = view
        self._steps.run()

    def on_bucket(self, name: bytes) -> None:
        if self._modes.update(name):
            self._steps.run()

    def on_refill(self, *, is_in_flight: bool) -> None:
        """Note that this node has lost its data and is copying it back, or that it has finished."""
        if not is_in_flight:
            self._lost_data = LostData.NONE
        elif self._lost_data is LostData.NONE:
            # Otherwise ``before_cache_drop`` has already noted which data is lost.
            self._lost_data = LostData.ALL
        self._steps.run()

    def before_cache_drop(self, caches: Collection[bytes]) -> None:
        """Note that only some caches will be refilled, so that this node can keep serving its site."""
        is_local = any(self._modes.by_name.get(name, RoutingMode()).is_local for name in caches)
        if self._lost_data is not LostData.ALL:
            self._lost_data = LostData.ALL if is_local else LostData.CACHES
        self._steps.run()

    def on_tick(self, now_ns: int) -> None:
        """Find the overdue peers, and run a step unless the cluster is healthy and unchanged."""
        self._note_stall(now_ns)
        self._ticked_ns = now_ns
        self._steps.begin_tick()
        overdue = self._links.find_overdue(now_ns)
        self._fitness.compare_speed(len(self._reports))
        if overdue or self._overdue or not self._is_settled or self._may_have_changed_silently():
            self._overdue = overdue
            self._steps.run()
        self._links.flush_view()
        if self._overdue:
            before_ns = now_ns - self._timeout_ns // _ABANDON_DIVISOR
            self._batches.quorums.unanswered.abandon_unneeded(self._overdue, before_ns)

    def _may_have_changed_silently(self) -> bool:
        """Return True if an input of ``_step`` that causes no event may have changed."""
        report = self._own_report
        return bool(
            report is None
            or self._steps.is_deferred
            # Backoffs, `is_complete` and `is_warm` matter only to a demoted node.
            or any(scope.agreement.inputs.demoted or scope.is_demoted for scope in self._scopes)
            # Some bucket has stale replicas. Its routes depend on the time since a start or a pause.
            or self._site.failbacks
            or self._fitness.is_slow
            or self._batches.overload()
            or report.is_busy != self._load.is_busy
            # A peer waits for the delivery of its hints.
            or any(node not in self._hints.waiting for node in report.hinted)
        )

    def _note_stall(self, now_ns: int) -> None:
        """Detect from a late tick that this process was paused, and restart the wait before it returns."""
        if now_ns - self._ticked_ns > TICK_NS + self._takeover_ns:
            self._woke_ns = now_ns
            for scope in self._scopes:
                scope.backoff.note_unhealthy(now_ns)

    def _poll_soon(self) -> None:
        if self._poller is None and not self._is_stopped:
            self._poller = self._loop.call_later(_POLL_S, self._poll)

    def _poll(self) -> None:
        self._poller = None
        now_ns = self._now_ns()
        overdue = self._links.find_overdue(now_ns)
        if overdue != self._overdue or not self._is_settled:
            self._overdue = overdue
            self._steps.run()
        self._held.resume_due(now_ns, self.is_silent)
        if self._held:
            self._poll_soon()

    def _on_link_down(self, node: NodeId, reason: str) -> None:
        self._site.agreement.reports.pop(node, None)
        if self._reports.pop(node, None) is not None:
            self._steps.run()

    def _on_peer_report(self, node: NodeId, payload: bytes) -> None:
        """Merge the report of another node. Raises ``ProtocolError``."""
        if node not in self._members.linked():
            return
        report, before = decoded(payload, ReportedView), self._reports.get(node)
        self._backdating.merge_fence(report.fence, report.changes)
        self._overdue = [peer for peer in self._overdue if peer != node]
        demotes_in_cluster = self._cluster.merge_report(node, report)
        demotes_in_site = self._site.merge_report(node, report)
        was_just_demoted = demotes_in_cluster or (demotes_in_site and self._site in self._scopes)
        if was_just_demoted:
            # A request that a peer forwarded before this demotion may since have been retried elsewhere. The
            # probe makes this node return such requests unexecuted.
            self._resume_guard.probe()
        has_new_metadata = before is not None and not report.state.has_same_metadata(before.state)
        if has_new_metadata and not report.state.has_same_metadata(self._cluster.agreement.state):
            # The peer has changed to a layout or buckets that this node does not know. Gossip with it.
            self._members.catch_up(node)
        if self._steps.is_coalescing and not was_just_demoted:
            self._steps.defer()
        else:
            # A report is handled on arrival, while replies queue until the end of the turn. So the queued
            # replies arrived before this report, but perhaps after an earlier one whose step was deferred.
            self._steps.run(replies_precede_reports=not self._steps.is_deferred)

    # Steps.

    def _step(self, replies_precede_reports: bool) -> None:
        # Forget the finished updates first, because a leaving node demotes itself once none is left.
        self._earlier_updates.advance()
        situation, disagreeing = self._situation(), self._batches.routes.disagreeing
        actions = self._step_scopes(situation)
        # Track the updates before the report, which would otherwise claim that they are drained.
        if any(action is not UpdateAction.NONE for action in actions.values()):
            self._track_updates()
        # The routes hold back the keys that this node has gained until the handover rule is met, which
        # *confirms* the routing state. So check that before publishing them.
        for scope in self._scopes:
            scope.confirm_if_agreed(situation)
        self._load.busy_peers = [node for node, report in self._reports.items() if report.is_busy]
        # `touched` logs the keys used here while a peer disagrees, to answer its CONFLICTS call later. The
        # log must start, and the report be sent, before `_publish_routes` lets updates use the new routes.
        agreeing = [node for node in self._reports if all(scope.agrees(node) for scope in self._scopes)]
        self._batches.touched.update_peers(agreeing, self._reports)
        self._send_report(situation)
        self._publish_routes(situation)
        # Validation comes after publishing, because it selects the batches that began under other routes. A
        # peer with another layout or other buckets may pick other coordinators without waiting.
        has_new_disagreement = bool(self._batches.routes.disagreeing - disagreeing)
        for scope, action in actions.items():
            # `awaits_layout`: this node is demoted and a peer has another layout, so neither would wait.
            if action is UpdateAction.VALIDATE or has_new_disagreement or scope.agreement.awaits_layout:
                self._validate_updates(scope, replies_precede_reports=replies_precede_reports)
        self._is_settled = self._earlier_updates.is_empty and all(scope.is_settled for scope in self._scopes)
        if not self._earlier_updates.is_empty:
            self._poll_soon()

    def _step_scopes(self, situation: NodeSituation) -> dict[Scope, UpdateAction]:
        """Decide who is demoted in each scope, and return what that means for the updates in flight."""
        has_sites = len(situation.view.site_names) > 1
        self._scopes = (self._cluster, self._site) if has_sites else (self._cluster,)
        actions = {self._cluster: self._step_scope(self._cluster, situation)}
        if has_sites:
            # The marks need the cluster's new topology, and are an input of the site's step.
            self._apply_marks(situation)
            actions[self._site] = self._step_scope(self._site, situation)
            self.site_failover.note_routes(self._site.agreement.inputs)
            self._batches.quorums.failover_buckets = self.site_failover.to_mark
        elif self.site_failover.marks or self._site.failbacks:
            # Only one site is left, so this drops the marks.
            self._apply_marks(situation)
        return actions

    def _step_scope(self, scope: Scope, situation: NodeSituation) -> UpdateAction:
        before = scope.agreement.state
        action = scope.step(situation)
        if scope.agreement.state != before:
            self._on_state_change(scope, before, situation)
        return action

    def _track_updates(self) -> None:
        """Count the updates in flight as earlier updates, except those that already have their quorum."""
        self._earlier_updates.track_in_flight()
        self._earlier_updates.advance()

    def _apply_marks(self, situation: NodeSituation) -> None:
        """Apply the stale marks. A change of the bypassed nodes is a change of coordinators."""
        site, failover, before = self._site, self.site_failover, self.site_failover.bypassed
        site.failbacks = failover.step(
            situation, self._cluster.agreement.inputs, is_starting=site.is_starting
        )
        if failover.bypassed != before:
            site.changed_ns = situation.now_ns
            self._backdating.raise_fence(self._members.health.clocks_ms())
            self._track_updates()
        if self._me in failover.all_marked():
            self.on_stale()

    def _situation(self) -> NodeSituation:
        now_ns, up, slowest_ns = self._now_ns(), self._others(are_up=True), self._links.slowest_ns()
        linking_ns = self._timeout_ns + _LINK_ROUND_TRIPS * slowest_ns
        self._note_stall(now_ns)
        is_hinted = any(self._me in report.hinted for report in self._reports.values())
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
            grace_ns=self._takeover_ns + _GRACE_ROUND_TRIPS * slowest_ns,
            is_linking=bool(up) and now_ns - self._first_link_ns < linking_ns,
            was_paused=now_ns - self._woke_ns <= self._timeout_ns,
            self_demotion_reason=self._fitness.reason,
            is_behind=is_hinted or not (self.is_complete() and self.is_warm()),
            is_refilling=self._lost_data is LostData.ALL,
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
        # Both errors mean that the engine refused the write. Such a node acknowledges no update either.
        with suppress(InvalidRequest, StorageError):
            self._persist(
                SITE_EPOCHS if is_site else EPOCHS, encode(RoutingState(state.epochs, layout=0, buckets=0))
            )
        log_demotions(before, state, in_site=is_site)
        if scope.is_demoted and not before.is_demoted(self._me):
            if not is_site:
                self._load.demotions.value += 1
            scope.backoff.begin(situation.self_demotion_reason or SUSPECTED, situation.now_ns)

    def _validate_updates(self, scope: Scope, *, replies_precede_reports: bool) -> None:
        """Hold back the replies of updates that another coordinator may have missed (validation rule).

        Suppose that one turn brings replica B's acknowledgement of an update, and then B's report that this
        node is demoted. By the report-first rule, B stored the update before it served a new coordinator. So
        if such acknowledgements complete the quorum, the update needs no validation, and they go first.
        """
        if replies_precede_reports:
            # This runs the handlers of all queued messages. A step that they request follows this one.
            self._peers.deliver()
            self._earlier_updates.advance()
        epoch, routes = scope.agreement.state.epochs.get(self._me, 0), self._batches.routes
        self._earlier_updates.hold_replies(
            partial(needs_validation, current=routes, me=self._me, epoch=epoch, in_site=scope is self._site)
        )

    def _others(self, *, are_up: bool) -> list[NodeId]:
        pairs = zip(self._view.nodes, self._view.up, strict=True)
        return [node for node, is_up in pairs if is_up == are_up and node != self._me]

    def _degraded(self) -> frozenset[NodeId]:
        """Return the linked nodes, and this one, that accept no writes or are stopping."""
        others = [node for node, report in self._reports.items() if report.is_degraded]
        return frozenset([*others, self._me] if self._is_degraded else others)

    @property
    def _is_degraded(self) -> bool:
        """True if this node accepts no writes, or is stopping and has drained and demoted itself."""
        return self._health.write_error is not None or (
            self._health.is_stopping and self.is_demoted_everywhere
        )

    # Sending the report and publishing the routes.

    def _send_report(self, situation: NodeSituation) -> None:
        """Send this node's report to all peers if it has changed. ``messages.py`` explains its fields."""
        site, failover = self._site, self.site_failover
        stale = failover.all_marked() if site in self._scopes else set()
        peers = {peer: self._reports[peer] for peer in situation.up if peer in self._reports}
        report = ReportedView(
            state=self._cluster.agreement.state,
            is_drained=self._earlier_updates.is_empty,
            reached=tuple(situation.reached),
            hinted=hinted_of(self._hints.waiting, self._scopes, stale),
            is_degraded=self._is_degraded,
            reason=reason_of(self._cluster, situation, self._own_report)[:MESSAGE_CHARACTERS_MAX],
            is_refilling=situation.is_refilling,
            fence=self._backdating.fence,
            changes=self._backdating.changes,
            distances=distances_to_report(situation.down, peers, len(situation.view.nodes)),
            site_epochs=site.agreement.state.epochs,
            site_order=site.order,
            is_starting=site.is_starting,
            is_busy=self._load.is_busy,
            marks=failover.marks if failover.is_enabled else None,
            yielded=tuple(name for name, nodes in failover.bypassed.items() if self._me in nodes),
            is_refilling_caches=self._lost_data is LostData.CACHES,
        )
        if report != self._own_report:
            self._own_report = report
            # A lazy report waits for the link's next message, or for `flush_view` in `on_tick`.
            self._links.send_view(encode(report), is_lazy=self._steps.is_coalescing)

    def _publish_routes(self, situation: NodeSituation) -> None:
        """Give the data path new routes if they differ, and let the held commands try them."""
        # This step may have demoted a stopping node, so `situation.degraded` can be out of date.
        degraded, demoted = self._degraded(), self._cluster.agreement.inputs.demoted
        routes = routes_of(
            self._me,
            self._cluster,
            self._site if self._site in self._scopes else None,
            situation,
            degraded=degraded,
            lacks_data=self._lost_data is not LostData.NONE,
            has_run_anti_entropy=self.site_failover.has_run_anti_entropy,
        )
        self._health.degraded_nodes = degraded
        # Readers detect a change of this set by its identity.
        if demoted != self._health.demoted_nodes:
            self._health.demoted_nodes = demoted
        if routes != self._batches.routes:
            self._batches.on_routes(routes)
            if any(scope.is_demoted for scope in self._scopes):
                self.on_demoted()
            self.retry_held()
        self._report_health()

    def retry_held(self) -> None:
        """Resume all held commands, because their routes may have changed."""
        self._held.resume_all(self._loop.call_soon)
        # Operations that a coordinator rejected during a layout change are routed again by a tick.
        if self._batches.quorums.misrouted:
            self._loop.call_soon(self._batches.on_tick, self._now_ns())

    def _report_health(self) -> None:
        suspected = suspected_of(self._cluster.agreement.inputs.demoted, self._reports, self._overdue)
        newly = suspected - self._suspected
        self._suspected = suspected
        self.on_health(self._health.demoted_nodes | self._health.degraded_nodes, newly)
