"""Behaviour specific to TCP links. ``test_transport.py`` has the tests that apply to every transport."""

from __future__ import annotations

import asyncio
import socket
import threading

import pytest

from sadik.comms.messages import DATA
from sadik.config import ClusterConfig
from sadik.env import names
from sadik.env.names import SocketAddress
from sadik.ids import NodeId
from sadik.settings import Address
from tests.comms.worlds import Stranger, World


def test_stop_does_not_wait_forever_for_a_peer_that_reads_nothing() -> None:
    """A hung peer must not keep a node from stopping."""

    async def scenario() -> None:
        world = World()
        world.config = ClusterConfig(heartbeat_interval_ms=20, peer_timeout_ms=300)
        node = await world.node("one")
        strangers = [await Stranger.connect(node.address) for _ in range(3)]
        async with asyncio.timeout(10):
            await node.transport.stop()
        for stranger in strangers:
            assert await stranger.ended()
            await stranger.close()

    asyncio.run(scenario())


def test_invalid_address_fails_like_a_refused_connection() -> None:
    """It comes from another node's record, and must not stop the dialling of other nodes.

    The name is too long for any DNS query to be sent.
    """

    async def scenario() -> None:
        world = World()
        node, other = await world.node("one"), await world.node("other")
        with socket.socket() as taken:
            # Bound but not listening, so connections are refused.
            taken.bind(("127.0.0.1", 0))
            node.transport.connect(NodeId("two"), Address("127.0.0.1", taken.getsockname()[1]))
            node.transport.connect(NodeId("three"), Address("x" * 64 + ".invalid", 1))
            await world.until(lambda: all(dial.failures for dial in node.transport._dials.values()))
        node.knows(other)
        await world.until(lambda: node.transport.is_up(other.name, DATA))
        await world.close()

    asyncio.run(scenario())


def test_hanging_dns_lookups_do_not_block_the_link_to_another_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """The name server is slower than the connect timeout, and never answers for a dead member."""
    answers, end = threading.Event(), threading.Event()
    asked = []

    def look_up(host: str) -> list[SocketAddress]:
        asked.append(host)
        (answers if host == "other.invalid" else end).wait(10)
        return [SocketAddress(socket.AF_INET, ("127.0.0.1", 0))]

    monkeypatch.setattr(names, "look_up", look_up)

    async def scenario() -> None:
        world = World()
        world.config = ClusterConfig(heartbeat_interval_ms=20, peer_timeout_ms=100)
        node, other = await world.node("one"), await world.node("other")
        for number in range(20):
            node.transport.connect(NodeId(f"dead{number}"), Address(f"dead{number}.invalid", 1))
        node.transport.connect(other.name, Address("other.invalid", other.address.port))
        await world.until(lambda: all(dial.failures > 1 for dial in node.transport._dials.values()))
        assert len(asked) == 21
        answers.set()
        await world.until(lambda: node.transport.is_up(other.name, DATA))
        await world.close()

    asyncio.run(scenario())
    end.set()
