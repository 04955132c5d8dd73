"""Policies reach a node by name or as objects, and a faulty one does no harm."""

from __future__ import annotations

import math
import runpy
from itertools import pairwise
from pathlib import Path

import pytest

from docs.example.sadik_example.phi import PhiAccrual
from sadik.cli.node import main
from sadik.config import build
from sadik.errors import InvalidRequest
from sadik.node.policies import FailureDetector, Policies, ReadRepair
from sadik.sim.latency import Constant, Exponential, Mixture
from sadik.sim.load import Mixed
from sadik.sim.policy import Policy, node_policies
from sadik.sim.testbed import measure, steady
from sadik.study.compare import experiment_of, values_of
from sadik.study.setting import Setting, on_cluster
from tests.installed import installed

EXAMPLE = Path(__file__).parents[2] / "docs" / "example"


class Detector(FailureDetector):
    heartbeat_ms = 100

    def __init__(self, **methods):
        vars(self).update(methods)


class Repairer(ReadRepair):
    def __init__(self, select):
        self.select = select


def fail(*arguments):
    raise KeyError("a bug")


@pytest.fixture
def package(tmp_path):
    points = {"phi": f"{__name__}:PhiAccrual", "needy": f"{__name__}:Repairer", "lost": "no_such_module:Lost"}
    with installed(tmp_path, {"sadik.policies": points}):
        yield


@pytest.mark.parametrize("processes", ["1", "2"])
@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--failure-detector=psi", "unknown policy 'psi'; available: lost, needy, phi"),
        ("--failure-detector=lost", "cannot load policy 'lost' from package guest: ModuleNotFoundError"),
        ("--replica-selection=phi", "must be a subclass of sadik.node.policies.ReplicaSelection"),
        ("--read-repair=needy", "read_repair 'needy' cannot be instantiated: TypeError"),
    ],
)
def test_a_bad_policy_stops_the_start_before_any_write(package, tmp_path, capsys, option, message, processes):
    assert main([option, "--processes", processes, "--data", str(tmp_path / "data")], environment={}) == 2
    assert message in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


def test_invalid_and_conflicting_objects_are_refused(package):
    with pytest.raises(InvalidRequest, match="failure_detector must be an instance of"):
        Setting(failure_detector=PhiAccrual)
    for interval_ms in (0, math.nan, "50"):
        with pytest.raises(InvalidRequest, match="heartbeat_ms must be"):
            Policies(failure_detector=PhiAccrual(heartbeat_ms=interval_ms))
    with pytest.raises(InvalidRequest, match="two were given"):
        Policies(failure_detector=PhiAccrual()).with_installed(build({"failure_detector": "phi"}))


def test_the_methods_of_a_simulator_policy_share_one_copy():
    class Counting(Policy):
        hedges = 0

        def hedge_ms(self, node, usual_ms):
            self.hedges += 1
            return usual_ms

        def repairs(self):
            return self.hedges > 0

        gathers = repairs

    policies, gathers = node_policies(Policies(), original := Counting())
    assert (policies.read_repair.select(["repair"]), gathers()) == ((), False)
    policies.replica_selection.hedge_ms("n1", 5)
    assert (policies.read_repair.select(["repair"]), gathers(), original.hedges) == (["repair"], True, 0)
    with pytest.raises(InvalidRequest, match="two were given"):
        node_policies(Policies(read_repair=ReadRepair()), original)


@pytest.mark.deep
def test_an_experiment_gives_each_node_its_own_instance_of_a_named_policy(package):
    async def scenario(bed):
        return [sorted(machine.node.policies.failure_detector.intervals_ms) for machine in bed.nodes]

    default, phi = experiment_of(values_of(["failure_detector=default,phi"]), None).settings.values()
    assert default.policies() == Policies()
    assert on_cluster(phi, scenario, "1") == [["n2", "n3"], ["n1", "n3"], ["n1", "n2"]]


async def detection_s(bed):
    await bed.sleep(2)
    assert not bed.demoted()
    bed.nodes[2].pause()
    frozen_s = bed.now_s
    await bed.cluster.wait_until(lambda: bed.demoted() == {"n3"}, "n3 is demoted", 5)
    return bed.now_s - frozen_s


def with_detector(scenario, detector, **options):
    return measure(scenario, steady(nodes=3), policies=Policies(failure_detector=detector), **options)


@pytest.mark.deep
def test_the_base_detector_changes_nothing_and_a_trusting_one_leaves_the_link_timeout():
    assert with_detector(detection_s, FailureDetector()) == with_detector(detection_s, None) < 1
    assert 1.8 < with_detector(detection_s, Detector(suspicion=lambda *_: 0)) < 2.3


@pytest.mark.deep
@pytest.mark.parametrize(
    "methods",
    [
        *({name: fail} for name in ("on_connect", "on_heartbeat", "suspicion")),
        *({"suspicion": lambda *_, level=level: level} for level in (None, "1", math.nan, -1)),
    ],
)
def test_a_faulty_detector_falls_back_to_the_default(methods):
    times_s = []

    async def scenario(bed):
        times_s.append(await detection_s(bed))

    with pytest.raises((KeyError, InvalidRequest), match=r"a bug|suspicion returned an invalid result"):
        with_detector(scenario, Detector(**methods))
    assert times_s[0] < 1


@pytest.mark.deep
def test_heartbeats_are_regular_under_load_and_exclude_the_nodes_own_pause():
    class Recording(Detector):
        def on_heartbeat(self, node, now_ms):
            self.times_ms += [now_ms] * (node == "n2")

    async def scenario(bed):
        await bed.load(Mixed(), per_s=100, seconds=1, clients=3)
        bed.nodes[0].pause()
        await bed.sleep(1)
        bed.nodes[0].resume()
        await bed.sleep(2)
        return bed.nodes[0].node.policies.failure_detector.times_ms

    times_ms = with_detector(scenario, Recording(times_ms=[]), link=Constant(1))
    assert len(times_ms) > 25
    intervals_ms = sorted(later - earlier for earlier, later in pairwise(times_ms))
    assert intervals_ms[1:-1] == pytest.approx([100] * (len(intervals_ms) - 2), abs=5)
    assert intervals_ms[-1] < 250


@pytest.mark.deep
def test_increments_stay_ordered_under_a_detector_that_suspects_all_nodes():
    replies, demoted = [], set()

    async def scenario(bed):
        async def increment(client, rng):
            replies.append(await client.ask(b"count", b"INCR", b"count"))
            demoted.update(bed.demoted())

        await bed.sleep(2)
        await bed.load(increment, per_s=50, seconds=6, clients=6)
        return int(await bed.client().ask(b"count", b"GET", b"count"))

    link = Mixture((0.98, Exponential(0.5)), (0.02, Constant(120)))
    total = with_detector(scenario, Detector(suspicion=lambda *_: math.inf), link=link)
    numbers = [reply for reply in replies if isinstance(reply, int)]
    assert len(demoted) > 1
    assert 200 < len(numbers) == len(set(numbers)) <= total <= len(replies)


def read_stale_keys(select, still_stale, reader=0):
    """Read keys that are stale on n3, and append those that remain stale to ``still_stale``."""
    keys = [b"old", b"new", b"deleted", b"expiring", b"counter"]

    async def scenario(bed):
        client = bed.client(node=0)
        await client.fill([b"old", b"deleted"])
        await bed.sleep(1)
        bed.nodes[2].kill()
        await bed.sleep(1)
        for command in (b"SET old 1", b"SET new 1", b"DEL deleted", b"SET expiring 1 EX 99", b"INCR counter"):
            await client.ask(command.split()[1], *command.split())
        await bed.sleep(10)
        await bed.start(bed.nodes[2])
        await bed.sleep(3)
        assert len(bed.differing(keys)) == len(keys)
        client = bed.client(node=reader)
        assert [await client.ask(key, b"GET", key) for key in keys] == [b"1", b"1", None, b"1", b"1"]
        await bed.sleep(0.1)
        still_stale.extend(bed.differing(keys))
        return sum(counter.value for node in bed.nodes for counter in node.node.instruments.repaired.values())

    shape = steady(nodes=3, hint_age_ms=1000, exchange_interval_ms=0)
    return measure(scenario, shape, policies=Policies(read_repair=Repairer(select)))


@pytest.mark.deep
@pytest.mark.parametrize("reader", [0, 2])
def test_policy_can_skip_only_the_repair_of_strings_without_a_ttl(reader):
    offered, still_stale = [], []
    assert read_stale_keys(lambda repairs: offered.extend(repairs) or [], still_stale, reader) == 3
    assert still_stale == [b"old", b"new"]
    assert [repair[:4] for repair in offered] == [(b"0", b"old", "n3", False), (b"0", b"new", "n3", True)]


@pytest.mark.deep
@pytest.mark.parametrize("select", [fail, lambda _: False, lambda repairs: [repairs[0]._replace(node="n9")]])
def test_a_faulty_read_repair_policy_repairs_everything(select):
    still_stale = []
    with pytest.raises((KeyError, InvalidRequest), match=r"a bug|select returned an invalid result"):
        read_stale_keys(select, still_stale)
    assert still_stale == []


def test_phi_follows_the_normal_distribution_and_restarts_with_each_link():
    detector = PhiAccrual(threshold=2)
    detector.on_connect("n1", 0)
    for number in range(21):
        detector.on_heartbeat("n1", 100 * number + 20 * (number % 2))
    # The intervals have a mean of 100 and a deviation of 20, and the 99th percentile is at 2.326 deviations.
    assert detector.phi("n1", 2100) == pytest.approx(math.log10(2))
    assert detector.suspicion("n1", 2100 + 2.326 * 20, 0) == pytest.approx(1, abs=0.001)
    assert detector.phi("n1", 10**6) == math.inf
    detector.on_connect("n1", 10**6)
    assert detector.suspicion("n1", 10**6, 0.25) == 0.25


@pytest.mark.deep
def test_the_study_finds_phi_faster_with_jitter_and_wrong_with_spikes(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    measured = runpy.run_path(str(EXAMPLE / "studies" / "phi.py"))["measured"]
    (timeout_ms, _), (phi_ms, mistakes) = (
        measured("1", ("jittery", name, 3)) for name in ("timeout", "phi 8")
    )
    assert 1.5 * phi_ms < timeout_ms
    assert mistakes == 0 < measured("1", ("spiky", "phi 8", 30))[1]
