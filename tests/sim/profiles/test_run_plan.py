"""Plans as text."""

from __future__ import annotations

from dataclasses import replace

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run_plan import decode_plan, encode_plan


def test_a_plan_survives_being_written_down() -> None:
    plan = draw_plan(11)
    kept = encode_plan(plan)
    assert decode_plan(kept) == plan
    # A step a line, for whoever reads what has changed.
    assert kept.count(b"\n") < len(plan.steps) + len(plan.disturbances) + 25
    assert decode_plan(encode_plan(replace(plan, steps=(), disturbances=()))).steps == ()


def test_a_plan_with_changes_survives_being_written_down() -> None:
    plan = draw_plan(3, "moves")
    assert plan.rearrangements
    assert decode_plan(encode_plan(plan)) == plan
