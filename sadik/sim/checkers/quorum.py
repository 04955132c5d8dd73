"""Q1 to Q4: the guarantees of strict and sloppy quorums."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from sadik.sim.checkers.oracle import Oracle, Violation, name
from sadik.sim.checkers.reach import ReachableNodes
from sadik.sim.history import FaultKind, Operation

DATA_LOSS_FAULTS: Final[tuple[FaultKind, ...]] = ("wiped", "restored", "copied", "flip", "torn")
"""The faults after which a primary may lack writes that it has acknowledged."""


class StaleReadCounts(NamedTuple):
    """The number of reads that no strict quorum protected, and the number of stale ones among them."""

    reads: int
    stale: int


def strict_quorums_show_the_last_write(oracle: Oracle) -> list[Violation]:
    """Q1: with strict quorums, a read shows each earlier acknowledged write, or one that replaced it.

    Quorums are strict if R + W > N, no disk loses data, and only primaries answer. The guarantee also holds
    across layout changes. Only primaries answer if PR and PW demand it, if there is no other node, or if
    there was no fault and no suspicion between the write and the read.
    """
    violations = [
        Violation(
            "Q1",
            f"{name(stale.read)} does not show the earlier acknowledged {name(stale.write)}, although both "
            "used strict quorums",
            (stale.read.number, stale.write.number),
            stale.key_history.key,
        )
        for stale in oracle.stale
        if is_strict(oracle, stale.write, stale.read)
    ]
    return [*violations, *_reads_of_deleted_values(oracle)]


def _reads_of_deleted_values(oracle: Oracle) -> Iterator[Violation]:
    """Find strict reads that show a value which an earlier delete covered."""
    for key_history in oracle.key_histories.values():
        for delete in (
            [] if key_history.rewritten else key_history.writes_in(key_history.deletes & key_history.done)
        ):
            covered = key_history.below[key_history.bit[delete.number]] & ~(
                1 << key_history.bit[delete.number]
            )
            for read in key_history.reads:
                shown = key_history.writes_in(covered & key_history.shown[read.number])
                if shown and read.start_ms > delete.end_ms and is_strict(oracle, delete, read):
                    text = (
                        f"{name(read)} shows {name(shown[0])}, which had been deleted, although the delete "
                        "and the read used strict quorums"
                    )
                    yield Violation(
                        "Q1", text, (read.number, delete.number, shown[0].number), key_history.key
                    )


def is_strict(
    oracle: Oracle, write: Operation, read: Operation, *, despite: tuple[FaultKind, ...] = ()
) -> bool:
    """Whether the quorums of a write and a later read surely share a replica that kept the write.

    Faults of the kinds in ``despite`` are ignored.
    """
    n, setup = oracle.n, oracle.setup
    losing = tuple(kind for kind in DATA_LOSS_FAULTS if kind not in despite)
    if setup.durability != "always":
        losing = (*losing, "power_cut", "sync_failed")
    if setup.durability == "memory":
        losing = (*losing, "crash")
    if any(True for _ in oracle.overlapping(write.start_ms, read.end_ms, losing)):
        return False
    if read.pr + write.pw > n:
        return True
    r = max(read.r or min(setup.r, n), read.pr)
    w = max(write.w or min(setup.w, n), write.pw)
    if r + w <= n:
        return False
    return len(setup.nodes) <= setup.n or _is_quiet(oracle, write.start_ms, read.end_ms)


def _is_quiet(oracle: Oracle, start_ms: float, end_ms: float) -> bool:
    """Whether the interval had no fault and no suspicion."""
    # Nodes need some time to notice that a fault has ended.
    if any(True for _ in oracle.overlapping(start_ms - oracle.setup.answer_within_ms, end_ms)):
        return False
    return not any(
        suspicion.start_ms <= end_ms and (suspicion.counted_ms < 0 or suspicion.counted_ms >= start_ms)
        for suspicion in oracle.history.suspicions
    )


def staleness(oracle: Oracle) -> StaleReadCounts:
    """Q2: count the stale reads that sloppy quorums allow.

    A set of runs without any stale read has not tested sloppy quorums (``sometimes.py``). D2 checks that no
    write is lost.
    """
    stale = {entry.read.number for entry in oracle.stale if not is_strict(oracle, entry.write, entry.read)}
    reads = 0
    for key_history in oracle.key_histories.values():
        acked = [write for write in key_history.writes if write.outcome == "done" and write.value is not None]
        first = min(acked, key=lambda write: write.end_ms, default=None)
        if first is not None:
            reads += sum(
                read.start_ms > first.end_ms and not is_strict(oracle, first, read)
                for read in key_history.reads
            )
    return StaleReadCounts(reads, len(stale))


def fallbacks_do_not_count_as_primaries(oracle: Oracle) -> list[Violation]:
    """Q3: a request with PR or PW succeeds only if that many primaries answer.

    The check uses the nodes that stored the write, and the number of reachable primaries.
    """
    violations: list[Violation] = []
    for op in oracle.history.operations:
        need = op.pw if op.writes else op.pr
        if not need or op.outcome != "done":
            continue
        if (op.primaries or op.fallbacks) and len(op.primaries) < need:
            text = (
                f"{name(op)} required {need} primaries, but only these answered: "
                f"{', '.join(op.primaries) or 'none'}"
            )
            violations.append(Violation("Q3", text, (op.number,), op.key))
            continue
        primaries = set().union(*oracle.owners_between(op.key, op.start_ms, op.end_ms))
        non_primaries = [node for node in op.primaries if primaries and node not in primaries]
        if non_primaries:
            text = f"{name(op)} counts {', '.join(non_primaries)} as primaries, which they are not"
            violations.append(Violation("Q3", text, (op.number,), op.key))
            continue
        reached = _primaries_in_reach(oracle, op)
        if reached is not None and reached < need:
            text = (
                f"{name(op)} succeeded although it required {need} primaries and only {reached} were "
                "reachable"
            )
            violations.append(Violation("Q3", text, (op.number,), op.key))
    return violations


def acknowledgements_are_of_different_nodes(oracle: Oracle) -> list[Violation]:
    """Q4: W different nodes have stored a write when it is acknowledged.

    They have it in their data or as a hint, as durably as the sync mode promises. The check uses the stored
    sets, not the coordinator's count. A write that a flush may have hidden is skipped.
    """
    violations: list[Violation] = []
    for write in oracle.history.operations:
        if not write.writes or write.outcome != "done" or write.told_ms < 0 or not write.dots:
            continue
        need = max(write.w, write.pw) or min(oracle.setup.w, oracle.n)
        holders = (*write.primaries, *write.fallbacks)
        if len(holders) >= need or oracle.key_histories[write.key].is_flushed(write):
            continue
        text = (
            f"{name(write)} was acknowledged when it was stored by {', '.join(holders) or 'no node'}, but it "
            f"required {need} nodes"
        )
        violations.append(Violation("Q4", text, (write.number,), write.key))
    return violations


def _primaries_in_reach(oracle: Oracle, operation: Operation) -> int | None:
    """The most primaries that could answer an operation; None if the primaries are unknown."""
    primaries = set().union(*oracle.owners_between(operation.key, operation.start_ms, operation.end_ms))
    return (
        ReachableNodes(oracle, operation).most(sorted(primaries), oracle.setup.nodes) if primaries else None
    )


def writes_without_quorum(
    oracle: Oracle, kind: FaultKind, whole: str, parts: tuple[str, str]
) -> Iterator[tuple[Operation, int]]:
    """Yield the acknowledged writes that too few nodes could store, each with the number that could.

    Args:
        whole: The ``detail`` of a fault that hits both engines.
        parts: The ``detail`` of a fault of the data engine, and that of the hint engine.
    """
    if not any(fault.kind == kind for fault in oracle.history.faults):
        return
    for write in oracle.history.operations:
        if not write.writes or write.outcome != "done":
            continue
        reach = ReachableNodes(oracle, write)
        failing = reach.failing(kind, whole)
        if primary_lists := oracle.owners_between(write.key, write.start_ms, write.end_ms):
            # A node that is a primary in only one of the layouts may use either engine.
            failing |= reach.failing(kind, parts[0]).intersection(*primary_lists)
            failing |= reach.failing(kind, parts[1]).difference(*primary_lists)
        if failing:
            intact = [node for node in oracle.setup.nodes if node not in failing]
            able = reach.most(intact, oracle.setup.nodes)
            if able < (max(write.w, write.pw) or min(oracle.setup.w, oracle.n)):
                yield write, able
