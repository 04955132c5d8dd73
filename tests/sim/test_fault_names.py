"""All five drivers of the simulator accept each name of a fault, with the same effect."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import msgspec
import pytest

from sadik.sim.campaign.drawing import decode_trial, draw_trial
from sadik.sim.campaign.nemesis import ACTS
from sadik.sim.history import History
from sadik.sim.profiles.catalogue import Profile
from sadik.sim.profiles.drawing import draw_plan
from sadik.sim.profiles.run_plan import Disturbance, decode_plan, encode_plan
from sadik.sim.programs import simulate
from sadik.sim.scenarios.scenario import parse
from sadik.sim.scenarios.stage import play
from sadik.sim.testbed import measure, recording, steady
from sadik.study.fault_words import faults_of, strike

pytestmark = pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("split", "split"),
        ("cut", "split"),
        ("pause", "pause"),
        ("freeze", "pause"),
        ("crash", "crash"),
        ("kill", "crash"),
    ],
)


def kinds_in(history):
    return {fault.kind for fault in history.faults}


def test_programs(name, kind):
    async def story(world):
        for machine in "abc":
            world.start(machine, asyncio.Event().wait)
        async with world.random_faults(name):
            await asyncio.sleep(20)
        assert kinds_in(world.history) == {kind}
        world.history.faults.clear()
        getattr(world, name)("a")
        return kinds_in(world.history)

    assert simulate(story) == {kind}


def test_scenarios(name, kind):
    play(parse(f"cluster A B C\n{name} A{' | B C' * (kind == 'split')}\n"), history := History())
    assert kinds_in(history) == {kind}


def test_experiments_and_their_testbed(name, kind):
    async def by_word(bed):
        await strike(bed, bed.nodes, faults_of(f"{name}@0", 4, 2, 1))

    async def by_call(bed):
        getattr(bed, name)([1]) if kind == "split" else getattr(bed.nodes[-1], name)()

    with recording() as histories:
        for story in (by_word, by_call):
            measure(story, steady(nodes=4, zones=2, sync="never"))
    assert [*map(kinds_in, histories)] == [{kind}, {kind}]


def test_profiles_and_their_plans(name, kind):
    assert Profile(faults=(name,)).faults == (kind,)
    plan = replace(draw_plan(1), disturbances=(Disturbance(name, 0, 1, (0,)),))
    assert decode_plan(encode_plan(plan)).disturbances[0].kind == kind


def test_the_campaign(name, kind):
    document = msgspec.to_builtins(draw_trial(1)) | {"episodes": [{"acts": [{"kind": name}]}]}
    plan = decode_trial(json.dumps(document))
    assert plan.episodes[0].acts[0].kind == (kind if kind in ACTS else "kill")
