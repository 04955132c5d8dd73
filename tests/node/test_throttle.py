"""Rests of background work: who is busy decides how long they are."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable, Coroutine
from typing import TypeVar

import pytest

from sadik.env.awaiting import woken
from sadik.node.throttle import Throttle, ThrottleController

MS = 1_000_000
T = TypeVar("T")


class Hours(selectors.SelectSelector):
    """The event loop's time as a number: it goes on by waiting, and by what a test calls work."""

    now_s = 1000.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert timeout is not None, "everything waits for ever"
        self.now_s += max(0.0, timeout)
        return []


class World:
    """A node's event loop and clock.

    Attributes:
        worked_ms: What ``work`` has done.
    """

    def __init__(self, hours: Hours) -> None:
        self.hours = hours
        self.controller = ThrottleController(self, lambda: self.requests)
        self.worked_ms = 0.0
        self.requests = 0

    def wall_ms(self) -> int:
        return self.monotonic_ns() // MS

    def monotonic_ns(self) -> int:
        return round(self.hours.now_s * 1e9)

    async def pass_s(self, seconds: float) -> None:
        """Let others go on."""
        await woken(asyncio.Event(), seconds)

    def spend(self, ms: float) -> None:
        """Keep the loop busy."""
        self.hours.now_s += ms / 1000

    async def work(self, throttle: Throttle, step_ms: float, step_bytes: int = 0) -> None:
        """A background task without an end."""
        while True:
            self.spend(step_ms)
            self.worked_ms += step_ms
            await throttle.rest(round(step_ms * MS), step_bytes)

    async def serve(self, every_ms: float, for_ms: float) -> None:
        """Clients: requests at even intervals, served as soon as the loop comes to it."""
        due_s = self.hours.now_s
        while True:
            due_s += every_ms / 1000
            await asyncio.sleep(max(0.0, due_s - self.hours.now_s))
            self.spend(for_ms)
            self.requests += 1

    async def share(self, *tasks: Coroutine[None, None, None], seconds: float = 2.0) -> float:
        """What background work gets of the time while some tasks run, once the share has settled."""
        running = [asyncio.ensure_future(task) for task in tasks]
        await self.pass_s(1)
        began_s, self.worked_ms = self.hours.now_s, 0.0
        await self.pass_s(seconds)
        share = self.worked_ms / 1000 / (self.hours.now_s - began_s)
        for task in running:
            task.cancel()
        return share


def run(story: Callable[[World], Coroutine[None, None, T]]) -> T:
    """Run a story in a world of its own."""
    hours = Hours()
    loop = asyncio.SelectorEventLoop(hours)
    loop.time = lambda: hours.now_s  # type: ignore[method-assign]
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        return runner.run(story(World(hours)))


def test_an_idle_node_belongs_to_background_work() -> None:
    assert run(lambda world: world.share(world.work(Throttle(world.controller), 1))) > 0.95


def test_several_tasks_do_not_take_each_other_for_clients() -> None:
    def scenario(world: World) -> Coroutine[None, None, float]:
        return world.share(*(world.work(Throttle(world.controller), 1) for _ in range(3)))

    assert run(scenario) > 0.95


def test_busy_clients_leave_less_and_never_nothing() -> None:
    """Their requests take the given part of the time; what is left over keeps them from queueing."""
    shares = [
        run(lambda world, ms=ms: world.share(world.work(Throttle(world.controller), 1), world.serve(2, ms)))
        for ms in (0.2, 1, 1.6, 3)
    ]
    assert shares == sorted(shares, reverse=True)
    assert shares[1] < 0.35
    assert shares[2] < 0.25
    assert shares[3] == pytest.approx(0.025, rel=0.1)


def test_the_share_follows_the_clients_and_settles() -> None:
    """They come: it falls within a tenth of a second. They stay: it does not swing. They go: it is back."""

    async def main(world: World) -> None:
        task = asyncio.ensure_future(world.work(Throttle(world.controller), 1))
        await world.pass_s(0.5)
        assert world.controller.share > 0.95
        clients = asyncio.ensure_future(world.serve(2, 1))
        await world.pass_s(0.1)
        assert world.controller.share < 0.5
        await world.pass_s(1)
        seen = []
        for _ in range(200):
            await world.pass_s(0.01)
            seen.append(world.controller.share)
        assert max(seen) < 2 * min(seen)
        clients.cancel()
        await world.pass_s(0.5)
        assert world.controller.share > 0.9
        task.cancel()

    run(main)


def test_bounds_of_a_share() -> None:
    """Compaction keeps up with busy clients; what nobody waits for leaves an idle node alone."""

    def busy(world: World) -> Coroutine[None, None, float]:
        return world.share(world.work(Throttle(world.controller, share_min=0.2), 1), world.serve(4, 3))

    def idle(world: World) -> Coroutine[None, None, float]:
        return world.share(world.work(Throttle(world.controller, share_max=0.02), 1))

    assert run(busy) == pytest.approx(0.2, rel=0.2)
    assert run(idle) == pytest.approx(0.02, rel=0.1)


def test_bytes_are_limited_and_the_limit_can_change() -> None:
    """A limit by mistake too low is taken back at once, not after the rest that it asked for."""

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


def test_time_waited_for_others_is_rest() -> None:
    """A limit of bytes is reached although each parcel takes its time on the network."""

    async def main(world: World) -> None:
        throttle = Throttle(world.controller, bytes_per_second_max=10_000_000)
        for _ in range(100):
            await world.pass_s(0.08)
            await throttle.rest(MS, 1_000_000)
        assert world.hours.now_s == pytest.approx(1000 + 10, abs=0.2)

    run(main)


@pytest.mark.parametrize(("every_ms", "least", "most"), [(50, 0.7, 1), (2, 0.05, 0.11)])
def test_catch_up_work_is_bounded_only_under_many_requests(every_ms: int, least: float, most: float) -> None:
    def scenario(world: World) -> Coroutine[None, None, float]:
        throttle = Throttle(world.controller, busy_share_max=0.1)
        return world.share(world.work(throttle, 1), world.serve(every_ms, 0.1))

    assert least < run(scenario) < most
