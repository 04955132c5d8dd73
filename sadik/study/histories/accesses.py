"""Converts a run file into the reads and writes (*accesses*) that consistency models check.

A run file is the history of requests and faults that the simulator records. ``formats.py`` calls this module,
and ``verdicts.py`` checks the result.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from math import inf, nextafter
from typing import Final, Literal, NamedTuple

from sadik.errors import InvalidRequest
from sadik.sim.checkers.linearizability import groups_of
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.clients.queues import QueueRequest
from sadik.sim.exact import model
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import History, Operation, decode_lines

Kind = Literal["read", "write", "cas", "append"]

_CAUSE_UPDATED: Final = "the key has a TTL, or commands other than reads and writes"
_CAUSE_RETRIED: Final = "a write of the key was sent twice, and may count twice"
_CAUSE_FLUSHED: Final = "a flush began before the reply arrived"
_CAUSE_TYPED: Final = "the key is a counter, a collection or a queue"


@dataclass(slots=True, eq=False)
class Access:
    """One request that took effect, or may have. It *precedes* the requests that begin at its end or later.

    Attributes:
        number: The operation's number in a run file, or its first line in another format.
        end: The time of the reply; infinite for a write whose outcome is unknown.
        value: The written value; None deletes the key.
        seen: The values that a read showed, or the value that a cas expects; empty for an absent key.
    """

    number: int
    client: str
    key: bytes
    kind: Kind
    start: float
    end: float
    value: bytes | None = None
    seen: tuple[bytes, ...] = ()
    node: str = ""

    def __post_init__(self) -> None:
        # Two requests of one instant must not precede each other.
        self.end = max(self.end, nextafter(self.start, inf))


class UnjudgedPart(NamedTuple):
    """A part of a history that no model can judge.

    Attributes:
        cause: The reason, as a clause such as "a flush began before the answer".
        reads: The number of reads in this part.
        keys: The keys that it affects.
    """

    cause: str
    reads: int
    keys: frozenset[bytes]


@dataclass(slots=True)
class Accesses:
    """A history in the form that ``verdicts.judge`` takes.

    Attributes:
        is_timed: Times are milliseconds. Otherwise they only give the order.
        left_out: The number of keys that are no registers, such as keys that expire.
        run: The run file, if the history is one.
        exact: The requests to a strongly consistent bucket, sorted by start time.
        notes: A sentence for each other part of the file that is left out. Such a part changes no verdict.
        unnamed: The clients that are single tasks of a program. One real client may have several.
    """

    accesses: list[Access]
    is_timed: bool = True
    left_out: int = 0
    run: History | None = field(default=None, repr=False)
    exact: list[ExactRequest] = field(default_factory=list)
    gaps: list[UnjudgedPart] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    unnamed: frozenset[str] = frozenset()


def is_cut_short(text: str) -> bool:
    """Whether a run file ends in the middle of a line, as after an aborted run."""
    whole, _, last = text.rstrip().rpartition("\n")
    return bool(whole) and not last.endswith("}]")


def read_run(text: str) -> History:
    """Parse the text of a run file.

    Raises:
        InvalidRequest: The text is no run file.
    """
    # Blank lines keep their numbers.
    lines = [line.strip().encode() + b"\n" if line.strip() else b"" for line in text.rstrip().split("\n")]
    if is_cut_short(text):
        lines.pop()
    setups = [number for number, line in enumerate(lines, 1) if line.startswith(b'["Setup"')]
    if len(setups) > 1:
        raise InvalidRequest(f"line {setups[1]}: duplicate Setup record; expected one run per file")
    try:
        return decode_lines(lines)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None


def of_run(history: History) -> Accesses:
    """Convert a run's history into accesses, strongly consistent requests and uncheckable parts.

    Raises:
        InvalidRequest: A request contradicts itself, or has a command that the model of strongly consistent
            buckets does not know.
    """
    _check_requests(history)
    setup = history.setup
    first_flush_ms = min(
        (flush.start_ms for flush in history.flushes if flush.outcome != "refused"), default=inf
    )
    effective = [
        operation
        for operation in history.operations
        if operation.outcome == "done" or (operation.writes and operation.outcome == "unknown")
    ]
    before_flush = [operation for operation in effective if operation.start_ms < first_flush_ms]
    # An update builds on a value that the history may not show.
    non_registers = {operation.key for operation in before_flush if operation.builds or operation.ttl_ms >= 0}
    retried = {
        operation.key for operation in before_flush if operation.writes and operation.attempts > 1
    } - non_registers
    missing: dict[str, list[tuple[bytes, bool]]] = defaultdict(list)
    accesses = []
    for operation in effective:
        is_done = operation.outcome == "done" and operation.end_ms < first_flush_ms
        if operation.key in non_registers or operation.key in retried:
            missing[_CAUSE_UPDATED if operation.key in non_registers else _CAUSE_RETRIED].append(
                (operation.key, not operation.writes)
            )
        elif operation.start_ms >= first_flush_ms or not (is_done or operation.writes):
            missing[_CAUSE_FLUSHED].append((operation.key, not operation.writes))
        else:
            access = Access(
                operation.number,
                setup.client_name(operation.session),
                operation.key,
                "write" if operation.writes else "read",
                operation.start_ms,
                operation.end_ms if is_done else inf,
                operation.value if operation.writes and not operation.deletes else None,
                () if operation.writes else tuple(seen.value for seen in operation.values),
                operation.node,
            )
            accesses.append(access)
    typed: list[TypedRequest | QueueRequest] = [*history.changes, *history.queued]
    for other in typed:
        if other.outcome != "refused":
            missing[_CAUSE_TYPED].append(
                (other.key, other.outcome == "done" and other.verb in ("look", "browse"))
            )
    for one_access, (start, end) in zip(
        accesses, _separate_equal_times([(it.start, it.end) for it in accesses]), strict=True
    ):
        one_access.start, one_access.end = start, end
    strong = _strong_requests(history)
    idle = len(history.operations) - len(effective) + len(history.exact) - len(strong)
    return Accesses(
        accesses,
        left_out=len(non_registers | retried),
        run=history,
        exact=strong,
        gaps=[
            UnjudgedPart(cause, sum(is_read for _, is_read in some), frozenset(key for key, _ in some))
            for cause, some in missing.items()
        ],
        notes=without_effect(idle),
        unnamed=frozenset(setup.client_name(number) for number, name in enumerate(setup.clients) if not name),
    )


def without_effect(count: int) -> list[str]:
    """The note that ``count`` refused requests and unanswered reads are left out; none for 0."""
    return [f"Refused requests and unanswered reads were ignored: {count:,}."] if count else []


def _check_requests(history: History) -> None:
    requests: list[Operation | ExactRequest] = [*history.operations, *history.exact]
    for request in requests:
        name = f"{'operation' if isinstance(request, Operation) else 'exact request'} {request.number}"
        if request.outcome == "done" and request.end_ms < request.start_ms:
            raise InvalidRequest(f"{name} is marked done, but its end_ms is missing or before its start_ms")
        if isinstance(request, ExactRequest):
            watch = [f"GET {request.watched[0]}"] if request.watched else []
            for command in [*(request.commands or [""]), *watch]:
                if not model.knows(command):
                    raise InvalidRequest(f"{name}: the checker does not support the command {command!r}")
        elif (
            request.writes
            and request.value is None
            and not (request.deletes or request.builds or request.outcome == "refused")
        ):
            raise InvalidRequest(f"{name} is a write without a value")


def _strong_requests(history: History) -> list[ExactRequest]:
    """The strongly consistent requests to check, with times adjusted for the linearizability search."""
    requests = sorted(
        (request for group in groups_of(history.exact) for request in group),
        key=lambda request: request.number,
    )
    spans = _separate_equal_times(
        [(request.start_ms, request.end_ms if request.outcome == "done" else inf) for request in requests]
    )
    # For that search a request precedes only those that begin after its end.
    timed = [
        replace(request, start_ms=start, end_ms=nextafter(end, -inf) if end < inf else request.end_ms)
        for request, (start, end) in zip(requests, spans, strict=True)
    ]
    return sorted(timed, key=lambda request: request.start_ms)


def _separate_equal_times(spans: Sequence[tuple[float, float]]) -> list[tuple[float, float]]:
    """Separate equal times, so that a request without duration precedes the next one of its instant."""
    moved = list(spans)
    free = -inf
    for index in sorted(range(len(spans)), key=lambda position: spans[position][0]):
        start, end = spans[index]
        is_instant, start = end <= nextafter(start, inf), max(start, free)
        moved[index] = start, max(end, nextafter(start, inf))
        if is_instant:
            free = moved[index][1]
    return moved


def by_key(accesses: Sequence[Access]) -> dict[bytes, list[Access]]:
    """Group accesses by key, and keep their order."""
    groups: dict[bytes, list[Access]] = {}
    for access in accesses:
        groups.setdefault(access.key, []).append(access)
    return groups


def is_distinct(accesses: Sequence[Access]) -> bool:
    """Whether all writes of a key have distinct values, so that each read identifies its write."""
    values = [
        access.value if access.kind == "write" else None for access in accesses if access.kind != "read"
    ]
    return None not in values and len(set(values)) == len(values)


def is_register(accesses: Sequence[Access]) -> bool:
    """Whether a key has only reads, writes and deletes."""
    return all(access.kind in ("read", "write") for access in accesses)
