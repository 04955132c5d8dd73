"""Links whose round trip is longer than a heartbeat, and nearly as long as the peer timeout."""

from __future__ import annotations

import asyncio

import pytest

from sadik.comms.connection import PeerConnection
from sadik.comms.messages import DATA, LANES
from sadik.env.tls import TlsStream
from tests.certificates import certificates_of_this_machine
from tests.comms.worlds import SimulatedWorld, pair
from tests.network import pass_ms, run

ROUND_TRIP_S = 1.5


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_handshake_may_take_several_slow_round_trips(
    monkeypatch: pytest.MonkeyPatch, has_tls: bool
) -> None:
    async def scenario() -> None:
        world = SimulatedWorld()
        a, b = [await world.node(name) for name in "ab"]
        world.network.delay = lambda: ROUND_TRIP_S / 2
        # TCP accepts a connection a round trip later than the simulated network does.
        protocol = TlsStream if has_tls else PeerConnection
        connection_made, loop = protocol.connection_made, asyncio.get_running_loop()

        def connection_made_later(wire: asyncio.BaseProtocol, transport: asyncio.BaseTransport) -> None:
            is_accepted = transport.get_extra_info("sockname")[1] == b.address.port
            loop.call_later(0.99 * ROUND_TRIP_S * is_accepted, connection_made, wire, transport)

        if has_tls:
            a.transport._certificates = b.transport._certificates = certificates_of_this_machine()
        monkeypatch.setattr(protocol, "connection_made", connection_made_later)
        a.knows(b)
        await pass_ms(4100 * ROUND_TRIP_S)
        assert all(a.transport.is_up(b.name, lane) for lane in LANES)
        world.network.delay = None
        await world.close()

    run(scenario())


def test_an_idle_link_measures_a_round_trip_that_is_longer_than_a_heartbeat() -> None:
    async def scenario() -> None:
        world = SimulatedWorld()
        nodes = await pair(world)
        world.network.delay = lambda: ROUND_TRIP_S / 2
        await pass_ms(60_000)
        for node in nodes:
            link = node.transport.statistics()[DATA]
            assert not link.reconnects
            assert link.round_trip_ns / 1e9 == pytest.approx(ROUND_TRIP_S, rel=0.1)
        world.network.delay = None
        await world.close()

    run(scenario())
