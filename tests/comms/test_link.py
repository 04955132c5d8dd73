"""One link: signs of life, silence and rest, in virtual time."""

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


def test_silent_link_is_given_up_after_the_timeout_and_not_before() -> None:
    """A network that drops packets tells nobody: this is what failure detection rests on."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        world.network.cut(a.name, b.name)
        await pass_ms(TIMEOUT_MS - HEARTBEAT_MS - 2 * TICK_MS)
        assert a.transport.is_up(b.name)
        await pass_ms(HEARTBEAT_MS + 4 * TICK_MS)
        assert not a.transport.is_up(b.name)
        assert a.recorder.downs() == b.recorder.downs() == ["silent"]

    run(scenario)


def test_link_that_is_heard_of_in_time_goes_on() -> None:
    """A short disturbance costs nobody a request."""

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


def test_peer_that_takes_nothing_is_given_up() -> None:
    """It may go on sending signs of life: what counts is whether it can be reached."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        # Seen from a: b's bytes come, its own do not leave.
        world.network.cut_one_way(a.name, b.name)
        b.transport._timeout_ns = 10**15
        a.send(b, bytes(2 * WINDOW_BYTES))
        await pass_ms(TIMEOUT_MS + HEARTBEAT_MS + 4 * TICK_MS)
        assert a.recorder.downs() == ["it has stopped reading from the connection"]

    run(scenario)


def test_one_sign_of_life_a_heartbeat_is_asked_for_and_answered() -> None:
    """The answer is the other side's sign of life: two frames keep an idle link, not four."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        await pass_ms(2 * TIMEOUT_MS)
        before = [node.transport.statistics()[DATA].frames_out for node in (a, b)]
        # The two never tick at the same moment, where both would ask.
        for node in (a, b):
            node.transport._timer.cancel()
        for _ in range(20 * HEARTBEAT_MS // TICK_MS):
            for node in (a, b):
                await pass_ms(TICK_MS / 2)
                node.transport.tick()
        for node, was in zip((a, b), before, strict=True):
            sent = node.transport.statistics()[DATA].frames_out - was
            assert 15 <= sent <= 21

    run(scenario)


def test_frames_are_signs_of_life_themselves() -> None:
    """A busy link carries a PING now and then, so that its round trip stays known, and no more of them."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        before = a.transport.statistics()[DATA].frames_out
        texts = 20 * HEARTBEAT_MS // TICK_MS
        for _ in range(texts):
            a.send(b, b"text")
            b.send(a, b"text")
            await pass_ms(TICK_MS)
        signs = a.transport.statistics()[DATA].frames_out - before - texts
        assert 2 * (20 // HEARTBEATS_PER_PING) <= signs <= 2 * (20 // HEARTBEATS_PER_PING + 2)

    run(scenario)


def test_one_sided_stream_keeps_its_link() -> None:
    """The side that only receives asks for no answer and gets none; it is heard all the same."""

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


def test_bulk_link_that_nobody_uses_is_quiet_and_stays() -> None:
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
def test_use_of_a_resting_link_shows_whether_it_works(answers: bool) -> None:
    """Silence counts from the first frame: neither is the rest held against it, nor is it found out late."""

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


def test_rest_is_not_held_against_a_queue_that_waits() -> None:
    """What cannot be sent at once after a rest has as long as anything else."""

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


def test_own_pause_is_not_the_others_silence() -> None:
    """After a stopped process or a long write, all links would look silent at once, and all be closed."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        # Twice, as what came since the last tick would count as heard now.
        for node in (a, b, a, b):
            node.transport.tick()
        world.network.loop.now_s += 120
        await pass_ms(0)
        assert (a.recorder.downs(), b.recorder.downs()) == ([], [])
        await pass_ms(2 * TIMEOUT_MS)
        assert a.transport.is_up(b.name)

    run(scenario)


def test_a_pause_does_not_excuse_what_begins_after_it() -> None:
    """Found by the simulator (deletes/1000058, M2): a link that came up as the process went on, before its
    first tick, had the whole pause credited, and its silence was noticed so much later."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        a.transport.tick()
        a.transport._ticked_ns -= 120_000_000_000
        world.network.cut(a.name, b.name)
        await pass_ms(TIMEOUT_MS + 2 * TICK_MS)
        assert a.recorder.downs() == ["silent"]

    run(scenario)
