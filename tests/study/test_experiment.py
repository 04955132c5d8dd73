"""Experiments find the differences that a closed form predicts, and the Pareto-optimal settings."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from pathlib import Path

import pytest

from sadik.errors import InvalidRequest
from sadik.sim.latency import Constant
from sadik.sim.policy import Policy
from sadik.storage import KeyValueEngine
from sadik.study import Options, mean_of
from sadik.study.experiment import Experiment, Setting
from sadik.study.round_trips import read_round_trips
from sadik.study.setting import on_cluster

DOCS = Path(__file__).resolve().parents[2] / "docs"


def test_a_slower_link_costs_its_round_trip_and_is_beaten():
    base = Setting(per_s=10, seconds=4, keys=10)
    experiment = Experiment(base, link={"near": Constant(1), "far": Constant(3)})
    table = experiment.run(
        Options(repetitions=3), reads=lambda runs: mean_of([run.load.reads.count for run in runs])
    )
    assert table.column("setting") == ["link=near", "link=far"]
    assert table.column("unbeaten") == [True, False]
    slower, same = (table.parts["differences"].select(figure=name) for name in ("read_mean_ms", "reads"))
    assert slower.column("difference") == [pytest.approx(4, abs=0.5)]
    assert (slower.column("stands_out"), same.column("stands_out")) == ([True], [False])
    assert table.parts["by_node"].select(setting="link=far").column("node") == ["n1", "n2", "n3"]
    assert table.parts["over_time"].select(setting="link=far").column("time_s")[:3] == [0, 0.4, 0.8]


def test_a_fast_and_a_fresh_quorum_are_both_unbeaten():
    table = Experiment(Setting(link=20, w=1, keys=2, seconds=0.7), r=[1, 3]).run(Options(repetitions=2))
    assert table.column("unbeaten") == [True, True]
    assert table.column("stale")[0] > 0.1 > table.column("stale")[1] == 0
    assert table.column("stale_versions")[0] >= 1
    assert 0 < table.column("stale_age_ms")[0] < 100
    assert table.column("stale_age_ms")[1] is None


@pytest.mark.parametrize(
    ("varied", "complaint"),
    [
        ({"quorum": [1]}, "unknown setting 'quorum'; available: nodes"),
        ({"r": 1}, r"r takes a list of values, such as r=\[1\]"),
        ({"r": [1, 1]}, "distinct names"),
        ({"r": []}, "needs one or more values"),
    ],
)
def test_a_wrong_experiment_is_refused_before_it_runs(varied, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        Experiment(**varied)


def test_the_manual_quotes_an_example_of_forty_lines():
    example = (DOCS / "studies/fastest-replica.py").read_text()
    run = example[example.index("def run(") :]
    assert f"```py\n{run}```" in (DOCS / "study" / "experiments.md").read_text()
    assert example.count("\n") <= 40


class Last(Policy):
    def choose(self, replicas):
        return replicas[-1]


@pytest.mark.parametrize(
    ("base", "name", "value"),
    [
        ({}, "far_ms", 200),
        ({}, "n", 5),
        ({}, "policy", Last()),
        ({"nodes": 2}, "w", 3),
        ({"bucket": "exact"}, "lww", True),
        ({"workload": print}, "distribution", "uniform"),
        ({"sites": read_round_trips(b"a,b,5")}, "link", 9),
    ],
)
def test_a_value_without_effect_is_refused_whether_fixed_or_varied(base, name, value):
    with pytest.raises(InvalidRequest, match=f"{name} has no effect"):
        Experiment(Setting(**base, **{name: value}), r=[1, 2])
    with pytest.raises(InvalidRequest, match=f"{name} has no effect"):
        Experiment(Setting(**base), **{name: [getattr(Setting(), name), value]})


def test_a_value_needs_an_effect_in_only_one_combination():
    assert len(Experiment(sites=[1, 3], far_ms=[20, 200]).settings) == 4


def test_staleness_is_reported_only_where_it_was_measured():
    async def untracked(client, rng):
        await client.ask(b"text", b"SET", b"text", b"words")
        await client.get(b"text")

    workloads = {
        "ask": lambda client, rng: client.ask(b"k", b"GET", b"k"),
        "transact": lambda client, rng: client.transact(b"k", [[b"GET", b"k"]]),
        "untracked": untracked,
        "get": lambda client, rng: client.get(b"key 1"),
        "lag": lambda client, rng: client.ask(b"k", b"GET", b"k", lag=lambda reply: (1, 5.0)),
    }
    table = Experiment(Setting(seconds=0.1, keys=2), workload=workloads).run(Options(repetitions=1))
    assert table.column("stale") == [None, None, None, 0, 1]
    assert set(table.parts["by_node"].select(setting="workload=ask").column("stale")) == {None}
    assert not table.parts["differences"].select(figure="stale").rows
    assert set(table.column("unbeaten")) == {None}, "one repetition has no intervals"


@pytest.mark.parametrize("policy", [None, Last()])
def test_routed_clients_fail_over_from_a_dead_node(policy):
    async def mixed(client, rng):
        key = b"key %d" % rng.randrange(20)
        await client.get(key)
        await client.set(key)
        await client.transact(key, [[b"EXPIRE", key, b"99"]])

    base = Setting(
        workload=mixed, through="layout", policy=policy, fault="kill", seconds=1, per_s=50, clients=3
    )
    assert Experiment(base).run(Options(repetitions=1)).column("failed")[0] < 0.02


def own_parts():
    """Return an engine, a hash and a placement that no other process can import."""

    class DictEngine(KeyValueEngine):
        def connect(self, directory):
            self.pairs = {}

        def read(self, key):
            return self.pairs.get(key)

        def walk(self, first, last):
            return sorted(pair for pair in self.pairs.items() if first <= pair[0] <= last and pair[1])

        def write(self, changes):
            self.pairs.update(changes)

        def flush(self): ...

        def disconnect(self): ...

    def md5(data):
        return hashlib.md5(data).digest()

    @dataclass
    class Fixed:
        first: int

        def __call__(self, task):
            return [
                [(self.first + step) % len(task.nodes) for step in range(task.replicas)]
            ] * task.partitions

    return {"engine": DictEngine, "hash": md5, "placement": Fixed(1)}


def test_nodes_use_the_parts_that_a_setting_has_as_objects():
    async def scenario(bed):
        await bed.client().set(b"key")
        await bed.sleep(0.1)
        node = bed.nodes[1]
        assert node.node.store.sets([bed.cluster.shape.digest(b"key")])[0]
        assert bed.cluster.shape.hasher is parts["hash"]
        return node.config.storage.engine, node.node.members.state.layout.assignment.tolist()

    parts = own_parts()
    assert on_cluster(Setting(nodes=4, partitions=2, **parts), scenario, "1") == (
        "dictengine",
        [[1, 2, 3]] * 2,
    )


@pytest.mark.deep
def test_objects_reach_worker_processes_and_are_labelled_by_their_names():
    engine, md5, placement = own_parts().values()
    base = Setting(workload="counters", seconds=0.1, keys=2, clients=2, partitions=4)
    experiment = Experiment(base, engine=["log", engine], hash=[md5], placement={"fixed": placement})
    table = experiment.run(Options(jobs=2, repetitions=1))
    assert table.column("setting")[1] == "engine=DictEngine hash=md5 placement=fixed"
    assert table.column("failed") == [0, 0]
    assert any("no simulated time" in note for note in table.notes)


@pytest.mark.parametrize(
    ("given", "complaint"),
    [
        ({"engine": dict}, "not a subclass of sadik.storage.KeyValueEngine"),
        ({"engine": own_parts()["engine"]()}, "engine must be a name or a class, not <"),
        ({"engine": type("Memory", (own_parts()["engine"],), {})}, "rename the class"),
        ({"hash": bytes}, "must return 16 bytes"),
        ({"placement": 5}, "placement must be a name or a function, not 5"),
    ],
)
def test_an_object_that_is_no_such_part_is_refused(given, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        Setting(**given)
