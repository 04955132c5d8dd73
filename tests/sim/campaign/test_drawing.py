"""Seeds draw all parts of the campaign, and a plan is plain data."""

from __future__ import annotations

import importlib
from collections import Counter

import msgspec
import pytest

from sadik.node.rebalancing import copy_source
from sadik.node.repair.anti_entropy import local_replica
from sadik.node.repair.anti_entropy import messages as exchange_messages
from sadik.sim.campaign.drawing import decode_trial, draw_trial
from sadik.sim.campaign.nemesis import ACTS, Nemesis
from sadik.sim.campaign.page_sizes import drawn_page_sizes, page_constants
from sadik.sim.campaign.workloads import WORKLOADS


def test_a_thousand_seeds_draw_every_part():
    plans = [draw_trial(seed) for seed in range(1000)]
    buckets = [bucket for plan in plans for bucket in plan.buckets]
    assert {plan.nodes for plan in plans if not plan.absent} == set(range(1, 8))
    assert max(plan.nodes for plan in plans if plan.absent) == 12
    assert {act.kind for plan in plans for episode in plan.episodes for act in episode.acts} == set(ACTS)
    assert 400 < sum(plan.has_shipped_times for plan in plans) < 500
    for name, workload in WORKLOADS.items():
        kinds = {"consistent" in bucket.properties for bucket in buckets if name in bucket.workloads}
        assert kinds == ({False} if workload.evicts or workload.needs_siblings else {False, True}), name
    assert all(callable(getattr(Nemesis, kind)) for kind in ACTS)


def test_plan_round_trips_through_json():
    for seed in range(20):
        assert decode_trial(msgspec.json.encode(draw_trial(seed)).decode()) == draw_trial(seed)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"nodes": 0}, "nodes"),
        ({"episodes": [{"acts": [{"kind": "kill", "at": "noon"}]}]}, "unknown step 'noon'"),
        ({"episodes": [{"acts": [{"kind": "join", "at": "update read"}]}]}, "unknown aimed fault 'join'"),
        ({"buckets": [{"name": "b", "workloads": ["chess"]}]}, "unknown workload 'chess'"),
        ({"episodes": [{"acts": [{"kind": "flood"}]}]}, "unknown act 'flood'"),
    ],
)
def test_a_wrong_plan_is_refused_by_name(change, reason):
    with pytest.raises(ValueError, match=reason):
        decode_trial(msgspec.json.encode(msgspec.to_builtins(draw_trial(1)) | change).decode())


def test_drawn_page_sizes_start_at_one_and_are_restored_afterwards():
    shipped, drawn = copy_source.PAGE_KEYS, set()
    for seed in range(1, 60):
        with drawn_page_sizes(seed):
            drawn.add(copy_source.PAGE_KEYS)
            assert local_replica.PAGE_KEYS_MAX == exchange_messages.PAGE_KEYS_MAX
    assert (min(drawn), copy_source.PAGE_KEYS) == (1, shipped)
    assert 100 < max(drawn) <= shipped
    assert len(page_constants()) > 40


def test_the_windows_are_drawn_like_page_sizes():
    """The campaign finds constants by name, so a rename would silently take one out of it."""
    importlib.import_module("sadik.sim.campaign.simulated")
    page_constants.cache_clear()
    windows = {f"_WINDOW_{kind}" for kind in ("CONGESTED", "UNCONGESTED", "SCRIPTS", "COMMANDS")}
    assert {*windows, "_TICK_COST_MAX"} <= {name for _, name in page_constants()}


def kinds_of(plan):
    return [act.kind for episode in plan.episodes for act in episode.acts]


def test_the_optional_parts_are_in_a_minority_of_the_trials_and_only_where_they_are_safe():
    plans, parts = [draw_trial(seed) for seed in range(600)], Counter()
    for plan in plans:
        kinds = kinds_of(plan)
        parts.update({*kinds, *(name for bucket in plan.buckets for name in bucket.workloads)})
        assert not (plan.absent and {"wipe_founder", "lose_newcomer"} & {*kinds})
        assert plan.sites == 3 or "lose_home" not in kinds
        for bucket in plan.buckets:
            if bucket.name.startswith("python") and bucket.properties.get("ttl_ms") == 1000 * plan.beat_s:
                assert bucket.workloads == ("logins",)
                parts["short default TTL"] += 1
        if "back_up" in kinds:
            assert (plan.nodes, kinds[0], "restore" in kinds) == (1, "back_up", True)
            assert all(episode.settles for episode in plan.episodes)
        elif kinds[-1:] in (["wipe_founder"], ["lose_newcomer"]):
            parts["last act"] += 1
    names = ["administration", "logins", "python calls", "python counters", "archive", "last act"]
    assert all(0.03 < parts[name] / len(plans) < 0.25 for name in names), parts
    assert 0 < parts["short default TTL"] < parts["logins"] / 2
    failbacks = [kinds_of(plan)[0] for plan in plans if plan.sites == 3 and plan.buckets[-1].name == "desk"]
    assert {*failbacks} == {"lose_home", "cut_site"}
    assert all(plan.sites for plan in plans if "cut_site" in kinds_of(plan))
