"""A replica selection policy changes the route and timing of reads, and nothing else."""

import math
from itertools import permutations
from types import SimpleNamespace

import numpy as np
import pytest
from msgspec.structs import replace

from sadik.comms.messages import Kind
from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.members.view import View
from sadik.node.coordinator import policy_selector
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.routing_inputs import RoutingInputs
from sadik.node.quorums import selection
from sadik.node.quorums.selection_policy import ReplicaSelection
from tests.members.layouts import layout_of, nodes_of
from tests.node.coordinator.scripted_peers import (
    LAYOUT,
    ME,
    Others,
    batch_of,
    coordinator,
    key_elsewhere,
    name_of,
)

PEERS = LAYOUT.names[1:]
TWO_SITES = layout_of(tuple(replace(node, zone="aaabb"[i]) for i, node in enumerate(nodes_of(5))), 16)


class Fixed(ReplicaSelection):
    def __init__(self, ranking=(), delay_ms=math.inf):
        self.ranking, self.delay_ms, self.responses, self.outstanding = ranking, delay_ms, [], []

    def on_response(self, node, time_ms, forwarded):
        self.responses.append((node, time_ms, forwarded))

    def rank(self, outstanding):
        self.outstanding.append(outstanding)
        return self.ranking

    def hedge_ms(self, node, usual_ms):
        return self.delay_ms


def raising(method):
    return type("Raising", (ReplicaSelection,), {method: lambda *_: 1 / 0})()


class Rig:
    """A coordinator with manual time. It is also the event loop for the hedge timer."""

    def __init__(self, policy, layout=LAYOUT, down=()):
        self.peers, self.timers, self.answered = Others(), [], []
        self.batches = coordinator(self.peers, policy)
        self.batches.on_routes(Routes(RoutingInputs(View(2, layout, ME, {*layout.names} - {*down}))))

    def call_later(self, delay_s, callback):
        timer = self.batches.now_ns() + round(delay_s * 1e9), callback
        self.timers.append(timer)
        return SimpleNamespace(cancel=lambda: self.timers.remove(timer))

    def advance(self, ms, *, tick=False):
        self.batches.health.clock.pass_ms(ms)
        while self.timers and self.timers[0][0] <= self.batches.now_ns():
            self.timers.pop(0)[1]()
        if tick:
            self.batches.on_tick(self.batches.now_ns())

    def submit(self, *runs):
        batch = batch_of([operation for run in runs for operation in run])
        stops = np.cumsum([len(run) for run in runs]).tolist()
        self.batches.submit(batch, stops, lambda batch, runs: self.answered.append(batch.status[0]))

    def read(self, key=None):
        self.submit([(columns.GET, key_elsewhere(self.batches) if key is None else key)])

    def primaries(self, key):
        view = self.batches.view
        return view.preference(view.partition_of(digest.digest(name_of(key))), 3)

    def key_with(self, condition):
        return next(key for key in range(1000) if condition({*self.primaries(key)}))

    def asked(self):
        return [node for node, *_ in self.peers.sent]


@pytest.fixture
def rig_of(monkeypatch):
    def make(*arguments, **options):
        rig = Rig(*arguments, **options)
        monkeypatch.setattr(policy_selector, "asyncio", SimpleNamespace(get_running_loop=lambda: rig))
        return rig

    return make


def test_reads_follow_the_ranking_unless_their_pipeline_writes(rig_of):
    policy = Fixed()
    rig = rig_of(policy)
    key = key_elsewhere(rig.batches)
    get, put = (columns.GET, key), (columns.SET, key)
    for policy.ranking in permutations(PEERS):
        rig.advance(1)
        rig.submit([get], [get, put, get], [get], [get])
        requests = rig.batches.quorums.requests.values()
        nodes = {i: request.node for request in requests for i in memoryview(request.index).cast("i")}
        best, default = min(rig.primaries(key), key=policy.ranking.index), min(rig.primaries(key))
        assert [nodes[i] for i in range(6)] == [best, default, default, default, best, best]


def test_ranking_never_overrides_site_health_or_the_local_replica():
    view = View(1, TWO_SITES, ME, PEERS[:-1])
    sites, avoided = np.array(view.sites), {PEERS[0]}
    targets = view.targets(2)
    default = selection.coordinators(targets, avoided)
    for ranking in permutations(view.nodes):
        chosen = selection.coordinators(targets, avoided, ranking)
        assert (sites[chosen] == sites[default]).all()
        assert (targets.primaries == chosen[:, None]).any(axis=1).all()
        for number in (view.me, 1, 4):
            assert ((chosen == number) == (default == number)).all()


def test_policy_sees_response_times_and_outstanding_requests(rig_of):
    policy = Fixed()
    rig = rig_of(policy)
    rig.read()
    rig.read()
    rig.advance(3)
    rig.read(rig.key_with(lambda nodes: ME in nodes))
    first, *_, last = rig.asked()
    idle = dict.fromkeys(PEERS, 0)
    assert policy.outstanding == [idle, idle | {first: 2}]
    rig.advance(4)
    rig.peers.answer(0)
    rig.peers.answer(-1)
    assert policy.responses == [(first, 7, True), (last, 4, False)]


@pytest.mark.parametrize(
    ("policy", "errors"),
    [
        *((Fixed(ranking, 0), 0) for ranking in (PEERS[::-1], [PEERS[-1]] * 9, [ME], ["stranger"])),
        *((Fixed(ranking), 1) for ranking in (None, 7, PEERS[0], [0, 1], [[]], iter(PEERS))),
        *((Fixed((), delay), 1) for delay in (None, -1, math.nan, "5", 1j, 10**400)),
        *((raising(method), 1) for method in ("rank", "hedge_ms", "on_response")),
    ],
)
def test_no_policy_changes_a_quorum_or_the_route_of_a_write(rig_of, caplog, policy, errors):
    def transcript(rig):
        """Return each message, with the number of operations that were decided before its reply."""
        messages = []
        for key in range(12):
            for kind in (columns.GET, columns.SET, columns.DELETE, columns.CLAIM):
                rig.submit([(kind, key)])
                while rig.peers.sent:
                    node, message, _, payload = rig.peers.sent[0]
                    assert node in rig.primaries(key)
                    is_ranked = (kind, message) == (columns.GET, Kind.FORWARD)
                    messages.append((is_ranked or node, message, payload, len(rig.answered)))
                    rig.peers.answer(0)
                rig.advance(1)
        assert len(rig.answered) == 48
        return messages, rig.answered

    assert transcript(rig_of(policy)) == transcript(rig_of(None))
    assert len(caplog.records) == errors


def test_hedges_fire_on_time_from_one_timer(rig_of):
    policy = Fixed()
    rig = rig_of(policy)
    for policy.delay_ms in (9, 5, 5, 7):
        rig.read()
    counts = []
    for _ in range(9):
        assert len(rig.timers) == 1
        rig.advance(1)
        counts.append(rig.answered.count(columns.AGAIN))
    assert counts == [0, 0, 0, 0, 2, 2, 3, 3, 4]
    assert not rig.timers
    rig.read()
    rig.batches.quorums.stop()
    assert not rig.timers


@pytest.mark.parametrize(("policy", "answers"), [(ReplicaSelection(), [columns.AGAIN]), (Fixed(), [])])
def test_tick_hedges_only_with_the_default_delay(rig_of, policy, answers):
    rig = rig_of(policy)
    rig.read()
    assert not rig.timers
    rig.advance(1001, tick=True)
    assert rig.answered == answers
    rig.peers.answer(0)
    rig.advance(1, tick=True)
    assert not rig.batches.quorums.selector.hedges


def test_remote_site_is_asked_on_time(rig_of):
    rig = rig_of(Fixed((), 5), TWO_SITES)
    rig.read(rig.key_with(lambda nodes: ME in nodes and len(nodes & {*PEERS[:2]}) == 1))
    rig.advance(4)
    assert len(rig.asked()) == 1
    rig.advance(1)
    assert (len(rig.asked()), rig.answered) == (2, [])


@pytest.mark.parametrize("is_primary", [False, True])
def test_policy_cannot_bring_a_fallback_into_a_quorum_sooner(rig_of, is_primary):
    rig = rig_of(Fixed((), 0), down=PEERS[:1])
    rig.read(rig.key_with(lambda nodes: PEERS[0] in nodes and (ME in nodes) == is_primary))
    rig.advance(999, tick=True)
    assert (len(rig.asked()), rig.answered) == (1, [])
    rig.advance(2, tick=True)
    assert (len(rig.asked()), rig.answered) == ((2, []) if is_primary else (1, [columns.AGAIN]))
