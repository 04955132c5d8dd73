"""Decisions of nodes and clients that an experiment may change, without a change to the shipped code."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import Any

from sadik.api.resp.batch_window import BatchWindow
from sadik.client.answers import Sibling
from sadik.comms.hedge import HedgeDelays
from sadik.ids import NodeId
from sadik.members.view import View
from sadik.node.coordinator.flight import Flight
from sadik.sim.node import SimNode


class Policy:
    """Decides as Sadik does. A subclass overrides the decisions that it changes.

    Each client and each run of a node gets its own copy, so a policy may keep state.
    """

    def choose(self, replicas: Sequence[str]) -> str | None:
        """Choose the replica that a routed client asks first. None leaves the choice to the client."""
        return None

    def answered(self, node: str, time_ms: float) -> None:
        """Called when a client gets a node's reply, or gives up on it."""

    def resolves(self, siblings: Sequence[Sibling]) -> bool:
        """Return True to have the client replace the siblings that it has just read by one value."""
        return False

    def hedge_ms(self, node: str, usual_ms: float) -> float:
        """How long a node waits for another one's answer to a read, before it asks further replicas.

        Args:
            usual_ms: The time that Sadik would wait.
        """
        return usual_ms

    def gathers(self) -> bool:
        """Whether a node may wait for more requests before it begins a turn."""
        return True

    def repairs(self) -> bool:
        """Whether a node repairs the replicas that a batch of reads has found behind."""
        return True


class _PolicyHedgeDelays(HedgeDelays):
    def __init__(self, policy: Policy) -> None:
        super().__init__()
        self._policy = policy

    def patience_ns(self, node: NodeId) -> int:
        usual_ms = super().patience_ns(node) / 1e6
        return round(min(self._policy.hedge_ms(str(node), usual_ms), 1e9) * 1e6)


def install(policy: Policy, machine: SimNode) -> None:
    """Let a copy of the policy decide for a node that has just started, before clients connect."""
    assert machine.serving is not None
    own, node = deepcopy(policy), machine.node
    quorums = node.batches.quorums
    # These parts are not meant to be replaced. The tests of this module notice when they move.
    differences: Any = quorums.differences
    batcher: Any = machine.serving.resp.batcher
    repair = differences.repair

    def repair_if_wanted(flight: Flight, view: View) -> None:
        if own.repairs():
            repair(flight, view)

    differences.repair = repair_if_wanted
    quorums.hedge, quorums.near_hedge = _PolicyHedgeDelays(own), _PolicyHedgeDelays(own)
    batcher.window = BatchWindow(
        batcher._turn, lambda: node.batches.has_others and own.gathers(), machine.clock
    )
