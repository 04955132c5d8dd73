"""Each act has its intended effect. The machines and the operator are mocks that record their calls."""

from __future__ import annotations

import asyncio
import random
from itertools import groupby
from unittest.mock import AsyncMock, Mock

import pytest

from sadik.sim.campaign.clients import Response
from sadik.sim.campaign.nemesis import Nemesis
from sadik.sim.campaign.plan import Act, BucketPlan, Episode, TrialPlan
from sadik.sim.campaign.simulated import SimulatedMachines, simulate
from sadik.sim.campaign.verdict import Law
from tests.network import in_virtual_time
from tests.sim.campaign.scripted import ports_of, trial_of, violated


class RecordingNemesis:
    """A nemesis whose ``events`` are its calls to the machines, its requests and its waits."""

    def __init__(self, *workloads, layout=3, spares=1, **options):
        self.trial = trial = trial_of(*workloads, **options)
        self.events, self.cuts, self.down = [], set(), set()
        names = [f"n{number + 1}" for number in range(trial.plan.nodes + spares)]
        trial.sites = {
            name: f"z{at % trial.plan.sites}" for at, name in enumerate(trial.ports) if trial.plan.sites
        }
        self.machines = Mock(names=names, ports=ports_of, back_up=AsyncMock())
        self.machines.is_running = lambda name: name not in self.down
        self.machines.kill = lambda name: self._record(f"kill {name}", self.down.add(name))
        self.machines.wipe = lambda name: self._record(f"wipe {name}")
        self.machines.start = lambda name, option="", has_seeds=True: self._record(
            f"start {name}" + " without seeds" * (not has_seeds), self.down.discard(name)
        )
        self.machines.cut = lambda *path: (self.cuts.add if path[2] else self.cuts.discard)(path[:2])
        trial.wait = lambda beats: asyncio.sleep(beats, self._record("wait") if beats else None)
        self.nemesis = Nemesis(trial, self.machines)
        self.operator = self.nemesis.operator = AsyncMock()
        self.operator.layout_nodes.return_value = layout and names[:layout]
        self.operator.wait_for = lambda obstacle: obstacle()
        self.operator.wait_recovered.return_value = self.operator.repair.return_value = ""

    def _record(self, event, *_):
        self.events.append(event)

    async def perform(self, kind, seed=0):
        """Return True if the act counts as done."""
        await self.nemesis._perform(Act(kind, 0, seed))
        return bool(self.trial.verdict.counts[f"acts {kind}"])


@pytest.mark.parametrize(("nodes", "layout"), [(3, 3), (1, 3), (4, 4)])
@in_virtual_time
async def test_the_founder_returns_empty_and_without_seeds(nodes, layout):
    recorder = RecordingNemesis(nodes=nodes, layout=layout, spares=2)
    assert await recorder.perform("wipe_founder")
    assert recorder.events == ["kill n1", "wipe n1", "wait", "start n1 without seeds"]
    assert recorder.trial.split.is_open == (nodes > 3), "a lone wipe excuses nothing without fallbacks"


@pytest.mark.parametrize(("layout", "loser"), [(2, ""), (None, ""), (3, "n2")])
@in_virtual_time
async def test_founder_keeps_its_disk_unless_two_other_replicas_are_intact(layout, loser):
    recorder = RecordingNemesis(layout=layout)
    recorder.nemesis._node_with_loss = loser
    assert (await recorder.perform("wipe_founder"), recorder.events) == (False, [])


@pytest.mark.parametrize(
    ("status", "layout", "laws"), [(200, 3, set()), (409, 3, {Law.NO_TRAP}), (200, None, {Law.NO_TRAP})]
)
@in_virtual_time
async def test_a_forced_revert_must_end_the_join_of_a_dead_node(status, layout, laws):
    recorder = RecordingNemesis(layout=layout)

    async def ask(method, path, node):
        assert node not in recorder.down
        recorder.events.append(f"{method} {path}")
        return Response(status, b"")

    recorder.operator.ask = ask
    assert await recorder.perform("lose_newcomer")
    recorder.operator.change_layout.assert_awaited_once_with({"action": "join", "node": "n4"})
    assert recorder.events[-4:] == ["kill n4", "wait", "DELETE /v1/layout/stage?force=1", "start n4"]
    assert violated(recorder.trial) == laws
    assert await recorder.nemesis.lose_newcomer(random.Random(1)) is False


@pytest.mark.parametrize("home", ["z0", "z1"])
@in_virtual_time
async def test_a_site_lags_before_the_home_is_cut_off_and_tickets_wait_between(home):
    for seed in range(12):
        recorder, waits = RecordingNemesis("tickets", sites=3, properties={"home": home}), []
        trial = recorder.trial

        async def wait(beats, recorder=recorder, trial=trial, waits=waits):
            links = {frozenset(map(trial.sites.get, path)) for path in recorder.cuts}
            assert all(home in link for link in links)
            waits.append(((len(recorder.cuts), trial.holds_tickets), beats))

        trial.wait = wait
        assert await recorder.perform("lose_home", seed)
        phases = {
            state: sum(beats for _, beats in group)
            for state, group in groupby(waits[1:], lambda entry: entry[0])
        }
        assert [*phases] == [(2, False), (2, True), (4, False)]
        assert phases[2, False] > 2.5, "the lagging site's links time out"
        assert phases[4, False] > 1.5, "the home counts as down"
        assert (recorder.cuts, trial.site_cut_only.is_open) == (set(), True)


@pytest.mark.parametrize(("workload", "sites"), [("tickets", 2), ("counters", 3)])
@in_virtual_time
async def test_a_home_is_lost_only_with_tickets_and_three_sites(workload, sites):
    assert not await RecordingNemesis(workload, sites=sites, properties={"home": "z0"}).perform("lose_home")


@pytest.mark.parametrize(
    ("kinds", "is_severed"), [(["lose_home"], True), (["repair"], False), (["repair", "lose_home"], False)]
)
@in_virtual_time
async def test_only_a_cut_without_another_fault_severs_sites(kinds, is_severed):
    recorder = RecordingNemesis("tickets", sites=3, properties={"home": "z0"})
    for kind in kinds:
        await recorder.perform(kind)
    assert recorder.trial.site_cut_only.is_open == is_severed


@pytest.mark.parametrize("kind", ["wipe_founder", "lose_newcomer", "kill"])
@pytest.mark.parametrize("has_fault", [False, True])
@in_virtual_time
async def test_the_cluster_recovers_before_an_act_that_must_be_alone(kind, has_fault):
    recorder = RecordingNemesis()
    if has_fault:
        recorder.trial.fault_periods.open(0)
    await recorder.nemesis._prepare(Episode((Act(kind),)), random.Random(1))
    assert recorder.operator.wait_recovered.called == (has_fault and kind != "kill")
    assert not recorder.machines.back_up.called


@in_virtual_time
async def test_a_restore_uses_the_backup_of_an_earlier_episode():
    recorder, rng = RecordingNemesis(), random.Random(1)
    assert not await recorder.perform("back_up")
    await recorder.nemesis._prepare(Episode((Act("back_up"),)), rng)
    made_ms, wakeups = recorder.trial.now_ms(), recorder.trial.wakeups
    assert await recorder.nemesis.back_up(rng)
    assert (recorder.trial.wakeups > wakeups, recorder.trial.now_ms() > made_ms + 5000) == (True, True)
    await recorder.nemesis._prepare(Episode((Act("restore"),)), rng)
    await recorder.perform("restore")
    recorder.operator.restore.assert_awaited_once_with(recorder.machines.back_up.return_value, made_ms)


@pytest.mark.parametrize("bytes_per_s", [4000, 0])
def test_throttled_link_gets_its_bandwidth_back(bytes_per_s):
    machines = Mock(_hosts=lambda name: [name])
    SimulatedMachines.narrow(machines, "n1", "n2", bytes_per_s)
    ((sender, receiver, given),) = [call.args for call in machines._cluster.network.set_bandwidth.mock_calls]
    assert (sender, receiver, given == 4000, given > 1e6) == ("n1", "n2", bytes_per_s > 0, bytes_per_s == 0)


@pytest.mark.deep
def test_a_single_node_grows_and_its_founder_rejoins_after_a_wipe():
    episodes = tuple(Episode((Act(kind),)) for kind in ("join", "join", "wipe_founder"))
    verdict = simulate(TrialPlan(1, 1, (BucketPlan("old", ("archive",)),), episodes, False))
    assert (verdict.violations, verdict.counts["acts join"], verdict.counts["acts wipe_founder"]) == (
        [],
        2,
        1,
    )
