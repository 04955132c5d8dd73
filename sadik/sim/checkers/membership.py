"""M1 to M6: invariants of membership, failure detection, actors and layouts."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sadik.sim.checkers.oracle import ENDS, Oracle, Violation
from sadik.sim.history import REPLACED, Fault, FaultKind, Run, Suspicion

_STATE_LOSS_FAULTS: Final[tuple[FaultKind, ...]] = ("power_cut", "sync_failed", "full", "eio", "flip", "torn")

_CROSSED_DIAL_MS: Final = 20
"""Two nodes that dial each other drop the spare link within this time, unless the path is slow."""


def the_layout_is_agreed(oracle: Oracle) -> list[Violation]:
    """M1: all live nodes have one layout within ``agree_within_ms`` after the last change.

    Each partition has min(N, nodes) primaries, on distinct nodes of that layout.
    """
    end = oracle.history.end
    if end is None or not end.nodes:
        return []
    errors: list[str] = []
    layouts: dict[tuple[str, int, tuple[str, ...]], list[str]] = {}
    for node in end.nodes:
        layout = node.layout_digest, node.layout_version, tuple(sorted(node.members))
        layouts.setdefault(layout, []).append(node.node)
    if len(layouts) > 1:
        shown = "; ".join(
            f"{', '.join(nodes)}: {digest[:8]} of version {version}"
            for (digest, version, _), nodes in layouts.items()
        )
        errors.append(f"nodes have different layouts: {shown}")
    if end.agreed_ms < 0:
        errors.append("nodes never agreed on one layout")
    elif end.agreed_ms - end.changed_ms > oracle.setup.agree_within_ms:
        errors.append(f"nodes agreed on a layout only after {end.agreed_ms - end.changed_ms:.0f} ms")
    members = end.nodes[0].members
    for partition, primaries in end.partitions:
        count = min(oracle.setup.n, len(members))
        if len(primaries) != count or len(set(primaries)) != count or not set(primaries) <= set(members):
            errors.append(
                f"partition {partition.decode()} has the primaries {', '.join(primaries)}, not {count} nodes"
            )
    return [Violation("M1", text) for text in errors]


def failure_detector_is_accurate(oracle: Oracle) -> list[Violation]:
    """M2: the failure detector suspects dead nodes, and spares healthy ones.

    All healthy nodes suspect a node that is down for longer than ``detect_within_ms``. Nodes without a fault
    are suspected at most ``false_suspicions_max`` times.
    """
    within_ms = oracle.setup.detect_within_ms
    if not within_ms:
        return []
    unjustified = [
        suspicion
        for suspicion in oracle.history.suspicions
        if not _is_justified(oracle, suspicion, within_ms)
    ]
    violations: list[Violation] = []
    if len(unjustified) > oracle.setup.false_suspicions_max:
        shown = ", ".join(
            f"{suspicion.node} by {suspicion.by} at {suspicion.start_ms:.0f}" for suspicion in unjustified[:5]
        )
        text = f"a node was suspected {len(unjustified)} times without a fault that explains it: {shown}"
        violations.append(Violation("M2", text))
    for fault in oracle.history.faults:
        until_ms = fault.start_ms + within_ms
        if fault.until_ms <= until_ms or until_ms > oracle.end_ms:
            continue
        for node in fault.nodes:
            if _is_silent(oracle, fault, node, until_ms):
                violations += [
                    Violation(
                        "M2", f"{node} was down from {fault.start_ms:.0f}, but {by} still considered it up"
                    )
                    for by in oracle.setup.nodes
                    if by != node
                    and _is_healthy(oracle, by, fault.start_ms, until_ms)
                    and not _suspects(oracle, by, node, until_ms)
                ]
    return violations


def _is_justified(oracle: Oracle, suspicion: Suspicion, within_ms: float) -> bool:
    """Whether a fault or a normal reconnection explains a suspicion."""
    # If two nodes dial each other, one swaps its link for the other's. That suspicion lasts no time.
    return (
        suspicion.end_ms == suspicion.start_ms
        or _is_caused_by_rejoin(oracle, suspicion, within_ms)
        or _has_just_come_up(oracle, suspicion)
        or _has_fault(
            oracle, {suspicion.by, suspicion.node}, suspicion.start_ms - within_ms, suspicion.start_ms
        )
    )


def _is_caused_by_rejoin(oracle: Oracle, suspicion: Suspicion, within_ms: float) -> bool:
    """Whether a suspicion comes from a node that joins with an empty disk.

    Such a node closes its first links once it has an identity record. A restored disk may be empty too.
    """
    return any(
        recovery.cause in ("wiped", "restored")
        and recovery.node in (suspicion.by, suspicion.node)
        and suspicion.start_ms <= recovery.at_ms <= suspicion.end_ms
        and suspicion.start_ms >= recovery.at_ms - within_ms
        for recovery in oracle.history.recoveries
    )


def _has_just_come_up(oracle: Oracle, suspicion: Suspicion) -> bool:
    """Whether a short suspicion follows right after a new link.

    Two nodes that dial each other may each keep the link that the other drops. Then they dial again.
    """
    return any(
        other.by == suspicion.by
        and other.node == suspicion.node
        and 0 <= suspicion.start_ms - other.end_ms <= _CROSSED_DIAL_MS
        and 0 <= suspicion.end_ms - suspicion.start_ms <= 5 * _CROSSED_DIAL_MS
        for other in oracle.history.suspicions
        if other is not suspicion
    )


def _has_fault(oracle: Oracle, nodes: set[str], start_ms: float, end_ms: float) -> bool:
    """Whether a fault of these nodes overlaps the interval.

    A slow path counts forever, because its late packets delay their connections after the fault ends.
    """
    return any(
        nodes & {*fault.nodes, *fault.others}
        and fault.start_ms <= end_ms
        and (fault.kind == "slow" or fault.until_ms >= start_ms)
        for fault in oracle.history.faults
    )


def _is_silent(oracle: Oracle, fault: Fault, node: str, until_ms: float) -> bool:
    """Whether a node sent nothing from the start of a fault until ``until_ms``.

    The node's recorded runs (process lifetimes) decide, because a crash may take effect late, and a paused
    node may be killed and restarted.
    """
    if fault.kind not in (*ENDS, "pause"):
        return False
    runs = [run for run in oracle.history.runs if run.node == node and run.start_ms <= until_ms]
    if fault.kind == "pause":
        return all(run.start_ms <= fault.start_ms for run in runs)
    return all(0 <= run.end_ms <= fault.start_ms for run in runs)


def _suspects(oracle: Oracle, by: str, node: str, at_ms: float) -> bool:
    return any(
        suspicion.by == by
        and suspicion.node == node
        and suspicion.start_ms <= at_ms
        and (suspicion.end_ms < 0 or suspicion.end_ms >= at_ms)
        for suspicion in oracle.history.suspicions
    )


def _is_healthy(oracle: Oracle, node: str, start_ms: float, end_ms: float) -> bool:
    """Whether a node was up and free of faults during the whole interval."""
    runs = [run for run in oracle.history.runs if run.node == node]
    covered = not runs or any(
        run.start_ms <= start_ms and (run.end_ms < 0 or run.end_ms >= end_ms) for run in runs
    )
    return covered and not _has_fault(oracle, {node}, start_ms, end_ms)


def membership_never_regresses(oracle: Oracle) -> list[Violation]:
    """M3: a removed node never becomes a member again, and no known incarnation decreases.

    A decrease is allowed if the disk of either node was replaced, or the observer's disk lost data. Nodes do
    not wait for an fsync of incarnations, because gossip repeats them.
    """
    violations: list[Violation] = []
    known: dict[tuple[str, str], tuple[float, int]] = {}
    replaced = [fault for fault in oracle.history.faults if fault.kind in REPLACED]
    state_losses = [fault for fault in oracle.history.faults if fault.kind in _STATE_LOSS_FAULTS]
    for seen in sorted(oracle.history.members, key=lambda record: record.at_ms):
        before = known.get((seen.by, seen.node))
        excused = before is not None and any(
            _hits_between(fault, node, before[0], seen.at_ms)
            for fault, node in [
                *((cause, seen.by) for cause in (*replaced, *state_losses)),
                *((cause, seen.node) for cause in replaced),
            ]
        )
        if before is not None and seen.incarnation < before[1] and not excused:
            text = f"{seen.by} knew incarnation {before[1]} of {seen.node}, and later {seen.incarnation}"
            violations.append(Violation("M3", text))
        known[seen.by, seen.node] = seen.at_ms, seen.incarnation
    for gone in oracle.history.removed:
        late_ms = gone.at_ms + oracle.setup.agree_within_ms
        for seen in oracle.history.members:
            if seen.node == gone.node != seen.by and seen.at_ms > late_ms and seen.state != "left":
                text = (
                    f"{gone.node} has left the cluster, but its state is {seen.state} on {seen.by} at "
                    f"{seen.at_ms:.0f}"
                )
                violations.append(Violation("M3", text))
        for node in [] if oracle.history.end is None else oracle.history.end.nodes:
            if node.node != gone.node and gone.node in node.members:
                violations.append(
                    Violation(
                        "M3",
                        f"{gone.node} has left the cluster, but is still in the final layout of {node.node}",
                    )
                )
    return violations


def _hits_between(fault: Fault, node: str, start_ms: float, end_ms: float) -> bool:
    return node in fault.nodes and fault.start_ms <= end_ms and fault.until_ms >= start_ms


def actors_and_members_are_unique(oracle: Oracle) -> list[Violation]:
    """M4: no two runs (process lifetimes) share an actor, and no node is a member twice at once."""
    violations: list[Violation] = []
    actors: dict[int, Run] = {}
    for run in oracle.history.runs:
        for actor in dict.fromkeys(run.actors):
            other = actors.setdefault(actor, run)
            if other is not run:
                violations.append(
                    Violation(
                        "M4",
                        (
                            f"actor id {actor:#x} was used by both {_describe_run(other)} and "
                            f"{_describe_run(run)}"
                        ),
                    )
                )
    for first, other in _overlapping_runs(oracle.history.runs):
        violations.append(
            Violation(
                "M4", f"{_describe_run(first)} and {_describe_run(other)} were members at the same time"
            )
        )
    return violations


def layout_changes_complete(oracle: Oracle) -> list[Violation]:
    """M5: at the end each node has one settled layout, at least as new as every acknowledged commit."""
    end = oracle.history.end
    violations: list[Violation] = []
    for node in [] if end is None else end.nodes:
        if not node.settled:
            text = f"rebalancing to layout version {node.layout_version} has not finished on {node.node}"
            violations.append(Violation("M5", text))
        for change in oracle.history.layout_changes:
            if change.version > node.layout_version:
                text = f"{node.node} has layout version {node.layout_version} at the end, although"
                text = f"{text} {change.by} had committed version {change.version}"
                violations.append(Violation("M5", text))
    return violations


def nodes_hold_only_assigned_keys(oracle: Oracle) -> list[Violation]:
    """M6: at the end a node holds only the keys of which it is a primary."""
    return [
        Violation("M6", f"{node} holds {key!r}, but is not one of its primaries", (), key)
        for node, sets in oracle.held.items()
        for key in sets
        if node not in oracle.owners.get(key, (node,))
    ]


def _overlapping_runs(runs: list[Run]) -> Iterator[tuple[Run, Run]]:
    members = sorted((run for run in runs if run.member), key=lambda run: (run.node, run.start_ms))
    for index, run in enumerate(members):
        for other in members[index + 1 :]:
            if other.node != run.node:
                break
            if run.end_ms < 0 or other.start_ms < run.end_ms:
                yield run, other


def _describe_run(run: Run) -> str:
    return f"the run of {run.node} from {run.start_ms:.0f}"
