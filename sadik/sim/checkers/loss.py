"""D2, D3 and T2: acknowledged writes survive, and refused writes never appear."""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from operator import or_
from typing import NamedTuple

from sadik.sim.checkers.key_history import KeyHistory
from sadik.sim.checkers.oracle import Oracle, Violation, name
from sadik.sim.history import Operation


class _FinalView(NamedTuple):
    """A key as a replica or a read showed it after convergence. ``shown`` is a bit mask of writes."""

    where: str
    shown: int
    at_ms: float
    operations: tuple[int, ...] = ()


class _LostWrite(NamedTuple):
    key_history: KeyHistory
    write: Operation
    view: _FinalView


def nothing_is_lost(oracle: Oracle) -> list[Violation]:
    """D2: at the end, every live primary and every read shows each acknowledged write.

    A write may also be replaced, deleted or expired. It is exempt if all nodes that acknowledged it may have
    lost it (``Oracle.excused``). That takes more faults than Sadik promises to survive.
    """
    return [
        Violation(
            "D2",
            f"{name(loss.write)} was acknowledged and is lost: "
            f"{loss.view.where} shows {_numbers_shown(loss)}",
            (loss.write.number, *loss.view.operations),
            loss.key_history.key,
        )
        for loss in _losses(oracle)
    ]


def old_deletes_spare_later_writes(oracle: Oracle) -> list[Violation]:
    """T2: an older delete does not erase a later write.

    This reports those losses of D2 that a delete may have caused.
    """
    violations: list[Violation] = []
    for key_history, write, view in _losses(oracle):
        bit = 1 << key_history.bit[write.number]
        for delete in key_history.writes_in(key_history.deletes):
            above = key_history.below[key_history.bit[delete.number]] & bit
            if not above and delete.start_ms < write.start_ms and not view.shown:
                text = (
                    f"{name(write)} is missing from {view.where}, perhaps because of the older delete "
                    f"{name(delete)}"
                )
                violations.append(Violation("T2", text, (write.number, delete.number), key_history.key))
                break
    return violations


def refused_writes_are_invisible(oracle: Oracle) -> list[Violation]:
    """D3: no read and no stored version set shows a refused write.

    D2 checks acknowledged writes. A write with an unknown outcome may be present or absent.
    """
    violations: list[Violation] = []
    for key_history in oracle.key_histories.values():
        if not key_history.refused:
            continue
        for read in key_history.reads:
            for write in key_history.writes_in(key_history.shown[read.number] & key_history.refused):
                text = f"{name(write)} was refused ({write.reason}), but {name(read)} shows it"
                violations.append(Violation("D3", text, (write.number, read.number), key_history.key))
    for where, stored, _ in oracle.sets:
        stored_history = oracle.key_history(stored.key)
        if stored_history is None or not stored_history.refused:
            continue
        dots = {value.dot for value in stored.values}
        shown = stored_history.mask_of(stored)
        for write in stored_history.writes_in(stored_history.refused):
            if shown >> stored_history.bit[write.number] & 1 or not dots.isdisjoint(write.dots):
                text = f"{name(write)} was refused ({write.reason}), but {where} holds it"
                violations.append(Violation("D3", text, (write.number,), stored.key))
    return violations


def _losses(oracle: Oracle) -> Iterator[_LostWrite]:
    for key_history in oracle.key_histories.values():
        wanted = sum(
            1 << index
            for index, write in enumerate(key_history.writes)
            if write.outcome == "done" and write.value is not None and write.kind != "expire"
        )
        if not wanted:
            continue
        lost_before = 0
        for view in _final_views(oracle, key_history):
            lost = wanted & ~key_history.explained(view.shown, view.at_ms) & ~lost_before
            lost_before |= lost
            for write in key_history.writes_in(lost):
                if not oracle.excused(write):
                    yield _LostWrite(key_history, write, view)


def _final_views(oracle: Oracle, key_history: KeyHistory) -> Iterator[_FinalView]:
    """Yield a key as each replica and each final read shows it.

    Replicas that never converged count together as one view.
    """
    replicas = {
        node: key_history.mask_of(stored)
        for node, stored in oracle.replicas(key_history.key).items()
        if stored.readable
    }
    if oracle.settled:
        for node, shown in replicas.items():
            yield _FinalView(f"{node} at the end", shown, oracle.end_ms)
    elif replicas:
        yield _FinalView(
            f"the union of the replicas {', '.join(replicas)}", reduce(or_, replicas.values()), oracle.end_ms
        )
    for read in key_history.reads:
        if oracle.is_final(read) and not (read.newest_only and read.values):
            yield _FinalView(name(read), key_history.shown[read.number], read.end_ms, (read.number,))


def _numbers_shown(loss: _LostWrite) -> str:
    shown = ", ".join(f"#{write.number}" for write in loss.key_history.writes_in(loss.view.shown))
    return shown or "nothing"
