"""An experiment does not report "no difference" for a value that cannot have an effect."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from sadik.errors import InvalidRequest
from sadik.node.policies import ReadRepair, ReplicaSelection
from sadik.sim.latency import Constant
from sadik.sim.policy import Policy
from sadik.study import Options
from sadik.study.experiment import Experiment, Setting
from sadik.study.setting import run_setting


class Ranking(ReplicaSelection):
    def rank(self, outstanding):
        return sorted(outstanding, reverse=True)


class Hedging(ReplicaSelection):
    def hedge_ms(self, node, usual_ms):
        return 0.1


class HedgingPolicy(Policy):
    hedge_ms = Hedging.hedge_ms


class Resolving(Policy):
    def resolves(self, siblings):
        return True


class NoRepair(ReadRepair):
    def select(self, repairs):
        return []


CASES = [
    # The field, its value, a setting in which it cannot act, and the remedy that the message names.
    ("replica_selection", Ranking(), {}, {"nodes": 6}),
    ("replica_selection", Ranking(), {"sites": 3}, {"nodes": 6}),
    ("replica_selection", Ranking(), {"nodes": 4, "through": "layout"}, {"through": "node"}),
    ("replica_selection", Ranking(), {"nodes": 4, "bucket": "exact"}, {"bucket": "plain"}),
    ("replica_selection", Hedging(), {}, {"nodes": 6}),
    ("policy", HedgingPolicy(), {}, {"nodes": 6}),
    ("read_repair", NoRepair(), {"n": 1}, {"n": 3}),
    ("read_repair", NoRepair(), {"bucket": "exact"}, {"bucket": "plain"}),
    ("engine", "lmdb", {}, {"workload": "counters"}),
    ("disk", 200, {}, {"sync": "always"}),
    ("placement", "tokens", {}, {"nodes": 6}),
    ("hash", "sha256", {}, {"nodes": 6}),
]


@pytest.mark.parametrize(("name", "value", "base", "remedy"), CASES)
def test_a_comparison_without_effect_is_refused_with_a_remedy_that_works(name, value, base, remedy):
    values = {name: [getattr(Setting(), name), value]}
    ((field, cure),) = remedy.items()
    with pytest.raises(InvalidRequest, match=f"{name} has no effect .*{field}={cure}"):
        Experiment(Setting(**base), **values)
    Experiment(Setting(**base | remedy), **values)


def test_a_policy_that_resolves_siblings_needs_a_workload_that_reads_them():
    with pytest.raises(InvalidRequest, match=r"policy has no effect because only client\.read"):
        Experiment(policy=[None, Resolving()])
    Experiment(Setting(workload=lambda client, rng: client.read(b"key")), policy=[None, Resolving()])


@pytest.mark.deep
@pytest.mark.parametrize(("name", "value", "base", "remedy"), CASES)
def test_a_refused_value_would_not_have_changed_the_latency(name, value, base, remedy):
    """Constant links keep another order of messages from changing their delays."""
    usual = Setting(seconds=0.5, keys=10, clients=4, per_s=100, link=Constant(1), **base)
    baseline, changed = (
        run_setting("1", (setting, "")).load for setting in (usual, replace(usual, **{name: value}))
    )
    for side in ("reads", "writes"):
        times_ms = [sum(getattr(load, side).times_ms) for load in (baseline, changed)]
        assert times_ms[0] == pytest.approx(times_ms[1], rel=0.05)


@pytest.mark.parametrize(
    ("base", "varied"),
    [
        ({"engine": "lmdb", "disk": 5, "replica_selection": Ranking()}, {"r": [1, 2]}),
        ({}, {"nodes": [3, 6], "replica_selection": [None, Ranking()]}),
        ({}, {"engine": ["lmdb"]}),
        ({"joins": 1}, {"replica_selection": [None, Ranking()]}),
        ({"sites": 3}, {"replica_selection": [None, Hedging()]}),
        ({"fault": "kill@2-4"}, {"engine": ["log", "lmdb"]}),
        ({"workload": "INCR"}, {"placement": ["balanced", "tokens"]}),
        ({"bucket": "exact"}, {"disk": [1, 10]}),
    ],
)
def test_a_value_that_can_act_or_is_not_compared_is_accepted(base, varied):
    settings = Experiment(Setting(**base), **varied).settings.values()
    assert [tuple(getattr(setting, name) for name in varied) for setting in settings] == [
        *product(*varied.values())
    ]


def test_a_note_names_a_field_whose_values_gave_identical_runs():
    base = Setting(seconds=0.1, keys=2, clients=2)
    table = Experiment(base, r=[1, 3], pw=[0, 1]).run(Options(repetitions=1))
    assert [note.split()[0] for note in table.notes if "had no effect" in note] == ["pw"]
