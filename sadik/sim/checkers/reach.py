"""Derives from the faults an upper bound on the nodes that could answer an operation.

A node is excluded if it was down or cut off during the whole operation. A request makes one hop to a
coordinator, and one more to each replica.

The recorded runs (process lifetimes) of a node override the times of its faults. A crash may take effect
late, and the end of another fault may restart the node early.
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.sim.checkers.oracle import ENDS, Oracle
from sadik.sim.history import Fault, FaultKind, Operation


class ReachableNodes:
    """The nodes that could take part in one operation."""

    def __init__(self, oracle: Oracle, operation: Operation) -> None:
        covering = [
            fault
            for fault in oracle.history.faults
            if fault.start_ms < operation.start_ms and fault.until_ms > operation.end_ms
        ]
        self.covering = covering
        self._runs = oracle.history.runs
        self._start_ms, self._end_ms = operation.start_ms, operation.end_ms
        self.down = {
            node
            for fault in covering
            if fault.kind in (*ENDS, "pause")
            for node in fault.nodes
            if self._is_affected(fault, node)
        }
        self._cut_paths = {
            (sender, receiver)
            for fault in covering
            if fault.kind == "split"
            for sender in fault.nodes
            for receiver in fault.others
        }
        self._asked_node = operation.node

    def linked(self, node: str, other: str) -> bool:
        """Whether messages could pass both ways between two nodes."""
        return node == other or not ((node, other) in self._cut_paths or (other, node) in self._cut_paths)

    def most(self, nodes: Sequence[str], all_nodes: Sequence[str]) -> int:
        """Return the largest number of ``nodes`` that a single coordinator could reach."""
        live = [node for node in all_nodes if node not in self.down]
        coordinators = [node for node in live if self.linked(self._asked_node, node)]
        return max(
            (
                sum(node not in self.down and self.linked(coordinator, node) for node in nodes)
                for coordinator in coordinators
            ),
            default=0,
        )

    def failing(self, kind: FaultKind, *details: str) -> set[str]:
        """The nodes that had a fault of this kind and one of these details during the whole operation."""
        return {
            node
            for fault in self.covering
            if fault.kind == kind and fault.detail in details
            for node in fault.nodes
            if self._is_affected(fault, node)
        }

    def _is_affected(self, fault: Fault, node: str) -> bool:
        """Whether a fault affected a node during the whole operation, according to the node's runs."""
        for run in self._runs:
            if run.node != node or run.start_ms > self._end_ms:
                continue
            began_anew = run.start_ms > fault.start_ms and fault.kind != "full"
            died_later = fault.kind in ENDS and run.end_ms > self._start_ms
            if began_anew or died_later:
                return False
        return True
