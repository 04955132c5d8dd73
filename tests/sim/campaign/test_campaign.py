"""The seeds of the last passing ``make campaign`` still pass, and so do the plans that once failed."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from sadik.sim.campaign.campaign import Summary, shrink, try_seed
from sadik.sim.campaign.drawing import decode_trial, draw_trial
from sadik.sim.campaign.plan import Act, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import simulate
from sadik.sim.campaign.verdict import Finding, Law, Verdict
from sadik.sim.campaign.workloads import WORKLOADS

HERE = Path(__file__).parent
PASSED = json.loads((HERE / "passed.json").read_text())
SEEDS = range(PASSED["first_seed"], PASSED["first_seed"] + PASSED["seeds"])[:40]
DRAWS = 3
"""Any code change alters the delays of a run, so each plan runs with several seeds."""


@pytest.mark.deep
@pytest.mark.parametrize("seed", SEEDS)
def test_a_passed_seed_breaks_no_law(seed):
    assert try_seed(seed).violations == [], f"sadik sim trial {seed}"


@pytest.mark.deep
@pytest.mark.parametrize("path", sorted(HERE.glob("regressions/*.json")), ids=lambda path: path.stem)
def test_a_plan_that_failed_once_breaks_no_law(path):
    plan = decode_trial(path.read_text())
    for seed in range(plan.seed, plan.seed + DRAWS):
        assert simulate(replace(plan, seed=seed)).violations == [], seed


@pytest.mark.parametrize("name", WORKLOADS)
def test_a_workload_keeps_all_six_laws_on_a_healthy_cluster(name):
    properties = {"evict": True, "bytes_max": 24_000} if WORKLOADS[name].evicts else {}
    bucket = BucketPlan("app", (name,), properties=properties)
    verdict = simulate(TrialPlan(1, 3, (bucket,), (Episode((Act("repair"),)),), has_shipped_times=False))
    assert verdict.violations + verdict.counted == []
    assert verdict.counts["requests done"] > 5
    assert verdict.counts["requests unknown"] == 0


def test_trial_is_deterministic():
    episode = Episode((Act("rolling_restart"), Act("convert")))
    plan = TrialPlan(1, 2, (BucketPlan("app", ("tenants",), ("slots", "tags")),), (episode,), False, pages=1)
    assert simulate(plan).hash == simulate(plan).hash != simulate(replace(plan, seed=2)).hash


def test_shrinking_keeps_only_the_parts_that_break_the_law():
    def run(plan):
        acts = {act.kind for episode in plan.episodes for act in episode.acts}
        fails = "kill" in acts and any("bank" in bucket.workloads for bucket in plan.buckets)
        return Verdict(plan.seed, [Finding(Law.KEPT, "lost")] * fails)

    buckets = (BucketPlan("a", ("locks",)), BucketPlan("b", ("carts", "bank")))
    episodes = (Episode((Act("join"), Act("kill"))), Episode((Act("split"),)))
    small = shrink(TrialPlan(1, 5, buckets, episodes, pages=7, skew_ms=20), run)
    assert small == TrialPlan(1, 3, (BucketPlan("b", ("bank",)),), (Episode((Act("kill"),)),))
    assert shrink(clean := replace(draw_trial(1), episodes=()), run) == clean


def test_a_summary_counts_a_seed_once_for_each_law():
    summary = Summary()
    summary.add(Verdict(1, counted=[Finding(Law.ORDER, "first"), Finding(Law.ORDER, "second")]))
    summary.add(failed := Verdict(2, [Finding(Law.GONE, "back")], [Finding(Law.ORDER, "third")]))
    assert (summary.seeds, summary.failed, summary.counted) == (2, [failed], {Law.ORDER: 2})
    assert summary.examples == {Law.ORDER: (1, "first")}
