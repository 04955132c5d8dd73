"""Statistics for monitoring: the activity of clients, and latency percentiles."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from sadik.commands.monitoring.statistics import CommandStatistics
from sadik.metrics.instruments import CounterChild
from tests.api.resp_harness import decode
from tests.api.resp_node import Client, World, command, run_with_client


def test_client_list_shows_idle_time_and_output_buffer() -> None:
    """Idle time has a resolution of one second. GET and SET count too, although they bypass their
    connection."""

    async def scenario(world: World, client: Client) -> None:
        idle, slow = world.connect(), world.connect()
        slow.transport.taking = False
        await idle.call(b"PING")
        for _ in range(3):
            world.clock.now_ms += 1000
            slow.send(command(b"GET", b"k"))
            await client.call(b"GET", b"k")
            for session in world.server.sessions():
                world.server._connections[session.id].on_tick(world.clock.monotonic_ns())
        world.clock.now_ms += 1000
        lines = decode(await client.call(b"CLIENT", b"LIST")).decode().splitlines()
        found = [dict(pair.split("=", 1) for pair in line.split(" ")) for line in lines]
        assert [(fields["idle"], fields["omem"]) for fields in found] == [("0", "0"), ("3", "0"), ("1", "15")]

    run_with_client(scenario)


@given(st.lists(st.tuples(st.integers(0, 1 << 40), st.integers(1, 5)), min_size=1, max_size=30))
def test_percentiles_are_close(observed: list[tuple[int, int]]) -> None:
    """Never too low, and at most an eighth too high."""
    statistics = CommandStatistics(CounterChild())
    for microseconds, count in observed:
        statistics.observe(microseconds, count)
    samples = sorted(microseconds for microseconds, count in observed for _ in range(count))
    for share in (0.5, 0.99, 1.0):
        true_value = next(sample for rank, sample in enumerate(samples, 1) if rank >= share * len(samples))
        assert true_value <= statistics.percentile(share) <= true_value * 1.125 + 1
    assert statistics.microseconds == sum(samples)
    for limit, calls in statistics.histogram():
        assert sum(sample < limit for sample in samples) == calls
    assert statistics.histogram()[-1][1] == len(samples)
