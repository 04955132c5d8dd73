"""Converts a run file into the reads and writes (*accesses*) that consistency models judge."""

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

_CAUSE_UPDATED: Final = "the key expires, or has other commands than plain reads and writes"
_CAUSE_RETRIED: Final = "a write of the key was sent twice, and may count twice"
_CAUSE_FLUSHED: Final = "a flush began before the answer"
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
        exact: The requests of an exact bucket, in the order of their starts.
        notes: A sentence for each other part of the file that is left out. Such a part changes no verdict.
    """

    accesses: list[Access]
    is_timed: bool = True
    left_out: int = 0
    run: History | None = field(default=None, repr=False)
    exact: list[ExactRequest] = field(default_factory=list)
    gaps: list[UnjudgedPart] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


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
        raise InvalidRequest(f"line {setups[1]} begins a second run; a run file has one Setup")
    try:
        return decode_lines(lines)
    except ValueError as error:
        raise InvalidRequest(str(error)) from None


def of_run(history: History) -> Accesses:
    """Convert a run's history into accesses, exact requests, and the parts that cannot be judged.

    Raises:
        InvalidRequest: A request contradicts itself, or the model of exact buckets does not know it.
    """
    _check_requests(history)
    until_ms = min((one.start_ms for one in history.flushes if one.outcome != "refused"), default=inf)
    counting = [
        one
        for one in history.operations
        if one.outcome == "done" or (one.writes and one.outcome == "unknown")
    ]
    asked = [one for one in counting if one.start_ms < until_ms]
    # An update builds on a value that the history may not show.
    odd = {one.key for one in asked if one.builds or one.ttl_ms >= 0}
    twice = {one.key for one in asked if one.writes and one.attempts > 1} - odd
    missing: dict[str, list[tuple[bytes, bool]]] = defaultdict(list)
    accesses = []
    for one in counting:
        is_done = one.outcome == "done" and one.end_ms < until_ms
        if one.key in odd or one.key in twice:
            missing[_CAUSE_UPDATED if one.key in odd else _CAUSE_RETRIED].append((one.key, not one.writes))
        elif one.start_ms >= until_ms or not (is_done or one.writes):
            missing[_CAUSE_FLUSHED].append((one.key, not one.writes))
        else:
            access = Access(
                one.number,
                history.setup.client_name(one.session),
                one.key,
                "write" if one.writes else "read",
                one.start_ms,
                one.end_ms if is_done else inf,
                one.value if one.writes and not one.deletes else None,
                () if one.writes else tuple(seen.value for seen in one.values),
                one.node,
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
    exact = _exact_requests(history)
    idle = len(history.operations) - len(counting) + len(history.exact) - len(exact)
    return Accesses(
        accesses,
        left_out=len(odd | twice),
        run=history,
        exact=exact,
        gaps=[
            UnjudgedPart(cause, sum(is_read for _, is_read in some), frozenset(key for key, _ in some))
            for cause, some in missing.items()
        ],
        notes=without_effect(idle),
    )


def without_effect(count: int) -> list[str]:
    """The note that ``count`` refused requests and unanswered reads are left out; none for 0."""
    return [f"Refused requests and reads without an answer are left out: {count:,}."] if count else []


def _check_requests(history: History) -> None:
    requests: list[Operation | ExactRequest] = [*history.operations, *history.exact]
    for one in requests:
        name = f"{'operation' if isinstance(one, Operation) else 'exact request'} {one.number}"
        if one.outcome == "done" and one.end_ms < one.start_ms:
            raise InvalidRequest(f"{name} is done, and has no end_ms at or after its start_ms")
        if isinstance(one, ExactRequest):
            watch = [f"GET {one.watched[0]}"] if one.watched else []
            for command in [*(one.commands or [""]), *watch]:
                if not model.knows(command):
                    raise InvalidRequest(f"{name} has the command {command!r}, which the model does not know")
        elif one.writes and one.value is None and not (one.deletes or one.builds or one.outcome == "refused"):
            raise InvalidRequest(f"{name} is a write without a value")


def _exact_requests(history: History) -> list[ExactRequest]:
    """The exact requests that count for linearizability, with times adjusted for its search."""
    some = sorted((one for group in groups_of(history.exact) for one in group), key=lambda one: one.number)
    spans = _separate_equal_times(
        [(one.start_ms, one.end_ms if one.outcome == "done" else inf) for one in some]
    )
    # For that search a request precedes only those that begin after its end.
    timed = [
        replace(one, start_ms=start, end_ms=nextafter(end, -inf) if end < inf else one.end_ms)
        for one, (start, end) in zip(some, spans, strict=True)
    ]
    return sorted(timed, key=lambda one: one.start_ms)


def _separate_equal_times(spans: Sequence[tuple[float, float]]) -> list[tuple[float, float]]:
    """Separate equal times, so that a request without duration precedes the next one of its instant."""
    moved = list(spans)
    free = -inf
    for place in sorted(range(len(spans)), key=lambda place: spans[place][0]):
        start, end = spans[place]
        is_instant, start = end <= nextafter(start, inf), max(start, free)
        moved[place] = start, max(end, nextafter(start, inf))
        if is_instant:
            free = moved[place][1]
    return moved


def by_key(accesses: Sequence[Access]) -> dict[bytes, list[Access]]:
    """Group accesses by key, and keep their order."""
    found: dict[bytes, list[Access]] = {}
    for one in accesses:
        found.setdefault(one.key, []).append(one)
    return found


def is_distinct(accesses: Sequence[Access]) -> bool:
    """Whether each value of a key names one write, so that a read says which write it saw."""
    values = [one.value if one.kind == "write" else None for one in accesses if one.kind != "read"]
    return None not in values and len(set(values)) == len(values)


def is_register(accesses: Sequence[Access]) -> bool:
    """Whether a key has only reads, writes and deletes."""
    return all(one.kind in ("read", "write") for one in accesses)
