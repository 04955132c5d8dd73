"""A single link in virtual time: heartbeats, timeouts and idle periods."""

from __future__ import annotations

import pytest

from sadik.comms.link import HEARTBEATS_PER_PING
from sadik.comms.messages import BULK, DATA, LANES
from sadik.config import ClusterConfig
from sadik.sim.runtime.stream import WINDOW_BYTES
from tests.comms.worlds import (
    TICK_MS,
    TIMEOUT_MS,
    Node,
    SimulatedWorld,
    hold_back,
    one_link,
    pair,
    resting,
    run,
)
from tests.network import pass_ms

HEARTBEAT_MS = ClusterConfig().heartbeat_interval_ms


def test_silent_link_is_closed_after_the_timeout_and_not_before() -> None:
    """A network that drops packets reports no error, so failure detection relies on this timeout."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        world.network.cut(a.name, b.name)
        await pass_ms(TIMEOUT_MS - HEARTBEAT_MS - 2 * TICK_MS)
        assert a.transport.is_up(b.name)
        await pass_ms(HEARTBEAT_MS + 4 * TICK_MS)
        assert not a.transport.is_up(b.name)
        assert a.recorder.downs() == b.recorder.downs() == ["silent"]

    run(scenario)


def test_link_survives_an_outage_shorter_than_the_timeout() -> None:
    """No request is lost."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        world.network.cut(a.name, b.name)
        a.send(b, b"text")
        await pass_ms(TIMEOUT_MS // 2)
        assert b.texts() == []
        world.network.heal()
        await pass_ms(10 * TIMEOUT_MS)
        assert b.texts() == [b"text"]
        assert (a.recorder.downs(), b.recorder.downs()) == ([], [])

    run(scenario)


def test_one_way_silence_ends_the_link_on_both_sides() -> None:
    """A hears B, B does not hear A: a link that works one way serves no request."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        world.network.cut_one_way(a.name, b.name)
        await pass_ms(2 * TIMEOUT_MS)
        assert not a.transport.is_up(b.name)
        assert not b.transport.is_up(a.name)
        world.network.heal()
        await world.until(lambda: a.transport.is_up(b.name) and b.transport.is_up(a.name))

    run(scenario)


def test_peer_that_stops_reading_is_disconnected() -> None:
    """It may keep sending heartbeats. What counts is whether it can be reached."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        # Node a receives b's bytes, but cannot send its own.
        world.network.cut_one_way(a.name, b.name)
        b.transport._timeout_ns = 10**15
        a.send(b, bytes(2 * WINDOW_BYTES))
        await pass_ms(TIMEOUT_MS + HEARTBEAT_MS + 4 * TICK_MS)
        assert a.recorder.downs() == ["it has stopped reading from the connection"]

    run(scenario)


def test_idle_link_exchanges_one_ping_and_pong_per_heartbeat() -> None:
    """The PONG is the other side's heartbeat, so an idle link needs two frames per interval, not four."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        await pass_ms(2 * TIMEOUT_MS)
        before = [node.transport.statistics()[DATA].frames_out for node in (a, b)]
        # The two nodes never tick at the same moment, when both would send a PING.
        for node in (a, b):
            node.transport._timer.cancel()
        for _ in range(20 * HEARTBEAT_MS // TICK_MS):
            for node in (a, b):
                await pass_ms(TICK_MS / 2)
                node.transport.tick()
        for node, sent_before in zip((a, b), before, strict=True):
            sent = node.transport.statistics()[DATA].frames_out - sent_before
            assert 15 <= sent <= 21

    run(scenario)


def test_data_frames_count_as_heartbeats() -> None:
    """A busy link carries only an occasional PING, to keep its RTT known."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        before = a.transport.statistics()[DATA].frames_out
        texts = 20 * HEARTBEAT_MS // TICK_MS
        for _ in range(texts):
            a.send(b, b"text")
            b.send(a, b"text")
            await pass_ms(TICK_MS)
        heartbeats = a.transport.statistics()[DATA].frames_out - before - texts
        assert 2 * (20 // HEARTBEATS_PER_PING) <= heartbeats <= 2 * (20 // HEARTBEATS_PER_PING + 2)

    run(scenario)


def test_one_sided_stream_keeps_its_link() -> None:
    """The receiving side has no data to send and gets no replies, but the sender still hears its
    heartbeats."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        for lane in LANES:
            for _ in range(5 * TIMEOUT_MS // TICK_MS):
                a.send(b, b"text", lane)
                await pass_ms(TICK_MS)
        assert a.recorder.events == [("up", "b")]
        assert b.recorder.events == [("up", "a")]

    run(scenario)


def bulk_frames(*nodes: Node) -> list[int]:
    return [node.transport.statistics()[BULK].frames_out for node in nodes]


def test_unused_bulk_link_sends_nothing_and_stays_open() -> None:
    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        before = bulk_frames(a, b)
        await pass_ms(20 * TIMEOUT_MS)
        assert bulk_frames(a, b) == before
        assert one_link(a, b, BULK)
        assert a.send(b, b"text", BULK)
        await pass_ms(20 * TIMEOUT_MS)
        assert b.texts(BULK) == [b"text"]
        assert one_link(a, b, BULK)
        assert [link.reconnects for link in a.transport.statistics()] == [0, 0]

    run(scenario)


@pytest.mark.parametrize("answers", [True, False])
def test_first_use_of_an_idle_link_detects_whether_it_works(answers: bool) -> None:
    """The timeout starts at the first frame, so the idle time does not count, and a failure is not detected
    late."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        if not answers:
            hold_back(a, b, BULK)
        a.send(b, b"text", BULK)
        await pass_ms(TIMEOUT_MS - HEARTBEAT_MS)
        assert a.transport.is_up(b.name, BULK)
        await pass_ms(HEARTBEAT_MS + TICK_MS)
        assert (("bulk down", b.name, "silent") in a.recorder.events) is not answers

    run(scenario)


def test_idle_time_does_not_count_against_a_blocked_send_queue() -> None:
    """Data that cannot be sent at once after an idle period gets the full timeout."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        world.network.cut(a.name, b.name)
        text = bytes(2 * WINDOW_BYTES)
        a.send(b, text, BULK)
        await pass_ms(TIMEOUT_MS // 2)
        world.network.heal()
        await pass_ms(2 * TIMEOUT_MS)
        assert b.texts(BULK) == [text]
        assert a.recorder.events == [("up", b.name)]

    run(scenario)


def test_own_pause_does_not_count_as_peer_silence() -> None:
    """After a process pause or a long write, all links would look silent at once and be closed."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        # Twice, because input since the last tick would count as received now.
        for node in (a, b, a, b):
            node.transport.tick()
        world.network.loop.now_s += 120
        await pass_ms(0)
        assert (a.recorder.downs(), b.recorder.downs()) == ([], [])
        await pass_ms(2 * TIMEOUT_MS)
        assert a.transport.is_up(b.name)

    run(scenario)


def test_a_pause_does_not_extend_the_timeout_of_a_later_silence() -> None:
    """Found by the simulator (deletes/1000058, M2).

    A link that came up as the process resumed, before its first tick, was credited with the whole pause, so
    its silence was detected that much later.
    """

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        a.transport.tick()
        a.transport._ticked_ns -= 120_000_000_000
        world.network.cut(a.name, b.name)
        await pass_ms(TIMEOUT_MS + 2 * TICK_MS)
        assert a.recorder.downs() == ["silent"]

    run(scenario)
