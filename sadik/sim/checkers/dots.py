"""D1 and D6: a dot identifies one write, and merging version sets is a semilattice join."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from sadik.kernels import typed, versions
from sadik.sim.checkers.oracle import Oracle, Violation
from sadik.sim.checkers.quorum import DATA_LOSS_FAULTS
from sadik.sim.history import NEVER, Dot, FaultKind

Merge = Callable[[bytes, bytes], bytes]

_SET_LOSS_FAULTS: Final[tuple[FaultKind, ...]] = (*DATA_LOSS_FAULTS, "power_cut", "sync_failed")


def dots_are_unique(oracle: Oracle) -> list[Violation]:
    """D1: no two writes of a key share a dot.

    The check uses the dots of acknowledged writes, and of all recorded version sets.
    """
    known: dict[tuple[bytes, Dot], tuple[bytes | None, str, tuple[int, ...]]] = {}
    violations: list[Violation] = []
    for key, dot, value, where, numbers in _recorded_dots(oracle):
        before = known.setdefault((key, dot), (value, where, numbers))
        if before[0] != value:
            text = f"the dot {dot} identifies both {before[1]} and {where}"
            violations.append(Violation("D1", text, before[2] + numbers, key))
    return violations


def _recorded_dots(oracle: Oracle) -> Iterator[tuple[bytes, Dot, bytes | None, str, tuple[int, ...]]]:
    """Yield each recorded dot as (key, dot, value or None for a delete, description, operation numbers)."""
    for key, key_history in oracle.key_histories.items():
        for index, write in enumerate(key_history.writes):
            if write.builds:
                # Updates in one event loop turn share a dot. The loop over stored sets checks them.
                continue
            for dot in key_history.dots[index]:
                yield key, dot, write.value, f"#{write.number}", (write.number,)
    for where, stored, _ in oracle.sets:
        for value in stored.values:
            if not value.tombstone:
                yield stored.key, value.dot, value.value, f"a value held by {where}", ()
            elif value.expires_at_ms == NEVER:
                yield stored.key, value.dot, None, f"a value held by {where}", ()


def merge_is_a_join(oracle: Oracle, merge: Merge = versions.merge) -> list[Violation]:
    """D6: merging the recorded version sets of a key is commutative and idempotent.

    At the end each replica also has all unexpired values that no disk has lost. The kernel's property tests
    check the same laws on generated sets.
    """
    by_key: dict[bytes, dict[bytes, str]] = {}
    for where, stored, _ in oracle.sets:
        if stored.encoded:
            by_key.setdefault(stored.key, {}).setdefault(stored.encoded, where)
    violations: list[Violation] = []
    for key, sets in by_key.items():
        forward = b""
        for encoded in sets:
            forward = merge(forward, encoded)
        backward = b""
        for encoded in reversed(sets):
            backward = merge(encoded, backward)
        if forward != backward:
            text = (
                f"the version sets of {', '.join(sets.values())} merge to different results in different "
                "orders"
            )
            violations.append(Violation("D6", text, (), key))
        for encoded, where in sets.items():
            if merge(forward, encoded) != forward or merge(encoded, forward) != forward:
                violations.append(
                    Violation(
                        "D6", f"the merge of all version sets does not include that of {where}", (), key
                    )
                )
        if not oracle.settled:
            continue
        required = b""
        for encoded in _surviving_sets(oracle, key):
            required = merge(required, encoded)
        for node, stored in oracle.replicas(key).items():
            encoded = stored.encoded
            if (
                encoded
                and merge(encoded, required) != encoded
                and _unexpired_values(oracle, encoded) != _unexpired_values(oracle, required)
            ):
                violations.append(
                    Violation(
                        "D6",
                        f"the final version set of {node} lacks versions that were seen during the run",
                        (),
                        key,
                    )
                )
    return violations


def _surviving_sets(oracle: Oracle, key: bytes) -> Iterator[bytes]:
    """Yield the recorded version sets of a key that the replicas must include at the end.

    A set is skipped if its disk lost data later, because it may have been the only copy of an unacknowledged
    write. If the run purges tombstones or has a flush, only the final sets count.
    """
    for stored in oracle.replicas(key).values():
        yield stored.encoded
    for recovery in [] if oracle.setup.forgets or oracle.history.flushes else oracle.history.recoveries:
        if not any(
            recovery.node in fault.nodes and (fault.kind in _SET_LOSS_FAULTS or fault.end_ms < 0)
            for fault in oracle.overlapping(recovery.at_ms, oracle.end_ms)
        ):
            yield from (stored.encoded for stored in recovery.sets if stored.key == key and stored.encoded)


def _unexpired_values(oracle: Oracle, encoded: bytes) -> list[versions.Value]:
    """The unexpired values of a version set, without the tombstones that a node may purge."""
    now_ms = oracle.end_ms + oracle.setup.skew_ms
    return [
        value
        for value in versions.decode(encoded)[1]
        if not 0 <= value.expires_at_ms <= now_ms
        and not (value.flags & versions.TOMBSTONE and (oracle.setup.forgets or value.kind == typed.EXPIRED))
    ]
