"""T1, T4, T5 and T6: deleted and flushed values stay gone, and values expire on time."""

from __future__ import annotations

from collections.abc import Iterator

from sadik.sim.checkers.key_history import TICK_MS, KeyHistory, bits, until
from sadik.sim.checkers.oracle import Oracle, Violation, name
from sadik.sim.checkers.quorum import is_strict
from sadik.sim.history import Flush, Operation


def deleted_values_stay_deleted(oracle: Oracle) -> list[Violation]:
    """T1: after convergence, no read and no replica shows a value that an acknowledged delete covered.

    Reads before convergence may return it (Q2). Like a write in D2, a delete is exempt if faults may have
    destroyed all its copies. It is also skipped if an EXPIRE may have rewritten the value under a new dot.
    """
    violations: list[Violation] = []
    for key_history in oracle.key_histories.values():
        deletes = [
            write
            for write in key_history.writes_in(key_history.deletes & key_history.done)
            if not _rewritten_since(key_history, write)
        ]
        if not deletes:
            continue
        for delete in deletes:
            covered = key_history.below[key_history.bit[delete.number]] & ~(
                1 << key_history.bit[delete.number]
            )
            if not covered or oracle.excused(delete):
                continue
            for where, shown, numbers in _final_views(oracle, key_history, delete):
                for write in key_history.writes_in(covered & shown):
                    text = f"{where} shows {name(write)}, which {name(delete)} had deleted"
                    violations.append(
                        Violation("T1", text, (write.number, delete.number, *numbers), key_history.key)
                    )
    return violations


def _rewritten_since(key_history: KeyHistory, delete: Operation) -> bool:
    """Whether an EXPIRE may have taken effect after the delete began."""
    return key_history.rewritten and any(
        write.kind == "expire" and (write.outcome == "unknown" or write.end_ms > delete.start_ms)
        for write in key_history.writes_in(
            key_history.done | ~key_history.refused & ((1 << len(key_history.writes)) - 1)
        )
    )


def _final_views(
    oracle: Oracle, key_history: KeyHistory, delete: Operation
) -> Iterator[tuple[str, int, tuple[int, ...]]]:
    """Yield (description, mask of visible writes, operation numbers) for final reads and replicas."""
    for read in key_history.reads:
        if oracle.is_final(read) and read.start_ms > delete.end_ms:
            yield name(read), key_history.shown[read.number], (read.number,)
    if oracle.settled:
        for node, stored in oracle.replicas(key_history.key).items():
            yield f"{node} at the end", key_history.mask_of(stored), ()


def flushed_writes_stay_hidden(oracle: Oracle) -> list[Violation]:
    """T5: a write that ended before an acknowledged FLUSHDB began stays hidden.

    This holds after convergence, and immediately if there has been no fault. A flush is exempt if the node
    that received it may have lost it, because that node may have been the only live one. Retried writes are
    skipped. D2 checks that later writes survive.
    """
    history = oracle.history
    begun_ms = [fault.start_ms for fault in history.faults] + [
        suspicion.start_ms for suspicion in history.suspicions
    ]
    first_fault_ms = min(begun_ms, default=float("inf"))
    violations: list[Violation] = []
    for flush in history.flushes:
        if flush.outcome != "done" or flush.node in oracle.nodes_that_may_lose(flush):
            continue
        for key_history in oracle.key_histories.values():
            before = 0 if key_history.rewritten else _ended_before(key_history, oracle.flush_bounds(flush)[0])
            if not before:
                continue
            for read in key_history.reads:
                if read.start_ms > flush.end_ms and (oracle.is_final(read) or read.end_ms < first_fault_ms):
                    violations += _report_flushed(
                        key_history, before & key_history.shown[read.number], flush, name(read)
                    )
            for node, stored in oracle.replicas(key_history.key).items() if oracle.settled else ():
                violations += _report_flushed(
                    key_history, before & key_history.mask_of(stored), flush, f"{node} at the end"
                )
    return violations


def _ended_before(key_history: KeyHistory, at_ms: float) -> int:
    """The mask of the writes that ended before ``at_ms``, except those sent or applied twice."""
    return sum(
        1 << index
        for index, write in enumerate(key_history.writes)
        if until(write) < at_ms and write.attempts == 1 and len(write.dots) < 2
    )


def _report_flushed(key_history: KeyHistory, shown: int, flush: Flush, where: str) -> Iterator[Violation]:
    for write in key_history.writes_in(shown):
        text = f"{where} shows {name(write)}, although client {flush.client} flushed it at {flush.node}"
        yield Violation("T5", text, (write.number,), key_history.key)


def values_expire_on_time(oracle: Oracle) -> list[Violation]:
    """T4: a value keeps the expiry that its client asked for, and no read shows it afterwards.

    Both hold within the clock skew. The stored values at the end are checked too, unless the key had an
    EXPIRE. A value that disappears early counts as lost (D2, Q1, G1).
    """
    skew_ms = oracle.setup.skew_ms
    violations: list[Violation] = []
    for key_history in oracle.key_histories.values():
        first_expiries: dict[int, tuple[int, Operation]] = {}
        for read in key_history.reads:
            for value in read.values:
                index = key_history.writer(value.value)
                if index is None:
                    continue
                write = key_history.writes[index]
                numbers = (read.number, write.number)
                # The node read its clock after the request was sent, so the start is a safe bound.
                if value.expires_at_ms >= 0 and read.start_ms > value.expires_at_ms + skew_ms:
                    over_ms = read.start_ms - value.expires_at_ms
                    text = (
                        f"{name(read)} shows {name(write)}, which should have expired {over_ms:.0f} ms "
                        "earlier"
                    )
                    violations.append(Violation("T4", text, numbers, key_history.key))
                if key_history.rewritten or read.newest_only or write.kind == "update":
                    continue
                wrong = _wrong_expiry(write, value.expires_at_ms, skew_ms)
                if wrong:
                    text = f"{name(read)} shows {name(write)} {wrong}"
                    violations.append(Violation("T4", text, numbers, key_history.key))
                before = first_expiries.setdefault(index, (value.expires_at_ms, read))
                if before[0] != value.expires_at_ms and write.attempts == 1:
                    was = f"{before[0]} in #{before[1].number}"
                    text = (
                        f"the expiry time of {name(write)} is {was}, but {value.expires_at_ms} in "
                        f"#{read.number}"
                    )
                    violations.append(Violation("T4", text, (*numbers, before[1].number), key_history.key))
            violations += (
                _shown_after_expire(oracle, key_history, read)
                if key_history.rewritten
                else _shown_after_ttl(key_history, read, skew_ms)
            )
        for node, stored in oracle.replicas(key_history.key).items() if not key_history.rewritten else ():
            for sibling in stored.values:
                index = None if sibling.tombstone else key_history.writer(sibling.value)
                if index is None or key_history.writes[index].kind == "update":
                    continue
                write = key_history.writes[index]
                if wrong := _wrong_expiry(write, sibling.expires_at_ms, skew_ms):
                    text = f"{node} at the end holds {name(write)} {wrong}"
                    violations.append(Violation("T4", text, (write.number,), key_history.key))
    return violations


def hidden_siblings_stay_hidden(oracle: Oracle) -> list[Violation]:
    """T6: a version set with live values also holds the value or tombstone of its newest dot.

    A tombstone or an expired value hides older siblings from GET, so it must stay as long as they do.
    """
    violations: list[Violation] = []
    for where, stored, at_ms in oracle.sets:
        living = [
            value for value in stored.values if not (value.tombstone or 0 <= value.expires_at_ms <= at_ms)
        ]
        newest = max((timestamp for _, timestamp in stored.entries), default=0)
        if living and all(value.dot[1] != newest for value in stored.values):
            text = f"{where} holds live values, but not the newest write in its version vector"
            violations.append(Violation("T6", text, (), stored.key))
    return violations


def _shown_after_expire(oracle: Oracle, key_history: KeyHistory, read: Operation) -> Iterator[Violation]:
    """Find values that a strict-quorum read returns although the TTL of every EXPIRE has elapsed."""
    expires = [write for write in key_history.writes if write.kind == "expire" and write.outcome != "refused"]
    if any(
        expire.outcome != "done" or read.start_ms <= expire.end_ms + expire.ttl_ms + 2 * oracle.setup.skew_ms
        for expire in expires
    ):
        return
    for write in key_history.writes_in(key_history.shown[read.number] & key_history.done):
        last = next((expire for expire in expires if 0 <= write.end_ms < expire.start_ms), None)
        # Fallbacks may apply an EXPIRE to an older value, so only strict quorums count.
        if last is not None and is_strict(oracle, write, last) and is_strict(oracle, last, read):
            text = f"{name(read)} shows {name(write)}, although the TTL set by {name(last)} had elapsed"
            yield Violation("T4", text, (read.number, write.number, last.number), key_history.key)


def _shown_after_ttl(key_history: KeyHistory, read: Operation, skew_ms: float) -> Iterator[Violation]:
    """Find values that a read shows after the time to live that their write asked for."""
    for index in bits(key_history.shown[read.number]):
        write = key_history.writes[index]
        if write.ttl_ms < 0 or write.outcome != "done":
            continue
        over_ms = read.start_ms - (write.end_ms + write.ttl_ms)
        if over_ms > 2 * skew_ms:
            text = f"{name(read)} shows {name(write)}, which expired {over_ms:.0f} ms earlier"
            yield Violation("T4", text, (read.number, write.number), key_history.key)


def _wrong_expiry(write: Operation, expiry_ms: int, skew_ms: float) -> str | None:
    """Describe how ``expiry_ms`` contradicts the TTL that the write requested; None if it does not."""
    if write.ttl_ms < 0:
        return None if expiry_ms < 0 else "with a TTL, although none was requested"
    if expiry_ms < 0:
        return "without its TTL"
    early_ms = write.start_ms + write.ttl_ms - skew_ms - TICK_MS - expiry_ms
    if early_ms > 0:
        return f"expiring {early_ms:.0f} ms earlier than requested"
    if write.outcome == "done":
        late_ms = expiry_ms - (write.end_ms + write.ttl_ms + skew_ms + TICK_MS)
        if late_ms > 0:
            return f"expiring {late_ms:.0f} ms later than requested"
    return None
