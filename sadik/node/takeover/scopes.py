"""The two sets of nodes that demote each other and agree on coordinators: the cluster, and this node's site.

Each *scope* has its own epochs, and follows the rules of ``agreement.py``. The site's scope serves buckets
with ``w=local``. So a takeover there needs no other site, and a suspicion from another site changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

import msgspec

from sadik.ids import NodeId, is_node_majority, node_of
from sadik.members.view import View
from sadik.node.coordinator.routing import Choice, Lag, Mode
from sadik.node.takeover.absence import STARTS, Absence
from sadik.node.takeover.agreement import Agreement, Change, merged, passing_over
from sadik.node.takeover.conflicts import EarlierUpdates
from sadik.node.takeover.messages import SiteOrder, Terms, ToldView
from sadik.node.takeover.reachability import distances, reached_by, topology_of


class Situation(NamedTuple):
    """What this node knows of itself and its links at one moment.

    Attributes:
        up, down: The other nodes of the layout.
        reached: Those of ``up`` that are not overdue.
        is_last_primary: Tells whether some key of this node has no other primaries than the given nodes.
        modes_digest: ``Terms.buckets``.
        linking_ns: The time within which a link to a healthy node comes up.
        grace_ns: The time for which gained keys wait for a demoted node.
        is_linking: This node's first link is so new that others may follow.
        is_sure: This process has not stood still lately, so a link that breaks is not its own fault.
        own_reason: Why this node should step aside, or ``""``.
        is_behind: This node lacks data, or hints wait for it.
        is_refilling: This node has lost its data, and does not have all of it again yet.
        degraded: The linked nodes that take no writes, or stop.
    """

    view: View
    now_ns: int
    up: list[NodeId]
    down: list[NodeId]
    reached: list[NodeId]
    is_silent: Callable[[NodeId], bool]
    is_last_primary: Callable[[Collection[NodeId]], bool]
    modes: Mapping[bytes, Mode]
    modes_digest: int
    linking_ns: int
    grace_ns: int
    is_linking: bool
    is_sure: bool
    own_reason: str
    is_behind: bool
    is_refilling: bool
    degraded: frozenset[NodeId]


class Scope:
    """The scope of all nodes. All that it decides only saves time, so a wrong suspicion is harmless.

    Args:
        updates: The updates that this node must end before it steps aside.

    Attributes:
        heard: The greatest epochs known, which ``step`` adopts.
        is_leaving: This node begins no updates, because it is about to be demoted.
        changed_ns: When the terms last changed.
    """

    def __init__(
        self, me: NodeId, terms: Terms, choice: Choice, updates: EarlierUpdates, patience_ns: int, now_ns: int
    ) -> None:
        self.heard = terms.epochs
        self.agreement = Agreement(me, terms, choice)
        self.absence = Absence(patience_ns, now_ns)
        self.is_leaving = False
        self.changed_ns = self._started_ns = now_ns
        self._me, self._updates = me, updates
        # By node, since when this node waits for it in vain.
        self._awaited: dict[NodeId, int] = {}

    @property
    def is_passed_over(self) -> bool:
        return self.agreement.terms.is_passed_over(self._me)

    @property
    def is_settled(self) -> bool:
        """Whether nothing here changes with time alone."""
        agreement = self.agreement
        return not (self._awaited or agreement.earlier or agreement.choice.missing or self.is_leaving)

    def hear(self, node: NodeId, told: ToldView) -> bool:
        """Merge the view of another node. Returns True if that demotes this node."""
        self.agreement.told[node] = told
        self.heard = merged(self.heard, told.terms.epochs)
        is_demoted = self.heard.get(self._me, 0) > self.agreement.terms.epochs.get(self._me, 0)
        # An even epoch that this node has not made comes from an earlier run.
        self.heard = passing_over(self.heard, [self._me] * is_demoted)
        return is_demoted

    def step(self, now: Situation) -> Change:
        """Demote silent nodes, step aside or return, and choose the coordinators."""
        members = self._members(now.view)
        self.heard = passing_over(self.heard, self._suspects(now, members))
        self._step_aside_or_return(now, members)
        before, terms = self.agreement.terms, self._terms(now)
        if terms != before:
            self.changed_ns = now.now_ns
        return self.agreement.adopt(terms, self._choice(now, terms, members))

    def confirm_if_agreed(self, now: Situation) -> None:
        """Let gained keys go on. A demoted node gets a moment, too, as it may coordinate some keys."""
        agreement = self.agreement
        if agreement.earlier:
            members = self._members(now.view)
            is_early = now.now_ns - self.changed_ns <= now.grace_ns
            if agreement.lagging(members) or (
                is_early
                and not all(agreement.agrees(one) or now.is_silent(one) for one in now.up if one in members)
            ):
                return
        agreement.confirm()

    def agrees(self, node: NodeId) -> bool:
        return self.agreement.agrees(node)

    def _terms(self, now: Situation) -> Terms:
        return Terms(self.heard, now.view.layout.mark, now.modes_digest)

    def _members(self, view: View) -> Collection[NodeId]:
        return frozenset(view.nodes)

    # Other nodes.

    def _may_demote(self, others: Collection[NodeId], members: Collection[NodeId]) -> bool:
        """A node without a majority may be the one that is cut off."""
        return is_node_majority([self._me, *others], members)

    def _suspects(self, now: Situation, members: Collection[NodeId]) -> list[NodeId]:
        """The nodes that this one passes over now."""
        agreement, up = self.agreement, [one for one in now.up if one in members]
        if now.view.me < 0 or not self._may_demote([one for one in up if not now.is_silent(one)], members):
            self._awaited = {}
            return []
        down = [one for one in now.down if one in members and not agreement.terms.is_passed_over(one)]
        suspects = [one for one in up if one not in now.reached]
        # The links of a node that starts or wakes come and go one by one, while all other nodes are well.
        is_in, last = not self.is_passed_over, agreement.choice.view
        reached = reached_by([agreement.told[one] for one in now.up if one in agreement.told] if down else ())
        for node in down:
            was_up = node in last.nodes and last.up[last.nodes.index(node)]
            if (is_in and now.is_sure and was_up) or (now.up and node not in reached):
                suspects.append(node)
        awaited = [*down, *(agreement.lagging(members) if agreement.earlier and is_in else ())]
        self._awaited = {node: self._awaited.get(node, now.now_ns) for node in awaited}
        since_ns = now.now_ns - now.linking_ns
        return suspects + [node for node, at_ns in self._awaited.items() if at_ns < since_ns]

    def _choice(self, now: Situation, terms: Terms, members: Collection[NodeId]) -> Choice:
        view, told = now.view, self.agreement.told
        # Links come up one by one. The first may lead to a fallback, and that is no side of a split yet.
        waits = now.is_linking or self._may_demote(now.up, members)
        missing = [one for one in now.down if waits and one in members and not terms.is_passed_over(one)]
        passed_over = filter(terms.is_passed_over, [*now.up, self._me])
        # An overdue node counts, as it may still confirm updates.
        peers = {peer: told[peer] for peer in now.up if peer in told}
        reached = {self._me: tuple(now.reached)} if view.me >= 0 else {}
        reached |= {peer: one.reached for peer, one in peers.items()}
        topology = topology_of(reached, distances(now.down, peers.values(), len(view.nodes)), terms)
        return Choice(view, frozenset(passed_over), frozenset(missing), now.modes, topology)

    # This node.

    def _step_aside_or_return(self, now: Situation, members: Collection[NodeId]) -> None:
        is_unwell, epoch = bool(now.own_reason), self.heard.get(self._me, 0)
        if epoch % 2 == 0:
            wants_out = is_unwell and not now.view.alone
            if wants_out and not self.is_leaving:
                self._updates.add()
                self._updates.look()
            self.is_leaving = wants_out and not self._updates.is_empty
            if wants_out and not self.is_leaving:
                self.heard = passing_over(self.heard, [self._me])
            return
        self.is_leaving = False
        if not now.view.alone and (is_unwell or not self._is_in_touch(now, members)):
            self.absence.note_unwell(now.now_ns)
        elif self.is_passed_over and (
            self._is_needed(now, members) or self.absence.is_over(now.now_ns, is_behind=now.is_behind)
        ):
            self.heard = merged(self.heard, {self._me: epoch + 1})
            self.absence.end(now.now_ns)

    def _is_in_touch(self, now: Situation, members: Collection[NodeId]) -> bool:
        """Whether this node reaches all members that its peers reach, and knows their layout and buckets."""
        terms, known = self._terms(now), {*now.reached, self._me, *({*now.view.nodes} - {*members})}
        return bool(now.reached) and all(
            known.issuperset(told.reached)
            and (node not in members or self._me in told.reached)
            and (node not in members or told.terms.has_facts_of(terms) or terms.is_passed_over(node))
            for node, told in self.agreement.told.items()
            if node in now.reached
        )

    def _is_needed(self, now: Situation, members: Collection[NodeId]) -> bool:
        """Whether some key may have no primary that is in."""
        others = [node for node in members if node_of(node) != node_of(self._me)]
        demoted = list(filter(self.agreement.terms.is_passed_over, others))
        are_many = len({*map(node_of, demoted)}) >= min(2, len({*map(node_of, others)}))
        return are_many and now.is_last_primary(demoted)


class SiteScope(Scope):
    """The scope of this node's site. Nodes pass on the epochs of all sites, as a witness must (rule 1).

    Attributes:
        order: The sites by distance. It decides on the witnesses, so the site's nodes must agree on it.
        lags: ``Choice.lags`` for the next step.
    """

    order: SiteOrder = 0, ()
    lags: Mapping[bytes, Lag] = {}

    @property
    def is_starting(self) -> bool:
        """Whether this node has not returned since its start."""
        return self.is_passed_over and self.absence.reason == STARTS

    def hear(self, node: NodeId, told: ToldView) -> bool:
        terms = msgspec.structs.replace(told.terms, epochs=told.site_epochs or {})
        return super().hear(node, msgspec.structs.replace(told, terms=terms))

    def agrees(self, node: NodeId) -> bool:
        return super().agrees(node) or node not in self._members(self.agreement.choice.view)

    def _members(self, view: View) -> Collection[NodeId]:
        """A node of version 0.4.0 takes no part, because it runs the updates of such buckets anywhere."""
        told = self.agreement.told
        here = [node for node, site in zip(view.nodes, view.sites, strict=True) if not site]
        return [node for node in here if node not in told or told[node].site_epochs is not None]

    def _may_demote(self, others: Collection[NodeId], members: Collection[NodeId]) -> bool:
        """Half of the nodes suffice, so that either one of two can take over."""
        return not is_node_majority({*members} - {self._me, *others}, members)

    def _is_linking(self, now: Situation) -> bool:
        """A local quorum may need no link, so a node without any must also wait for them after its start."""
        return bool(now.down) and (now.is_linking or now.now_ns - self._started_ns < now.linking_ns)

    def _choice(self, now: Situation, terms: Terms, members: Collection[NodeId]) -> Choice:
        choice, told = super()._choice(now, terms, members), self.agreement.told
        mates = [told[node] for node in members if node in told]
        self.order = max([self.order, *(one.site_order for one in mates)])
        is_calm = choice.passed_over.isdisjoint(members) and {*now.reached, self._me}.issuperset(members)
        # A new witness lacks the writes that a member has missed, so all members must have caught up.
        if is_calm and self._me == min(members, default="") and self.order[1] != now.view.site_names:
            self.order = self.order[0] + 1, now.view.site_names
        unfit = {node for node, one in told.items() if one.is_starting or one.is_refilling}
        if (terms.is_passed_over(self._me) and self.absence.reason == STARTS) or now.is_refilling:
            unfit.add(self._me)
        missing = choice.missing
        if self._is_linking(now):
            missing |= {one for one in now.down if one not in members or not terms.is_passed_over(one)}
        if self.lags:
            # A stand-in reports its marks before gossip lets it count as up. Its keys must wait for it.
            missing |= {node for node in now.down if node in told and node not in members} - now.degraded
        return choice._replace(
            missing=missing, nearest=self.order[1], unfit=now.degraded | unfit, lags=self.lags
        )

    def _is_in_touch(self, now: Situation, members: Collection[NodeId]) -> bool:
        """A node that starts must first hear whether other sites keep hints for it."""
        if self.is_starting and self._is_linking(now):
            return False
        # A member that runs beyond broken links would demote this node again at once.
        if not self.agreement.choice.topology.indirect.isdisjoint(members):
            return False
        return not now.reached or super()._is_in_touch(now, members)

    def _is_needed(self, now: Situation, members: Collection[NodeId]) -> bool:
        """A site may have only two replicas of a key. Another site serves while all of them are starting."""
        others = [node for node in members if node_of(node) != node_of(self._me)]
        return not self.is_starting and (not others or any(map(self.agreement.terms.is_passed_over, others)))
