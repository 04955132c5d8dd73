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
    two = PeerPair()
    two.network.delay = lambda: round_trip_ms / 2000
    await two.link()
    return two


async def stop(two: PeerPair) -> None:
    for part in (two.a, two.b, *two.transports):
        await part.stop()


def test_all_nodes_are_asked_at_once_and_this_one_is_among_them() -> None:
    async def double(sender: NodeId, request: Number) -> Number:
        answered = asyncio.Event()
        asyncio.get_running_loop().call_later(1, answered.set)
        await answered.wait()
        if request.value < 0:
            raise InvalidRequest(f"{sender} sends a negative number")
        return Number(2 * request.value)

    async def scenario() -> None:
        two, loop = await linked(), asyncio.get_running_loop()
        own, _ = (
            Endpoint(one, Kind.COUNT, Number, Number, double, timeout_ms=2000) for one in (two.a, two.b)
        )
        begun_s = loop.time()
        outcomes = await own.ask_all([B, GONE, A], Number(4))
        assert loop.time() - begun_s == pytest.approx(1)
        assert list(replies_in(outcomes).items()) == [(B, Number(8)), (A, Number(8))]
        with pytest.raises(Unavailable, match="node gone cannot be reached"):
            all_replies(outcomes)
        outcomes = await own.ask_each({A: Number(1), B: Number(-1)})
        with pytest.raises(Unavailable, match="b: a sends a negative number"):
            all_replies(outcomes, lambda node, error: Unavailable(f"{node}: {error}"))
        await stop(two)

    run(scenario())


def test_messages_are_plain_messagepack_and_none_has_no_bytes() -> None:
    async def scenario() -> None:
        two, got = await linked(), []
        Endpoint(two.b, Kind.COUNT, Number, NoneType, lambda sender, one: got.append(one), timeout_ms=100)
        assert await two.a.call(B, Kind.COUNT, b"\x91\x07", timeout_ms=100) == b""
        with pytest.raises(ProtocolError, match="cannot decode Number"):
            await two.a.call(B, Kind.COUNT, b"\x91\xa1x", timeout_ms=100)
        assert got == [Number(7)]

        two.b.serve(Kind.HISTORY, lambda sender, payload: got.append(payload) or b"\x91\xa1x")
        own = Endpoint(two.a, Kind.HISTORY, NoneType, Number, lambda sender, _: Number(0), timeout_ms=100)
        with pytest.raises(ProtocolError, match="cannot decode Number"):
            await own.call(B, None)
        assert got[1:] == [b""]
        await stop(two)

    run(scenario())


@pytest.mark.parametrize(
    ("round_trip_ms", "round_trips", "limit_ms"),
    [(20, 1, 100), (525, 0, 100), (525, 1, 1100), (525, 3, 3100)],
)
def test_only_a_slow_link_adds_to_the_limit(round_trip_ms: int, round_trips: int, limit_ms: int) -> None:
    async def scenario() -> None:
        two, loop = await linked(round_trip_ms), asyncio.get_running_loop()
        two.b.serve_later(Kind.COUNT, lambda sender, payload, answer: None)
        own = Endpoint(
            two.a, Kind.COUNT, NoneType, NoneType, lambda *_: None, timeout_ms=100, round_trips=round_trips
        )
        begun_s = loop.time()
        with pytest.raises(Unavailable, match="did not answer within"):
            await own.call(B, None)
        assert 1000 * (loop.time() - begun_s) == pytest.approx(limit_ms, abs=10)
        await stop(two)

    run(scenario())
