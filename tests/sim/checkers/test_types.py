"""The checkers of counters and collections, on valid and invalid histories."""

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
    """A request that succeeded within a millisecond."""
    fields = {"end_ms": at_ms + 1, "outcome": "done", **fields}
    return TypedRequest(0, "n1", at_ms, key, verb, element, **fields)


def counter(value: bytes, at_ms: float = FINAL_MS) -> TypedRequest:
    return change(at_ms, "look", shown=((b"", value),))


def violations(
    checker: Any, *changes: TypedRequest, faults: tuple[Fault, ...] = (), skew_ms: float = 0
) -> list[str]:
    history = History(Setup(skew_ms=skew_ms), changes=list(changes), faults=list(faults))
    history.phases.append(Phase("final", FINAL_MS))
    return [violation.text for violation in checker(Oracle(history))]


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
        # The reset's node saw nothing to delete.
        ((*ADDS, change(50, "reset", found=0)), {0, 5, 20, 25}),
    ],
)
def test_counter_sums_all_certain_increments_and_any_uncertain_ones(
    changes: tuple[TypedRequest, ...], sums: set[int]
) -> None:
    shown = {
        number for number in range(130) if not violations(counters_add_up, *changes, counter(b"%d" % number))
    }
    assert shown == sums


def test_increment_may_be_lost_if_its_node_cannot_have_seen_the_reset() -> None:
    later = change(55, "add", value=b"3")
    assert violations(counters_add_up, *ADDS, RESET, later, counter(b"0"))
    assert not violations(counters_add_up, *ADDS, RESET, later, counter(b"0"), faults=(SPLIT,))
    assert violations(counters_add_up, *ADDS, RESET, counter(b"25"), skew_ms=20)
    assert not violations(counters_add_up, *ADDS, RESET, counter(b"25"), skew_ms=30)


def test_a_counter_with_only_refused_increments_is_zero() -> None:
    changes = RESET, change(55, "add", value=b"3", outcome="refused")
    assert not violations(removes_cancel_observed_adds, *changes, counter(b"0"))
    assert not violations(counters_add_up, *changes, counter(b"0"))
    assert violations(counters_add_up, *changes, counter(b"3"))


def test_a_counter_never_counts_twice() -> None:
    assert violations(counters_add_up, *ADDS, counter(b"30", at_ms=10))
    assert not violations(counters_add_up, *ADDS, counter(b"20", at_ms=10))


def test_remove_cancels_only_the_adds_that_it_observed() -> None:
    add, again = change(1, "add", b"t1", b"e1"), change(9, "add", b"t1", b"e1")
    remove = change(5, "remove", b"t1", b"e1", found=1)
    present = change(FINAL_MS, "look", b"t1", shown=((b"e1", b""),))
    absent = change(FINAL_MS, "look", b"t1")
    assert not violations(removes_cancel_observed_adds, add, present)
    assert violations(removes_cancel_observed_adds, add, absent)
    assert not violations(removes_cancel_observed_adds, add, remove, absent)
    assert violations(removes_cancel_observed_adds, add, remove, present)
    assert violations(removes_cancel_observed_adds, add, remove, again, absent)
    concurrent = change(0, "remove", b"t1", b"e1", found=1, end_ms=3)
    assert not violations(removes_cancel_observed_adds, add, concurrent, absent)
    assert not violations(removes_cancel_observed_adds, add, concurrent, present)
    # The remove reports that it found no element.
    concurrent.found = 0
    assert violations(removes_cancel_observed_adds, add, concurrent, absent)


def test_the_newest_field_is_shown() -> None:
    fields = [change(at, "add", b"t2", b"e0", value=b"v%d" % at) for at in (1, 50)]
    old, new = (change(FINAL_MS, "look", b"t2", shown=((b"e0", field.value),)) for field in fields)
    assert violations(removes_cancel_observed_adds, *fields, old)
    assert not violations(removes_cancel_observed_adds, *fields, new)
    assert not violations(removes_cancel_observed_adds, *fields, old, skew_ms=30)


@pytest.mark.parametrize(
    ("shown", "right"),
    [
        (((b"b", b"9"), (b"a", b"10"), (b"c", b"10")), True),
        (((b"a", b"10"), (b"b", b"9")), False),
        (((b"c", b"10"), (b"a", b"10")), False),
        (((b"a", b"9"), (b"a", b"10")), False),
    ],
)
def test_members_are_ordered_by_score_and_name(shown: tuple[tuple[bytes, bytes], ...], right: bool) -> None:
    assert (not violations(scores_are_in_order, change(1, "look", b"t3", shown=shown))) is right


@pytest.mark.parametrize("outcome", ["done", "unknown", "refused"])
def test_element_added_only_by_a_refused_command_is_never_read(outcome: str) -> None:
    """Nor is its value, nor an element whose command has not been sent yet."""
    member = change(5, "add", b"t1", b"e0", outcome=outcome)
    score = change(5, "add", b"t3", b"e0", value=b"7", outcome=outcome)
    reads = [
        change(9, "look", b"t1", shown=((b"e0", b""),)),
        change(9, "look", b"t3", shown=((b"e0", b"7"),)),
    ]
    wrong = violations(refused_adds_are_not_shown, member, score, *reads)
    assert len(wrong) == (2 if outcome == "refused" else 0)
    other = change(9, "look", b"t3", shown=((b"e0", b"8"),))
    early = change(2, "look", b"t1", shown=((b"e0", b""),))
    assert len(violations(refused_adds_are_not_shown, member, score, other, early)) == 2


@pytest.mark.parametrize(
    ("sums", "right"),
    [((5, 25), True), ((25, 20), True), ((25, 25), False), ((5, 20), False), ((None, 20), True)],
)
def test_increment_replies_match_some_serial_order(sums: tuple[int | None, int], right: bool) -> None:
    """5 and 20 are added."""
    adds = [change(1, "add", value=b"5", told=sums[0]), change(1, "add", value=b"20", told=sums[1])]
    assert (not violations(add_replies_are_serializable, *adds)) is right
    assert not violations(add_replies_are_serializable, *adds, RESET)
    assert not violations(
        add_replies_are_serializable, *adds, faults=(Fault("split", 0, 60, ("n1",), ("n2",)),)
    )


@pytest.mark.parametrize("key", [b"t1", b"t3"])
def test_only_one_add_reports_a_member_as_new(key: bytes) -> None:
    def violations_for(*answers: int) -> list[str]:
        return violations(
            add_replies_are_serializable,
            *(change(1, "add", key, b"e0", value=b"1", told=answer) for answer in answers),
        )

    assert [bool(violations_for(*answers)) for answers in ((1,), (0, 1, 0))] == [False, False]
    assert [bool(violations_for(*answers)) for answers in ((0,), (0, 0), (1, 0, 1))] == [True] * 3
