"""The rules by which the coordinator of a key changes. They use no clock and no time-out.

1. **A view precedes all later messages** on each link, and is stored before it is used. So a replica takes
   over the asker's view before it answers, and a coordinator hears of that view before the replica confirms.
2. **A node that gains a key waits** until each node that is not passed over has told of the same terms, and
   has ended its earlier updates. The keys that a node keeps never wait. Neither do those of a passed-over
   node.
3. **A coordinator that learns that it is passed over acknowledges no update** that lacks its quorum then,
   unless the key has no conflict (``conflicts.py``). For an update that a passed-over node has begun, any
   change of the terms or of the broken links counts so.
4. **A demoted node begins no update while a linked node has another layout.** It coordinates a key only if
   all primaries are demoted. Rule 2 waits for none of them, so each layout could have its own coordinator.
5. **Nodes that return concurrently treat all their keys as gained.** Each has taken the other for demoted,
   so both may have begun updates of a key.

A node without a majority waits only for the nodes that it reaches, as a side of a split must.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum

from sadik.comms.messages import encode
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.node.coordinator.routing import Choice
from sadik.node.takeover.messages import Terms, ToldView


class Change(Enum):
    """The effect of new terms on the updates that are under way at this node."""

    NONE = 0
    """Only other nodes are passed over, so this node keeps its keys."""
    DRAIN = 1
    """This node may lose keys. Their next coordinators wait for it."""
    DOUBT = 2
    """This node is passed over, so nobody waits for it."""


def merged(epochs: dict[NodeId, int], others: Mapping[NodeId, int]) -> dict[NodeId, int]:
    """The greater epoch of each node, in the order of the names."""
    if others.items() <= epochs.items():
        return epochs
    return {node: max(epochs.get(node, 0), others.get(node, 0)) for node in sorted({*epochs, *others})}


def passing_over(epochs: dict[NodeId, int], nodes: Collection[NodeId]) -> dict[NodeId, int]:
    """The epochs in which some further nodes are passed over."""
    return merged(epochs, {node: epochs.get(node, 0) | 1 for node in nodes})


class Agreement:
    """This node's terms, those that the linked nodes have told, and the keys that must wait.

    Attributes:
        told: The latest view of each linked node that has told one.
        choice: The present choice of coordinators.
        earlier: The choices since the last confirmed one; empty if the present one is confirmed.
        tag: A digest of the terms.
    """

    def __init__(self, me: NodeId, terms: Terms, choice: Choice) -> None:
        self.terms = terms
        self.told: dict[NodeId, ToldView] = {}
        self.choice = choice
        self.earlier: tuple[Choice, ...] = ()
        self.tag = _tag_of(terms)
        self._me = me
        # The nodes that were demoted when this node returned, and may not know of that return.
        self._unaware: set[NodeId] = set()
        self._has_rival = False

    def adopt(self, terms: Terms, choice: Choice) -> Change:
        """Go on with new terms, or with a new choice under the same terms."""
        before, only_passes_over = self.terms, _only_passes_over(self.terms, terms)
        if (self.earlier or not only_passes_over) and self.choice not in self.earlier:
            self.earlier += (self.choice,)
        has_other_links = choice.topology != self.choice.topology
        self.terms, self.choice = terms, choice
        self._find_rivals(before)
        if terms == before:
            # Among passed-over primaries the links decide which one coordinates.
            return Change.DOUBT if has_other_links and terms.is_passed_over(self._me) else Change.NONE
        self.tag = _tag_of(terms)
        if before.is_passed_over(self._me) or terms.is_passed_over(self._me):
            return Change.DOUBT
        return Change.NONE if only_passes_over else Change.DRAIN

    def _find_rivals(self, before: Terms) -> None:
        """Detect a node that has returned concurrently with this one. All keys then wait for ``confirm``."""
        terms, me = self.terms, self._me
        if before.is_passed_over(me) and not terms.is_passed_over(me):
            self._unaware = {node for node in before.epochs if node != me and before.is_passed_over(node)}
        for node in tuple(self._unaware):
            if terms.epochs.get(node, 0) > before.epochs[node]:
                self._has_rival = True
                self._unaware.remove(node)
            elif node in self.told and self.told[node].terms.epochs.get(me) == terms.epochs[me]:
                self._unaware.remove(node)

    @property
    def awaits_layout(self) -> bool:
        """True while this node is demoted and a linked node has another layout. It then begins no updates."""
        terms = self.terms
        return terms.is_passed_over(self._me) and any(
            view.terms.layout != terms.layout for view in self.told.values()
        )

    @property
    def holds_updates(self) -> bool:
        """True while even the keys that this node has kept must wait."""
        return self._has_rival or self.awaits_layout

    def agrees(self, node: NodeId) -> bool:
        """Whether a node has told of the present terms, and has ended its earlier updates."""
        told = self.told.get(node)
        return told is not None and told.is_drained and told.terms == self.terms

    def lagging(self, members: Collection[NodeId]) -> list[NodeId]:
        """The members of the scope that gained keys must wait for."""
        view, missing = self.choice.view, self.choice.missing
        return [
            node
            for node, is_up in zip(view.nodes, view.up, strict=True)
            if node != self._me and node in members and (is_up or node in missing)
            if not (self.terms.is_passed_over(node) or self.agrees(node))
        ]

    def disagreeing(self) -> frozenset[NodeId]:
        """The linked nodes that know another layout or other buckets."""
        return frozenset(node for node, told in self.told.items() if not told.terms.has_facts_of(self.terms))

    def confirm(self) -> None:
        """Let the gained keys go on. No node may be ``lagging``."""
        self.earlier, self._has_rival = (), False


def _only_passes_over(before: Terms, after: Terms) -> bool:
    """Whether no node has come back between two terms, and nothing else has changed."""
    return after.has_facts_of(before) and all(
        epoch <= before.epochs.get(node, 0) | 1 for node, epoch in after.epochs.items()
    )


def _tag_of(terms: Terms) -> int:
    return int.from_bytes(digest.digest(encode(terms))[:7], "big")
