"""S1 to S3: a node still has its data after a restart."""

from __future__ import annotations

from collections.abc import Iterator

from sadik.sim.checkers.key_history import KeyHistory
from sadik.sim.checkers.oracle import Oracle, Violation, describe_recovery, name, why_not_written
from sadik.sim.history import REPLACED, Operation, Recovery, StoredSet


def acknowledged_is_durable(oracle: Oracle) -> list[Violation]:
    """S1: after a crash or a power cut, a node has the writes that its sync mode promises.

    ``always`` promises all acknowledged writes. ``interval`` leaves out the last interval and one stalled
    sync. ``never`` promises them only if the power stays on, and ``memory`` promises nothing.

    The check compares each recorded recovery with the dots of the node's writes. D2 checks the whole cluster.
    """
    violations: list[Violation] = []
    for recovery in oracle.history.recoveries:
        if recovery.cause not in ("crash", "power_cut", "sync_failed") or oracle.setup.durability == "memory":
            continue
        durable_ms = recovery.since_ms
        if recovery.cause != "crash":
            durable_ms = oracle.synced_before(recovery.since_ms)
            if oracle.setup.durability == "interval":
                # A paused node does not sync. After a failed sync, a node does not sync until it restarts.
                gaps = [
                    *oracle.overlapping(durable_ms, recovery.since_ms, ("pause",)),
                    *oracle.overlapping(0, recovery.since_ms, ("sync_failed",)),
                ]
                own_gaps = [gap for gap in gaps if recovery.node in gap.nodes]
                durable_ms = min(
                    [durable_ms, *(oracle.synced_before(own_gap.start_ms) for own_gap in own_gaps)]
                )
        held = {stored.key: stored for stored in recovery.sets}
        for key_history, write in _promised_writes(oracle, recovery, durable_ms):
            if not _has_write(key_history, held.get(key_history.key), write, recovery, oracle.setup.forgets):
                text = f"{describe_recovery(recovery)} has lost {name(write)}, which it had acknowledged"
                violations.append(Violation("S1", text, (write.number,), key_history.key))
    return violations


def _promised_writes(
    oracle: Oracle, recovery: Recovery, durable_ms: float
) -> Iterator[tuple[KeyHistory, Operation]]:
    """Yield the writes that the node acknowledged by ``durable_ms``, and must still have."""
    # Skip the writes that an earlier power cut, a replaced disk or bit rot may have destroyed.
    since_ms = 0.0
    for fault in oracle.history.faults:
        if recovery.node in fault.nodes and fault.start_ms <= recovery.at_ms:
            if fault.kind in REPLACED:
                since_ms = max(since_ms, fault.start_ms)
            elif fault.kind in ("flip", "torn"):
                return
    earlier = [
        (oracle.synced_before(previous.since_ms), previous.since_ms)
        for previous in oracle.history.recoveries
        if previous.node == recovery.node and previous.at_ms < recovery.at_ms and previous.cause != "crash"
    ]
    for key_history in oracle.key_histories.values():
        for index in range(len(key_history.writes)):
            write = key_history.writes[index]
            acked = (
                write.outcome == "done" and recovery.node in write.primaries and write.end_ms <= durable_ms
            )
            if (
                not acked
                or write.start_ms < since_ms
                or not key_history.dots[index]
                or write.kind == "expire"
            ):
                continue
            primary_lists = oracle.owners_between(key_history.key, write.start_ms, recovery.at_ms)
            if not all(recovery.node in primaries for primaries in primary_lists):
                # The node may have removed the key after it moved to new primaries.
                continue
            if not any(synced < write.end_ms <= end for synced, end in earlier):
                yield key_history, write


def _has_write(
    key_history: KeyHistory, stored: StoredSet | None, write: Operation, recovery: Recovery, forgets: bool
) -> bool:
    """Whether a recovered version set includes a write, or legitimately lacks its value."""
    if stored is None:
        # A purged tombstone leaves no record.
        gone = key_history.explained(0, recovery.at_ms) if forgets else key_history.gone(recovery.at_ms)
        return bool(gone >> key_history.bit[write.number] & 1)
    if not stored.readable:
        return False
    entries = dict(stored.entries)
    if any(
        entries.get(actor, 0) >= timestamp
        for actor, timestamp in key_history.dots[key_history.bit[write.number]]
    ):
        return True
    shown = key_history.explained(key_history.mask_of(stored), recovery.at_ms)
    return bool(shown >> key_history.bit[write.number] & 1)


def recovery_is_legal(oracle: Oracle) -> list[Violation]:
    """S2: after a restart a node has each key once, and only values that clients wrote to that key.

    The engine's tests check this for every prefix, torn end and flipped bit of a segment.
    """
    violations: list[Violation] = []
    for recovery in oracle.history.recoveries:
        where = describe_recovery(recovery)
        known: set[bytes] = set()
        for stored in recovery.sets:
            if not stored.key:
                violations.append(Violation("S2", f"{where} has a record with an empty key"))
            if stored.key in known:
                violations.append(Violation("S2", f"{where} has a duplicate key", (), stored.key))
            known.add(stored.key)
            for value in stored.values:
                key_history = oracle.key_history(stored.key)
                wrong = (
                    None
                    if value.tombstone
                    else why_not_written(key_history, stored.key, value.value, recovery.at_ms)
                )
                if wrong:
                    violations.append(Violation("S2", f"{where} has a value that {wrong}", (), stored.key))
    return violations


def derived_files_are_not_trusted(oracle: Oracle) -> list[Violation]:
    """S3: a damaged or missing derived file, such as a snapshot, changes no data.

    Keys that were unreadable before are skipped. At the end of a log, bit rot looks like a torn write, so an
    older record may become the newest one.
    """
    violations: list[Violation] = []
    for recovery in oracle.history.recoveries:
        if recovery.cause not in ("derived", "crash") or recovery.before is None:
            continue
        before = {stored.key: (stored.readable, stored.entries, stored.values) for stored in recovery.before}
        after = {stored.key: (stored.readable, stored.entries, stored.values) for stored in recovery.sets}
        for key in dict.fromkeys([*before, *after]):
            if before.get(key, (True,))[0] and before.get(key) != after.get(key):
                text = f"{describe_recovery(recovery)} holds different data than before the restart"
                violations.append(Violation("S3", text, (), key))
    return violations
