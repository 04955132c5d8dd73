"""Linearizability (A1) on histories that are small enough to check by eye."""

from __future__ import annotations

import pytest

from sadik.sim.checkers import Oracle
from sadik.sim.checkers.linearizability import groups_of, requests_are_linearizable, search
from sadik.sim.exact.steps import ExactRequest
from sadik.sim.history import History, Setup


def history(*rows, skew_ms=0):
    """Each row has a start, an end, commands, and their replies or another outcome; then further fields."""
    requests = []
    for number, (start_ms, end_ms, commands, result, *more) in enumerate(rows):
        commands = tuple(commands.replace("@", "{0}").split("; "))
        request = ExactRequest(number, 0, "n1", start_ms, commands, end_ms=end_ms, **dict(*more))
        request.outcome, request.replies = (result, None) if isinstance(result, str) else ("done", result)
        requests.append(request)
    return History(Setup(skew_ms=skew_ms), exact=requests)


def blamed(*rows, **options):
    return [
        violation.operations[0] for violation in requests_are_linearizable(Oracle(history(*rows, **options)))
    ]


WRITE = 0, 10, "SET @a x", ["OK"]


@pytest.mark.parametrize(("start_ms", "found"), [(5, []), (11, [1])])
def test_read_may_miss_a_write_only_while_the_write_is_in_flight(start_ms, found):
    assert blamed(WRITE, (start_ms, 20, "GET @a", [None])) == found


def test_observed_value_does_not_disappear():
    assert blamed(WRITE, (1, 2, "GET @a", ["x"]), (3, 4, "GET @a", [None])) == [2]


def test_concurrent_increments_return_distinct_numbers():
    assert blamed((0, 9, "INCR @n", [2]), (1, 8, "INCR @n", [1])) == []
    assert len(blamed((0, 9, "INCR @n", [1]), (1, 8, "INCR @n", [1]))) == 1


@pytest.mark.parametrize(
    ("outcome", "first", "second", "found"),
    [
        ("unknown", None, None, []),
        ("unknown", None, "1", []),
        ("unknown", "1", None, [2]),
        ("unknown", "1", "2", [2]),
        ("refused", None, "1", [2]),
    ],
)
def test_an_unknown_request_counts_at_most_once_and_a_refused_one_never(outcome, first, second, found):
    assert blamed((0, 1, "INCR @n", outcome), (5, 6, "GET @n", [first]), (7, 8, "GET @n", [second])) == found


def test_an_unknown_request_has_no_effect_before_its_start():
    assert blamed((0, 1, "GET @a", ["x"]), (2, 3, "SET @a x", "unknown")) == [0]


def test_partial_transaction_is_never_visible():
    both = 0, 10, "SET @a x; SET @b y", ["OK", "OK"]
    assert blamed(both, (1, 2, "GET @b", [None]), (3, 4, "GET @a", ["x"])) == []
    assert blamed(both, (1, 2, "GET @a", ["x"]), (3, 4, "GET @b", [None])) == [2]


@pytest.mark.parametrize(("seen", "found"), [("x", []), (None, [1])])
def test_a_transaction_needs_the_watched_value(seen, found):
    assert blamed(WRITE, (11, 12, "SET @a y", ["OK"], {"watched": ("{0}a", seen)})) == found


def test_a_pipeline_keeps_its_order():
    assert blamed((*WRITE, {"after": 0}), (0, 10, "GET @a", [None], {"after": 0})) != []


@pytest.mark.parametrize(
    ("reads", "skew_ms", "found"),
    [
        ([(50, None)], 0, [1]),
        ([(50, None)], 30, []),
        ([(200, "x")], 0, [1]),
        ([(90, "x"), (110, None)], 30, []),
        ([(90, None), (110, "x")], 30, [2]),
    ],
)
def test_key_expires_on_time_and_never_reappears(reads, skew_ms, found):
    rows = [(at_ms, at_ms + 1, "GET @a", [value]) for at_ms, value in reads]
    assert blamed((0, 1, "SET @a x PX 100", ["OK"]), *rows, skew_ms=skew_ms) == found


def test_keys_are_checked_together_only_if_a_request_spans_them():
    rows = [(0, 1, command, "unknown") for command in ("DEL @a", "DEL @b", "INCR @n", "GET @h", "DEL @a @b")]
    assert [[request.number for request in group] for group in groups_of(history(*rows).exact)] == [
        [0, 1, 4],
        [2],
    ]


def test_search_that_exceeds_its_budget_is_inconclusive():
    rows = [(0, 1, f"APPEND @a {number}", "unknown") for number in range(9)]
    recorded = history(*rows, (2, 3, "GET @a", ["x"]))
    assert not search(recorded.exact, 0, points_max=50).is_sure
    assert search(recorded.exact[6:], 0, points_max=50).is_sure
