"""Simulated clusters keep all guarantees under each placement, and while the placement changes."""

from __future__ import annotations

import random

import pytest

from sadik.members.placements import Placement
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.operators import with_placement_changes
from sadik.sim.profiles.run import run_plan

PLACEMENTS = [Placement("tokens", 2), Placement("copysets", 2)]


@pytest.mark.parametrize("placement", PLACEMENTS, ids=str)
@pytest.mark.parametrize("profile", ["slots", pytest.param("exact", marks=pytest.mark.deep)])
def test_nothing_is_lost_while_nodes_and_the_placement_change(profile, placement):
    plan = draw_plan(3, profile, nodes=5, faults=False, placement=placement)
    others = [Placement(), *PLACEMENTS]
    result = run_plan(with_placement_changes(plan, random.Random(1), others, PROFILES[profile].busy_s))
    assert result.violations == []
    done = {change.action for change in result.history.layout_changes if change.outcome == "done"}
    assert "placement" in done


def test_the_profile_begins_with_each_placement_and_changes_to_each():
    plans = [draw_plan(seed, "placements") for seed in range(30)]
    assert {plan.shape.chosen_placement for plan in plans} == set(PROFILES["placements"].placements)
    wanted = {rearrangement.placement for plan in plans for rearrangement in plan.rearrangements}
    assert wanted == {"", "balanced", "tokens", "copysets"}
