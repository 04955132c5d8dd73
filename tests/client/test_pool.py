"""Connections to one node: bounded, shared, and given up when the node is silent."""

from __future__ import annotations

import asyncio

import pytest

from sadik.client import Limits
from sadik.errors import Unavailable
from tests.client.fake_nodes import CUT, KEY, SILENCE, FakeNode, client, until


def test_reconnects_back_off_if_a_node_closes_every_connection():
    """Each attempt opens its connections once, and the pauses between attempts grow."""

    async def scenario() -> None:
        async with FakeNode(lambda _: CUT) as node:
            node.layout = CUT
            with pytest.raises(Unavailable, match="closed the connection"):
                await client(node, limits=Limits(timeout_ms=1000)).open()
            assert 2 <= node.connected <= 20

    asyncio.run(scenario())


def test_connections_and_requests_in_flight_are_bounded():
    """Further requests are queued, and those that time out in the queue are never sent."""

    async def scenario() -> None:
        node = FakeNode(lambda _: SILENCE)
        limits = Limits(connections_max=2, in_flight_max=5)
        async with node, client(node, limits=limits) as session:
            tasks = [asyncio.create_task(session.put(b"%d" % n, b"x", timeout_ms=1000)) for n in range(12)]
            await until(lambda: len(node.commands) == 5)
            results = await asyncio.gather(*tasks, return_exceptions=True)
            assert [error.maybe_applied for error in results].count(True) == 5
            assert len(node.commands) == 5
            assert node.connected <= 2
            assert session.statistics().in_flight == 5

    asyncio.run(scenario())


def test_requests_wait_for_a_node_that_does_not_read():
    """A connection's write buffer is bounded, however much the callers want to send."""

    async def scenario() -> None:
        node = FakeNode()
        limits = Limits(connections_max=1, unsent_bytes_max=1 << 16)
        async with node, client(node, limits=limits) as session:
            await session.put(b"warm", b"x")
            node.reads.clear()
            tasks = [asyncio.create_task(session.put(b"%d" % n, bytes(1 << 20))) for n in range(30)]
            (pool,) = session._cluster._pools.values()
            transport = pool._connections[0].transport
            await until(lambda: transport.get_write_buffer_size() > 1 << 16)
            for _ in range(20):
                await asyncio.sleep(0)
            assert pool.in_flight < 30
            assert transport.get_write_buffer_size() <= (1 << 16) + (1 << 20) + 200
            node.reads.set()
            await asyncio.gather(*tasks)
            assert len(node.commands) == 31

    asyncio.run(scenario())


def test_connection_that_stays_silent_is_closed():
    """On a half-open connection, pending requests would occupy the pipeline forever."""

    async def scenario() -> None:
        node = FakeNode(lambda _: SILENCE)
        limits = Limits(timeout_ms=500, refresh_interval_ms=10, attempt_timeout_ms=200)
        async with node, client(node, limits=limits) as session:
            with pytest.raises(Unavailable):
                await session.put(KEY, b"x")
            await until(lambda: session.statistics().in_flight == 0)

    asyncio.run(scenario())
