"""Histories of counters and collections: what is in order, and what is not."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.sim.checkers import Oracle
from sadik.sim.checkers.types import (
    add_replies_are_serializable,
    counters_add_up,
    refused_adds_are_not_shown,
    removes_cancel_observed_adds,
    scores_are_in_order,
)
from sadik.sim.clients.changes import TypedRequest
from sadik.sim.history import Fault, History, Phase, Setup

FINAL_MS = 1000


def change(at_ms: float, verb: Any, key: bytes = b"t0", element: bytes = b"", **fields: Any) -> TypedRequest:
    """One that was done within a millisecond."""
    fields = {"end_ms": at_ms + 1, "outcome": "done", **fields}
    return TypedRequest(0, "n1", at_ms, key, verb, element, **fields)


def counter(value: bytes, at_ms: float = FINAL_MS) -> TypedRequest:
    return change(at_ms, "look", shown=((b"", value),))


def judged(
    checker: Any, *changes: TypedRequest, faults: tuple[Fault, ...] = (), skew_ms: float = 0
) -> list[str]:
    history = History(Setup(skew_ms=skew_ms), changes=list(changes), faults=list(faults))
    history.phases.append(Phase("final", FINAL_MS))
    return [one.text for one in checker(Oracle(history))]


ADDS = (change(1, "add", value=b"5"), change(3, "add", value=b"20"))
UNKNOWN = change(5, "add", value=b"100", outcome="unknown", end_ms=-1)
RESET = change(50, "reset", found=1)
SPLIT = Fault("split", 40, 60, ("n1",), ("n2",))


@pytest.mark.parametrize(
    ("changes", "sums"),
    [
        (ADDS, {25}),
        ((*ADDS, UNKNOWN), {25, 125}),
        ((*ADDS, change(5, "add", value=b"100", outcome="refused")), {25}),
        ((*ADDS, RESET), {0}),
        ((*ADDS, UNKNOWN, RESET), {0, 100}),
        ((*ADDS, RESET, change(55, "add", value=b"3")), {3}),
        ((*ADDS, change(50, "reset", outcome="unknown")), {0, 5, 20, 25}),
        # Nothing was there, as far as its node knew.
        ((*ADDS, change(50, "reset", found=0)), {0, 5, 20, 25}),
    ],
)
def test_a_counter_is_the_sum_of_what_surely_counts_and_may(
    changes: tuple[TypedRequest, ...], sums: set[int]
) -> None:
    shown = {
        number for number in range(130) if not judged(counters_add_up, *changes, counter(b"%d" % number))
    }
    assert shown == sums


def test_who_cannot_have_heard_of_a_delete_may_add_in_vain() -> None:
    later = change(55, "add", value=b"3")
    assert judged(counters_add_up, *ADDS, RESET, later, counter(b"0"))
    assert not judged(counters_add_up, *ADDS, RESET, later, counter(b"0"), faults=(SPLIT,))
    assert judged(counters_add_up, *ADDS, RESET, counter(b"25"), skew_ms=20)
    assert not judged(counters_add_up, *ADDS, RESET, counter(b"25"), skew_ms=30)


def test_a_counter_with_only_refused_increments_is_zero() -> None:
    changes = RESET, change(55, "add", value=b"3", outcome="refused")
    assert not judged(removes_cancel_observed_adds, *changes, counter(b"0"))
    assert not judged(counters_add_up, *changes, counter(b"0"))
    assert judged(counters_add_up, *changes, counter(b"3"))


def test_a_counter_never_counts_twice() -> None:
    assert judged(counters_add_up, *ADDS, counter(b"30", at_ms=10))
    assert not judged(counters_add_up, *ADDS, counter(b"20", at_ms=10))


def test_a_remove_ends_what_it_has_seen() -> None:
    add, again = change(1, "add", b"t1", b"e1"), change(9, "add", b"t1", b"e1")
    remove = change(5, "remove", b"t1", b"e1", found=1)
    there = change(FINAL_MS, "look", b"t1", shown=((b"e1", b""),))
    gone = change(FINAL_MS, "look", b"t1")
    assert not judged(removes_cancel_observed_adds, add, there)
    assert judged(removes_cancel_observed_adds, add, gone)
    assert not judged(removes_cancel_observed_adds, add, remove, gone)
    assert judged(removes_cancel_observed_adds, add, remove, there)
    assert judged(removes_cancel_observed_adds, add, remove, again, gone)
    beside = change(0, "remove", b"t1", b"e1", found=1, end_ms=3)
    assert not judged(removes_cancel_observed_adds, add, beside, gone)
    assert not judged(removes_cancel_observed_adds, add, beside, there)
    # It says that it has seen nothing.
    beside.found = 0
    assert judged(removes_cancel_observed_adds, add, beside, gone)


def test_the_newest_field_is_shown() -> None:
    fields = [change(at, "add", b"t2", b"e0", value=b"v%d" % at) for at in (1, 50)]
    old, new = (change(FINAL_MS, "look", b"t2", shown=((b"e0", field.value),)) for field in fields)
    assert judged(removes_cancel_observed_adds, *fields, old)
    assert not judged(removes_cancel_observed_adds, *fields, new)
    assert not judged(removes_cancel_observed_adds, *fields, old, skew_ms=30)


@pytest.mark.parametrize(
    ("shown", "right"),
    [
        (((b"b", b"9"), (b"a", b"10"), (b"c", b"10")), True),
        (((b"a", b"10"), (b"b", b"9")), False),
        (((b"c", b"10"), (b"a", b"10")), False),
        (((b"a", b"9"), (b"a", b"10")), False),
    ],
)
def test_members_are_shown_by_score_and_name(shown: tuple[tuple[bytes, bytes], ...], right: bool) -> None:
    assert (not judged(scores_are_in_order, change(1, "look", b"t3", shown=shown))) is right


@pytest.mark.parametrize("outcome", ["done", "unknown", "refused"])
def test_an_element_that_only_a_refused_command_has_named_is_never_shown(outcome: str) -> None:
    """Neither is its value, nor an element before its command was sent."""
    member = change(5, "add", b"t1", b"e0", outcome=outcome)
    score = change(5, "add", b"t3", b"e0", value=b"7", outcome=outcome)
    looks = [
        change(9, "look", b"t1", shown=((b"e0", b""),)),
        change(9, "look", b"t3", shown=((b"e0", b"7"),)),
    ]
    wrong = judged(refused_adds_are_not_shown, member, score, *looks)
    assert len(wrong) == (2 if outcome == "refused" else 0)
    other = change(9, "look", b"t3", shown=((b"e0", b"8"),))
    early = change(2, "look", b"t1", shown=((b"e0", b""),))
    assert len(judged(refused_adds_are_not_shown, member, score, other, early)) == 2


@pytest.mark.parametrize(
    ("sums", "right"),
    [((5, 25), True), ((25, 20), True), ((25, 25), False), ((5, 20), False), ((None, 20), True)],
)
def test_sums_are_those_of_an_order(sums: tuple[int | None, int], right: bool) -> None:
    """5 and 20 are added."""
    adds = [change(1, "add", value=b"5", told=sums[0]), change(1, "add", value=b"20", told=sums[1])]
    assert (not judged(add_replies_are_serializable, *adds)) is right
    assert not judged(add_replies_are_serializable, *adds, RESET)
    assert not judged(add_replies_are_serializable, *adds, faults=(Fault("split", 0, 60, ("n1",), ("n2",)),))


@pytest.mark.parametrize("key", [b"t1", b"t3"])
def test_a_member_is_new_once(key: bytes) -> None:
    def told(*answers: int) -> list[str]:
        return judged(
            add_replies_are_serializable,
            *(change(1, "add", key, b"e0", value=b"1", told=answer) for answer in answers),
        )

    assert [bool(told(*answers)) for answers in ((1,), (0, 1, 0))] == [False, False]
    assert [bool(told(*answers)) for answers in ((0,), (0, 0), (1, 0, 1))] == [True] * 3
