"""G1 to G4: the session guarantees of the Python client, for each key.

Each guarantee is checked twice. By values: a successful read shows what the session wrote or read, or a write
that replaced it. By contexts: each context covers the session's earlier ones.

A write that leaves siblings or has an unknown outcome returns no context, and so has no guarantee. If the
caller passes its own context, the session's next write builds on that write alone.

On a single node only values are checked, because a context may shrink there without any loss.

Source: Terry et al., "Session guarantees for weakly consistent replicated data" (1994).
"""

from __future__ import annotations

from collections.abc import Iterator

from sadik.client.contexts import covers, seen_by
from sadik.sim.checkers.key_history import KeyHistory, bits
from sadik.sim.checkers.oracle import Oracle, Violation, name
from sadik.sim.history import Operation


class _SessionState:
    """One session's state for one key: masks of the writes it made and saw, and its last write and read."""

    def __init__(self) -> None:
        self.written = 0
        self.seen = 0
        self.write: Operation | None = None
        self.read: Operation | None = None
        self.after_ms = 0.0
        # Later writes need not replace these writes, or cover the context of this read.
        self.excused = 0
        self.excused_read: Operation | None = None


def sessions_keep_their_promises(oracle: Oracle) -> list[Violation]:
    """G1 read your writes, G2 monotonic reads, G3 monotonic writes, G4 writes follow reads."""
    sessions = {session.session for session in oracle.history.sessions}
    if not sessions:
        return []
    single_node = len(oracle.setup.nodes) < 2
    states: dict[tuple[int, bytes], _SessionState] = {}
    violations: list[Violation] = []
    for request in sorted(
        oracle.history.operations, key=lambda operation: (operation.start_ms, operation.number)
    ):
        if request.session not in sessions:
            continue
        key_history = oracle.key_histories[request.key]
        state = states.setdefault((request.session, request.key), _SessionState())
        if state.after_ms <= request.start_ms:
            judge = _check_write if request.writes else _check_read
            violations += [
                Violation(invariant, text, tuple(numbers), request.key)
                for invariant, text, *numbers in judge(key_history, state, request, single_node)
            ]
        _advance(key_history, state, request)
    return violations


def _advance(key_history: KeyHistory, state: _SessionState, operation: Operation) -> None:
    state.after_ms = max(state.after_ms, operation.end_ms)
    if operation.outcome != "done" or operation.newest_only:
        return
    if not operation.writes:
        state.seen |= key_history.shown[operation.number]
        state.read, state.excused = operation, 0
    elif operation.context:
        if operation.context_of >= 0:
            state.excused, state.excused_read = state.written | state.seen, state.read
        if operation.value is not None:
            state.written |= 1 << key_history.bit[operation.number]
        state.write = operation


def _check_read(
    key_history: KeyHistory, state: _SessionState, read: Operation, single_node: bool
) -> Iterator[tuple[str, str, int, int]]:
    if read.outcome != "done" or read.newest_only:
        return
    missing = ~key_history.explained(key_history.shown[read.number], read.end_ms)
    for write in key_history.writes_in(state.written & missing):
        yield "G1", f"{name(read)} does not show {name(write)} of its session", read.number, write.number
    for write in key_history.writes_in(state.seen & missing & ~state.written):
        text = f"{name(read)} does not show {name(write)}, which its session has read before"
        yield "G2", text, read.number, write.number
    if single_node:
        return
    for invariant, before in (("G1", state.write), ("G2", state.read)):
        if before is not None and not covers(read.context, seen_by(before.context)):
            text = f"the context of {name(read)} does not cover that of {name(before)}"
            yield invariant, text, read.number, before.number


def _covered_by_context(key_history: KeyHistory, mask: int, write: Operation) -> int:
    """The mask of the writes in ``mask`` whose dots the context of ``write`` covers.

    The reply with that context may not have shown them, for example after a delete.
    """
    held = seen_by(write.context_given).entries
    covered = 0
    for index in bits(mask):
        dots = key_history.dots[index]
        if key_history.writes[index].attempts == 1:
            # A write that was sent once has one dot. Further dots come from EXPIRE.
            dots = dots[:1]
        if dots and all(held.get(actor, 0) >= timestamp for actor, timestamp in dots):
            covered |= 1 << index
    return covered


def _check_write(
    key_history: KeyHistory, state: _SessionState, write: Operation, single_node: bool
) -> Iterator[tuple[str, str, int, int]]:
    # The session guarantees nothing for a context that the caller chose.
    if write.context_of >= 0 or write.blind or write.outcome == "refused":
        return
    below = key_history.maybe_replaces[key_history.bit[write.number]] | _covered_by_context(
        key_history, state.written | state.seen, write
    )
    below |= key_history.flushed(write.start_ms) | state.excused
    for other in key_history.writes_in(state.written & ~below):
        text = f"{name(write)} does not replace {name(other)}, which its session wrote before"
        yield "G3", text, write.number, other.number
    for other in key_history.writes_in(state.seen & ~below & ~state.written):
        text = f"{name(write)} does not replace {name(other)}, which its session had read"
        yield "G4", text, write.number, other.number
    if single_node:
        return
    read = None if state.read is state.excused_read else state.read
    for invariant, before in (("G3", state.write), ("G4", read)):
        if before is not None and not covers(write.context_given, seen_by(before.context)):
            text = f"the context sent with {name(write)} does not cover the one returned by {name(before)}"
            yield invariant, text, write.number, before.number
