"""Shrinking of failing plans, with fake failures."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.sim.checkers import Violation
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run import Result, run_plan
from sadik.sim.profiles.run_plan import Plan, Rearrangement
from sadik.sim.profiles.shrink import PlanShrinker


def test_a_failing_plan_is_shrunk_to_what_makes_it_fail() -> None:
    """The fake run fails if it has a power cut and a step of client 2."""
    plan = next(
        plan
        for plan in (draw_plan(seed) for seed in range(1000))
        if len({disturbance.kind for disturbance in plan.disturbances}) > 3
        and any(disturbance.kind == "power_cut" for disturbance in plan.disturbances)
    )
    template = run_plan(replace(plan, steps=(), disturbances=()))

    def fake(candidate: Plan) -> Result:
        fails = any(disturbance.kind == "power_cut" for disturbance in candidate.disturbances) and any(
            step.client == 2 for step in candidate.steps
        )
        return replace(template, violations=[Violation("D2", "made up")] if fails else [])

    shrinker = PlanShrinker(plan, run=fake)
    small = shrinker.shrink()
    assert len(small.disturbances) == 1
    assert len(small.steps) == 1
    assert small.shape.nodes == 3
    assert shrinker.result.violations


@pytest.mark.parametrize("needed", ["join", "leave"])
def test_irrelevant_layout_changes_are_removed(needed: str) -> None:
    """The fake run fails if it has a layout change of one kind."""
    changes = (
        Rearrangement(0.1, "join", 5, asked=1),
        Rearrangement(0.2, "leave", 4),
        Rearrangement(0.3, "weight", 2, capacity=300, asked=6),
    )
    plan = replace(draw_plan(1, "moves", nodes=5), rearrangements=changes)
    template = run_plan(replace(plan, steps=(), disturbances=(), rearrangements=()))

    def fake(candidate: Plan) -> Result:
        fails = any(rearrangement.action == needed for rearrangement in candidate.rearrangements)
        return replace(template, violations=[Violation("D2", "made up")] if fails else [])

    small = PlanShrinker(plan, run=fake).shrink()
    assert [rearrangement.action for rearrangement in small.rearrangements] == [needed]
    # A leave needs one node more than there are replicas, and a join needs a spare node.
    assert (small.shape.nodes, small.shape.spares) == {"join": (3, 1), "leave": (4, 0)}[needed]
    (left,) = small.rearrangements
    assert left.node == {"join": 3, "leave": 0}[needed]
