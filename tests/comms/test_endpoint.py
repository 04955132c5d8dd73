"""Typed calls between two nodes, in virtual time."""

from __future__ import annotations

import asyncio
from types import NoneType

import pytest

from sadik.comms.endpoint import Endpoint, all_replies, replies_in
from sadik.comms.messages import Kind, Packed
from sadik.errors import InvalidRequest, ProtocolError, Unavailable
from sadik.ids import NodeId
from tests.comms.worlds import A, B, PeerPair
from tests.network import run

GONE = NodeId("gone")


class Number(Packed, frozen=True):
    value: int


async def linked(round_trip_ms: int = 0) -> PeerPair:
    pair = PeerPair()
    pair.network.delay = lambda: round_trip_ms / 2000
    await pair.link()
    return pair


async def stop(pair: PeerPair) -> None:
    for part in (pair.a, pair.b, *pair.transports):
        await part.stop()


def test_ask_all_calls_all_nodes_concurrently_including_this_one() -> None:
    async def double(sender: NodeId, request: Number) -> Number:
        answered = asyncio.Event()
        asyncio.get_running_loop().call_later(1, answered.set)
        await answered.wait()
        if request.value < 0:
            raise InvalidRequest(f"{sender} sends a negative number")
        return Number(2 * request.value)

    async def scenario() -> None:
        pair, loop = await linked(), asyncio.get_running_loop()
        local_endpoint, _ = (
            Endpoint(peers, Kind.COUNT, Number, Number, double, timeout_ms=2000) for peers in (pair.a, pair.b)
        )
        start_s = loop.time()
        outcomes = await local_endpoint.ask_all([B, GONE, A], Number(4))
        assert loop.time() - start_s == pytest.approx(1)
        assert list(replies_in(outcomes).items()) == [(B, Number(8)), (A, Number(8))]
        with pytest.raises(Unavailable, match="node gone cannot be reached"):
            all_replies(outcomes)
        outcomes = await local_endpoint.ask_each({A: Number(1), B: Number(-1)})
        with pytest.raises(Unavailable, match="b: a sends a negative number"):
            all_replies(outcomes, lambda node, error: Unavailable(f"{node}: {error}"))
        await stop(pair)

    run(scenario())


def test_messages_are_plain_messagepack_and_none_is_an_empty_payload() -> None:
    async def scenario() -> None:
        pair, received = await linked(), []
        Endpoint(
            pair.b,
            Kind.COUNT,
            Number,
            NoneType,
            lambda sender, request: received.append(request),
            timeout_ms=100,
        )
        assert await pair.a.call(B, Kind.COUNT, b"\x91\x07", timeout_ms=100) == b""
        with pytest.raises(ProtocolError, match="cannot decode Number"):
            await pair.a.call(B, Kind.COUNT, b"\x91\xa1x", timeout_ms=100)
        assert received == [Number(7)]

        pair.b.serve(Kind.HISTORY, lambda sender, payload: received.append(payload) or b"\x91\xa1x")
        local_endpoint = Endpoint(
            pair.a, Kind.HISTORY, NoneType, Number, lambda sender, _: Number(0), timeout_ms=100
        )
        with pytest.raises(ProtocolError, match="cannot decode Number"):
            await local_endpoint.call(B, None)
        assert received[1:] == [b""]
        await stop(pair)

    run(scenario())


@pytest.mark.parametrize(
    ("round_trip_ms", "round_trips", "limit_ms"),
    [(20, 1, 100), (525, 0, 100), (525, 1, 1100), (525, 3, 3100)],
)
def test_only_a_slow_link_extends_the_timeout(round_trip_ms: int, round_trips: int, limit_ms: int) -> None:
    async def scenario() -> None:
        pair, loop = await linked(round_trip_ms), asyncio.get_running_loop()
        pair.b.serve_later(Kind.COUNT, lambda sender, payload, answer: None)
        local_endpoint = Endpoint(
            pair.a, Kind.COUNT, NoneType, NoneType, lambda *_: None, timeout_ms=100, round_trips=round_trips
        )
        start_s = loop.time()
        with pytest.raises(Unavailable, match="did not answer within"):
            await local_endpoint.call(B, None)
        assert 1000 * (loop.time() - start_s) == pytest.approx(limit_ms, abs=10)
        await stop(pair)

    run(scenario())
