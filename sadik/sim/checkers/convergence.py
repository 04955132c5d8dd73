"""C1 to C3: replicas converge, the surviving nodes serve, and Merkle trees match the data."""

from __future__ import annotations

from sadik.sim.checkers.oracle import Oracle, Violation, missed, name, names
from sadik.sim.history import Operation, Phase, StoredSet


def replicas_converge(oracle: Oracle) -> list[Violation]:
    """C1: all live primaries of a key are equal within ``converge_within_ms`` after the last fault.

    They have the same dots, values, tombstones, expiries and Merkle roots. Obsolete clock entries and expired
    values may differ, because each node removes them at its own time (``StoredSet.lasting``).
    """
    end = oracle.history.end
    if end is None:
        return []
    violations: list[Violation] = []
    within_ms = oracle.setup.converge_within_ms
    if end.equal_ms < 0:
        violations.append(
            Violation(
                "C1",
                (
                    f"replicas still differed {oracle.end_ms - end.healed_ms:.0f} ms after all faults were "
                    "healed"
                ),
            )
        )
    elif end.equal_ms - end.healed_ms > within_ms:
        text = (
            f"replicas took {end.equal_ms - end.healed_ms:.0f} ms to converge; the limit is {within_ms:.0f} "
            "ms"
        )
        violations.append(Violation("C1", text))
    for key in oracle.owners:
        held = {node: _comparable_content(oracle, stored) for node, stored in oracle.replicas(key).items()}
        if len(set(held.values())) > 1:
            text = "the primaries hold different version sets: " + "; ".join(
                f"{node} {_describe_content(content)}" for node, content in held.items()
            )
            violations.append(Violation("C1", text, (), key))
    roots: dict[str, dict[int, str]] = {}
    for node in end.nodes:
        for root in node.roots:
            roots.setdefault(root.place, {}).setdefault(root.kept, node.node)
    for partition, nodes in roots.items():
        if len(nodes) > 1:
            text = f"the Merkle roots of {partition} differ between {', '.join(nodes.values())}"
            violations.append(Violation("C1", text))
    return violations


def _comparable_content(oracle: Oracle, stored: StoredSet) -> tuple[object, ...]:
    setup = oracle.setup
    return (stored.readable, *stored.lasting(oracle.end_ms + setup.skew_ms, forgets=setup.forgets))


def _describe_content(content: tuple[object, ...]) -> str:
    return "unreadable" if not content[0] else f"{len(content) - 1} values"


def surviving_nodes_serve(oracle: Oracle) -> list[Violation]:
    """C2: the surviving nodes serve reads and writes within ``answer_within_ms``.

    In the ``core`` phase of a run only some nodes are up, called the *core*. They are healthy, and include a
    quorum for each key. Their reads must return the acknowledged writes that enough of them have stored.
    """
    violations: list[Violation] = []
    for phase in oracle.history.phases:
        if phase.name == "core":
            violations += _check_core_phase(oracle, phase)
    return violations


def _check_core_phase(oracle: Oracle, phase: Phase) -> list[Violation]:
    violations: list[Violation] = []
    limit_ms = phase.start_ms + oracle.setup.answer_within_ms
    until_ms = float("inf") if phase.end_ms < 0 else phase.end_ms
    requests = [
        operation
        for operation in oracle.history.operations
        if phase.start_ms <= operation.start_ms < until_ms
    ]
    if not requests:
        violations.append(
            Violation("C2", "no request was sent to the core (the nodes that were healed first)")
        )
    last: dict[tuple[bytes, bool], Operation] = {}
    for op in requests:
        if op.node in phase.nodes:
            last[op.key, op.writes] = op
            if op.start_ms > limit_ms and op.outcome != "done":
                text = (
                    f"{name(op)} had the outcome {op.outcome} in the healed core, "
                    f"{op.start_ms - phase.start_ms:.0f} ms after healing"
                )
                violations.append(Violation("C2", f"{text}: {op.reason}", (op.number,), op.key))
    for (key, writes), op in last.items():
        if op.outcome != "done" and op.start_ms <= limit_ms:
            what = "write" if writes else "read"
            text = f"no {what} succeeded in time; the last was {name(op)}: {op.reason}"
            violations.append(Violation("C2", text, (op.number,), key))
        elif op.outcome == "done" and not writes:
            violations += _check_core_read(oracle, phase, op)
    return violations


def _check_core_read(oracle: Oracle, phase: Phase, read: Operation) -> list[Violation]:
    key_history = oracle.key_histories[read.key]
    wanted = 0
    for index, write in enumerate(key_history.writes):
        # A write is required only if every read quorum includes a replica that stored it (Q2).
        survivors = sum(node in phase.nodes for node in write.primaries)
        quorums_overlap = (
            write.start_ms >= phase.start_ms or survivors + (read.r or oracle.setup.r) > oracle.n
        )
        stores_value = write.outcome == "done" and write.value is not None and write.kind != "expire"
        if stores_value and quorums_overlap and write.end_ms < read.start_ms and not oracle.excused(write):
            wanted |= 1 << index
    lost = key_history.writes_in(missed(key_history, read, wanted))
    if not lost:
        return []
    numbers = (read.number, *(write.number for write in lost))
    return [
        Violation("C2", f"{name(read)} in the healed core does not show {names(lost)}", numbers, read.key)
    ]


def merkle_trees_match_the_data(oracle: Oracle) -> list[Violation]:
    """C3: each incrementally updated Merkle root equals the root that is rebuilt from the data.

    Otherwise anti-entropy would miss differences, or find the same ones forever.
    """
    violations: list[Violation] = []
    for node in [] if oracle.history.end is None else oracle.history.end.nodes:
        for root in node.roots:
            if root.rebuilt not in (-1, root.kept):
                text = (
                    f"{node.node}'s Merkle root of {root.place} is {root.kept:#x}, but rebuilding it gives "
                    f"{root.rebuilt:#x}"
                )
                violations.append(Violation("C3", text))
    return violations
