"""What monitoring reads: every error counted, commands by name, hits, the slow log, latencies."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.commands.monitoring.statistics import CommandStatistics
from sadik.metrics.instruments import CounterChild
from tests.api.resp_harness import decode
from tests.api.resp_node import Client, World, command, run_with_client


def test_client_list_tells_who_is_busy() -> None:
    """To the second; GETs and SETs count, too, although they run without a look at their connection."""

    async def scenario(world: World, client: Client) -> None:
        idle, slow = world.connect(), world.connect()
        slow.transport.taking = False
        await idle.call(b"PING")
        for _ in range(3):
            world.clock.now_ms += 1000
            slow.send(command(b"GET", b"k"))
            await client.call(b"GET", b"k")
            for one in world.server.sessions():
                world.server._connections[one.id].on_tick(world.clock.monotonic_ns())
        world.clock.now_ms += 1000
        lines = decode(await client.call(b"CLIENT", b"LIST")).decode().splitlines()
        found = [dict(pair.split("=", 1) for pair in line.split(" ")) for line in lines]
        assert [(one["idle"], one["omem"]) for one in found] == [("0", "0"), ("3", "0"), ("1", "15")]

    run_with_client(scenario)


@given(st.lists(st.tuples(st.integers(0, 1 << 40), st.integers(1, 5)), min_size=1, max_size=30))
def test_percentiles_are_close(observed: list[tuple[int, int]]) -> None:
    """Never too low, and at most an eighth too high."""
    figures = CommandStatistics(CounterChild())
    for microseconds, count in observed:
        figures.observe(microseconds, count)
    every = sorted(microseconds for microseconds, count in observed for _ in range(count))
    for share in (0.5, 0.99, 1.0):
        exact = next(one for place, one in enumerate(every, 1) if place >= share * len(every))
        assert exact <= figures.percentile(share) <= exact * 1.125 + 1
    assert figures.microseconds == sum(every)
    for limit, calls in figures.histogram():
        assert sum(one < limit for one in every) == calls
    assert figures.histogram()[-1][1] == len(every)
