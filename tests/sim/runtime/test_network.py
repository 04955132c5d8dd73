"""Connections between simulated hosts behave like TCP: bytes arrive in order, late, or not at all."""

from __future__ import annotations

import asyncio

import pytest

from sadik.sim.runtime.path import LinkConditions
from tests.sim.hosts import A, B, Hosts, Peer, hosts


def test_bytes_arrive_in_order_under_bad_link_conditions() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        sent = b""
        for number in range(500):
            client.transport.write(b"%d," % number)
            sent += b"%d," % number
            await asyncio.sleep(0.001)
        await asyncio.sleep(100)
        assert server.data == sent
        assert server.pieces > 10

    hosts(scenario, LinkConditions(latency_s=0.01, slow=0.001, bytes_per_s=1e5, torn=0.5))


def test_bandwidth_takes_time() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        client.transport.write(bytes(100_000))
        await asyncio.sleep(9)
        assert 85_000 < len(server.data) <= 90_000
        await asyncio.sleep(2)
        assert len(server.data) == 100_000

    hosts(scenario, LinkConditions(latency_s=0.001, bytes_per_s=1e4, torn=0))


def test_queued_bytes_do_not_block_a_path_after_its_bandwidth_returns() -> None:
    """Otherwise a thin link would outlast its fault, and the campaign would blame the cluster."""

    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        sent = bytes(range(250)) * 800
        pair.network.set_bandwidth(A, B, 4000)
        client.transport.write(sent)
        await asyncio.sleep(1)
        assert len(server.data) <= 4000
        pair.network.set_bandwidth(A, B, 1e6)
        client.transport.write(b"later")
        await asyncio.sleep(0.1)
        assert 90_000 < len(server.data) < 110_000
        assert pair.network.path(A, B).arrival_s(pair.network.loop.now_s, 0) < pair.network.loop.now_s + 0.15
        await asyncio.sleep(0.15)
        assert server.data == sent + b"later"

    hosts(scenario, LinkConditions(latency_s=0.001, torn=0))


def test_closed_path_delays_bytes_without_breaking_the_connection() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        pair.network.close_path(A, B)
        client.transport.write(b"there")
        server.transport.write(b"and back")
        await asyncio.sleep(100)
        assert not server.data
        assert client.data == b"and back"
        pair.network.open_path(A, B)
        await asyncio.sleep(10)
        assert server.data == b"there"
        assert not client.lost + server.lost

    hosts(scenario)


def test_connect_over_a_closed_path_waits_until_it_opens() -> None:
    async def scenario(pair: Hosts) -> None:
        pair.network.close_path(B, A)
        connecting = asyncio.create_task(pair.connect())
        await asyncio.sleep(10)
        assert not connecting.done()
        pair.network.open_path(B, A)
        await asyncio.sleep(20)
        client, server = connecting.result()
        client.transport.write(b"x")
        await asyncio.sleep(1)
        assert server.data == b"x"

    hosts(scenario)


def test_port_without_a_listener_refuses_connections() -> None:
    async def scenario(pair: Hosts) -> None:
        with pytest.raises(ConnectionRefusedError):
            await pair.loop.create_connection(Peer, B, 81)

    hosts(scenario)


def test_a_killed_process_breaks_its_connections_and_refuses_new_ones() -> None:
    async def scenario(pair: Hosts) -> None:
        client, _ = await pair.connect()
        pair.loop.kill(pair.processes[B])
        pair.network.died(pair.processes[B])
        await asyncio.sleep(1)
        assert isinstance(client.lost[0], ConnectionResetError)
        with pytest.raises(ConnectionRefusedError):
            await pair.loop.create_connection(Peer, B, 80)

    hosts(scenario)


def test_a_machine_without_power_is_silent_until_it_is_back() -> None:
    async def scenario(pair: Hosts) -> None:
        client, _ = await pair.connect()
        pair.loop.kill(pair.processes[B])
        pair.network.power_off(pair.processes[B])
        client.transport.write(b"hello?")
        await asyncio.sleep(100)
        assert not client.lost
        pair.network.power_on(B)
        await asyncio.sleep(5)
        assert isinstance(client.lost[0], ConnectionResetError)

    hosts(scenario)


def test_reset_of_a_path_reaches_both_ends() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        assert pair.network.reset(A, B) == 2
        await asyncio.sleep(1)
        assert [type(peer.lost[0]) for peer in (client, server)] == [ConnectionResetError] * 2

    hosts(scenario)


def test_a_clogged_path_delivers_everything_when_it_is_free() -> None:
    async def scenario(pair: Hosts) -> None:
        client, server = await pair.connect()
        pair.network.path(A, B).clogged_until_s = pair.loop.time() + 5
        client.transport.write(b"x")
        await asyncio.sleep(4.9)
        assert not server.data
        await asyncio.sleep(1)
        assert server.data == b"x"

    hosts(scenario)
