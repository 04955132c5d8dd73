"""The campaign draws each writing command and each bucket property of the product, or says why not."""

from __future__ import annotations

import random
from typing import get_args

import msgspec
import pytest

from sadik.api.resp.commands.table import COMMANDS
from sadik.node.buckets.properties import BucketProperties, Policy, check_properties, policy_of
from sadik.node.buckets.property_documents import decode_properties
from sadik.sim.campaign.buckets import draw_buckets
from sadik.sim.campaign.clients import Client
from sadik.sim.campaign.plan import PLACEMENTS, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.sites import across_sites
from sadik.sim.campaign.workloads import WORKLOADS
from sadik.sim.campaign.workloads.commands import Commands
from sadik.sim.campaign.workloads.examples import EXAMPLES, commands_of

NOT_DRAWN = {
    "flushall": "it flushes the databases 0 to 15, and the campaign's buckets have names",
    "move": "it writes to a second, numbered database, and a workload has one named bucket",
    **dict.fromkeys(
        ("sadik.pop", "sadik.place", "sadik.xplace", "sadik.guard", "sadik.exec"),
        "internal: nodes send it as a step of a client's command",
    ),
}
WITHOUT_EXAMPLE = {"flushdb": "flushes", "sadik.del": "documents"}
"""The commands that only another workload sends."""
WRITING = {
    row.name
    for command in COMMANDS.values()
    for row in (command, *command.by_word.values())
    if "write" in row.flags
}


def name_of(words):
    row = COMMANDS[words[0].lower().encode()]
    return f"{row.name}|{words[1].lower()}" if row.by_word else row.name


@pytest.fixture(scope="module")
def buckets():
    """The workloads and the properties of many drawn buckets."""
    rng = random.Random(1)
    drawn = [
        bucket_plan
        for _ in range(1500)
        for bucket_plan in draw_buckets(rng, rng.sample(list(WORKLOADS), len(WORKLOADS)))
    ]
    drawn += across_sites(rng, TrialPlan(1, 4, tuple(drawn[:500]), (), sites=2)).buckets
    return [
        (
            bucket_plan.workloads,
            decode_properties(
                msgspec.json.encode(PLACEMENTS[bucket_plan.placements[0]] | bucket_plan.properties)
            ),
        )
        for bucket_plan in drawn
    ]


def test_each_writing_command_is_drawn_or_has_a_reason():
    drawn = {name_of(words) for example in EXAMPLES for words in commands_of(example.commands, "tag")}
    assert WRITING - drawn - WITHOUT_EXAMPLE.keys() == NOT_DRAWN.keys()


@pytest.mark.deep
@pytest.mark.parametrize("properties", [{}, {"consistent": True}, {"lww": True}], ids=str)
def test_nodes_acknowledge_each_drawn_command_with_the_expected_effect(properties, monkeypatch):
    calls, pipeline = [], Client.pipeline

    async def recording(*arguments, **options):
        calls.extend(sent := await pipeline(*arguments, **options))
        return sent

    async def run_all(self):
        for example in EXAMPLES:
            await self.run(self.auditor, example)

    monkeypatch.setattr(Client, "pipeline", recording)
    monkeypatch.setattr(Commands, "prepare", run_all)
    others = [BucketPlan(name, (name,)) for name in WITHOUT_EXAMPLE.values()]
    plan = TrialPlan(1, 3, (BucketPlan("app", ("commands",), properties=properties), *others), (Episode(()),))
    verdict = simulate(plan)
    assert verdict.violations + verdict.counted == []
    assert [str(call) for call in calls if not call.done] == []
    assert WRITING - {name_of(call.words) for call in calls} == NOT_DRAWN.keys()


def test_each_bucket_property_is_drawn_with_a_valid_value_that_is_not_its_default(buckets):
    distinct = {properties for _, properties in buckets}
    for properties in distinct:
        check_properties(properties)
    for field in msgspec.structs.fields(BucketProperties):
        assert {getattr(properties, field.name) for properties in distinct} - {field.default, False}, (
            field.name
        )


def test_each_workload_runs_under_each_eviction_policy_in_a_full_cache(buckets):
    caches = [(names, policy_of(properties)) for names, properties in buckets if properties.evict]
    assert all("cache" in names for names, _ in caches)
    for name in WORKLOADS:
        assert {policy for names, policy in caches if name in names} == set(get_args(Policy)), name
