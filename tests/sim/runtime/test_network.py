"""Connections between simulated hosts: in order, late, or broken, as with TCP."""

from __future__ import annotations

import asyncio

import pytest

from sadik.sim.runtime.path import LinkConditions
from tests.sim.hosts import A, B, Hosts, Peer, hosts


def test_bytes_arrive_in_order_whatever_the_weather() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        sent = b""
        for number in range(500):
            near.transport.write(b"%d," % number)
            sent += b"%d," % number
            await asyncio.sleep(0.001)
        await asyncio.sleep(100)
        assert far.data == sent
        assert far.pieces > 10

    hosts(scenario, LinkConditions(latency_s=0.01, slow=0.001, bytes_per_s=1e5, torn=0.5))


def test_bandwidth_takes_time() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        near.transport.write(bytes(100_000))
        await asyncio.sleep(9)
        assert 85_000 < len(far.data) <= 90_000
        await asyncio.sleep(2)
        assert len(far.data) == 100_000

    hosts(scenario, LinkConditions(latency_s=0.001, bytes_per_s=1e4, torn=0))


def test_queued_bytes_do_not_block_a_path_after_its_bandwidth_returns() -> None:
    """Otherwise a thin link would outlast its fault, and the campaign would blame the cluster."""

    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        sent = bytes(range(250)) * 800
        one.network.set_bandwidth(A, B, 4000)
        near.transport.write(sent)
        await asyncio.sleep(1)
        assert len(far.data) <= 4000
        one.network.set_bandwidth(A, B, 1e6)
        near.transport.write(b"later")
        await asyncio.sleep(0.1)
        assert 90_000 < len(far.data) < 110_000
        assert one.network.path(A, B).arrival_s(one.network.loop.now_s, 0) < one.network.loop.now_s + 0.15
        await asyncio.sleep(0.15)
        assert far.data == sent + b"later"

    hosts(scenario, LinkConditions(latency_s=0.001, torn=0))


def test_a_closed_path_holds_bytes_back_and_breaks_nothing() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        one.network.close_path(A, B)
        near.transport.write(b"there")
        far.transport.write(b"and back")
        await asyncio.sleep(100)
        assert not far.data
        assert near.data == b"and back"
        one.network.open_path(A, B)
        await asyncio.sleep(10)
        assert far.data == b"there"
        assert not near.lost + far.lost

    hosts(scenario)


def test_nobody_connects_over_a_closed_path_and_the_attempt_goes_on() -> None:
    async def scenario(one: Hosts) -> None:
        one.network.close_path(B, A)
        connecting = asyncio.create_task(one.connect())
        await asyncio.sleep(10)
        assert not connecting.done()
        one.network.open_path(B, A)
        await asyncio.sleep(20)
        near, far = connecting.result()
        near.transport.write(b"x")
        await asyncio.sleep(1)
        assert far.data == b"x"

    hosts(scenario)


def test_a_port_where_nobody_listens_refuses() -> None:
    async def scenario(one: Hosts) -> None:
        with pytest.raises(ConnectionRefusedError):
            await one.loop.create_connection(Peer, B, 81)

    hosts(scenario)


def test_a_killed_process_breaks_its_connections_and_refuses_new_ones() -> None:
    async def scenario(one: Hosts) -> None:
        near, _ = await one.connect()
        one.loop.kill(one.processes[B])
        one.network.died(one.processes[B])
        await asyncio.sleep(1)
        assert isinstance(near.lost[0], ConnectionResetError)
        with pytest.raises(ConnectionRefusedError):
            await one.loop.create_connection(Peer, B, 80)

    hosts(scenario)


def test_a_machine_without_power_is_silent_until_it_is_back() -> None:
    async def scenario(one: Hosts) -> None:
        near, _ = await one.connect()
        one.loop.kill(one.processes[B])
        one.network.power_off(one.processes[B])
        near.transport.write(b"hello?")
        await asyncio.sleep(100)
        assert not near.lost
        one.network.power_on(B)
        await asyncio.sleep(5)
        assert isinstance(near.lost[0], ConnectionResetError)

    hosts(scenario)


def test_a_reset_of_a_path_is_heard_at_both_ends() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        assert one.network.reset(A, B) == 2
        await asyncio.sleep(1)
        assert [type(peer.lost[0]) for peer in (near, far)] == [ConnectionResetError] * 2

    hosts(scenario)


def test_a_clogged_path_delivers_everything_when_it_is_free() -> None:
    async def scenario(one: Hosts) -> None:
        near, far = await one.connect()
        one.network.path(A, B).clogged_until_s = one.loop.time() + 5
        near.transport.write(b"x")
        await asyncio.sleep(4.9)
        assert not far.data
        await asyncio.sleep(1)
        assert far.data == b"x"

    hosts(scenario)
