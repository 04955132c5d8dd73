"""Judges a history by each consistency model, and finds a small counter-example for each broken one."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from typing import Final

from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import History
from sadik.sim.records.words import text
from sadik.study.histories import strong_requests
from sadik.study.histories.accesses import Access, Accesses, by_key, is_distinct, is_register
from sadik.study.histories.linearizability import is_linearizable
from sadik.study.histories.reads import GUARANTEES, broken_guarantees, lags, unwritten

WRITES_MAX: Final = 40_000
"""The most writes for which session guarantees are checked. The check then needs 600 MB."""
_EXAMPLES_TRIED: Final = 3
"""The number of violations that are shrunk to counter-examples. The smallest result is kept."""
_SHRINKING_STEPS: Final = 20_000
_EXCERPT_MARGIN_MS: Final = 50
_ACROSS_KEYS: Final = ("monotonic writes", "writes follow reads", "causal")

_CAUSE_REPEATED: Final = "the key's values do not identify their writes"
_CAUSE_UPDATED: Final = "the key has a :cas or an :append"
_CAUSE_NO_ORDER: Final = "the strongly consistent requests of the key could not be linearized"
_CAUSE_UNWRITTEN: Final = "the value was never written"
_CAUSE_TOO_LONG: Final = f"the history has more than {WRITES_MAX:,} writes"
_CAUSE_UNTIMED: Final = "some lines have no :time in nanoseconds"
_CAUSE_UNNAMED: Final = "the program has not named its clients with sadik.sim.programs.as_client"
_CAUSE_GAVE_UP: Final = "the linearizability search reached its limit"

Breaks = Callable[[Sequence[Access]], bool]


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of checking a history against one consistency model.

    Attributes:
        unit: ``reads`` or ``keys``.
        judged, broken: How many of these were judged, and how many break the model.
        unjudged: How many could not be judged.
        example: Accesses that break the model by themselves.
        causes: Why reads or keys were not judged, and how many for each cause.
        requests: Strongly consistent requests that violate the model by themselves, if there is no
            ``example``.
    """

    model: str
    unit: str
    judged: int
    broken: int
    unjudged: int
    example: Sequence[Access] = field(default=(), repr=False)
    causes: Mapping[str, int] = field(default_factory=dict, repr=False)
    requests: Sequence[ExactRequest] = field(default=(), repr=False)

    @property
    def word(self) -> str:
        """The verdict in words. A model is ``kept`` only if the whole history was judged."""
        if self.broken:
            return "broken"
        return "not judged" if not self.judged else "partly judged" if self.unjudged else "kept"


def judge(history: Accesses, *, versions: int = 1, age_ms: float = 100) -> list[Verdict]:
    """Check a history against each consistency model.

    Args:
        versions, age_ms: The bounds of staleness: how many writes a read may miss, and for how long.
    """
    keys = by_key(history.accesses)
    linearizable = {key: is_linearizable(own) for key, own in keys.items()}
    groups = strong_requests.judged(history.exact, history.run.setup.skew_ms if history.run else 0)
    distinct = {key for key, own in keys.items() if is_distinct(own)}
    distinct_accesses = [access for access in history.accesses if access.key in distinct]
    reads = [access for access in history.accesses if access.kind == "read"]
    invented = [access for access in unwritten(history.accesses) if access.kind == "read"]
    total = len(reads) + sum(group.reads for group in groups) + sum(gap.reads for gap in history.gaps)

    # A linearizable key satisfies all other models, so its reads count as judged even if values repeat.
    unjudged: Counter[str] = Counter({gap.cause: gap.reads for gap in history.gaps})
    for group in groups:
        if not group.is_linearizable:
            unjudged[_CAUSE_NO_ORDER] += group.reads
    unjudged_session = unjudged + Counter(
        _CAUSE_REPEATED for read in reads if read.key not in distinct and not linearizable[read.key]
    )
    unjudged_session[_CAUSE_UNWRITTEN] = sum(read.key in distinct for read in invented)

    # A client may learn of a write by reading a key with repeated values, and then miss that write at a key
    # that is not linearizable. In that case the cross-key guarantees cannot judge such reads.
    unjudged_cross_key = unjudged_session.copy()
    if not all(linearizable[key] for key in distinct):
        unjudged_cross_key[_CAUSE_REPEATED] = sum(read.key not in distinct for read in reads)

    # The bounds of staleness allow repeated values, but each write must set the whole value.
    register_keys = {key for key, own in keys.items() if is_register(own)}
    registers = [access for access in history.accesses if access.key in register_keys]
    unjudged_staleness = unjudged + Counter(
        _CAUSE_UPDATED for read in reads if read.key not in register_keys and not linearizable[read.key]
    )
    unjudged_staleness[_CAUSE_UNWRITTEN] = sum(read.key in register_keys for read in invented)

    def verdict(model: str, broken: int, example: Sequence[Access], causes: Counter[str]) -> Verdict:
        return Verdict(model, "reads", total - causes.total(), broken, causes.total(), example, dict(+causes))

    verdicts = [verdict("written values", len(invented), invented[:1], unjudged)]
    if sum(access.kind != "read" for access in distinct_accesses) > WRITES_MAX:
        verdicts += [verdict(name, 0, (), Counter({_CAUSE_TOO_LONG: total})) for name in GUARANTEES]
    else:
        doubtful = {read for read in reads if read.key in distinct and not linearizable[read.key]} - {
            *invented
        }
        for name, broken in broken_guarantees(distinct_accesses).items():
            example = _smallest_example(
                distinct_accesses, broken, partial(_reads_that_break, name), one_key=False
            )
            causes = (unjudged_cross_key if name in _ACROSS_KEYS else unjudged_session).copy()
            causes[_CAUSE_UNNAMED] = len(_of_unknown_sessions(history, doubtful, name) - {*broken})
            verdicts.append(verdict(name, len(broken), example, causes))
    bounds = {
        f"at most {versions} version{'s' * (versions != 1)} behind": partial(_stale_reads, versions, inf),
        f"at most {age_ms:g} ms behind": partial(_stale_reads, inf, age_ms),
        "regular register": partial(_stale_reads, 0, inf),
    }
    for model, find in bounds.items():
        if history.is_timed or " ms " not in model:
            stale = find(registers)
            verdicts.append(
                verdict(
                    model,
                    len(stale),
                    _smallest_example(registers, stale, find, one_key=True),
                    unjudged_staleness,
                )
            )
        else:
            verdicts.append(verdict(model, 0, (), Counter({_CAUSE_UNTIMED: total})))
    return [*verdicts, _linearizability_verdict(history, linearizable, groups)]


def _of_unknown_sessions(history: Accesses, reads: set[Access], guarantee: str) -> set[Access]:
    """The reads that could break a guarantee if several unnamed tasks were one client."""
    if guarantee in _ACROSS_KEYS:
        # These guarantees also depend on the sessions of the writers.
        return reads if history.unnamed else set()
    return {read for read in reads if read.client in history.unnamed}


def _linearizability_verdict(
    history: Accesses,
    linearizable: Mapping[bytes, bool | None],
    groups: Sequence[strong_requests.RequestGroup],
) -> Verdict:
    keys = by_key(history.accesses)
    failing = sorted(
        (own for key, own in keys.items() if linearizable[key] is False),
        key=lambda own: (not is_distinct(own), len(own)),
    )
    # A key whose judged part is broken is broken. Each other key with a gap is not judged.
    open_keys = {
        key: gap.cause for gap in history.gaps for key in gap.keys if linearizable.get(key) is not False
    }
    open_keys |= {key: _CAUSE_GAVE_UP for key, answer in linearizable.items() if answer is None}
    causes = Counter(open_keys.values())
    causes[_CAUSE_GAVE_UP] += sum(group.keys for group in groups if group.is_linearizable is None)
    total = len(keys.keys() | open_keys.keys()) + sum(group.keys for group in groups)
    disordered = [group for group in groups if group.is_linearizable is False]
    example = min(map(_linearizability_example, failing[:_EXAMPLES_TRIED]), key=len, default=[])
    requests = (
        []
        if example
        else min(map(strong_requests.example, disordered[:_EXAMPLES_TRIED]), key=len, default=[])
    )
    broken = len(failing) + sum(group.keys for group in disordered)
    return Verdict(
        "linearizable",
        "keys",
        total - causes.total(),
        broken,
        causes.total(),
        example,
        dict(+causes),
        requests,
    )


def _reads_that_break(guarantee: str, accesses: Sequence[Access]) -> list[Access]:
    return broken_guarantees(accesses)[guarantee]


def _stale_reads(versions: float, age: float, accesses: Sequence[Access]) -> list[Access]:
    return [lag.read for lag in lags(accesses) if len(lag.missed) > versions or lag.age > age]


def _smallest_example(
    accesses: Sequence[Access],
    broken: Sequence[Access],
    find: Callable[[Sequence[Access]], list[Access]],
    *,
    one_key: bool,
) -> list[Access]:
    examples = []
    for read in sorted(broken, key=lambda access: access.end)[:_EXAMPLES_TRIED]:
        before = [
            access
            for access in accesses
            if (access.end <= read.end if access.kind == "read" else access.start < read.end)
        ]
        # Most violations need their own key only, which is much less to search.
        own = [access for access in before if access.key == read.key]
        examples.append(_shrunk(own if one_key or find(own) else before, lambda some: bool(find(some))))
    return min(examples, key=len, default=[])


def _shrunk(accesses: Sequence[Access], breaks: Breaks, *, reads_only: bool = False) -> list[Access]:
    """Shrink a counter-example by removing accesses while the rest still violates the model.

    Removing a write also removes the reads that returned its value.
    """
    kept, size = sorted(accesses, key=lambda access: access.start), len(accesses)
    while True:
        size, count, first = max(1, size // 2), len(kept), 0
        while first < len(kept):
            gone = {
                access for access in kept[first : first + size] if access.kind == "read" or not reads_only
            }
            lost = {(access.key, access.value) for access in gone if access.kind != "read"}
            rest = [
                access
                for access in kept
                if access not in gone
                and not any((access.key, value) in lost for value in _needed_values(access))
            ]
            if gone and breaks(rest):
                kept = rest
            else:
                first += size
        if size == 1 and len(kept) == count:
            return kept


def _needed_values(access: Access) -> Sequence[bytes | None]:
    """The values of the writes that an access depends on. A read of an absent key depends on its deletes."""
    return access.seen or ((None,) if access.kind == "read" else ())


def _linearizability_example(accesses: Sequence[Access]) -> list[Access]:
    def breaks(some: Sequence[Access]) -> bool:
        return is_linearizable(some, _SHRINKING_STEPS) is False

    if is_distinct(accesses):
        return _shrunk(accesses, breaks)
    if invented := unwritten(accesses):
        return invented[:1]

    def until(end: float) -> list[Access]:
        begun = [
            access
            for access in accesses
            if access.start < end and (access.end <= end or access.kind != "read")
        ]
        return [access if access.end <= end else replace(access, end=inf) for access in begun]

    # Any write may explain a read of a repeated value. So all writes stay, up to the first failure.
    ends = sorted(access.end for access in accesses)
    low, high = 0, len(ends) - 1
    while low < high:
        middle = (low + high) // 2
        low, high = (low, middle) if breaks(until(ends[middle])) else (middle + 1, high)
    return _shrunk(until(ends[high]), breaks, reads_only=True)


def format_timeline(example: Sequence[Access], *, is_timed: bool = True) -> list[str]:
    """Format accesses as lines in the style of a scenario. Times count from the first access."""
    began = min(access.start for access in example)
    lines = []
    for access in example:
        digits, key, value = 1 if is_timed else 0, text(access.key), text(access.value or b"")
        seen = " | ".join(map(text, access.seen)) or "nil"
        answer = "OK" if access.end < inf else "unknown"
        words = {
            "read": f"GET {key}: {seen}",
            "write": f"SET {key} {value}: {answer}" if access.value is not None else f"DEL {key}: {answer}",
            "cas": f"CAS {key} {seen} {value}: {answer}",
            "append": f"APPEND {key} {value}: {answer}",
        }[access.kind]
        end = f"{access.end - began:.{digits}f}" if access.end < inf else "?"
        who = f"{access.client}@{access.node}" if access.node else access.client
        lines.append(f"{access.start - began:8.{digits}f} to {end:<8} {who}> {words}")
    return lines


def excerpt(run: History, example: Sequence[Access]) -> History:
    """The run file of a counter-example: its operations, with their messages, versions and faults."""
    numbers, keys = {access.number for access in example}, {access.key for access in example}
    names = set(map(text, keys))
    start = min(access.start for access in example)
    end = max(access.end if access.end < inf else access.start for access in example) + _EXCERPT_MARGIN_MS
    holdings = [holding for holding in run.holdings if holding.key in keys and holding.at_ms <= end]
    before = {(holding.node, holding.key): holding for holding in holdings if holding.at_ms < start}
    return History(
        setup=run.setup,
        operations=[operation for operation in run.operations if operation.number in numbers],
        faults=[fault for fault in run.faults if fault.start_ms <= end and fault.until_ms >= start],
        messages=[
            message
            for message in run.messages
            if start <= message.sent_ms <= end and names.intersection(message.keys)
        ],
        holdings=[*before.values(), *(holding for holding in holdings if holding.at_ms >= start)],
    )
