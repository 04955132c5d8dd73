"""The probability and size of a data loss, checked against an enumeration of all cases."""

from __future__ import annotations

from itertools import combinations

import pytest

from sadik.errors import InvalidRequest
from sadik.members import loss
from sadik.members.layout import Layout
from sadik.members.loss import chance_of_loss, size_of_loss
from tests.members.layouts import layout_of, nodes_of


@pytest.mark.parametrize("dead", range(10))
def test_chance_and_size_are_those_of_all_cases(dead):
    layout = layout_of(nodes_of(9), 16)
    rows = [set(row) for row in layout.assignment.tolist()]
    lost = [sum(row <= set(case) for row in rows) / 16 for case in combinations(range(9), dead)]
    losses = [part for part in lost if part]
    for variant in (layout, layout.with_processes({"n001": 3})):
        assert chance_of_loss(variant, dead) == pytest.approx(len(losses) / len(lost))
        assert size_of_loss(variant, dead) == pytest.approx(sum(losses) / max(len(losses), 1))


def test_a_sampled_estimate_is_close(monkeypatch):
    layout = layout_of(nodes_of(24), 64)
    sampled = chance_of_loss(layout, 5)
    monkeypatch.setattr(loss, "CASES_MAX", 50_000)
    assert 0 < abs(sampled - chance_of_loss(layout, 5)) < 0.01


def test_empty_and_tiny_layouts():
    assert chance_of_loss(Layout.empty(8)) == size_of_loss(Layout.empty(8)) == 0
    assert chance_of_loss(layout_of(nodes_of(2))) == 1
    with pytest.raises(InvalidRequest, match="dead nodes must be 0 to 2, not 3"):
        chance_of_loss(layout_of(nodes_of(2)), 3)
