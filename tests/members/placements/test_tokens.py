"""The placement ``tokens`` is Dynamo's second strategy."""

from __future__ import annotations

import pytest

from sadik.hashing import RandomTokens, Ring
from sadik.members.layout_change import LayoutChange
from sadik.members.placements import Placement, tokens
from sadik.members.plan import violations
from sadik.members.staging import first_layout, plan_of
from tests.members.layouts import changed, nodes_of


@pytest.mark.parametrize("vnodes", [1, 16, 1024])
def test_preference_lists_match_those_of_the_ring_library(vnodes):
    layout = first_layout(nodes_of(9), 256, 3, Placement("tokens", vnodes))
    ring = Ring.build(layout.names, RandomTokens(vnodes, partitions=256))
    assert tokens.ring_of(layout).tokens.tolist() == ring.tokens.tolist()
    for key in (b"%d" % number for number in range(200)):
        row = layout.assignment[ring.token(key) >> 56]
        assert tuple(layout.names[number] for number in row) == ring.preference_list(key, 3)


def test_a_join_moves_data_only_to_the_new_node_and_a_leave_undoes_it():
    layout = first_layout(nodes_of(9, zones=3), 256, 3, Placement("tokens", 8))
    plan = plan_of(layout, (LayoutChange("join", "a", zone="z1"),))
    assert list(plan.receives) == ["a"]
    assert (changed(plan.after.settled(), LayoutChange("leave", "a")).assignment == layout.assignment).all()


def test_a_replacement_node_keeps_its_tokens_when_the_old_name_rejoins():
    layout = first_layout(nodes_of(5), 64, 3, Placement("tokens", 8))
    replaced = changed(layout, LayoutChange("replace", "n004", other="x", zone="z0"))
    second = changed(replaced, LayoutChange("replace", "x", other="y", zone="z0"))
    assert (second.assignment == layout.assignment).all()
    plan = plan_of(second, (LayoutChange("join", "n004", zone="z0"),))
    assert list(plan.receives) == ["n004"]
    assert len(tokens.ring_of(plan.after).tokens) == 6 * 8


def test_tokens_follow_capacities_within_limits():
    assert tokens.token_counts(nodes_of(4, capacities=(1, 50, 100, 250)), 16) == [1, 8, 16, 40]
    small, large = tokens.token_counts(nodes_of(2, capacities=(500_000, 1_000_000)), 1024)
    assert small + large <= tokens.TOKENS_MAX
    assert large / small == pytest.approx(2, rel=0.001)


def test_a_plan_warns_that_too_few_tokens_give_an_uneven_load():
    def violations_with(vnodes):
        return violations(first_layout(nodes_of(12), 1024, 3, Placement("tokens", vnodes)))

    assert violations_with(1)[0].endswith("the placement tokens with 1 vnode is inherently uneven")
    assert violations_with(1024) == []
