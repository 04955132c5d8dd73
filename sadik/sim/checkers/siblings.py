"""D4 and D5: siblings are concurrent, and every value comes from a client."""

from __future__ import annotations

from sadik.sim.checkers.oracle import Oracle, Violation, name, names, why_not_written


def siblings_are_concurrent(oracle: Oracle) -> list[Violation]:
    """D4: no read and no stored set shows a value twice, or beside a write that replaced it.

    Retried writes and keys with an EXPIRE are skipped, because a value may have several dots there. D2 checks
    that no sibling is missing.
    """
    violations: list[Violation] = []
    for history in oracle.key_histories.values():
        for read in history.reads:
            obsolete = history.obsolete(history.shown[read.number])
            if obsolete:
                violations.append(
                    Violation(
                        "D4",
                        f"{name(read)} shows {names(history.writes_in(obsolete))} together with the write "
                        "that superseded it",
                        (read.number, *(write.number for write in history.writes_in(obsolete))),
                        history.key,
                    )
                )
            if len(read.values) > 1:
                violations += _duplicate_values(
                    oracle, history.key, [value.value for value in read.values], name(read)
                )
    for where, stored, _ in oracle.sets:
        stored_history = oracle.key_history(stored.key)
        if stored_history is None or len(stored.values) < 2:
            continue
        obsolete = stored_history.obsolete(stored_history.mask_of(stored))
        if obsolete:
            text = (
                f"{where} holds {names(stored_history.writes_in(obsolete))} together with the write that "
                "superseded it"
            )
            numbers = tuple(write.number for write in stored_history.writes_in(obsolete))
            violations.append(Violation("D4", text, numbers, stored.key))
        violations += _duplicate_values(
            oracle, stored.key, [value.value for value in stored.values if not value.tombstone], where
        )
    return violations


def _duplicate_values(oracle: Oracle, key: bytes, values: list[bytes], where: str) -> list[Violation]:
    key_history = oracle.key_history(key)
    if key_history is None or key_history.rewritten or len(set(values)) == len(values):
        return []
    violations: list[Violation] = []
    for value in dict.fromkeys(values):
        index = key_history.writer(value)
        if index is None or values.count(value) < 2 or key_history.writes[index].attempts > 1:
            continue
        write = key_history.writes[index]
        violations.append(Violation("D4", f"{where} shows {name(write)} twice", (write.number,), key))
    return violations


def values_come_from_clients(oracle: Oracle) -> list[Violation]:
    """D5: every value that a read returns or a node holds is intact, and was written to that key."""
    violations: list[Violation] = []
    for key_history in oracle.key_histories.values():
        for read in key_history.reads:
            for value in read.values:
                wrong = why_not_written(key_history, key_history.key, value.value, read.end_ms)
                if wrong:
                    text = f"{name(read)} shows a value that {wrong}"
                    violations.append(Violation("D5", text, (read.number,), key_history.key))
    for where, stored, at_ms in oracle.sets:
        for sibling in stored.values:
            wrong = (
                None
                if sibling.tombstone
                else why_not_written(oracle.key_history(stored.key), stored.key, sibling.value, at_ms)
            )
            if wrong:
                violations.append(Violation("D5", f"{where} holds a value that {wrong}", (), stored.key))
    return violations
