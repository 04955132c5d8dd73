"""The model of the protocol holds, and fails without any one of its rules."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.features.consistent.model import RULES, first_failure

FAILING_SEEDS = {
    "promise": 30, "leave": 140, "sync": 25, "own sync": 40, "new run": 1679, "majority": 4,
    "sound source": 39, "same source": 242, "new stamp": 4, "order": 15, "confirm writes": 3,
    "confirm reads": 47, "whole": 112, "compare": 1, "remove": 0, "hold": 12, "mixed": 16, "unreadable": 2,
    "new life": 48, "both sets": 720, "overtaken": 155, "expire": 90, "pass once": 0, "switch": 2,
}  # fmt: skip
"""After a change, ``python -m tests.features.consistent.model --without RULE`` finds the new seed."""


@pytest.mark.parametrize("schedules", [100, pytest.param(1000, marks=pytest.mark.deep)])
def test_no_schedule_breaks_the_protocol(schedules):
    counts = Counter()
    assert first_failure(range(schedules, 2 * schedules), counts=counts) is None
    assert counts["answers"] > 20 * schedules
    assert counts.keys() >= {"changes of voters", "copies given back", "salvages"}


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_is_needed(rule):
    seeds = [FAILING_SEEDS[rule]]
    assert first_failure(seeds) is None
    assert first_failure(seeds, without=rule) is not None
