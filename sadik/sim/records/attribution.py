"""Attributes the dots that the witness has seen to client operations, whose replies omit them."""

from __future__ import annotations

from operator import itemgetter

from sadik.sim.history import History, Operation
from sadik.sim.nodes.witness import MintedDot, Witness


def fill_in_dots(history: History, witness: Witness) -> None:
    """Complete each write from the witness: its dots, the dots it replaced, and who stored it."""
    deletes: dict[bytes, list[Operation]] = {}
    renewals: dict[bytes, list[Operation]] = {}
    for operation in history.operations:
        if operation.outcome != "refused" and (operation.deletes or operation.kind == "expire"):
            (deletes if operation.deletes else renewals).setdefault(operation.key, []).append(operation)
    tombstones: dict[bytes, list[MintedDot]] = {}
    again: dict[bytes, list[MintedDot]] = {}
    for new_dot in witness.minted:
        if new_dot.tombstone:
            tombstones.setdefault(new_dot.key, []).append(new_dot)
        elif witness.by_value[new_dot.value][0] is not new_dot:
            again.setdefault(new_dot.key, []).append(new_dot)
    for key, operations in deletes.items():
        _match_dots_by_time(operations, tombstones.get(key, []))
    for key, operations in renewals.items():
        _match_dots_by_time(operations, again.get(key, []))
    renewed = {
        (expire.key, dot) for expires in renewals.values() for expire in expires for dot in expire.dots
    }
    _fill_in_updates(history, witness)
    for operation in history.operations:
        if operation.value is not None:
            minted = witness.by_value.get(operation.value, [])
            operation.dots = tuple(
                new_dot.dot for new_dot in minted if (new_dot.key, new_dot.dot) not in renewed
            )
            if operation.kind == "blind" and len(operation.dots) == 1:
                operation.covered = minted[0].covered
            if minted:
                operation.coordinator = minted[0].node
        if operation.outcome == "done" and operation.dots and operation.told_ms >= 0:
            own, hinting = witness.holders(operation.key, operation.dots, operation.told_ms)
            operation.primaries, operation.fallbacks = tuple(own), tuple(hinting)


def _fill_in_updates(history: History, witness: Witness) -> None:
    """Give each update the whole value that it wrote, and the value that it read."""
    updates: dict[bytes, list[Operation]] = {}
    for operation in history.operations:
        if operation.kind == "update" and operation.value:
            updates.setdefault(operation.key, []).append(operation)
    if not updates:
        return
    for new_dot in witness.minted:
        _split_into_updates(new_dot.value, new_dot, updates.get(new_dot.key, []), witness)
    # A GETSET may read a value that was written in the same turn and never stored. Its reply names that
    # value, so the chain is followed backwards from the stored one.
    known, waiting = (
        witness.by_value,
        [update for update in history.operations if update.kind == "update" and update.base],
    )
    while ready := [update for update in waiting if update.value in known]:
        waiting = [update for update in waiting if update.value not in known]
        for operation in ready:
            if operation.base and operation.base not in known:
                _split_into_updates(
                    operation.base, known[operation.value or b""][0], updates[operation.key], witness
                )


def _split_into_updates(value: bytes, minted: MintedDot, left: list[Operation], witness: Witness) -> None:
    """Find the updates that built a stored value, the last one first.

    The updates of one turn are stored under one dot, so their intermediate values get that dot too.
    """
    pieces = [(value.rfind(update.value or b""), update) for update in left]
    for offset, operation in sorted(
        [pair for pair in pieces if pair[0] >= 0], key=itemgetter(0), reverse=True
    ):
        piece = operation.value or b""
        left.remove(operation)
        operation.value = value
        witness.by_value.setdefault(value, [minted])
        if value.endswith(piece):
            value = value.removesuffix(piece)
        else:
            value = value[:offset] + bytes(len(piece)) + value[offset + len(piece) :]
        # SETRANGE fills the gap before its offset with zeros.
        value = value.rstrip(b"\0")
        # GETSET overwrites the old value, so its base comes from its reply.
        if operation.base is None and (value or operation.outcome == "done"):
            operation.base = value


def _match_dots_by_time(operations: list[Operation], minted: list[MintedDot]) -> None:
    """Match dots to deletes or EXPIREs by their times.

    Such a dot does not name its writer. It is assigned only if a single operation can have made it.
    """
    for operation in operations:
        end_ms = operation.end_ms if operation.outcome == "done" else float("inf")
        own = [new_dot for new_dot in minted if operation.start_ms <= new_dot.at_ms <= end_ms]
        if len(own) != 1:
            continue
        others = [
            other
            for other in operations
            if other is not operation
            and other.start_ms <= own[0].at_ms
            and (other.outcome != "done" or own[0].at_ms <= other.end_ms)
        ]
        if not others:
            operation.dots = (own[0].dot,)
            operation.coordinator = own[0].node
            if operation.kind == "expire":
                operation.base = own[0].value
            elif operation.kind == "blind_delete":
                operation.covered = own[0].covered
