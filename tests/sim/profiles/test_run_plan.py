"""The text encoding of plans."""

from __future__ import annotations

from dataclasses import replace

from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run_plan import decode_plan, encode_plan


def test_plan_round_trips() -> None:
    plan = draw_plan(11)
    encoded = encode_plan(plan)
    assert decode_plan(encoded) == plan
    # One step per line keeps diffs readable.
    assert encoded.count(b"\n") < len(plan.steps) + len(plan.disturbances) + 25
    assert decode_plan(encode_plan(replace(plan, steps=(), disturbances=()))).steps == ()


def test_plan_with_layout_changes_round_trips() -> None:
    plan = draw_plan(3, "moves")
    assert plan.rearrangements
    assert decode_plan(encode_plan(plan)) == plan
