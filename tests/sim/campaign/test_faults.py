"""Aimed faults hit their steps, and only real outages excuse an anomaly."""

from __future__ import annotations

import pytest

from sadik.sim.campaign import simulated
from sadik.sim.campaign.drawing import draw_trial, has_absence
from sadik.sim.campaign.nemesis import AIMED, pair_name
from sadik.sim.campaign.outages import Outages
from sadik.sim.campaign.plan import Act, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.running import run_trial
from sadik.sim.campaign.steps import STEPS
from sadik.sim.campaign.trial import Trial


def plan_of(*acts, nodes=3, workload="counters", **options):
    properties = {"evict": True, "bytes_max": 24_000} if workload == "cache" else {}
    bucket = BucketPlan("app", (workload,), ("slots", "together"), properties)
    return TrialPlan(1, nodes, (bucket,), (Episode(acts),), has_shipped_times=False, **options)


@pytest.mark.parametrize(
    ("nodes", "outages", "is_split"),
    [
        ("abcd", ["ab ac"], False),
        ("abcd", ["ab ac ad"], False),
        ("abcd", ["ac ad bd"], False),
        ("abcd", ["ab", "cd"], False),
        ("abcd", ["ac ad bc bd"], True),
        ("abcde", ["ab ac ad ae", "cb db eb"], True),
        ("abc", ["ab ac bc"], False),
    ],
)
def test_broken_links_are_a_partition_only_if_fallbacks_may_replace_two_nodes(nodes, outages, is_split):
    trial = Trial(plan_of(), lambda: 0.0)
    trial.ports = dict.fromkeys(nodes)
    tracked = Outages(trial)
    for paths in outages:
        with tracked.during([tuple(path) for path in paths.split()]):
            assert trial.sloppy.is_open == (len(nodes) > 3)
    assert trial.split.is_open == is_split


@pytest.mark.parametrize("fails_over", [False, True])
def test_the_loss_of_a_single_node_site_excuses_only_clients_that_move_to_another(fails_over):
    bucket = BucketPlan("b", ("counters",), properties={"r": "local", "w": "local"}, site="z0")
    trial = Trial(TrialPlan(1, 3, (bucket,), ()), lambda: 0.0)
    trial.ports, trial.sites = dict.fromkeys("abc"), {"a": "z0", "b": "z1", "c": "z2"}
    trial.failover_buckets = {"b"} if fails_over else set()
    with Outages(trial).during([("a", "b"), ("a", "c")]):
        assert trial.sloppy_local["b"].is_open == fails_over


@pytest.mark.parametrize(("paths", "nodes"), [("ab ac", "bc"), ("ab ac ad", "")])
def test_events_may_be_lost_briefly_on_the_broken_links_of_a_node_that_has_others(paths, nodes):
    trial = Trial(plan_of(), lambda: 0.0)
    trial.ports = dict.fromkeys("abcd")
    with Outages(trial).during([tuple(path) for path in paths.split()]):
        spans = {node: periods.spans for node, periods in trial.silently_cut.items()}
    assert spans == {node: [[0, 600]] for node in nodes}


@pytest.mark.deep
def test_a_repair_or_a_conversion_excuses_no_stale_read(monkeypatch):
    trials = []

    def run_and_keep(trial, machines):
        trials.append(trial)
        return run_trial(trial, machines)

    monkeypatch.setattr(simulated, "run_trial", run_and_keep)
    assert simulated.simulate(plan_of(Act("repair"), Act("convert"), nodes=4)).counts["acts convert"] == 1
    assert trials[0].sloppy.spans == trials[0].split.spans == []


@pytest.mark.deep
def test_seeds_draw_every_step_and_every_shape():
    plans = [draw_trial(seed) for seed in range(20_000) if seed < 3000 or has_absence(seed)]
    aimed = [act for plan in plans for episode in plan.episodes for act in episode.acts if act.at]
    assert {act.at for act in aimed} == set(STEPS)
    assert {act.kind for act in aimed} == set(AIMED)
    assert {plan.sites for plan in plans} == {0, 2, 3}
    assert any(len(set(plan.processes)) > 1 for plan in plans)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("step", "cause", "workload"),
    [
        ("update write", "clock", "counters"),
        ("takeover demote", "isolate", "counters"),
        ("conversion prepare", "convert", "counters"),
        ("barrier probe", "clock", "cache"),
        ("eviction bury", "clock", "cache"),
        ("expiry confirm", "clock", "limiters"),
        ("refill compare", "wipe", "counters"),
        ("proof record", "repair", "carts"),
    ],
)
def test_a_fault_hits_a_step_of_each_protocol(step, cause, workload):
    verdict = simulated.simulate(plan_of(Act("kill", at=step), Act(cause, 0.01), workload=workload))
    assert (verdict.counts[pair_name(step, "kill")], verdict.violations) == (1, [])


@pytest.mark.deep
def test_a_backup_of_sites_and_processes_is_copied_back_deterministically():
    plan, log = plan_of(Act("copy_back"), sites=2, processes=(2, 1, 3)), []
    verdict = simulated.simulate(plan, log.append)
    assert (verdict.counts["acts copy_back"], verdict.violations) == (1, [])
    assert any("n3~3.2 logs" in line for line in log)
    assert verdict.hash == simulated.simulate(plan).hash


@pytest.mark.deep
@pytest.mark.parametrize("properties", [{}, {"consistent": True}])
def test_a_crowd_makes_an_overloaded_node_shed_and_loses_no_update(properties):
    bucket = BucketPlan("app", ("bank run",), properties=properties)
    for seed in range(1, 9):
        verdict = simulated.simulate(TrialPlan(seed, 3, (bucket,), (Episode((Act("overload", 0, seed),)),)))
        assert verdict.violations == []
        if verdict.counts["shed requests"]:
            return
    pytest.fail("no trial has shed a request")
