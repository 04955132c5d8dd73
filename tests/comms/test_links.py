"""How links come up, break and are closed, in virtual time on a network that the test can cut."""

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
    """Partial network partitions are common, and must not spread."""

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


def test_idle_bulk_link_closes_with_the_silent_data_link() -> None:
    """A bulk sender then learns at once that the node is unreachable, although its own link has no
    heartbeats."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        world.network.cut(a.name, b.name)
        await world.until(lambda: not a.transport.is_up(b.name))
        assert not a.transport.is_up(b.name, BULK)
        world.network.heal()
        await world.until(lambda: one_link(a, b, DATA) and one_link(a, b, BULK))

    run(scenario)


def test_idle_bulk_link_that_the_peer_has_lost_is_replaced() -> None:
    async def scenario(world: SimulatedWorld) -> None:
        a, b = await resting(world)
        hold_back(a, b, BULK)
        b.transport._close(b.transport._up[BULK][a.name], "lost")
        await world.until(lambda: one_link(a, b, BULK))
        assert a.recorder.events[1:] == [("bulk down", b.name, "replaced by a newer link")]

    run(scenario)


def test_new_data_link_probes_the_idle_bulk_link() -> None:
    """Only one side may know the other's address. Here b has lost its bulk link, and must wait for a to
    dial."""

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


def test_lost_link_is_redialled_with_backoff() -> None:
    """The first retry is immediate, because most losses are brief. Later ones are rare, as the machine may be
    gone."""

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


def test_link_that_closes_at_once_does_not_reset_the_backoff() -> None:
    """The peer accepts each connection and then closes it, which does not count as a success."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await world.node("a"), await world.node("b")
        b.recorder.on_link_up = lambda who: b.transport.forget(who.node)
        a.knows(b)
        await pass_ms(20_000)
        assert 10 <= b.transport.port_statistics().welcomed <= 60

    run(scenario)


def test_repeated_dial_failures_are_not_each_logged(caplog: pytest.LogCaptureFixture) -> None:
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


def test_peer_that_starts_a_little_later_is_not_logged_as_unreachable(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The nodes of a new cluster start one after another, so only a lasting absence is logged."""

    async def scenario(world: SimulatedWorld) -> None:
        a = await world.node("a")
        a.transport.connect(identity("b").node, Address("127.0.0.1", 1))
        await pass_ms(links.AWAY_MS - 500)
        assert "cannot be reached" not in caplog.text
        await pass_ms(links.PAUSES.longest_ms + 1000)
        assert "cannot be reached" in caplog.text

    run(scenario)


def test_link_that_the_peer_has_already_lost_is_replaced() -> None:
    """The node with the greater id has lost the link and redials. The other must not wait for its own
    timeout."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        world.network.cut(a.name, b.name)
        b.transport._timeout_ns //= 2
        await world.until(lambda: not b.transport.is_up(a.name))
        assert a.transport.is_up(b.name)
        # Hold back the close, and the reset in response to what a still writes to the dead connection.
        for end in world.network.ends():
            silence(end)
        world.network.heal()
        await world.until(lambda: one_link(a, b, DATA))
        assert a.recorder.downs() == ["replaced by a newer link"]

    run(scenario)


def test_links_of_a_previous_process_are_closed_on_every_lane() -> None:
    """The old process's frames and pending requests are gone, but the kernel has not reported that yet."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        b.transport._server.close()
        restarted = await world.node(identity("b", actor=99), listen=b.address)
        restarted.transport.introduce(a.address)
        await world.until(lambda: one_link(a, restarted, DATA))
        assert "replaced by a newer link" in a.recorder.downs()
        await world.until(lambda: one_link(a, restarted, BULK))
        assert {link.identity.actor for lane in LANES for link in a.transport._up[lane].values()} == {99}

    run(scenario)


def test_connect_may_replace_an_introduction_while_it_succeeds() -> None:
    """The handler of the old link's down event may connect at once, while the new link is coming up."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await world.node("a"), await world.node("b")
        b.transport.introduce(a.address)
        await world.until(lambda: one_link(a, b, DATA))
        b.transport._server.close()
        restarted = await world.node(identity("b", actor=99), listen=b.address)
        a.recorder.on_link_down = lambda peer, reason: a.knows(restarted)
        hold_back(a, b, DATA)
        b.transport.close_all()
        a.transport.introduce(restarted.address)
        await pass_ms(2000)
        assert one_link(a, restarted, DATA)
        assert one_link(a, restarted, BULK)

    run(scenario)


def test_down_event_precedes_up_event_when_a_forgotten_node_returns_at_once() -> None:
    """Otherwise the last event of a node that is up would say that it is down."""

    async def scenario(world: SimulatedWorld) -> None:
        a, b = await pair(world)
        a.transport.forget(b.name)
        # The close is held back, but the new handshake is not.
        held_ends = world.network.ends()
        for end in held_ends:
            end.pause_reading()
        a.knows(b)
        b.transport._up[DATA].clear()
        b.transport._up[BULK].clear()
        await world.until(lambda: a.transport.is_up(b.name))
        for end in held_ends:
            end.resume_reading()
        await pass_ms(1000)
        assert [event[0] for event in a.recorder.events if event[0] != "bulk down"] == ["up", "down", "up"]
        assert a.transport.is_up(b.name)

    run(scenario)


def test_stop_discards_unsent_data_after_the_timeout() -> None:
    """A stopping node does not wait forever for an unreachable peer."""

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


def test_number_of_linked_nodes_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a secret, anyone can connect under any number of names."""
    monkeypatch.setattr(links, "NODES_MAX", 3)

    async def scenario(world: SimulatedWorld) -> None:
        a = await world.node("a")
        others = [await world.node(f"n{number}") for number in range(5)]
        for other in others:
            other.transport.introduce(a.address)
        await pass_ms(5000)
        assert sum(a.transport.is_up(other.name) for other in others) == 3

    run(scenario)


def test_link_counters_of_departed_nodes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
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


def test_broken_link_is_redialled_by_the_node_with_the_smaller_id() -> None:
    """The other node waits for a grace period. Otherwise both would always dial at the same moment."""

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


def test_the_smaller_id_wins_when_both_nodes_dial_at_once() -> None:
    """Both send HELLO before either is answered. One of the two connections survives, without a retry."""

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
    """Delay the first packets by ``choices`` steps each, and all later ones by one step."""
    drawn = iter(choices)
    return lambda: next(drawn, 1) * STEP_MS / 1000


@given(choices=st.lists(st.integers(0, 7), max_size=150), ahead=st.integers(0, 6), first=st.booleans())
@settings(max_examples=150)
def test_one_of_two_simultaneous_dials_is_dropped_before_it_becomes_a_link(
    choices: list[int], ahead: int, first: bool
) -> None:
    """If one link replaced the other, the requests on the first would be lost."""

    async def scenario(world: SimulatedWorld) -> None:
        world.network.delay = delays(choices)
        nodes = [await world.node("a"), await world.node("b")]
        for node, other in (nodes, nodes[::-1]) if first else (nodes[::-1], nodes):
            node.knows(other)
            for dial in node.transport._dials.values():
                # As if the grace period of the greater id had just ended.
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
def test_crossing_dials_converge_on_one_link(
    choices: list[int], introduced: tuple[bool, bool], known: tuple[bool, bool], pause: int
) -> None:
    """Under any packet order, both nodes end up with the same connection, and it stays open."""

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
        # Neither node keeps dialling.
        assert counts == [link.reconnects for node in (a, b) for link in node.transport.statistics()]
        assert max(counts) <= 2
        for node in (a, b):
            ups = [event[0] for event in node.recorder.events if event[0] != "bulk down"]
            assert ups == ["up", "down"] * (len(ups) // 2) + ["up"]

    run(scenario)


@given(
    steps=st.lists(
        st.tuples(st.sampled_from(["cut", "one way", "heal", "run", "restart"]), st.integers(0, 2)),
        max_size=12,
    ),
    choices=st.lists(st.integers(0, 7), max_size=100),
)
@settings(max_examples=60)
def test_three_nodes_reconnect_after_any_sequence_of_faults(
    steps: list[tuple[str, int]], choices: list[int]
) -> None:
    """After healing, each pair agrees on one link per lane within a few backoff periods."""

    async def scenario(world: SimulatedWorld) -> None:
        world.network.delay = delays(choices)
        nodes = [await world.node(name) for name in "abc"]
        runs = 1

        def introduce_all() -> None:
            for node in nodes:
                for other in nodes:
                    if node is not other:
                        node.knows(other)

        introduce_all()
        for action, which in steps:
            target, other = nodes[which], nodes[(which + 1) % 3]
            match action:
                case "cut":
                    world.network.cut(target.name, other.name)
                case "one way":
                    world.network.cut_one_way(target.name, other.name)
                case "heal":
                    world.network.heal()
                case "restart":
                    runs += 1
                    # The new process starts while the old one's links are still closing.
                    target.transport._server.close()
                    target.transport.close_all()
                    who = identity(target.name, actor=1000 + runs)
                    nodes[which] = await world.node(who, listen=target.address)
                    introduce_all()
            await pass_ms(700)
        world.network.heal()
        await pass_ms(3 * TIMEOUT_MS + 3 * links.PAUSES.longest_ms)
        for index, target in enumerate(nodes):
            for other in nodes[index + 1 :]:
                assert one_link(target, other, DATA), (target.name, other.name)
                assert one_link(target, other, BULK), (target.name, other.name)
        for node in nodes:
            state = {}
            for event in node.recorder.events:
                if event[0] != "bulk down":
                    assert state.get(event[1], "down") != event[0], node.recorder.events
                    state[event[1]] = event[0]
            assert list(state.values()) == ["up", "up"]

    run(scenario)
