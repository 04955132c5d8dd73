"""The plans that the profile ``exact`` generates."""

from __future__ import annotations

from typing import get_args

from sadik.sim.exact.drawing import LOSSES
from sadik.sim.exact.model import keys_of
from sadik.sim.exact.steps import Way
from sadik.sim.profiles.catalogue import PROFILES
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run_plan import decode_plan, encode_plan

SEEDS = range(120)


def test_plans_cover_every_fault_and_way_of_sending_and_round_trip():
    plans = [draw_plan(seed, "exact", operations=20) for seed in SEEDS]
    assert {disturbance.kind for plan in plans for disturbance in plan.disturbances} == set(
        PROFILES["exact"].faults
    )
    assert {step.way for plan in plans for step in plan.exact_steps} == set(get_args(Way))
    assert all(decode_plan(encode_plan(plan)) == plan for plan in plans)


def test_plans_stay_within_the_guarantees_of_the_bucket():
    for seed in SEEDS:
        plan = draw_plan(seed, "exact", operations=20)
        kinds = {disturbance.kind for disturbance in plan.disturbances}
        nodes_that_may_lose = {
            *plan.lost,
            *(disturbance.nodes[0] for disturbance in plan.disturbances if disturbance.kind in LOSSES),
        }
        sizes = [
            plan.shape.exact_n,
            *(
                rearrangement.copies
                for rearrangement in plan.rearrangements
                if rearrangement.action == "resize"
            ),
        ]
        assert not nodes_that_may_lose or min(sizes) >= 3
        assert len(nodes_that_may_lose) <= 1 or not (plan.lost or kinds & {"flip", "eio"})
        for step in plan.exact_steps:
            slots = {key[:-1] for command in step.commands for key in keys_of(command.split())}
            assert len(slots) == 1 or step.way == "flush"
