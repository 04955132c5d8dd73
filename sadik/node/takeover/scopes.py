"""Takeover's failure handling: decides which nodes are demoted, and when this node returns.

A *scope* is a set of nodes that demote each other and agree on coordinators by the rules of ``agreement.py``,
with epochs of its own. There are two: the whole cluster, and this node's site. The site's scope serves
buckets with ``w=local``. A takeover there needs no other site, and a suspicion from another site changes
nothing.

``service.py`` calls ``Scope.step`` after every event. In each scope this node is in one of three states::

    undemoted -> leaving      it is unfit (``fitness.py``), and drains its updates first
    leaving   -> demoted      its updates are drained; it makes its own epoch odd
    undemoted -> demoted      a peer has suspected it, and made its epoch odd
    demoted   -> undemoted    it *returns*: it is fit and connected, and either its backoff
                              (``backoff.py``) is over or some key may have no other coordinator

A peer is *silent* once a reply is a little late, and *overdue* after about ``--takeover-ms``
(``comms/silence.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

import msgspec

from sadik.ids import NodeId, is_node_majority, node_of
from sadik.members.view import View
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.routing_inputs import FailbackState, RoutingInputs, RoutingMode
from sadik.node.quorums.selection import mask_of
from sadik.node.takeover.agreement import Agreement, UpdateAction, demoting, merged
from sadik.node.takeover.backoff import STARTS, DemotionBackoff
from sadik.node.takeover.conflicts import EarlierUpdates
from sadik.node.takeover.messages import ReportedView, RoutingState, SiteOrder
from sadik.node.takeover.reachability import distances, reached_by, topology_of


class NodeSituation(NamedTuple):
    """A snapshot of what this node knows about itself and its links, as input to ``Scope.step``.

    Attributes:
        up, down: The other nodes of the layout that this node has a link to, and those that it has none to.
        reached: The nodes of ``up`` that are not overdue.
        is_last_primary: Returns whether some key of this node has no other primaries than the given nodes.
        modes_digest: The digest of ``modes``, the buckets' routing modes (``modes.py``).
        linking_ns: The time within which a link to a healthy node comes up.
        grace_ns: The time for which gained keys also wait for a demoted node.
        is_linking: This node's first link is so new that others may still come up.
        trusts_link_failures: This process has not been paused lately, so a broken link is not its own fault.
        own_reason: Why this node should demote itself, or ``""``.
        is_behind: This node lacks data, or a peer has hints for it.
        is_refilling: This node has lost its data, and has not yet copied all of it back.
        degraded: The linked nodes that accept no writes, or are stopping.
    """

    view: View
    now_ns: int
    up: list[NodeId]
    down: list[NodeId]
    reached: list[NodeId]
    is_silent: Callable[[NodeId], bool]
    is_last_primary: Callable[[Collection[NodeId]], bool]
    modes: Mapping[bytes, RoutingMode]
    modes_digest: int
    linking_ns: int
    grace_ns: int
    is_linking: bool
    trusts_link_failures: bool
    own_reason: str
    is_behind: bool
    is_refilling: bool
    degraded: frozenset[NodeId]


def is_last_primary(view: View, demoted: Collection[NodeId], me: NodeId, buckets: BucketRegistry) -> bool:
    """Whether all other primaries of some partition of this node are demoted.

    During rebalancing the answer is always True. That only makes this node return early, which is safe.
    """
    if len(view.nodes) <= len(demoted) + 1 or not view.layout.is_settled:
        return True
    is_out = mask_of(view.nodes, {*demoted, me})
    tables = [view.targets(copies).primaries for copies in buckets.replica_counts()]
    return any(
        is_out[primaries[(primaries == view.me).any(axis=1)]].all(axis=1).any() for primaries in tables
    )


class Scope:
    """The scope of the whole cluster. Its decisions affect only latency, so false suspicions are safe.

    Args:
        updates: The updates that this node must drain before it demotes itself.

    Attributes:
        merged_epochs: The greatest known epoch of each node. ``step`` copies them into the routing state.
        is_leaving: This node begins no updates, because it is about to demote itself.
        changed_ns: When the routing state last changed.
    """

    def __init__(
        self,
        me: NodeId,
        state: RoutingState,
        inputs: RoutingInputs,
        updates: EarlierUpdates,
        timeout_ns: int,
        now_ns: int,
    ) -> None:
        self.merged_epochs = state.epochs
        self.agreement = Agreement(me, state, inputs)
        self.backoff = DemotionBackoff(timeout_ns, now_ns)
        self.is_leaving = False
        self.changed_ns = self._started_ns = now_ns
        self._me, self._updates = me, updates
        # Since when this node has waited for each undemoted node that is down or lagging.
        self._awaited: dict[NodeId, int] = {}

    @property
    def is_demoted(self) -> bool:
        return self.agreement.state.is_demoted(self._me)

    @property
    def is_settled(self) -> bool:
        """Whether no timeout is running, so that only an event can change this scope."""
        agreement = self.agreement
        return not (self._awaited or agreement.earlier or agreement.inputs.missing or self.is_leaving)

    def merge_view(self, node: NodeId, view: ReportedView) -> bool:
        """Merge the view of another node. Returns True if that demotes this node."""
        self.agreement.reported[node] = view
        self.merged_epochs = merged(self.merged_epochs, view.state.epochs)
        is_demoted = self.merged_epochs.get(self._me, 0) > self.agreement.state.epochs.get(self._me, 0)
        if is_demoted:
            # A greater even epoch of this node dates from before its restart. Make that odd too.
            self.merged_epochs = demoting(self.merged_epochs, [self._me])
        return is_demoted

    def step(self, situation: NodeSituation) -> UpdateAction:
        """Demote suspects, demote or return this node, and recompute the routing inputs."""
        members = self._members(situation.view)
        self.merged_epochs = demoting(self.merged_epochs, self._suspects(situation, members))
        self._demote_self_or_return(situation, members)
        before, state = self.agreement.state, self._routing_state(situation)
        if state != before:
            self.changed_ns = situation.now_ns
        return self.agreement.adopt(state, self._routing_inputs(situation, state, members))

    def confirm_if_agreed(self, situation: NodeSituation) -> None:
        """Release the updates of gained keys once all undemoted members agree (rule 2).

        For ``grace_ns``, responsive demoted members must agree too, because they may coordinate some keys.
        """
        agreement = self.agreement
        if agreement.earlier:
            members = self._members(situation.view)
            is_early = situation.now_ns - self.changed_ns <= situation.grace_ns
            if agreement.lagging(members) or (
                is_early
                and not all(
                    agreement.agrees(node) or situation.is_silent(node)
                    for node in situation.up
                    if node in members
                )
            ):
                return
        agreement.confirm()

    def agrees(self, node: NodeId) -> bool:
        return self.agreement.agrees(node)

    def _routing_state(self, situation: NodeSituation) -> RoutingState:
        return RoutingState(self.merged_epochs, situation.view.layout.mark, situation.modes_digest)

    def _members(self, view: View) -> Collection[NodeId]:
        """Return the nodes of this scope."""
        return frozenset(view.nodes)

    # Other nodes.

    def _may_demote(self, others: Collection[NodeId], members: Collection[NodeId]) -> bool:
        """Whether this node and ``others`` are a majority. If not, this node may be the one cut off."""
        return is_node_majority([self._me, *others], members)

    def _suspects(self, situation: NodeSituation, members: Collection[NodeId]) -> list[NodeId]:
        """Return the members that this node demotes now.

        A member is demoted if it is overdue, if its link has just broken, if it is down and no peer reaches
        it, or if this node has waited for its link or its agreement for ``linking_ns``.
        """
        agreement, up = self.agreement, [node for node in situation.up if node in members]
        # A node that is outside the layout (`view.me` < 0), or on the minority side, demotes no other node.
        if situation.view.me < 0 or not self._may_demote(
            [node for node in up if not situation.is_silent(node)], members
        ):
            self._awaited = {}
            return []
        down = [node for node in situation.down if node in members and not agreement.state.is_demoted(node)]
        suspects = [node for node in up if node not in situation.reached]
        # The links of a node that starts or resumes come and go one by one, although its peers are healthy.
        # So only an undemoted node that was not paused takes a broken link as the peer's failure.
        is_undemoted, last_view = not self.is_demoted, agreement.inputs.view
        reached = reached_by(
            [agreement.reported[node] for node in situation.up if node in agreement.reported] if down else ()
        )
        for node in down:
            was_up = node in last_view.nodes and last_view.up[last_view.nodes.index(node)]
            if (is_undemoted and situation.trusts_link_failures and was_up) or (
                situation.up and node not in reached
            ):
                suspects.append(node)
        awaited = [*down, *(agreement.lagging(members) if agreement.earlier and is_undemoted else ())]
        self._awaited = {node: self._awaited.get(node, situation.now_ns) for node in awaited}
        since_ns = situation.now_ns - situation.linking_ns
        return suspects + [node for node, at_ns in self._awaited.items() if at_ns < since_ns]

    def _routing_inputs(
        self, situation: NodeSituation, state: RoutingState, members: Collection[NodeId]
    ) -> RoutingInputs:
        """Build the inputs from which each key's coordinator is computed."""
        view, reported = situation.view, self.agreement.reported
        # Updates wait for the `missing` nodes. A majority waits because it will soon demote them, while a
        # minority goes on without them. But links come up one by one, and the first may lead only to a
        # fallback. So a node whose first link is new waits too, instead of acting as a minority.
        waits = situation.is_linking or self._may_demote(situation.up, members)
        missing = [
            node for node in situation.down if waits and node in members and not state.is_demoted(node)
        ]
        demoted = filter(state.is_demoted, [*situation.up, self._me])
        # An overdue peer counts, because it may still acknowledge updates.
        peers = {peer: reported[peer] for peer in situation.up if peer in reported}
        reached = {self._me: tuple(situation.reached)} if view.me >= 0 else {}
        reached |= {peer: report.reached for peer, report in peers.items()}
        topology = topology_of(reached, distances(situation.down, peers.values(), len(view.nodes)), state)
        return RoutingInputs(view, frozenset(demoted), frozenset(missing), situation.modes, topology)

    # This node.

    def _demote_self_or_return(self, situation: NodeSituation, members: Collection[NodeId]) -> None:
        """Make this node's own transitions: to leaving or demoted if it is unfit, and back to undemoted."""
        is_unfit, epoch = bool(situation.own_reason), self.merged_epochs.get(self._me, 0)
        if epoch % 2 == 0:
            # No node waits for a demoted one, so this node first finishes its updates in flight, which would
            # otherwise need validation. `is_leaving` keeps new ones from starting meanwhile.
            wants_demotion = is_unfit and not situation.view.alone
            if wants_demotion and not self.is_leaving:
                self._updates.track_in_flight()
                self._updates.advance()
            self.is_leaving = wants_demotion and not self._updates.is_empty
            if wants_demotion and not self.is_leaving:
                self.merged_epochs = demoting(self.merged_epochs, [self._me])
            return
        self.is_leaving = False
        if not situation.view.alone and (is_unfit or not self._is_connected(situation, members)):
            self.backoff.note_unhealthy(situation.now_ns)
        # `is_demoted` is still False for a demotion that has only just been merged. The routing state must
        # adopt it before this node returns, or else its updates in flight would not be validated (rule 3).
        elif self.is_demoted and (
            self._is_needed(situation, members)
            or self.backoff.is_over(situation.now_ns, is_behind=situation.is_behind)
        ):
            # Return, by making the epoch even.
            self.merged_epochs = merged(self.merged_epochs, {self._me: epoch + 1})
            self.backoff.end(situation.now_ns)

    def _is_connected(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Whether this node is linked well enough to return, without being demoted again at once.

        It must reach every member that one of its responsive peers reaches. Each responsive member must also
        reach this node, and have the same layout and buckets unless it is demoted.
        """
        state, known = (
            self._routing_state(situation),
            {*situation.reached, self._me, *({*situation.view.nodes} - {*members})},
        )
        return bool(situation.reached) and all(
            known.issuperset(view.reached)
            and (node not in members or self._me in view.reached)
            and (node not in members or view.state.has_same_metadata(state) or state.is_demoted(node))
            for node, view in self.agreement.reported.items()
            if node in situation.reached
        )

    def _is_needed(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Whether some key may have no undemoted primary, so that this node should return at once."""
        others = [node for node in members if node_of(node) != node_of(self._me)]
        demoted = list(filter(self.agreement.state.is_demoted, others))
        # A key normally has at least three primaries, so it takes two other demoted nodes, or the only other
        # one. `node_of` counts the processes of one node once.
        are_many = len({*map(node_of, demoted)}) >= min(2, len({*map(node_of, others)}))
        return are_many and situation.is_last_primary(demoted)


class SiteScope(Scope):
    """The scope of this node's site, for buckets with ``w=local``.

    A site with an even number of replicas adds a *witness* to its quorums: the first primary in the nearest
    other site. Rule 1 must hold for witnesses too, so every node merges and relays the epochs of all sites.

    Attributes:
        order: The sites by distance. It determines the witnesses, so the site's nodes must agree on it.
        lags: The failback state of each bucket with stale replicas (``site_failover.py``), for the next step.
    """

    order: SiteOrder = 0, ()
    lags: Mapping[bytes, FailbackState] = {}

    @property
    def is_starting(self) -> bool:
        """Whether this node has been demoted ever since it started."""
        return self.is_demoted and self.backoff.reason == STARTS

    def merge_view(self, node: NodeId, view: ReportedView) -> bool:
        """Merge a view, using its site epochs in place of the cluster's."""
        state = msgspec.structs.replace(view.state, epochs=view.site_epochs or {})
        return super().merge_view(node, msgspec.structs.replace(view, state=state))

    def agrees(self, node: NodeId) -> bool:
        return super().agrees(node) or node not in self._members(self.agreement.inputs.view)

    def _members(self, view: View) -> Collection[NodeId]:
        """Return this site's nodes, except those of version 0.4.0, which run such updates anywhere."""
        reported = self.agreement.reported
        # Site number 0 is this node's own site.
        here = [node for node, site in zip(view.nodes, view.sites, strict=True) if not site]
        return [node for node in here if node not in reported or reported[node].site_epochs is not None]

    def _may_demote(self, others: Collection[NodeId], members: Collection[NodeId]) -> bool:
        """Half of the site's nodes suffice, so that in a site of two either node can take over."""
        return not is_node_majority({*members} - {self._me, *others}, members)

    def _is_linking(self, situation: NodeSituation) -> bool:
        """Whether links may still come up, even if this node has none yet after its start.

        A local quorum may need no link, so such a node could otherwise coordinate before it hears from any
        peer.
        """
        return bool(situation.down) and (
            situation.is_linking or situation.now_ns - self._started_ns < situation.linking_ns
        )

    def _routing_inputs(
        self, situation: NodeSituation, state: RoutingState, members: Collection[NodeId]
    ) -> RoutingInputs:
        """Add the site order, the unfit nodes and the failback states to the routing inputs."""
        inputs, reported = super()._routing_inputs(situation, state, members), self.agreement.reported
        site_views = [reported[node] for node in members if node in reported]
        self.order = max([self.order, *(view.site_order for view in site_views)])
        are_all_healthy = inputs.demoted.isdisjoint(members) and {*situation.reached, self._me}.issuperset(
            members
        )
        # The member with the lowest name publishes a new site order, under the next version number. A new
        # witness lacks the writes that a member has missed, so all members must have caught up.
        if (
            are_all_healthy
            and self._me == min(members, default="")
            and self.order[1] != situation.view.site_names
        ):
            self.order = self.order[0] + 1, situation.view.site_names
        # Routes bypass a site whose primaries are all unfit, because these may lack writes or refuse them.
        unfit = {node for node, view in reported.items() if view.is_starting or view.is_refilling}
        if (state.is_demoted(self._me) and self.backoff.reason == STARTS) or situation.is_refilling:
            unfit.add(self._me)
        missing = inputs.missing
        if self._is_linking(situation):
            missing |= {node for node in situation.down if node not in members or not state.is_demoted(node)}
        if self.lags:
            # A node of a fallback site reports its stale marks before gossip lets it count as up. Its keys
            # must wait for it.
            missing |= {
                node for node in situation.down if node in reported and node not in members
            } - situation.degraded
        return inputs._replace(
            missing=missing, nearest=self.order[1], unfit=situation.degraded | unfit, lags=self.lags
        )

    def _is_connected(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Also require that a starting node has learned whether other sites keep hints for it."""
        if self.is_starting and self._is_linking(situation):
            return False
        # A member that is reachable only indirectly would demote this node again at once.
        if not self.agreement.inputs.topology.indirect.isdisjoint(members):
            return False
        return not situation.reached or super()._is_connected(situation, members)

    def _is_needed(self, situation: NodeSituation, members: Collection[NodeId]) -> bool:
        """Whether this node should return at once, because it is alone in its site or a peer is demoted.

        A site may have only two replicas of a key. A starting node is not needed, because another site serves
        while all of them are starting.
        """
        others = [node for node in members if node_of(node) != node_of(self._me)]
        return not self.is_starting and (not others or any(map(self.agreement.state.is_demoted, others)))
