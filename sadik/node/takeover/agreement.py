"""The takeover protocol (coordinator failover): how a key's coordinator changes, without clocks or leases.

**Purpose.** One coordinator orders the updates (read-modify-writes) of a key: normally its first primary that
is not *demoted*. Failover must be fast, so a false suspicion must not produce two orders. ``scopes.py``
decides who is demoted, and ``service.py`` sends the messages. Decision 27 has the correctness argument.

**Messages** (``messages.py``). Each node sends its peers a *report* (``ReportedView``) whenever that changes.
Other packages call it the node's takeover view; here ``view`` is always the layout with the live nodes. The
report contains the node's *routing state*, the inputs to routing that all nodes must share: an *epoch* per
node (odd while that node is demoted), the layout, and the buckets' routing modes. It also says whether the
sender is *drained*, that is, has finished the updates that it began under an earlier routing state.

**States.** A new routing state is unconfirmed at first. Meanwhile this node starts no updates of the keys
that it has *gained*, that is, whose coordinator it has just become. ``confirm`` releases them. If a
confirmed state changes only by further demotions, it stays confirmed, so a failover waits for no node.

**Invariants.** The other modules cite these rules by name.

1. **Report-first rule.** A report precedes all later messages on each link, and its epochs are stored before
   it is sent. So a replica merges the report of a request's sender before it responds, and a coordinator
   learns those epochs before the replica acknowledges its update.
2. **Handover rule.** A node that gains a key waits until each undemoted node has reported the same routing
   state, and is drained. Keys that it keeps do not wait, except by rules 6 and 7. For a short grace period,
   ``scopes.py`` also waits for responsive demoted nodes. Safety does not depend on that, because of rule 3.
3. **Validation rule.** A coordinator that learns of its demotion validates its updates in flight
   (``conflicts.py``): it acknowledges one only if no other primary has read or updated the key meanwhile. An
   update that a demoted node has begun is validated after any change of the routing state or of the broken
   links.
4. **Same-state rule.** Fingerprints that are piggybacked on a forwarded command count only under the same
   routing state. The receiver compares the sender's ``Routes.tag`` with its own
   (``features/transactions/quorum.py``).
5. **Fallback rule.** A fallback counts for an update only while no node reaches a majority of the key's
   primaries, so that the quorums of updates intersect. ``kernels/reference/quorum_rule.py`` applies this.
6. **Same-layout rule.** A demoted node begins no update while a linked node has another layout. It
   coordinates a key only if all primaries are demoted. The handover rule waits for none of them, so each
   layout could have its own coordinator.
7. **Concurrent-return rule.** Nodes that return (end their demotion) concurrently treat all their keys as
   gained. Each believed that the other was still demoted, so both may have begun updates of a key.

**Other inputs.** Coordinators also depend on ``RoutingInputs`` that are not in the routing state. A change of
these alone starts no handover:

| input | why a key keeps one order |
|---|---|
| which nodes are up | an undemoted node that is down keeps its keys (``missing``), until it is demoted |
| broken links | they choose only among demoted primaries, whose updates are validated (rule 3) |
| ``unfit``, ``failbacks`` | they move ``w=local`` keys between sites, by the rules of ``site_failover.py`` |
| ``site_order`` | likewise; and it changes only while the whole site is healthy (``scopes.py``) |

The exception is a network partition. A node without a majority waits only for the nodes that it reaches, so
that each side stays available, with an order of its own.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum

from sadik.comms.messages import encode
from sadik.ids import NodeId
from sadik.kernels import digest
from sadik.node.coordinator.routing_inputs import RoutingInputs
from sadik.node.takeover.messages import ReportedView, RoutingState


class UpdateAction(Enum):
    """What this node must do with its updates in flight, after its routing state has changed."""

    NONE = 0
    """The routing state is unchanged, or only other nodes were demoted. No key needs a handover."""
    DRAIN = 1
    """This node may lose keys. Their next coordinators wait until it has drained its updates."""
    VALIDATE = 2
    """This node is or was demoted, so no node waits for it. Its updates must be validated."""


def merged(epochs: dict[NodeId, int], others: Mapping[NodeId, int]) -> dict[NodeId, int]:
    """Merge two epoch vectors by their maximum per node.

    The result is sorted by node id if ``epochs`` is. All vectors begin empty and grow only here, so equal
    ones have the same encoding, which ``Agreement.tag`` relies on.
    """
    if others.items() <= epochs.items():
        return epochs
    return {node: max(epochs.get(node, 0), others.get(node, 0)) for node in sorted({*epochs, *others})}


def demoting(epochs: dict[NodeId, int], nodes: Collection[NodeId]) -> dict[NodeId, int]:
    """Return ``epochs`` with ``nodes`` demoted, by raising each even epoch to the next odd one."""
    return merged(epochs, {node: epochs.get(node, 0) | 1 for node in nodes})


class Agreement:
    """The takeover state of one scope: this node's routing state, and its peers' reports.

    A scope is the whole cluster or one site (``scopes.py``). This class does no I/O.

    Attributes:
        state: This node's current routing state.
        reports: The latest report of each linked node. ``Scope.merge_report`` adds it, and ``service.py``
            removes it when the link breaks.
        inputs: The current inputs from which each key's coordinator is computed.
        earlier_inputs: The previous values of ``inputs``, from the last confirmed one on; empty if the
            current one is confirmed. Comparing them with ``inputs`` shows which keys this node has gained.
        tag: A digest of ``state``, for the same-state rule.
    """

    def __init__(self, me: NodeId, state: RoutingState, inputs: RoutingInputs) -> None:
        self.state = state
        self.reports: dict[NodeId, ReportedView] = {}
        self.inputs = inputs
        self.earlier_inputs: tuple[RoutingInputs, ...] = ()
        self.tag = _tag_of(state)
        self._me = me
        # The nodes that were demoted when this node last returned, and have not reported that return yet.
        self._unaware: set[NodeId] = set()
        # One of those has returned too. `confirm` resets this.
        self._has_concurrent_return = False

    def adopt(self, state: RoutingState, inputs: RoutingInputs) -> UpdateAction:
        """Adopt a routing state and its inputs, and return the effect on the updates in flight.

        ``Scope.step`` calls this after each change of ``reports``, even if the state is the same, because
        only this method updates ``_unaware``. If one call covers several reports, a later return may count
        as concurrent, which only makes keys wait.
        """
        before = self.state
        # This is also true if the state is unchanged.
        only_demotes = _only_demotes(before, state)
        # While a change is unconfirmed, a peer may still route by any of the inputs since then. So all of
        # them are kept, even those that a mere demotion replaces.
        needs_confirmation = not self.is_confirmed or not only_demotes
        if needs_confirmation and self.inputs not in self.earlier_inputs:
            self.earlier_inputs += (self.inputs,)
        have_links_changed = inputs.topology != self.inputs.topology
        self.state, self.inputs = state, inputs
        self._detect_concurrent_return(before)
        if state == before:
            # If all primaries are demoted, the links between them decide which one coordinates.
            if have_links_changed and state.is_demoted(self._me):
                return UpdateAction.VALIDATE
            return UpdateAction.NONE
        self.tag = _tag_of(state)
        if before.is_demoted(self._me) or state.is_demoted(self._me):
            return UpdateAction.VALIDATE
        return UpdateAction.NONE if only_demotes else UpdateAction.DRAIN

    def _detect_concurrent_return(self, before: RoutingState) -> None:
        """Apply the concurrent-return rule: if another node has returned too, all keys wait."""
        state, me = self.state, self._me
        if before.is_demoted(me) and not state.is_demoted(me):
            self._unaware = {node for node in before.epochs if node != me and before.is_demoted(node)}
        for node in tuple(self._unaware):
            # A node whose epoch rises before it has reported this node's return has returned without knowing
            # of it.
            if state.epochs.get(node, 0) > before.epochs[node]:
                self._has_concurrent_return = True
                self._unaware.remove(node)
            elif node in self.reports and self.reports[node].state.epochs.get(me) == state.epochs[me]:
                self._unaware.remove(node)

    @property
    def is_confirmed(self) -> bool:
        return not self.earlier_inputs

    @property
    def awaits_layout(self) -> bool:
        """True while this node is demoted and a linked node has another layout (same-layout rule)."""
        state = self.state
        return state.is_demoted(self._me) and any(
            report.state.layout != state.layout for report in self.reports.values()
        )

    @property
    def holds_updates(self) -> bool:
        """True while even the keys that this node has kept must wait."""
        return self._has_concurrent_return or self.awaits_layout

    def agrees(self, node: NodeId) -> bool:
        """Return True if a node has reported the current routing state, and is drained."""
        report = self.reports.get(node)
        return report is not None and report.is_drained and report.state == self.state

    def awaited(self, members: Collection[NodeId]) -> list[NodeId]:
        """Return the undemoted ``members`` that have not agreed yet, and so hold up the handover.

        A node that is down counts only while it is in ``inputs.missing``. The minority side of a network
        partition leaves that empty, because it cannot demote the others and would wait forever.
        """
        view, missing = self.inputs.view, self.inputs.missing
        return [
            node
            for node, is_up in zip(view.nodes, view.up, strict=True)
            if node != self._me and node in members and (is_up or node in missing)
            if not (self.state.is_demoted(node) or self.agrees(node))
        ]

    def disagreeing(self) -> frozenset[NodeId]:
        """The linked nodes that know another layout or other buckets."""
        return frozenset(
            node for node, report in self.reports.items() if not report.state.has_same_metadata(self.state)
        )

    def confirm(self) -> None:
        """Release the updates of gained keys. The caller must check that no node is ``awaited``."""
        self.earlier_inputs = ()
        self._has_concurrent_return = False


def _only_demotes(before: RoutingState, after: RoutingState) -> bool:
    """Return True if ``after`` differs from ``before`` at most by further demotions."""
    return after.has_same_metadata(before) and all(
        # `epoch | 1` is the epoch of a node's current or next demotion. A greater one means that it returned.
        epoch <= before.epochs.get(node, 0) | 1
        for node, epoch in after.epochs.items()
    )


def _tag_of(state: RoutingState) -> int:
    """Return a digest of 56 bits, which fits any 64-bit integer field, signed or not."""
    return int.from_bytes(digest.digest(encode(state))[:7], "big")
