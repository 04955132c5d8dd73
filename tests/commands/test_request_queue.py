"""Admission control and load shedding, with a server whose throughput is 100 requests per second."""

import asyncio
from collections import deque
from types import SimpleNamespace

import pytest

from sadik.commands.request_queue import RequestQueue
from sadik.config import NodeConfig
from sadik.env.awaiting import woken
from sadik.metrics.registry import Registry
from sadik.node.load import LoadMonitor
from sadik.sim.loop import run


def now_ns():
    return int(asyncio.get_running_loop().time() * 1e9)


class Server:
    """A request is the time of its arrival."""

    def __init__(self, patience_s, window=4):
        self.load = LoadMonitor(SimpleNamespace(monotonic_ns=now_ns), lambda: (0, 0), Registry())
        self.load.is_busy, self.patience_ns = True, patience_s * 1e9
        self.queue = RequestQueue(self, self.load, NodeConfig(), None, window, 16)
        self.admitted, self.in_time, self.refused = deque(), [], []

    def admit(self, request):
        self.queue.enter(request, 1, 0)
        self.admitted.append(request)

    def admit_from(self, queue):
        while (request := queue.take()) is not None:
            self.admit(request)

    def has_left(self, request, since_ns):
        return now_ns() - request > self.patience_ns

    def refuse(self, request, reply):
        assert reply.code == "BUSY"
        assert reply.value.endswith("nothing was done")
        self.refused.append(now_ns() - request)

    async def offer(self, factor, seconds):
        self.in_time, self.refused = [], []
        for _ in range(100 * seconds):
            for request in range(now_ns(), now_ns() + factor):
                self.admit(request) if self.queue.is_open() else self.queue.add(request, request + 5 * 10**9)
            await asyncio.sleep(0.01)
            if self.admitted:
                self.queue.leave(request := self.admitted.popleft())
                self.in_time += [request] * (not self.has_left(request, 0))


@pytest.mark.parametrize("patience_s", [0.6, 1, 60])
@pytest.mark.parametrize("factor", [2, 5])
def test_goodput_stays_at_the_capacity_and_the_queue_recovers(factor, patience_s):
    async def story():
        server = Server(patience_s)
        await server.offer(factor, 9)
        await server.offer(factor, 3)
        assert len(server.in_time) == 300
        assert max(server.refused) < 0.3e9
        assert "overload" in server.load.bottlenecks()
        await server.offer(0, 1)
        assert server.queue.is_open()

    run(story())


def test_goodput_stays_if_the_smallest_window_takes_longer_than_clients_wait():
    async def story():
        server = Server(1, window=120)
        await server.offer(3, 9)
        await server.offer(3, 3)
        assert len(server.in_time) == 300

    run(story())


def test_a_burst_of_patient_clients_is_served_in_order():
    async def story():
        server = Server(60)
        await server.offer(3, 1)
        first = server.in_time
        await server.offer(0, 2)
        assert len(first + server.in_time) == 300
        assert first + server.in_time == sorted(first + server.in_time)

    run(story())


def test_slow_answers_close_the_window_only_at_a_busy_node_and_not_for_ever():
    async def story():
        server = Server(60)
        for request in range(8):
            server.admit(request)
        await woken(asyncio.Event(), 0.2)
        assert not server.queue.has_room()
        server.load.is_busy = False
        assert server.queue.has_room()
        server.load.is_busy = True
        await woken(asyncio.Event(), 0.4)
        assert server.queue.has_room()

    run(story())
