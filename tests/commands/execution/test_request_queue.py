"""Admission control and load shedding, with a server whose throughput is 100 requests per second."""

import asyncio
from collections import deque
from types import SimpleNamespace

import pytest

from sadik.commands.execution.request_queue import RequestQueue
from sadik.config import NodeConfig
from sadik.env.awaiting import woken
from sadik.metrics.registry import Registry
from sadik.node.load import LoadMonitor
from sadik.sim.runtime.loop import run
from tests.network import pass_ms
from tests.node.takeover.fakes import MS, in_virtual_time

WINDOW_BYTES = NodeConfig().peers.peer_queue_bytes_max // 8


def now_ns():
    return int(asyncio.get_running_loop().time() * 1e9)


def new_load(clock=now_ns):
    return LoadMonitor(SimpleNamespace(monotonic_ns=clock), lambda: (0, 0), Registry())


class Server:
    """A simulated server. Each request is represented by its arrival time."""

    def __init__(self, timeout_s, window=4):
        self.load = new_load()
        self.load.is_busy, self.timeout_ns = True, timeout_s * 1e9
        self.queue = RequestQueue(self, self.load, NodeConfig(), None, window, 16)
        self.admitted, self.in_time, self.refused = deque(), [], []

    def admit(self, request):
        self.queue.enter(request, 1, 0)
        self.admitted.append(request)

    def admit_from(self, queue):
        while (request := queue.take()) is not None:
            self.admit(request)

    def has_left(self, request, since_ns):
        return now_ns() - request > self.timeout_ns

    def work_of(self, request):
        return 1

    def refuse(self, request, reply):
        assert reply.code == "BUSY"
        assert reply.value.endswith("nothing was done")
        self.refused.append(now_ns() - request)

    async def offer(self, factor, seconds):
        self.in_time, self.refused = [], []
        for _ in range(100 * seconds):
            for request in range(now_ns(), now_ns() + factor):
                self.admit(request) if self.queue.is_open() else self.queue.add(request)
            await asyncio.sleep(0.01)
            if self.admitted:
                self.queue.leave(request := self.admitted.popleft())
                if self.has_left(request, 0):
                    self.queue.note_abandoned(1)
                else:
                    self.in_time.append(request)


@pytest.mark.parametrize("timeout_s", [0.6, 1, 3])
@pytest.mark.parametrize("factor", [2, 5])
def test_goodput_stays_at_the_capacity_and_the_queue_recovers(factor, timeout_s):
    async def scenario():
        server = Server(timeout_s)
        await server.offer(factor, 9)
        await server.offer(factor, 20)
        assert len(server.in_time) > 0.9 * 2000
        assert "overload" in server.load.bottlenecks()
        await server.offer(0, 4)
        assert server.queue.is_open()

    run(scenario())


def test_goodput_stays_if_the_smallest_window_takes_longer_than_clients_wait():
    async def scenario():
        server = Server(1, window=120)
        await server.offer(3, 9)
        await server.offer(3, 20)
        assert len(server.in_time) > 0.8 * 2000

    run(scenario())


def test_a_burst_of_patient_clients_is_served_in_order():
    async def scenario():
        server = Server(60)
        await server.offer(3, 1)
        first = server.in_time
        await server.offer(0, 2)
        assert len(first + server.in_time) == 300
        assert first + server.in_time == sorted(first + server.in_time)

    run(scenario())


def test_slow_replies_close_the_window_only_at_a_busy_node_and_only_temporarily():
    async def scenario():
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

    run(scenario())


class Owner:
    """Drives a queue manually, with its own clock. Each request is a number."""

    def __init__(self, waiting=0, node=None):
        self.now_ns, self.left, self.work, self.refused, self.calls = 9000 * MS, (), {}, [], 0
        self.load = new_load(lambda: self.now_ns)
        self.queue = RequestQueue(self, self.load, NodeConfig(), node, 8, 16)
        self.add(*range(waiting))

    def admit_from(self, queue):
        self.calls += 1

    def has_left(self, request, since_ns):
        return request in self.left

    def work_of(self, request):
        return self.work.get(request, 1)

    def refuse(self, request, reply):
        self.refused.append(request)

    def add(self, *requests):
        for request in requests:
            self.queue.add(request)

    def take(self, after_ms=0):
        self.now_ns += after_ms * MS
        return list(iter(self.queue.take, None))

    def is_shedding(self):
        self.add(-1, -2)
        return self.take()[0] == -2

    def room(self):
        """Fill the window, and return the number of requests that it accepted."""
        taken = 0
        while self.queue.has_room() and taken < 999:
            self.queue.enter(object(), 1, 0)
            taken += 1
        return taken


@pytest.mark.parametrize(
    ("served_work", "left", "waiting", "sheds"),
    [(1, 3, 0, False), (11, 4, 0, True), (12, 4, 0, False), (1, 4, 7, True), (1, 4, 8, False)],
)
@in_virtual_time
async def test_shedding_starts_after_enough_abandoned_requests_and_a_quarter_of_the_work(
    served_work, left, waiting, sheds
):
    owner = Owner(1 + left + waiting)
    owner.work, owner.left, owner.load.is_busy = {0: served_work}, range(1, 1 + left), True
    owner.take()
    await pass_ms(1)
    assert (owner.refused, owner.load._shed.value) == (list(owner.left), left)
    assert owner.is_shedding() == owner.load.is_shedding() == bool(owner.load.bottlenecks()) == sheds


@pytest.mark.parametrize(("age_ms", "gap_ms", "sheds"), [(0, 300, True), (0, 400, False), (9000, 2000, True)])
@in_virtual_time
async def test_abandoned_requests_count_for_a_second_or_for_the_queueing_delay(age_ms, gap_ms, sheds):
    owner = Owner(4)
    owner.left, owner.now_ns = range(4), owner.now_ns + age_ms * MS
    assert all(owner.queue.shed(request, owner.now_ns) for request in range(3))
    owner.take(gap_ms)
    assert owner.is_shedding() == sheds


@pytest.mark.parametrize("was_abandoned", [False, True])
@in_virtual_time
async def test_old_work_does_not_count(was_abandoned):
    owner = Owner(1)
    owner.work, owner.left = {0: 1000, 1: 100 * was_abandoned}, [2, 3, 4, 5, *[0] * was_abandoned]
    owner.take(), owner.take(5000), owner.add(1, 2, 3, 4, 5), owner.take()
    assert owner.is_shedding() != was_abandoned


@pytest.mark.parametrize(("refusals", "lasts_ms"), [(0, 1000), (3, 1000), (49, 100)])
@in_virtual_time
async def test_shedding_ends_without_refusals_or_without_abandoned_requests(refusals, lasts_ms):
    owner = Owner(4)
    owner.left = range(4)
    owner.take()
    for _ in range(refusals):
        owner.add(9)
        assert owner.take(100) == []
    owner.take(lasts_ms - 100), owner.add(7, 8)
    assert owner.take(99) == [8, 7]
    owner.add(7, 8)
    assert owner.take(1) == [7, 8]


@in_virtual_time
async def test_the_newest_request_is_not_admitted_if_its_client_has_left():
    owner = Owner(6)
    owner.left = [0, 1, 2, 3, 5]
    assert owner.take() == [4]


@in_virtual_time
async def test_request_keeps_its_position_and_its_age_and_never_expires():
    owner = Owner(2)
    owner.now_ns += 3_600_000 * MS
    owner.add(1, 0)
    assert not owner.queue.is_open()
    assert owner.take() == [0, 1]
    assert owner.load._queue_seconds.sum == 7200


@pytest.mark.parametrize(
    ("busy", "age_ms", "waiting", "free_slots"),
    [("n2", 100, 0, 15), ("n2", 101, 0, 7), ("n2", 0, 1, 7), ("n3", 499, 1, 15), ("n3", 500, 1, 16)],
)
@in_virtual_time
async def test_the_window_is_small_if_the_coordinator_is_busy_and_late(busy, age_ms, waiting, free_slots):
    owner = Owner(waiting, "n2")
    owner.load.busy_peers = [busy]
    owner.queue.enter("first", 1, 0)
    owner.now_ns += age_ms * MS
    assert owner.room() == free_slots


@pytest.mark.parametrize(
    ("completions", "idle_ms", "free_slots"),
    [([(200, 20)], 0, 28), ([(200, 20)], 100, 18), ([(400, 20)], 0, 21), ([(400, 20), (0, 2)], 0, 25)],
)
@in_virtual_time
async def test_the_window_grows_with_completions_and_shrinks_after_a_late_one(
    completions, idle_ms, free_slots
):
    owner = Owner(1)
    owner.load.is_busy = True
    for took_ms, count in completions:
        owner.queue.enter("batch", count, WINDOW_BYTES)
        assert owner.take(took_ms) == []
        owner.queue.leave("batch")
    owner.now_ns += idle_ms * MS
    assert owner.room() == free_slots


@in_virtual_time
async def test_the_owner_is_called_once_for_completions_and_regularly_while_requests_wait():
    owner = Owner()
    for _ in range(2):
        owner.calls = 0
        owner.add(1, 2), owner.queue.leave("a"), owner.queue.leave("b")
        await pass_ms(50)
        assert owner.calls == 3
        owner.queue.admit_soon(), owner.take()
        await pass_ms(50)
        assert owner.calls == 3
