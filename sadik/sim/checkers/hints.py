"""H1: every stored hint is delivered, expires, is dropped, or still waits."""

from __future__ import annotations

from sadik.sim.checkers.oracle import ENDS, Oracle, Violation
from sadik.sim.history import Fault, Hints, NodeEnd


def hints_are_accounted_for(oracle: Oracle) -> list[Violation]:
    """H1: a node's stored hints equal the sum of its delivered, expired, dropped and waiting hints.

    At the end hints are still waiting only if a node never came back. No hint expires early. Hints are
    dropped only after a damaged or full disk, the removal of a node, or rebalancing.

    C1 and D2 check that hints reach their primaries, and M6 that they reach no other node.
    """
    end = oracle.history.end
    violations: list[Violation] = []
    for node in [] if end is None else end.nodes:
        if node.hints is not None:
            violations += [
                Violation("H1", f"{node.node}: {text}") for text in _hint_errors(oracle, node, node.hints)
            ]
    return violations


def _hint_errors(oracle: Oracle, node: NodeEnd, hints: Hints) -> list[str]:
    errors: list[str] = []
    if min(hints) < 0 or hints.stored != hints.delivered + hints.expired + hints.dropped + hints.present:
        errors.append(f"the hint counters do not add up: {hints}")
    if hints.present and not any(fault.kind in ENDS and fault.end_ms < 0 for fault in oracle.history.faults):
        errors.append(f"{hints.present} hints are undelivered although all nodes are back")
    if hints.expired and not _may_expire(oracle):
        errors.append(f"{hints.expired} hints expired too early")
    if (
        hints.dropped
        and not (oracle.history.removed or oracle.has_rebalanced)
        and not any(_may_drop_hints(fault, node.node) for fault in oracle.history.faults)
    ):
        errors.append(f"{hints.dropped} hints were dropped, although the disk was never damaged or full")
    return errors


def _may_expire(oracle: Oracle) -> bool:
    starts = [operation.start_ms for operation in oracle.history.operations]
    lasted_ms = oracle.end_ms - min(starts, default=oracle.end_ms)
    return lasted_ms + 2 * oracle.setup.skew_ms >= oracle.setup.hint_life_ms


def _may_drop_hints(fault: Fault, node: str) -> bool:
    # A full disk drops hints, and the node may die before it stores their counts.
    kinds = ("full", "flip", "torn", "eio", "sync_failed", "power_cut", "restored", "copied")
    return fault.kind in kinds and node in fault.nodes
