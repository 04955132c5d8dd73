"""The batch window: input is held for the next batch only behind requests that will complete soon."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from sadik.api.resp.batching import batch_window as gathering
from sadik.kernels import resp
from sadik.sim.latency import Constant
from sadik.sim.load import Mixed
from sadik.sim.measurements import Load
from sadik.sim.testbed import Testbed, measure, steady
from tests.api.held_answers import running_held
from tests.api.resp_node import command, turns


def test_answered_clients_join_the_same_batch_as_waiting_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A turn costs every node of a cluster much more than an operation does."""

    async def scenario() -> None:
        async with running_held() as world:
            world.node.batches.has_others = world.holds = True
            clients = [world.connect() for _ in range(3)]
            for client in clients[:2]:
                client.send(command(b"SET", b"k", b"1"))
            await world.settle()
            # A long window, so that the test passes however busy the machine is.
            monkeypatch.setattr(gathering, "_GATHER_S", 5.0)
            clients[2].send(command(b"SET", b"k", b"2"))
            world.release_all()
            await turns(5)
            clients[0].send(command(b"GET", b"k"))
            await turns(5)
            assert world.submitted == [2]
            clients[1].send(command(b"GET", b"k"))
            await turns(5)
            assert world.submitted == [2, 3]

    asyncio.run(scenario())


def test_idle_client_is_not_waited_for() -> None:
    """A client that has been silent for a while does not delay the next batch."""

    async def scenario() -> None:
        async with running_held() as world:
            world.node.batches.has_others = world.holds = True
            first, second = world.connect(), world.connect()
            first.send(command(b"SET", b"k", b"1"))
            await world.settle()
            world.release_all()
            world.clock.now_ms += 20
            second.send(command(b"SET", b"k", b"2"))
            await turns(5)
            assert world.submitted == [1, 1]

    asyncio.run(scenario())


def test_waiting_for_slow_clients_backs_off_exponentially(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each wait costs the other clients a millisecond, so waits become ever rarer."""
    monkeypatch.setattr(gathering, "_GATHER_S", 0.05)

    async def scenario() -> None:
        async with running_held() as world:
            world.node.batches.has_others = True
            slow, quick = world.connect(), world.connect()
            waited = []
            for _ in range(40):
                world.holds = True
                for client in (slow, quick):
                    client.send(command(b"SET", b"k", b"1"))
                await world.settle()
                world.holds = False
                world.release_all()
                quick.send(command(b"GET", b"k"))
                before = len(world.submitted)
                await turns(5)
                waited.append(len(world.submitted) == before)
                await world.settle()
            # After a futile wait one round is skipped, then two, then four: about 5 waits in 40 rounds.
            assert waited[0]
            assert 2 <= sum(waited) <= 8

    asyncio.run(scenario())


def test_window_shortens_when_the_batch_in_flight_completes() -> None:
    """The timer that was set for a slow batch in flight ends when that batch completes."""

    async def scenario() -> None:
        async with running_held() as world:
            gathering = world.server.batcher.window
            world.node.batches.has_others = world.holds = True
            gathering._average_latency_s = 0.01
            first, second = world.connect(), world.connect()
            first.send(command(b"GET", b"a"))
            await turns(10)
            second.send(command(b"GET", b"b"))
            await turns(1)
            late_s = gathering._timer.when()
            world.release()
            assert gathering._timer.when() < late_s - 0.005
            world.holds = False

    asyncio.run(scenario())


# Pauses.


class Crowd:
    """Clients that send one after the other, 20 microseconds apart, also while the node pauses."""

    def __init__(self, count):
        self.now_ns, self.pauses, self.turns, self.unsent = 1, [], [], []
        self.gathering = gathering.BatchWindow(self.turn, lambda: True, self, self.pause)
        self.lanes = [resp.ClientBuffer(1024, 1024) for _ in range(count)]
        for lane in self.lanes:
            lane.attach(self, self.gathering.ready_queue)

    def monotonic_ns(self):
        return self.now_ns

    def turn(self):
        self.turns.append(len(self.gathering.take()))

    def send_one(self):
        self.now_ns += 20_000
        self.unsent.pop().enlist()

    def pause(self, seconds):
        self.pauses.append(seconds)
        end_ns = self.now_ns + seconds * 1e9
        while self.unsent and self.now_ns < end_ns:
            self.send_one()

    async def round(self, senders=None):
        self.gathering.on_answered(None, self.lanes, self.now_ns, self.now_ns)
        self.unsent = self.lanes[:senders]
        while self.unsent:
            self.send_one()
            await turns(3)


def test_node_pauses_for_many_clients_once_it_knows_their_arrival_rate(monkeypatch):
    monkeypatch.setattr(gathering, "_GATHER_S", 5.0)

    async def scenario():
        crowd = Crowd(50)
        await crowd.round()
        assert not crowd.pauses
        for _ in range(10):
            crowd.pauses.clear()
            await crowd.round()
        assert 2 <= len(crowd.pauses) <= 6
        assert max(crowd.pauses) <= 0.0003
        assert crowd.turns == [50] * 11

    asyncio.run(scenario())


def test_a_node_does_not_pause_for_a_few_clients(monkeypatch):
    monkeypatch.setattr(gathering, "_GATHER_S", 5.0)

    async def scenario():
        crowd = Crowd(8)
        for _ in range(10):
            await crowd.round()
        assert (crowd.pauses, crowd.turns) == ([], [8] * 10)

    asyncio.run(scenario())


def test_a_pause_that_brings_no_client_is_the_last_one(monkeypatch):
    monkeypatch.setattr(gathering, "_GATHER_S", 5.0)

    async def scenario():
        crowd = Crowd(50)
        for _ in range(10):
            await crowd.round()
        crowd.pauses.clear()
        await crowd.round(senders=1)
        await turns(20)
        assert len(crowd.pauses) == 1

    asyncio.run(scenario())


# Between sites.

NEAR_MS = 0.1
REMOTE_MS = 40
"""One-way latency, so a remote site responds after 80 ms."""
SITES = [[Constant(NEAR_MS if here == there else REMOTE_MS) for there in range(3)] for here in range(3)]


@pytest.mark.parametrize("nodes", [3, 6])
@pytest.mark.parametrize(("r", "hops"), [(1, 0), (2, 1)], ids=["one copy", "a majority"])
def test_request_that_waits_for_a_remote_site_delays_no_other_request(nodes: int, r: int, hops: int) -> None:
    """Reads with R=1 and R=2 run alongside writes to all sites, on the same nodes. With six nodes, some
    requests reach a node that is no replica of the key and forwards them within its site."""

    async def scenario(bed: Testbed) -> Load:
        await bed.set_properties(b"read", r=r)
        await bed.set_properties(b"written", w=3)
        await bed.client(bucket=b"read").fill([b"key %d" % number for number in range(100)])
        await bed.sleep(1)
        load = partial(bed.load, per_s=100, seconds=5, clients=100, site=0)
        read_load, _ = await bed.together(
            load(Mixed(reads=1), bucket=b"read"), load(Mixed(reads=0), bucket=b"written")
        )
        return read_load

    reads = measure(scenario, steady(nodes=nodes, zones=3, sync="never"), link=SITES).reads
    assert reads.quantile_ms(0.9) <= 4 * NEAR_MS + hops * 2 * REMOTE_MS + 0.01
