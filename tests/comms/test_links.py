"""When links come up, break and are given up: in virtual time, on a network that the test cuts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.comms import links
from sadik.comms.messages import BULK, DATA, LANES
from sadik.settings import Address
from tests.comms.worlds import (
    TICK_MS,
    TIMEOUT_MS,
    SimulatedWorld,
    hold_back,
    identity,
    one_link,
    pair,
    resting,
    run,
    silence,
)
from tests.network import pass_ms

STEP_MS = 0.1


def test_cut_between_two_leaves_the_third_linked_with_both() -> None:
    """Partial splits are common and must not spread."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b, c = await pair(world, "a", "b", "c")
        world.network.cut(a.name, b.name)
        await pass_ms(3 * TIMEOUT_MS)
        assert not a.transport.is_up(b.name)
        assert a.transport.is_up(c.name)
        assert b.transport.is_up(c.name)
        assert c.recorder.downs() == []
        world.network.heal()
        await world.until(lambda: one_link(a, b, DATA) and one_link(a, b, BULK))

    run(scenario)


def test_resting_link_goes_with_the_silent_data_link() -> None:
    """Its sender learns at once that the node cannot be reached, as if there had been signs of life."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        world.network.cut(a.name, b.name)
        await world.until(lambda: not a.transport.is_up(b.name))
        assert not a.transport.is_up(b.name, BULK)
        world.network.heal()
        await world.until(lambda: one_link(a, b, DATA) and one_link(a, b, BULK))

    run(scenario)


def test_resting_link_the_other_side_has_lost_makes_room() -> None:
    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        hold_back(a, b, BULK)
        b.transport._close(b.transport._up[BULK][a.name], "lost")
        await world.until(lambda: one_link(a, b, BULK))
        assert a.recorder.events[1:] == [("bulk down", b.name, "replaced by a newer link")]

    run(scenario)


def test_new_data_link_tries_the_resting_one() -> None:
    """Only one side may know where the other one is: here b, which has lost its bulk link, waits for a."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        hold_back(a, b, BULK)
        for lane in LANES:
            del b.transport._dials[a.name, lane]
        b.transport._close(b.transport._up[BULK][a.name], "lost")
        await pass_ms(5 * TIMEOUT_MS)
        assert not b.transport.is_up(a.name, BULK)
        a.transport._up[DATA][b.name].wire.abort()
        await pass_ms(2 * TIMEOUT_MS)
        assert one_link(a, b, BULK)

    run(scenario)


def test_lost_link_is_dialled_again_with_growing_pauses() -> None:
    """At once, as most losses are short; then seldom, as a machine that is gone needs no help."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        await pass_ms(2000)
        stopping = asyncio.create_task(b.transport.stop())
        await pass_ms(0)
        dials: list[int] = []
        dial = a.transport._open

        def counted(wanted, attempt):
            dials.append(world.clock.monotonic_ns() // 1_000_000)
            dial(wanted, attempt)

        a.transport._open = counted
        await pass_ms(20_000)
        pauses = [after - before for before, after in zip(dials[::2], dials[2::2], strict=False)]
        assert dials[0] * 1_000_000 <= world.clock.monotonic_ns() - 20_000_000_000 + 2 * TICK_MS * 1_000_000
        assert max(pauses) <= links.PAUSES.longest_ms + TICK_MS
        assert min(pauses[-4:]) >= links.PAUSES.longest_ms // 2
        assert len(dials) <= 60
        await stopping

    run(scenario)


def test_link_that_never_lasts_is_dialled_seldom() -> None:
    """The other side lets us in and throws us out: that is no success to begin anew from."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await world.node("a"), await world.node("b")
        b.recorder.on_link_up = lambda who: b.transport.forget(who.node)
        a.knows(b)
        await pass_ms(20_000)
        assert 10 <= b.transport.port_statistics().welcomed <= 60

    run(scenario)


def test_attempts_that_fail_alike_are_not_logged_each(caplog: pytest.LogCaptureFixture) -> None:
    """A node that is down for a night must not fill the others' disks."""

    async def scenario(world: SimulatedWorld) -> None:
        a = await world.node("a")
        a.transport.connect(identity("b").node, Address("127.0.0.1", 1))
        await pass_ms(600_000)

    run(scenario)
    lines = [record for record in caplog.records if record.levelname == "WARNING"]
    assert 2 <= len(lines) <= 2 + 600 // links.ATTEMPTS_PER_LOG_LINE
    assert "node b at 127.0.0.1:1, attempt " in lines[0].getMessage()
    assert "cannot be reached" in lines[0].getMessage()


def test_node_that_starts_a_little_later_is_no_news(caplog: pytest.LogCaptureFixture) -> None:
    """Nodes of a new cluster start one after another: only one that stays away is told."""

    async def scenario(world: SimulatedWorld) -> None:
        a = await world.node("a")
        a.transport.connect(identity("b").node, Address("127.0.0.1", 1))
        await pass_ms(links.AWAY_MS - 500)
        assert "cannot be reached" not in caplog.text
        await pass_ms(links.PAUSES.longest_ms + 1000)
        assert "cannot be reached" in caplog.text

    run(scenario)


def test_link_the_other_side_has_lost_already_makes_room() -> None:
    """The greater id lost it and dials; here it only went quiet. Waiting for the timeout would cost time."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        world.network.cut(a.name, b.name)
        b.transport._timeout_ns //= 2
        await world.until(lambda: not b.transport.is_up(a.name))
        assert a.transport.is_up(b.name)
        # The goodbye, and the answer to what a still writes into the dead connection, are held back.
        for end in world.network.ends():
            silence(end)
        world.network.heal()
        await world.until(lambda: one_link(a, b, DATA))
        assert a.recorder.downs() == ["replaced by a newer link"]

    run(scenario)


def test_link_of_an_earlier_run_is_closed_on_every_lane() -> None:
    """Its frames and its peer's memory of requests are gone; only the kernel has not said so yet."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        b.transport._server.close()
        again = await world.node(identity("b", actor=99), listen=b.address)
        again.transport.introduce(a.address)
        await world.until(lambda: one_link(a, again, DATA))
        assert "replaced by a newer link" in a.recorder.downs()
        await world.until(lambda: one_link(a, again, BULK))
        assert {link.identity.actor for lane in LANES for link in a.transport._up[lane].values()} == {99}

    run(scenario)


def test_introduction_may_be_taken_over_while_it_succeeds() -> None:
    """Who hears that the old link is down may connect at once, in the middle of the new one's coming up."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await world.node("a"), await world.node("b")
        b.transport.introduce(a.address)
        await world.until(lambda: one_link(a, b, DATA))
        b.transport._server.close()
        again = await world.node(identity("b", actor=99), listen=b.address)
        a.recorder.on_link_down = lambda peer, reason: a.knows(again)
        hold_back(a, b, DATA)
        b.transport.close_all()
        a.transport.introduce(again.address)
        await pass_ms(2000)
        assert one_link(a, again, DATA)
        assert one_link(a, again, BULK)

    run(scenario)


def test_down_is_told_before_up_when_a_forgotten_node_comes_back_at_once() -> None:
    """Else the last word about a node that is up would be that it is down."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        a.transport.forget(b.name)
        # The goodbye is held back, the new handshake is not.
        kept = world.network.ends()
        for end in kept:
            end.pause_reading()
        a.knows(b)
        b.transport._up[DATA].clear()
        b.transport._up[BULK].clear()
        await world.until(lambda: a.transport.is_up(b.name))
        for end in kept:
            end.resume_reading()
        await pass_ms(1000)
        assert [event[0] for event in a.recorder.events if event[0] != "bulk down"] == ["up", "down", "up"]
        assert a.transport.is_up(b.name)

    run(scenario)


def test_what_does_not_get_sent_at_the_stop_is_given_up() -> None:
    """A node that stops does not wait for ever for a peer that is not there."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        world.network.cut(a.name, b.name)
        a.send(b, b"text")
        stopping = asyncio.create_task(a.transport.stop())
        await pass_ms(0)
        assert a.transport.is_closing
        await pass_ms(TIMEOUT_MS + 2 * TICK_MS)
        assert not a.transport.is_closing
        assert a.recorder.downs() == ["this node is stopping"]
        await stopping

    run(scenario)


def test_nodes_linked_at_once_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a secret, anyone may come under ever new names."""
    monkeypatch.setattr(links, "NODES_MAX", 3)

    async def scenario(world: SimulatedWorld) -> None:
        a = await world.node("a")
        others = [await world.node(f"n{number}") for number in range(5)]
        for other in others:
            other.transport.introduce(a.address)
        await pass_ms(5000)
        assert sum(a.transport.is_up(other.name) for other in others) == 3

    run(scenario)


def test_counters_of_names_that_came_and_went_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "NODES_MAX", 3)

    async def scenario(world: SimulatedWorld) -> None:
        a = await world.node("a")
        for number in range(40):
            other = await world.node(f"n{number}")
            other.transport.introduce(a.address)
            await world.until(lambda: a.transport.is_up(other.name))  # noqa: B023
            await other.transport.stop()
            await pass_ms(100)
        assert len(a.transport.statistics()) <= 2 * 3 * len(LANES)

    run(scenario)


def test_broken_link_is_made_again_by_the_smaller_id() -> None:
    """The other side waits its grace time: else both would dial at the same moment, each time."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        await pass_ms(2000)
        before = [node.transport.port_statistics().accepted for node in (a, b)]
        for end in world.network.ends():
            end.abort()
        await pass_ms(0)
        assert not a.transport.is_up(b.name)
        await pass_ms(100)
        assert one_link(a, b, DATA)
        assert [node.transport.port_statistics().accepted for node in (a, b)] == [before[0], before[1] + 2]

    run(scenario)


def test_of_two_attempts_at_once_the_smaller_ids_is_the_link() -> None:
    """Both have greeted before either is answered; without another attempt one of them holds."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await world.node("a"), await world.node("b")
        b.knows(a)
        for dial in b.transport._dials.values():
            dial.due_ns = 0
        b.transport.tick()
        a.knows(b)
        await pass_ms(0)
        assert one_link(a, b, DATA)
        assert one_link(a, b, BULK)
        assert all(a.transport._up[lane][b.name].dialled_by_us for lane in LANES)

    run(scenario)


def delays(choices: list[int]) -> Callable[[], float]:
    """Delays of so many steps for the first packets, and of one step for all later ones."""
    drawn = iter(choices)
    return lambda: next(drawn, 1) * STEP_MS / 1000


@given(choices=st.lists(st.integers(0, 7), max_size=150), ahead=st.integers(0, 6), first=st.booleans())
@settings(max_examples=150)
def test_one_of_two_attempts_at_once_is_given_up_before_it_is_a_link(
    choices: list[int], ahead: int, first: bool
) -> None:
    """Two links that replace each other would cost the requests on the first one."""

    async def scenario(world: SimulatedWorld) -> None:
        world.network.delay = delays(choices)
        nodes = [await world.node("a"), await world.node("b")]
        for node, other in (nodes, nodes[::-1]) if first else (nodes[::-1], nodes):
            node.knows(other)
            for dial in node.transport._dials.values():
                # As if the greater id's grace time were over just now.
                dial.due_ns = 0
            node.transport.tick()
            await pass_ms(ahead * STEP_MS)
        await pass_ms(3000)
        a, b = nodes
        assert one_link(a, b, DATA)
        assert one_link(a, b, BULK)
        assert [node.recorder.events for node in nodes] == [[("up", "b")], [("up", "a")]]

    run(scenario)


@given(
    choices=st.lists(st.integers(0, 7), max_size=150),
    introduced=st.tuples(st.booleans(), st.booleans()),
    known=st.sampled_from([(True, True), (True, False), (False, True)]),
    pause=st.integers(0, 5),
)
@settings(max_examples=150)
def test_crossing_attempts_end_in_the_same_link_on_both_sides(
    choices: list[int], introduced: tuple[bool, bool], known: tuple[bool, bool], pause: int
) -> None:
    """Whatever overtakes what: both hold the ends of one connection, and it stays."""

    async def scenario(world: SimulatedWorld) -> None:
        world.network.delay = delays(choices)
        a, b = await world.node("a"), await world.node("b")
        for node, other, introduces, knows in (
            (a, b, introduced[0], known[0]),
            (b, a, introduced[1], known[1]),
        ):
            if introduces:
                node.transport.introduce(other.address)
            await pass_ms(pause * STEP_MS)
            if knows:
                node.knows(other)
        await pass_ms(4000)
        assert one_link(a, b, DATA)
        assert one_link(a, b, BULK)
        counts = [link.reconnects for node in (a, b) for link in node.transport.statistics()]
        await pass_ms(4000)
        # Nobody goes on dialling.
        assert counts == [link.reconnects for node in (a, b) for link in node.transport.statistics()]
        assert max(counts) <= 2
        for node in (a, b):
            ups = [event[0] for event in node.recorder.events if event[0] != "bulk down"]
            assert ups == ["up", "down"] * (len(ups) // 2) + ["up"]

    run(scenario)


@given(
    story=st.lists(
        st.tuples(st.sampled_from(["cut", "one way", "heal", "run", "restart"]), st.integers(0, 2)),
        max_size=12,
    ),
    choices=st.lists(st.integers(0, 7), max_size=100),
)
@settings(max_examples=60)
def test_three_nodes_are_linked_again_after_any_story(
    story: list[tuple[str, int]], choices: list[int]
) -> None:
    """Healed: every pair has one link a lane, known alike to both, within a few back-offs."""

    async def run_story(world: SimulatedWorld) -> None:
        world.network.delay = delays(choices)
        nodes = [await world.node(name) for name in "abc"]
        runs = 1

        def introduce_all() -> None:
            for node in nodes:
                for other in nodes:
                    if node is not other:
                        node.knows(other)

        introduce_all()
        for action, which in story:
            one, other = nodes[which], nodes[(which + 1) % 3]
            match action:
                case "cut":
                    world.network.cut(one.name, other.name)
                case "one way":
                    world.network.cut_one_way(one.name, other.name)
                case "heal":
                    world.network.heal()
                case "restart":
                    runs += 1
                    # The next run starts while the links of this one still close.
                    one.transport._server.close()
                    one.transport.close_all()
                    who = identity(one.name, actor=1000 + runs)
                    nodes[which] = await world.node(who, listen=one.address)
                    introduce_all()
            await pass_ms(700)
        world.network.heal()
        await pass_ms(3 * TIMEOUT_MS + 3 * links.PAUSES.longest_ms)
        for index, one in enumerate(nodes):
            for other in nodes[index + 1 :]:
                assert one_link(one, other, DATA), (one.name, other.name)
                assert one_link(one, other, BULK), (one.name, other.name)
        for node in nodes:
            state = {}
            for event in node.recorder.events:
                if event[0] != "bulk down":
                    assert state.get(event[1], "down") != event[0], node.recorder.events
                    state[event[1]] = event[0]
            assert list(state.values()) == ["up", "up"]

    run(run_story)
