"""S4 to S7: a node gives correct replies when its disk fails."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.sim.checkers.oracle import Oracle, StaleRead, Violation, name
from sadik.sim.checkers.quorum import is_strict, writes_without_quorum
from sadik.sim.checkers.reach import ReachableNodes
from sadik.sim.clients.values import decode_value
from sadik.sim.history import FaultKind, Operation

READ_FAULTS: Final[tuple[FaultKind, ...]] = ("eio", "flip")
DISK_FULL_ERRORS: Final = ("OOM", "StorageFull")
"""The words in a reply that mean a full disk: the error code, and the name of the exception."""


def corrupt_data_is_not_served(oracle: Oracle) -> list[Violation]:
    """S4: no reply and no version set has a damaged value, and at the end every record is readable.

    The engine's tests check that every flipped bit is noticed, and that later records survive. D2 checks for
    lost writes.
    """
    violations: list[Violation] = []
    for key_history in oracle.key_histories.values():
        for read in key_history.reads:
            for value in read.values:
                if key_history.writer(value.value) is None and decode_value(value.value) is None:
                    text = f"{name(read)} returned a corrupt value: {value.value[:60]!r}"
                    violations.append(Violation("S4", text, (read.number,), key_history.key))
    for where, stored, _ in oracle.sets:
        stored_history = oracle.key_history(stored.key)
        for sibling in stored.values:
            issued = stored_history is not None and stored_history.writer(sibling.value) is not None
            if not sibling.tombstone and not issued and decode_value(sibling.value) is None:
                violations.append(
                    Violation("S4", f"{where} holds a corrupt value and treats it as intact", (), stored.key)
                )
    for node, sets in oracle.held.items():
        for stored in sets.values():
            if not stored.readable:
                violations.append(
                    Violation(
                        "S4",
                        f"{node} still has an unreadable record at the end: it was not repaired",
                        (),
                        stored.key,
                    )
                )
    return violations


def errors_are_not_absence(oracle: Oracle) -> list[Violation]:
    """S5: a read error does not count as an absent key.

    So a strict quorum returns each acknowledged write while at most N - W nodes have unreadable records.

    The check no longer applies once a request, a repair or a hint may have replaced the unreadable record.
    The replacement may lack the write, and then a quorum may miss it. D2 checks that the write survives
    elsewhere, and D1 that a read error does not restart a vector clock.
    """
    violations: list[Violation] = []
    for stale in oracle.stale:
        faults = list(oracle.overlapping(stale.write.start_ms, stale.read.end_ms, READ_FAULTS))
        nodes = sorted({node for fault in faults for node in fault.nodes})
        few = len(nodes) <= oracle.n - (stale.write.w or min(oracle.setup.w, oracle.n))
        if nodes and few and is_strict(oracle, stale.write, stale.read, despite=READ_FAULTS):
            since_ms = min(fault.start_ms for fault in faults)
            if _had_other_request(oracle, stale.write, stale.read, since_ms) or _was_repaired(
                oracle, stale, nodes
            ):
                continue
            text = (
                f"{name(stale.read)} mistook a disk error on {', '.join(nodes)} for the absence of "
                f"{name(stale.write)}"
            )
            violations.append(
                Violation("S5", text, (stale.read.number, stale.write.number), stale.key_history.key)
            )
    return violations


def _had_other_request(oracle: Oracle, write: Operation, read: Operation, since_ms: float) -> bool:
    """Whether another request for the key may have reached nodes from ``since_ms`` to the read's end."""
    return any(
        operation.key == read.key
        and operation.number not in (write.number, read.number)
        and operation.start_ms <= read.end_ms
        and (operation.outcome == "unknown" or operation.end_ms >= since_ms)
        for operation in oracle.history.operations
    )


def _was_repaired(oracle: Oracle, stale: StaleRead, nodes: Sequence[str]) -> bool:
    """Whether one of ``nodes`` is known to have replaced its record between the write and the read."""
    return any(
        repaired.key == stale.read.key
        and repaired.node in nodes
        and stale.write.end_ms <= repaired.at_ms <= stale.read.end_ms
        for repaired in oracle.history.repaired
    )


def no_acknowledgement_after_a_failed_sync(oracle: Oracle) -> list[Violation]:
    """S6: after a failed sync a node acknowledges no write until it reopens its engine.

    The check uses the nodes that stored each write, and the number of reachable healthy nodes.
    """
    return _impossible_acknowledgements(
        oracle, "S6", "sync_failed", "", ("data", "hints"), "on which an fsync had failed"
    )


def a_full_disk_refuses(oracle: Oracle) -> list[Violation]:
    """S7: a node with a full disk acknowledges no write, and still serves reads.

    Writes succeed again within ``answer_within_ms`` after space is freed. The engine's tests check the
    rollback of short writes, and the space reserved for compaction.
    """
    violations = _impossible_acknowledgements(oracle, "S7", "full", "0", ("0", "0"), "whose disk was full")
    full = [fault for fault in oracle.history.faults if fault.kind == "full"]
    for request in oracle.history.operations:
        if request.outcome == "done" or not any(word in request.reason for word in DISK_FULL_ERRORS):
            continue
        if not request.writes:
            text = f"{name(request)} failed because a disk was full: {request.reason}"
            violations.append(Violation("S7", text, (request.number,), request.key))
        elif not any(
            fault.start_ms <= request.end_ms
            and request.start_ms <= fault.until_ms + oracle.setup.answer_within_ms
            for fault in full
        ):
            text = f"{name(request)} failed although the disk had free space again: {request.reason}"
            violations.append(Violation("S7", text, (request.number,), request.key))
        elif len(oracle.setup.nodes) == 1 and request.outcome == "unknown":
            text = f"{name(request)} hit a full disk, but was not cleanly refused: {request.reason}"
            violations.append(Violation("S7", text, (request.number,), request.key))
    return violations


def _impossible_acknowledgements(
    oracle: Oracle, invariant: str, kind: FaultKind, whole: str, parts: tuple[str, str], what: str
) -> list[Violation]:
    """Find writes that a node acknowledged while its disk could not store them.

    Args:
        whole: The ``detail`` of a fault that hits both engines.
        parts: The ``detail`` of a fault of the data engine, and that of the hint engine.
    """
    violations: list[Violation] = []
    if not any(fault.kind == kind for fault in oracle.history.faults):
        return violations
    for write in oracle.history.operations:
        if write.outcome == "done" and write.writes and (write.primaries or write.fallbacks):
            reach = ReachableNodes(oracle, write)
            culprits = _failing_among(write.primaries, reach.failing(kind, whole, parts[0]))
            culprits += _failing_among(write.fallbacks, reach.failing(kind, whole, parts[1]))
            if culprits:
                text = f"{name(write)} was acknowledged by {', '.join(culprits)}, {what}"
                violations.append(Violation(invariant, text, (write.number,), write.key))
    for write, able in writes_without_quorum(oracle, kind, whole, parts):
        text = (
            f"{name(write)} was acknowledged, but only {able} nodes were available besides the nodes {what}"
        )
        violations.append(Violation(invariant, text, (write.number,), write.key))
    return violations


def _failing_among(nodes: Sequence[str], failing: set[str]) -> list[str]:
    return [node for node in nodes if node in failing]
