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


def rot_is_not_served(oracle: Oracle) -> list[Violation]:
    """S4: no reply and no version set has a damaged value, and at the end every record is readable.

    The engine's tests check that every flipped bit is noticed, and that later records survive. D2 checks for
    lost writes.
    """
    found: list[Violation] = []
    for story in oracle.stories.values():
        for read in story.reads:
            for one in read.values:
                if story.writer(one.value) is None and decode_value(one.value) is None:
                    text = f"{name(read)} shows a value that is damaged: {one.value[:60]!r}"
                    found.append(Violation("S4", text, (read.number,), story.key))
    for where, stored, _ in oracle.sets:
        story_of = oracle.story(stored.key)
        for kept in stored.values:
            issued = story_of is not None and story_of.writer(kept.value) is not None
            if not kept.tombstone and not issued and decode_value(kept.value) is None:
                found.append(Violation("S4", f"{where} holds a damaged value as a sound one", (), stored.key))
    for node, sets in oracle.held.items():
        for stored in sets.values():
            if not stored.readable:
                found.append(
                    Violation("S4", f"{node} at the end cannot read a record: not repaired", (), stored.key)
                )
    return found


def errors_are_not_absence(oracle: Oracle) -> list[Violation]:
    """S5: a read error does not count as an absent key.

    So a strict quorum shows each acknowledged write while at most N - W nodes have unreadable records.

    The check ends when a request, a repair or a hint may have replaced the unreadable record. The replacement
    may lack the write, and then a quorum may miss it. D2 checks that the write survives elsewhere, and D1
    that an error restarts no clock.
    """
    found: list[Violation] = []
    for one in oracle.stale:
        faults = list(oracle.overlapping(one.write.start_ms, one.read.end_ms, READ_FAULTS))
        nodes = sorted({node for fault in faults for node in fault.nodes})
        few = len(nodes) <= oracle.n - (one.write.w or min(oracle.setup.w, oracle.n))
        if nodes and few and is_strict(oracle, one.write, one.read, despite=READ_FAULTS):
            since_ms = min(fault.start_ms for fault in faults)
            if _was_asked_before(oracle, one.write, one.read, since_ms) or _was_mended(oracle, one, nodes):
                continue
            text = f"{name(one.read)} takes an error of {', '.join(nodes)} for absence of {name(one.write)}"
            found.append(Violation("S5", text, (one.read.number, one.write.number), one.story.key))
    return found


def _was_asked_before(oracle: Oracle, write: Operation, read: Operation, since_ms: float) -> bool:
    """Whether another request for the key may have reached nodes from ``since_ms`` to the read's end."""
    return any(
        one.key == read.key
        and one.number not in (write.number, read.number)
        and one.start_ms <= read.end_ms
        and (one.outcome == "unknown" or one.end_ms >= since_ms)
        for one in oracle.history.operations
    )


def _was_mended(oracle: Oracle, one: StaleRead, nodes: Sequence[str]) -> bool:
    """Whether one of ``nodes`` is known to have replaced its record between the write and the read."""
    return any(
        mended.key == one.read.key
        and mended.node in nodes
        and one.write.end_ms <= mended.at_ms <= one.read.end_ms
        for mended in oracle.history.mended
    )


def no_acknowledgement_after_a_failed_sync(oracle: Oracle) -> list[Violation]:
    """S6: after a failed sync a node acknowledges no write until it reopens its engine.

    The check uses the nodes that had each write, and the number of healthy nodes in reach.
    """
    return _impossible_acknowledgements(
        oracle, "S6", "sync_failed", "", ("data", "hints"), "after a sync had failed there"
    )


def a_full_disk_refuses(oracle: Oracle) -> list[Violation]:
    """S7: a node with a full disk acknowledges no write, and still serves reads.

    Writes succeed again within ``answer_within_ms`` after there is room. The engine's tests check the
    rollback of short writes, and the reserve for compaction.
    """
    found = _impossible_acknowledgements(oracle, "S7", "full", "0", ("0", "0"), "whose disk was full")
    full = [fault for fault in oracle.history.faults if fault.kind == "full"]
    for one in oracle.history.operations:
        if one.outcome == "done" or not any(word in one.reason for word in DISK_FULL_ERRORS):
            continue
        if not one.writes:
            text = f"{name(one)} was not answered because a disk was full: {one.reason}"
            found.append(Violation("S7", text, (one.number,), one.key))
        elif not any(
            fault.start_ms <= one.end_ms and one.start_ms <= fault.until_ms + oracle.setup.answer_within_ms
            for fault in full
        ):
            text = f"{name(one)} was not done though there was room: {one.reason}"
            found.append(Violation("S7", text, (one.number,), one.key))
        elif len(oracle.setup.nodes) == 1 and one.outcome == "unknown":
            text = f"{name(one)} met a full disk, and was not plainly refused: {one.reason}"
            found.append(Violation("S7", text, (one.number,), one.key))
    return found


def _impossible_acknowledgements(
    oracle: Oracle, invariant: str, kind: FaultKind, whole: str, parts: tuple[str, str], what: str
) -> list[Violation]:
    """Find writes that a node acknowledged while its disk could not store them.

    Args:
        whole: The ``detail`` of a fault that hits both engines.
        parts: The ``detail`` of a fault of the data engine, and that of the hint engine.
    """
    found: list[Violation] = []
    if not any(fault.kind == kind for fault in oracle.history.faults):
        return found
    for one in oracle.history.operations:
        if one.outcome == "done" and one.writes and (one.primaries or one.fallbacks):
            reach = ReachableNodes(oracle, one)
            guilty = _failing_among(one.primaries, reach.failing(kind, whole, parts[0]))
            guilty += _failing_among(one.fallbacks, reach.failing(kind, whole, parts[1]))
            if guilty:
                text = f"{name(one)} was acknowledged by {', '.join(guilty)}, {what}"
                found.append(Violation(invariant, text, (one.number,), one.key))
    for one, could in writes_without_quorum(oracle, kind, whole, parts):
        text = f"{name(one)} was acknowledged, and only {could} nodes were not of those {what}"
        found.append(Violation(invariant, text, (one.number,), one.key))
    return found


def _failing_among(told: Sequence[str], failing: set[str]) -> list[str]:
    return [node for node in told if node in failing]
