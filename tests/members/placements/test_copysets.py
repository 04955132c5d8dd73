"""The ``copysets`` placement keeps the number of distinct replica sets low."""

from __future__ import annotations

import random

import pytest

from sadik.members.layout_change import LayoutChange
from sadik.members.loss import chance_of_loss, replica_sets
from sadik.members.placements import Placement
from sadik.members.staging import first_layout
from tests.members.layouts import changed, layout_of, nodes_of


@pytest.mark.parametrize(("vnodes", "partitions"), [(1, 256), (3, 256), (3, 4096), (8, 1024)])
def test_the_number_of_copysets_matches_the_paper_for_any_partition_count(vnodes, partitions):
    """The paper has P N / R sets for P permutations."""
    layout = first_layout(nodes_of(30), partitions, 3, Placement("copysets", vnodes))
    assert 0.9 * vnodes * 10 <= len(replica_sets(layout)) <= vnodes * 10


def test_sets_stay_few_and_loads_even_through_many_changes():
    rng = random.Random(1)
    layout = changed(layout_of(nodes_of(12), 256), LayoutChange.of_placement(Placement.chosen("copysets")))
    for turn in range(25):
        leaves = len(layout.nodes) > 6 and rng.random() < 0.4
        change = (
            LayoutChange("leave", rng.choice(layout.names))
            if leaves
            else LayoutChange("join", f"x{turn}", zone="z0")
        )
        layout = changed(layout, change)
        held = layout.held()[0]
        assert len(replica_sets(layout)) <= len(layout.nodes)
        assert held.max() <= 1.1 * held.mean()


def test_data_loss_is_far_less_likely_than_with_the_default_placement():
    default = layout_of(nodes_of(30), 1024)
    assert chance_of_loss(default) == pytest.approx(0.22, abs=0.01)
    assert chance_of_loss(changed(default, LayoutChange.of_placement(Placement.chosen("copysets")))) < 0.008


def test_a_small_node_gets_a_proportional_share():
    layout = first_layout(nodes_of(8, capacities=(100,) * 7 + (10,)), 512, 3, Placement.chosen("copysets"))
    assert layout.held()[0][-1] == pytest.approx(512 * 3 / 71, rel=0.3)
