"""Both linearizability checks agree with a brute-force search of all orders."""

from __future__ import annotations

import random
from collections import Counter
from math import inf

import pytest

from sadik.study.histories.linearizability import is_linearizable
from tests.study.histories.examples import drawn, from_text


def by_all_orders(left, value=None):
    if all(access.end == inf for access in left):
        return True
    for access in left:
        rest = [other for other in left if other is not access]
        if any(other.end <= access.start for other in rest):
            continue
        if access.kind in ("read", "cas") and access.seen != (() if value is None else (value,)):
            continue
        after = {"read": value, "append": (value or b"") + (access.value or b"")}.get(
            access.kind, access.value
        )
        if by_all_orders(rest, after):
            return True
    return False


@pytest.mark.parametrize("distinct", [True, False])
def test_histories_of_up_to_seven_operations_agree_with_brute_force(distinct):
    rng, answers = random.Random(1), Counter()
    for number in range(7000):
        accesses = drawn(rng, 1 + number % 7, distinct=distinct)
        answers[expected := by_all_orders(accesses)] += 1
        assert is_linearizable(accesses) == expected, accesses
    assert min(answers[True], answers[False]) > 1000


def test_histories_with_many_unknown_outcomes_agree_with_brute_force():
    rng, answers = random.Random(2), Counter()
    for _ in range(3000):
        accesses = drawn(rng, 7, distinct=False)
        for access in accesses:
            access.kind = "write" if access.kind == "append" and rng.random() < 0.8 else access.kind
            access.value = None if access.kind == "write" and rng.random() < 0.2 else access.value
            access.end = inf if access.kind != "read" and rng.random() < 0.6 else access.end
        answers[expected := by_all_orders(accesses)] += 1
        assert is_linearizable(accesses) == expected, accesses
    assert min(answers[True], answers[False]) > 300


def test_writes_of_unknown_outcome_do_not_hide_a_stale_read_from_the_search():
    unknown = [f"c{number} w x {number % 20} @0-inf" for number in range(60)]
    assert (
        is_linearizable(
            from_text("; ".join([*unknown, "a w x old", "a w x new", "a r x 3", "a r x old"])), 100
        )
        is False
    )


def test_a_search_gives_up_at_its_limit():
    accesses = from_text(
        "; ".join([*(f"c{number} w x {number % 9} @0-5" for number in range(10)), "a r x 7", "a r x 8"])
    )
    assert is_linearizable(accesses, 100) is None
    assert is_linearizable(accesses) is False


def test_read_of_siblings_is_not_linearizable():
    assert is_linearizable(from_text("a w x 1 @0-5; b w x 2 @0-5; a r x 1 2")) is False
