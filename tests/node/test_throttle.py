"""Throttling of background work: the clients' load decides how long it rests."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Coroutine

import pytest

from sadik.env.awaiting import woken
from sadik.node.throttle import Throttle, ThrottleController

MS = 1_000_000


class VirtualTime(selectors.SelectSelector):
    """The event loop's virtual time. It advances by waits, and by the work that a test simulates."""

    now_s = 1000.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert timeout is not None, "everything waits for ever"
        self.now_s += max(0.0, timeout)
        return []


class World:
    """A node's event loop and clock.

    Attributes:
        worked_ms: The time that ``work`` has used.
    """

    def __init__(self, virtual_time: VirtualTime) -> None:
        self.virtual_time = virtual_time
        self.controller = ThrottleController(self, lambda: self.requests)
        self.worked_ms = 0.0
        self.requests = 0

    def wall_ms(self) -> int:
        return self.monotonic_ns() // MS

    def monotonic_ns(self) -> int:
        return round(self.virtual_time.now_s * 1e9)

    async def pass_s(self, seconds: float) -> None:
        """Let other tasks run."""
        await woken(asyncio.Event(), seconds)

    def spend(self, ms: float) -> None:
        """Keep the loop busy."""
        self.virtual_time.now_s += ms / 1000

    async def work(self, throttle: Throttle, step_ms: float, step_bytes: int = 0) -> None:
        """An endless background task."""
        while True:
            self.spend(step_ms)
            self.worked_ms += step_ms
            await throttle.rest(round(step_ms * MS), step_bytes)

    async def serve(self, every_ms: float, for_ms: float) -> None:
        """Simulate clients: requests at regular intervals, served as soon as the loop is free."""
        due_s = self.virtual_time.now_s
        while True:
            due_s += every_ms / 1000
            await asyncio.sleep(max(0.0, due_s - self.virtual_time.now_s))
            self.spend(for_ms)
            self.requests += 1

    async def share(self, *tasks: Coroutine[None, None, None], seconds: float = 2.0) -> float:
        """The share of time that background work gets while some tasks run, once that share has settled."""
        running = [asyncio.ensure_future(task) for task in tasks]
        await self.pass_s(1)
        began_s, self.worked_ms = self.virtual_time.now_s, 0.0
        await self.pass_s(seconds)
        share = self.worked_ms / 1000 / (self.virtual_time.now_s - began_s)
        for task in running:
            task.cancel()
        return share


def run[T](scenario: Callable[[World], Coroutine[None, None, T]]) -> T:
    """Run a scenario on its own virtual-time loop."""
    virtual_time = VirtualTime()
    loop = asyncio.SelectorEventLoop(virtual_time)
    loop.time = lambda: virtual_time.now_s  # type: ignore[method-assign]
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        return runner.run(scenario(World(virtual_time)))


def test_background_work_gets_almost_all_the_time_of_an_idle_node() -> None:
    assert run(lambda world: world.share(world.work(Throttle(world.controller), 1))) > 0.95


def test_background_tasks_do_not_mistake_each_other_for_clients() -> None:
    def scenario(world: World) -> Coroutine[None, None, float]:
        return world.share(*(world.work(Throttle(world.controller), 1) for _ in range(3)))

    assert run(scenario) > 0.95


def test_busy_clients_reduce_the_share_but_never_to_zero() -> None:
    """Their requests take the given part of the time. The remaining idle time keeps them from queueing."""
    shares = [
        run(lambda world, ms=ms: world.share(world.work(Throttle(world.controller), 1), world.serve(2, ms)))
        for ms in (0.2, 1, 1.6, 3)
    ]
    assert shares == sorted(shares, reverse=True)
    assert shares[1] < 0.35
    assert shares[2] < 0.25
    assert shares[3] == pytest.approx(0.025, rel=0.1)


def test_the_share_follows_the_clients_and_settles() -> None:
    """The share falls within 0.1 s when clients arrive, does not oscillate, and recovers when they leave."""

    async def main(world: World) -> None:
        task = asyncio.ensure_future(world.work(Throttle(world.controller), 1))
        await world.pass_s(0.5)
        assert world.controller.share > 0.95
        clients = asyncio.ensure_future(world.serve(2, 1))
        await world.pass_s(0.1)
        assert world.controller.share < 0.5
        await world.pass_s(1)
        shares = []
        for _ in range(200):
            await world.pass_s(0.01)
            shares.append(world.controller.share)
        assert max(shares) < 2 * min(shares)
        clients.cancel()
        await world.pass_s(0.5)
        assert world.controller.share > 0.9
        task.cancel()

    run(main)


def test_share_stays_within_its_bounds() -> None:
    """Compaction keeps up with busy clients, and work that is not urgent barely uses an idle node."""

    def busy(world: World) -> Coroutine[None, None, float]:
        return world.share(world.work(Throttle(world.controller, share_min=0.2), 1), world.serve(4, 3))

    def idle(world: World) -> Coroutine[None, None, float]:
        return world.share(world.work(Throttle(world.controller, share_max=0.02), 1))

    assert run(busy) == pytest.approx(0.2, rel=0.2)
    assert run(idle) == pytest.approx(0.02, rel=0.1)


def test_bytes_are_limited_and_the_limit_can_change() -> None:
    """Raising a limit that was too low takes effect at once, and not after the rest that it has caused."""

    async def main(world: World) -> None:
        throttle = Throttle(world.controller, bytes_per_second_max=10_000_000)
        moving = asyncio.ensure_future(world.work(throttle, 1, 1_000_000))
        await world.pass_s(10)
        assert world.worked_ms == pytest.approx(100, abs=3)
        throttle.limit(1000)
        await world.pass_s(10)
        assert world.worked_ms == pytest.approx(100, abs=5)
        throttle.limit(0)
        await world.pass_s(2)
        assert world.worked_ms > 900
        moving.cancel()

    run(main)


def test_time_spent_waiting_for_peers_counts_as_rest() -> None:
    """The rate limit is reached although each packet spends time on the network."""

    async def main(world: World) -> None:
        throttle = Throttle(world.controller, bytes_per_second_max=10_000_000)
        for _ in range(100):
            await world.pass_s(0.08)
            await throttle.rest(MS, 1_000_000)
        assert world.virtual_time.now_s == pytest.approx(1000 + 10, abs=0.2)

    run(main)


@pytest.mark.parametrize(("every_ms", "least", "most"), [(50, 0.7, 1), (2, 0.05, 0.11)])
def test_catch_up_work_is_bounded_only_under_many_requests(every_ms: int, least: float, most: float) -> None:
    def scenario(world: World) -> Coroutine[None, None, float]:
        throttle = Throttle(world.controller, busy_share_max=0.1)
        return world.share(world.work(throttle, 1), world.serve(every_ms, 0.1))

    assert least < run(scenario) < most
