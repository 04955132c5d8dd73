"""Takeover's failure handling: decides which nodes are demoted, and when this node returns.

A *scope* is a set of nodes that demote each other and agree on coordinators by the rules of ``agreement.py``,
with epochs of its own. There are two: the whole cluster, and this node's site. The site's scope serves
buckets with ``w=local``. A takeover there needs no other site, and a suspicion from another site changes
nothing.

``service.py`` calls ``Scope.step`` after every event. In each scope this node is in one of three states::

    undemoted -> leaving      it has a reason to demote itself (``fitness.py``), and drains its updates first
    leaving   -> undemoted    that reason has passed
    leaving   -> demoted      its updates are drained; it makes its own epoch odd
    undemoted -> demoted      a peer has suspected it, and made its epoch odd. This can also end ``leaving``
    demoted   -> undemoted    it *returns*: it is healthy and connected, and either its backoff
                              (``backoff.py``) is over or some key may have no other coordinator

Whom this node demotes, and when it returns, affects only latency. Safety rests on three rules of
``agreement.py``. ``service.py`` ensures the first, and this module's part in the others is marked by name:

- Report-first rule: a node's *report* (its epochs and links) precedes its later messages on each link.
- Handover rule: a node that *gains* a key, by becoming its coordinator, starts no update of it until the
  undemoted nodes have reported the same routing state and have drained. That *confirms* the state.
- Validation rule: no node waits for a demoted one, so that node asks the other primaries for conflicts
  before it acknowledges its updates in flight.

``situation.py`` defines up, down, silent, overdue, reached, indirect, missing and unfit, and these inputs:

| ``NodeSituation`` | meaning |
|---|---|
| ``grace_ns`` | about ``--takeover-ms``: how long a handover also waits for demoted nodes |
| ``linking_ns`` | about ``--peer-timeout-ms``, which is longer: the time in which a healthy node links |
| ``is_linking`` | this node got its first link less than ``linking_ns`` ago, so others may still come up |
| ``was_paused`` | this process has lately not run, so a broken link may be its own fault |
| ``is_behind`` | this node lacks data, or a peer has hints for it. That prolongs its backoff |
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from types import MappingProxyType

import msgspec

from sadik.ids import NodeId, is_node_majority, node_of
from sadik.members.view import View
from sadik.node.coordinator.routing_inputs import FailbackState, RoutingInputs
from sadik.node.takeover.agreement import Agreement, UpdateAction, demoting, merged
from sadik.node.takeover.backoff import STARTING, DemotionBackoff
from sadik.node.takeover.conflicts import EarlierUpdates
from sadik.node.takeover.messages import (
    NO_SITE_ORDER,
    ReportedView,
    RoutingState,
    SiteOrder,
    is_demoted_epoch,
)
from sadik.node.takeover.reachability import distances, reached_by, topology_of
from sadik.node.takeover.situation import NodeSituation


class Scope:
    """The scope of the whole cluster. ``SiteScope`` overrides what differs within a site.

    The epochs exist in three versions:

    | version | is | is read to |
    |---|---|---|
    | ``merged_epochs`` | the newest: reports and ``step`` raise them | change this node's own state |
    | ``next_state`` | ``merged_epochs`` within a ``step`` | build the routing inputs, and compare reports |
    | ``agreement.state`` | *adopted* by the last ``step``; routes use it | pick suspects, and all else |

    They are equal after a ``step``. The one place where safety depends on the difference is
    ``_return_if_ready``: this node must adopt its demotion before it ends it.

    Args:
        updates: The updates that this node must drain before it demotes itself.
        takeover_ns: ``--takeover-ms``, the unit of the backoff.

    Attributes:
        merged_epochs: The greatest known epoch of each node.
        is_leaving: This node begins no updates, because it is about to demote itself.
        changed_ns: When the routing state last changed.
    """

    def __init__(
        self,
        me: NodeId,
        state: RoutingState,
        inputs: RoutingInputs,
        updates: EarlierUpdates,
        takeover_ns: int,
        now_ns: int,
    ) -> None:
        self.merged_epochs = state.epochs
        self.agreement = Agreement(me, state, inputs)
        self.backoff = DemotionBackoff(takeover_ns, now_ns)
        self.is_leaving = False
        self.changed_ns = self._started_ns = now_ns
        self._me = me
        self._updates = updates
        # Since when this node has waited for each undemoted node that is down or has not agreed.
        self._awaited_since_ns: dict[NodeId, int] = {}

    @property
    def is_demoted(self) -> bool:
        """True if this node is demoted in the adopted state."""
        return self.agreement.state.is_demoted(self._me)

    @property
    def is_settled(self) -> bool:
        """True while no timeout is running, so that only an event can change this scope."""
        is_waiting = self._awaited_since_ns or self.agreement.inputs.missing or self.is_leaving
        return self.agreement.is_confirmed and not is_waiting

    def merge_report(self, node: NodeId, report: ReportedView) -> bool:
        """Merge the report of another node. Returns True if that demotes this node."""
        self.agreement.reports[node] = report
        self.merged_epochs = merged(self.merged_epochs, report.state.epochs)
        demotes_me = self.merged_epochs.get(self._me, 0) > self.agreement.state.epochs.get(self._me, 0)
        if demotes_me:
            # A greater even epoch of this node dates from before its restart. Make that odd too.
            self.merged_epochs = demoting(self.merged_epochs, [self._me])
        return demotes_me

    def step(self, situation: NodeSituation) -> UpdateAction:
        """Demote suspects, demote or return this node, and adopt the resulting routing state.

        The caller must then drain or validate the updates in flight, as the result says, and call
        ``confirm_if_agreed`` before it publishes routes (``Takeover._step``).
        """
        members = self._members(situation.view)
        self.merged_epochs = demoting(self.merged_epochs, self._suspects(situation, members))
        if is_demoted_epoch(self.merged_epochs.get(self._me, 0)):
            self.is_leaving = False
            self._return_if_ready(situation, members)
        else:
            self._demote_self_if_needed(situation)
        next_state = self._next_state(situation)
        if next_state != self.agreement.state:
            self.changed_ns = situation.now_ns
        return self.agreement.adopt(next_state, self._routing_inputs(situation, next_state, members))

    def confirm_if_agreed(self, situation: NodeSituation) -> None:
        """Release the updates of gained keys once the members agree (handover rule)."""
        if self.agreement.is_confirmed or self._have_members_agreed(situation):
            self.agreement.confirm()

    def _have_members_agreed(self, situation: NodeSituation) -> bool:
        agreement, members = self.agreement, self._members(situation.view)
        if agreement.awaited(members):
            return False
        if situation.now_ns - self.changed_ns > situation.grace_ns:
            return True
        # For ``grace_ns``, responsive demoted members must agree too, because they may coordinate some keys.
        # Giving up on them is safe, because they validate their updates.
        up = [node for node in situation.up if node in members]
        return all(agreement.agrees(node) or situation.is_silent(node) for node in up)

    def agrees(self, node: NodeId) -> bool:
        return self.agreement.agrees(node)

    def _next_state(self, situation: NodeSituation) -> RoutingState:
        return RoutingState(self.merged_epochs, situation.view.layout.mark, situation.modes_digest)

    def _members(self, view: View) -> Collection[NodeId]:
        """Return the nodes of this scope."""
        return frozenset(view.nodes)

    # Other nodes.

    def _may_demote(self, others: Collection[NodeId], members: Collection[NodeId]) -> bool:
        """Return True if this node and the members among ``others`` are a majority of ``members``.

        If they are not, this node may be the one that is cut off.
        """
        return is_node_majority([self._me, *others], members)

    def _suspects(self, situation: NodeSituation, members: Collection[NodeId]) -> list[NodeId]:
        """Return the members that this node demotes now: the overdue, the failed and the long awaited."""
        up = [node for node in situation.up if node in members]
        responsive = [node for node in up if not situation.is_silent(node)]
        is_in_layout = situation.view.me >= 0
        if not (is_in_layout and self._may_demote(responsive, members)):
            self._awaited_since_ns = {}
            return []
        adopted = self.agreement.state
        down = [node for node in situation.down if node in members and not adopted.is_demoted(node)]
        overdue = [node for node in up if node not in situation.reached]
        return overdue + self._failed(down, situation) + self._note_awaited(down, situation, members)

    def _failed(self, down: list[NodeId], situation: NodeSituation) -> list[NodeId]:
        """Return the nodes of ``down`` whose link has just broken, or that no peer reaches either."""
        if not down:
            return []
        reports, last_view = self.agreement.reports, self.agreement.inputs.view
        reached_by_peers = reached_by([reports[node] for node in situation.up if node in reports])
        # The links of a node that starts or resumes come and go one by one, although its peers are healthy.
        # So only an undemoted node that was not paused takes a broken link as the peer's failure.
        trusts_own_links = not self.is_demoted and not situation.was_paused
        failed = []
        for node in down:
            was_up = node in last_view.nodes and last_view.up[last_view.nodes.index(node)]
            if (trusts_own_links and was_up) or (situation.up and node not in reached_by_peers):
                failed.append(node)
        return failed

    def _note_awaited(
        self, down: list[NodeId], situation: NodeSituation, members: Collection[NodeId]
    ) -> list[NodeId]:
        """Time the waits for a member's link or agreement. Returns those awaited for over ``linking_ns``."""
        awaited = list(down)
        if not self.agreement.is_confirmed and not self.is_demoted:
            awaited += self.agreement.awaited(members)
        self._awaited_since_ns = {
            node: self._awaited_since_ns.get(node, situation.now_ns) for node in awaited
        }
        cutoff_ns = situation.now_ns - situation.linking_ns
        return [node for node, since_ns in self._awaited_since_ns.items() if since_ns < cutoff_ns]

    def _routing_inputs(
        self, situation: NodeSituation, next_state: RoutingState, members: Collection[NodeId]
    ) -> RoutingInputs:
        """Build the inputs from which each key's coordinator is computed."""
        view, reports = situation.view, self.agreement.reports
        # An overdue peer counts, because it may still acknowledge updates.
        peers = {peer: reports[peer] for peer in situation.up if peer in reports}
        reached_by_node = {self._me: tuple(situation.reached)} if view.me >= 0 else {}
        reached_by_node |= {peer: report.reached for peer, report in peers.items()}
        indirect = distances(situation.down, peers.values(), len(view.nodes))
        return RoutingInputs(
            view,
            demoted=frozenset(filter(next_state.is_demoted, [*situation.up, self._me])),
            missing=self._missing(situation, next_state, members),
            modes=situation.modes,
            topology=topology_of(reached_by_node, indirect, next_state),
        )

    def _missing(
        self, situation: NodeSituation, next_state: RoutingState, members: Collection[NodeId]
    ) -> frozenset[NodeId]:
        """Return the nodes that are down, and for which the updates of their keys must wait."""
        # A majority waits because it will soon demote them, while a minority continues without them. But
        # links come up one by one, and the first may lead only to a fallback. So a node whose first link is
        # new waits too, instead of acting as a minority.
        if not (situation.is_linking or self._may_demote(situation.up, members)):
            return frozenset()
        return frozenset(
            node for node in situation.down if node in members and not next_state.is_demoted(node)
        )

    # This node.

    def _demote_self_if_needed(self, situation: NodeSituation) -> None:
        """Make the transitions from the states undemoted and leaving."""
        if not situation.self_demotion_reason or situation.view.alone:
            self.is_leaving = False
            return
        # No node waits for a demoted one, so this node first finishes its updates in flight, which would
        # otherwise need validation. `is_leaving` keeps new ones from starting meanwhile.
        if not self.is_leaving:
            self._updates.track_in_flight()
            self._updates.advance()
        self.is_leaving = not self._updates.is_empty
        if not self.is_leaving:
            self.merged_epochs = demoting(self.merged_epochs, [self._me])

    def _return_if_ready(self, situation: NodeSituation, members: Collection[NodeId]) -> None:
        """End this node's demotion if it may, by making its epoch even."""
        if not situation.view.alone and (
            situation.self_demotion_reason or not self._is_connected(situation, members)
        ):
            self.backoff.note_unhealthy(situation.now_ns)
            return
        is_demotion_adopted = self.is_demoted
        if not is_demotion_adopted:
            # The demotion has only just been merged. If this step ended it, `adopt` would see no demotion,
            # and the updates in flight would escape the validation rule.
            return
        has_waited = self.backoff.is_over(situation.now_ns, is_behind=situation.is_behind)
        if has_waited or self._is_needed(situation, members):
            self.merged_epochs = merged(self.merged_epochs, {self._me: self.merged_epochs[self._me] + 1})
            self.backoff.end(situation.now_ns)

    def _is_connected(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Return True if this node is linked well enough to return, without being demoted again at once."""
        next_state = self._next_state(situation)
        # Only members demote each other, so this node need not reach the other nodes of the layout.
        non_members = {*situation.view.nodes}.difference(members)
        covered = {self._me, *situation.reached, *non_members}
        for node, report in self.agreement.reports.items():
            if node not in situation.reached:
                continue
            reaches_more_members = not covered.issuperset(report.reached)
            if reaches_more_members:
                return False
            if node in members:
                is_in_step = report.state.has_same_metadata(next_state) or next_state.is_demoted(node)
                if self._me not in report.reached or not is_in_step:
                    return False
        return bool(situation.reached)

    def _is_needed(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Return True if some key may have no undemoted primary, so that this node should return at once."""
        others = [node for node in members if node_of(node) != node_of(self._me)]
        demoted = list(filter(self.agreement.state.is_demoted, others))
        # A key normally has at least three primaries, so it takes two other demoted nodes, or the only other
        # one. `node_of` counts the processes of one node once.
        are_many = len({*map(node_of, demoted)}) >= min(2, len({*map(node_of, others)}))
        return are_many and situation.is_last_primary(demoted)


class SiteScope(Scope):
    """The scope of this node's site, for buckets with ``w=local``.

    A site with an even number of replicas adds a *witness* to its quorums: the first primary in the nearest
    other site. The report-first rule must hold for witnesses too, so every node merges and relays the epochs
    of all sites.

    Attributes:
        order: The sites by distance. It determines the witnesses, so the site's nodes must agree on it.
        failbacks: The failback state of each bucket with stale replicas (``site_failover.py``).
            ``service.py`` sets it before each ``step``.
    """

    order: SiteOrder = NO_SITE_ORDER
    failbacks: Mapping[bytes, FailbackState] = MappingProxyType({})

    @property
    def is_starting(self) -> bool:
        """True if this node has been demoted ever since it started."""
        return self.is_demoted and self.backoff.reason == STARTING

    def merge_report(self, node: NodeId, report: ReportedView) -> bool:
        """Merge a report, using its site epochs in place of the cluster's."""
        state = msgspec.structs.replace(report.state, epochs=report.site_epochs or {})
        return super().merge_report(node, msgspec.structs.replace(report, state=state))

    def agrees(self, node: NodeId) -> bool:
        return super().agrees(node) or node not in self._members(self.agreement.inputs.view)

    def _members(self, view: View) -> Collection[NodeId]:
        """Return this site's nodes, except those of version 0.4.0, which have no site scope."""
        reports = self.agreement.reports
        # Site number 0 is this node's own site.
        here = [node for node, site in zip(view.nodes, view.sites, strict=True) if site == 0]
        return [node for node in here if node not in reports or reports[node].site_epochs is not None]

    def _may_demote(self, others: Collection[NodeId], members: Collection[NodeId]) -> bool:
        """Half of the site's nodes suffice, so that in a site of two either node can take over."""
        rest = {*members} - {self._me, *others}
        return not is_node_majority(rest, members)

    def _may_links_come_up(self, situation: NodeSituation) -> bool:
        """Like ``situation.is_linking``, but also true just after a start, before this node has any link.

        A local quorum may need no link, so such a node could otherwise coordinate before it hears from any
        peer.
        """
        return bool(situation.down) and (
            situation.is_linking or situation.now_ns - self._started_ns < situation.linking_ns
        )

    def _routing_inputs(
        self, situation: NodeSituation, next_state: RoutingState, members: Collection[NodeId]
    ) -> RoutingInputs:
        """Update ``order``, and add it, the unfit nodes and the failback states to the routing inputs."""
        inputs = super()._routing_inputs(situation, next_state, members)
        self._update_order(situation, members, inputs.demoted)
        return inputs._replace(
            site_order=self.order.sites, unfit=self._unfit(situation, next_state), failbacks=self.failbacks
        )

    def _update_order(
        self, situation: NodeSituation, members: Collection[NodeId], demoted: frozenset[NodeId]
    ) -> None:
        """Adopt the members' latest site order. The member with the lowest name also publishes its own."""
        reports = self.agreement.reports
        self.order = max([self.order, *(reports[node].site_order for node in members if node in reports)])
        # A new witness lacks the writes that a member has missed. So the order changes only while all members
        # are reached and undemoted: a member that has missed writes normally stays demoted until it has them.
        are_all_healthy = demoted.isdisjoint(members) and {self._me, *situation.reached}.issuperset(members)
        is_publisher = self._me == min(members, default="")
        if are_all_healthy and is_publisher and self.order.sites != situation.view.site_names:
            self.order = SiteOrder(self.order.version + 1, situation.view.site_names)

    def _unfit(self, situation: NodeSituation, next_state: RoutingState) -> frozenset[NodeId]:
        """Return the nodes that may lack writes or refuse them. Routes skip a site with only such nodes."""
        reports = self.agreement.reports
        unfit = {node for node, report in reports.items() if report.is_starting or report.is_refilling}
        # This is `is_starting` under `next_state`.
        is_starting = next_state.is_demoted(self._me) and self.backoff.reason == STARTING
        if is_starting or situation.is_refilling:
            unfit.add(self._me)
        return situation.degraded | unfit

    def _missing(
        self, situation: NodeSituation, next_state: RoutingState, members: Collection[NodeId]
    ) -> frozenset[NodeId]:
        """Also wait for the nodes that may be about to count as up, including those of other sites."""
        missing = super()._missing(situation, next_state, members)
        if self._may_links_come_up(situation):
            # A demoted member has lost its keys. But a demotion in another site moves keys only within that
            # site, so its nodes count whether or not they are demoted.
            in_other_sites = {node for node in situation.down if node not in members}
            undemoted = {node for node in situation.down if not next_state.is_demoted(node)}
            missing |= in_other_sites | undemoted
        if self.failbacks:
            # A new link carries the peer's report first, and the peer counts as up only after its gossip. So
            # a node of a fallback site can have reported its stale marks while it is still down. The keys
            # that it serves must wait for it.
            reports = self.agreement.reports
            arriving = {node for node in situation.down if node in reports and node not in members}
            missing |= arriving - situation.degraded
        return missing

    def _is_connected(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Also require that a starting node has learned whether other sites keep hints for it."""
        if self.is_starting and self._may_links_come_up(situation):
            return False
        # A member that is reachable only indirectly would demote this node again at once.
        if not self.agreement.inputs.topology.indirect.isdisjoint(members):
            return False
        return not situation.reached or super()._is_connected(situation, members)

    def _is_needed(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Return True if this node should return at once: it is alone in its site, or a peer is demoted.

        A site may have only two replicas of a key. A starting node is not needed, because another site serves
        while all of them are starting.
        """
        others = [node for node in members if node_of(node) != node_of(self._me)]
        return not self.is_starting and (not others or any(map(self.agreement.state.is_demoted, others)))
