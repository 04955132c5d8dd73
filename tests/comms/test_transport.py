"""The guarantees of a transport. The same tests run over TCP, over TLS and in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
import uvloop

from sadik.comms import links
from sadik.comms.messages import BULK, DATA, LANES
from sadik.config import ClusterConfig
from tests import network
from tests.certificates import certificates_of_this_machine
from tests.comms.worlds import PAYLOAD_BYTES_MAX, Node, SimulatedWorld, World, identity

Scenario = Callable[[World], Awaitable[None]]
Run = Callable[[Scenario], None]


@pytest.fixture(params=["memory", "tcp", "tcp on uvloop", "tls", "tls on uvloop"])
def run(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Run:
    certificates = None
    if "tls" in request.param:
        certificates = certificates_of_this_machine()
        # On a busy machine, four handshakes may take longer than the default grace period.
        monkeypatch.setattr(links, "GRACE_MS", 4000)

    async def in_world(scenario: Scenario) -> None:
        world = SimulatedWorld() if request.param == "memory" else World(certificates)
        try:
            await scenario(world)
        finally:
            await world.close()

    def runner(scenario: Scenario) -> None:
        if request.param == "memory":
            network.run(in_world(scenario))
        else:
            (uvloop.run if "uvloop" in request.param else asyncio.run)(in_world(scenario))

    return runner


def is_linked(node: Node, other: Node) -> bool:
    return all(
        node.transport.is_up(other.name, lane) and other.transport.is_up(node.name, lane) for lane in LANES
    )


async def pair(world: World) -> tuple[Node, Node]:
    """Two nodes that know each other and are linked."""
    a, b = await world.node("a"), await world.node("b")
    a.knows(b)
    b.knows(a)
    await world.until(lambda: is_linked(a, b))
    return a, b


def test_frames_arrive_once_and_in_order_on_each_lane(run: Run) -> None:
    """The order of a client's commands, and of a batch's parts, depends on this."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        texts = [b"%d" % number * (number % 50) for number in range(300)]
        for text in texts:
            assert a.send(b, text)
            assert a.send(b, text, BULK)
            assert b.send(a, text)
        await world.until(lambda: [len(b.texts()), len(b.texts(BULK)), len(a.texts())] == [len(texts)] * 3)
        assert b.texts() == b.texts(BULK) == a.texts() == texts
        assert {item[:2] for item in b.recorder.frames} == {("a", DATA), ("a", BULK)}

    run(scenario)


def test_messages_of_a_turn_share_one_frame_per_link(run: Run) -> None:
    """A frame costs both sides as much as many messages do."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        c = await world.node("c")
        a.knows(c)
        await world.until(lambda: is_linked(a, c))
        sent = [link.frames_out for link in a.transport.statistics()]
        a.transport.outbox.hold()
        for kind in range(16, 66):
            assert a.send(b, b"text", kind=kind)
            assert a.send(c, b"text", BULK, kind=kind)
        a.transport.outbox.flush()
        assert [link.frames_out for link in a.transport.statistics()] == [
            sent[0] + 1,
            *sent[1:3],
            sent[3] + 1,
        ]
        await world.until(lambda: len(b.texts()) == len(c.texts(BULK)) == 50)
        assert [frame[2] for frame in b.recorder.frames] == list(range(16, 66))

    run(scenario)


def test_nested_holds_send_one_frame_at_the_outer_flush(run: Run) -> None:
    """When a message handler submits a batch, the messages of both to one node still share a frame."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        sent = a.transport.statistics()[DATA].frames_out
        a.transport.outbox.hold()
        a.send(b, b"a")
        a.transport.outbox.hold()
        a.send(b, b"b")
        a.transport.outbox.flush()
        a.send(b, b"c")
        assert a.transport.statistics()[DATA].frames_out == sent
        a.transport.outbox.flush()
        assert a.transport.statistics()[DATA].frames_out == sent + 1
        a.send(b, b"d")
        await world.until(lambda: b.texts() == [b"a", b"b", b"c", b"d"])

    run(scenario)


def test_nothing_is_delivered_from_within_a_send(run: Run) -> None:
    """A caller is in the middle of a batch when it sends."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        a.send(b, b"text")
        b.send(a, b"text")
        assert (a.texts(), b.texts()) == ([], [])
        await world.until(lambda: a.texts() and b.texts())

    run(scenario)


def test_payload_of_any_allowed_length_is_delivered(run: Run) -> None:
    async def scenario(world: World) -> None:
        a, b = await pair(world)
        texts = [b"", b"x" * PAYLOAD_BYTES_MAX, b"y" * 100_000]
        for text in texts:
            assert a.send(b, text)
        await world.until(lambda: len(b.texts()) == len(texts))
        assert b.texts() == texts

    run(scenario)


def test_oversized_payload_is_not_sent(run: Run) -> None:
    """The peer would treat it as an attack and close the link, with all other messages on it."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        assert not a.send(b, b"x" * (PAYLOAD_BYTES_MAX + 1))
        assert a.send(b, b"text")
        await world.until(lambda: b.texts() == [b"text"])
        assert a.transport.statistics()[0].refused_full == 1

    run(scenario)


def test_nothing_is_sent_to_an_unlinked_node(run: Run) -> None:
    async def scenario(world: World) -> None:
        a = await world.node("a")
        assert not a.transport.outbox.send(a.name, 16, 1, (b"",))
        assert not a.transport.is_up(a.name)
        assert a.transport.queued_bytes(a.name, DATA) == 0
        assert a.transport.statistics() == []

    run(scenario)


def test_up_and_down_events_are_reported_once_for_the_data_lane(run: Run) -> None:
    async def scenario(world: World) -> None:
        a, b = await pair(world)
        assert a.recorder.events == [("up", "b")]
        assert b.recorder.events == [("up", "a")]
        a.transport.forget(b.name)
        await world.until(lambda: len(a.recorder.events) == len(b.recorder.events) == 3)
        assert sorted(event[0] for event in a.recorder.events) == ["bulk down", "down", "up"]

    run(scenario)


def test_smaller_id_dials(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise both would dial, and half of the connections would be wasted."""
    monkeypatch.setattr(links, "GRACE_MS", 60_000)

    async def scenario(world: World) -> None:
        b, a = await world.node("b"), await world.node("a")
        b.knows(a)
        a.knows(b)
        await world.until(lambda: is_linked(a, b))
        await world.settle()
        assert b.transport.port_statistics().welcomed == 2
        assert a.transport.port_statistics().accepted == 0
        assert [link.reconnects for link in a.transport.statistics()] == [0, 0]

    run(scenario)


def test_greater_id_dials_if_no_link_comes_up(run: Run) -> None:
    """The node with the smaller id may not know the other's address."""

    async def scenario(world: World) -> None:
        a, b = await world.node("a"), await world.node("b")
        b.knows(a)
        await world.until(lambda: is_linked(a, b))
        assert a.transport.port_statistics().welcomed == 2

    run(scenario)


def test_introduction_discovers_the_node_at_an_address(run: Run) -> None:
    """A seed is only an address. Once its node is known, the link belongs to that node, which gets both
    lanes."""

    async def scenario(world: World) -> None:
        a, b = await world.node("a"), await world.node("b")
        b.transport.introduce(a.address)
        await world.until(lambda: b.transport.is_up(a.name))
        assert b.recorder.events == [("up", "a")]
        b.knows(a)
        await world.until(lambda: is_linked(a, b))
        await world.settle()
        assert b.recorder.events == [("up", "a")]
        assert a.transport.port_statistics().accepted == 2

    run(scenario)


def test_introduction_to_a_linked_node_stops(run: Run) -> None:
    """The seed has dialled first, so no introduction is needed, and the existing link stays."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        b.transport.introduce(a.address)
        await world.until(lambda: a.transport.port_statistics().refused == 1)
        await world.settle()
        assert a.transport.port_statistics().accepted == 1
        assert a.recorder.events == [("up", "b")]

    run(scenario)


def test_introduction_to_oneself_stops(run: Run) -> None:
    """One list of seeds for all nodes is the usual configuration."""

    async def scenario(world: World) -> None:
        a = await world.node("a")
        a.transport.introduce(a.address)
        await world.until(lambda: a.transport.port_statistics().refused == 1)
        await world.settle()
        assert a.transport.port_statistics().accepted == 1
        assert a.recorder.events == []

    run(scenario)


def test_introduction_retries_until_the_seed_is_up(run: Run) -> None:
    """Nodes of a cluster are started in any order."""

    async def scenario(world: World) -> None:
        first = await world.node("a")
        await first.transport.stop()
        b = await world.node("b")
        b.transport.introduce(first.address)
        await world.settle()
        await world.node("a", listen=first.address)
        await world.until(lambda: b.transport.is_up(first.name))

    run(scenario)


def test_forgotten_node_is_not_dialled_any_more(run: Run) -> None:
    async def scenario(world: World) -> None:
        a, b = await pair(world)
        a.transport.forget(b.name)
        b.transport.forget(a.name)
        assert not a.transport.is_up(b.name)
        assert not a.send(b, b"text")
        await world.until(lambda: a.recorder.downs() and b.recorder.downs())
        await world.settle()
        assert not a.transport.is_up(b.name)
        assert a.transport.statistics() == []

    run(scenario)


def test_data_sent_before_a_stop_is_delivered(run: Run) -> None:
    """This covers the last replies of a node that restarts gracefully."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        texts = [b"x" * 10_000] * 20
        for text in texts:
            a.send(b, text)
        await a.transport.stop()
        await world.until(lambda: b.recorder.downs())
        assert b.texts() == texts
        assert not a.send(b, b"text")

    run(scenario)


def test_restarted_node_is_linked_again(run: Run) -> None:
    """The new process has a new actor, and both lanes must connect to it."""

    async def scenario(world: World) -> None:
        a, b = await pair(world)
        await b.transport.stop()
        await world.until(lambda: a.recorder.downs())
        restarted = await world.node(identity("b", actor=99), listen=b.address)
        await world.until(lambda: is_linked(a, restarted))
        a.send(restarted, b"text")
        await world.until(lambda: restarted.texts() == [b"text"])
        assert [event[0] for event in a.recorder.events if event[0] != "bulk down"] == ["up", "down", "up"]
        assert [link.reconnects for link in a.transport.statistics()] == [1, 1]

    run(scenario)


def test_node_that_moved_is_found_at_its_new_address(run: Run) -> None:
    async def scenario(world: World) -> None:
        a, b = await pair(world)
        await b.transport.stop()
        await world.until(lambda: a.recorder.downs())
        moved = await world.node("b")
        a.knows(moved)
        await world.until(lambda: is_linked(a, moved))

    run(scenario)


def test_crossing_dials_leave_one_link_per_lane(run: Run) -> None:
    """Both know only an address, and dial at once."""

    async def scenario(world: World) -> None:
        a, b = await world.node("a"), await world.node("b")
        a.transport.introduce(b.address)
        b.transport.introduce(a.address)
        a.knows(b)
        b.knows(a)
        await world.until(lambda: is_linked(a, b))
        await world.settle()
        a.send(b, b"there")
        b.send(a, b"back")
        await world.until(lambda: b.texts() == [b"there"] and a.texts() == [b"back"])
        for node in (a, b):
            ups = [event[0] for event in node.recorder.events if event[0] != "bulk down"]
            assert ups == ["up", "down"] * (len(ups) // 2) + ["up"]

    run(scenario)


STRANGERS = {
    "another secret": ({"secret": b"another secret here"}, {}, "do not have the same secret"),
    "no secret": ({"secret": None}, {}, "the other one has none"),
    "another cluster": ({}, {"cluster": "d"}, "cluster c, not d"),
    "another cluster of the name": ({}, {"cluster_id": "f" * 32}, "the cluster ids differ"),
}


@pytest.mark.parametrize("case", STRANGERS)
def test_stranger_is_refused_and_both_logs_say_why(
    run: Run, case: str, caplog: pytest.LogCaptureFixture
) -> None:
    """A wrong seed makes two clusters meet. Neither may accept the other's nodes as members."""
    options, changes, reason = STRANGERS[case]

    async def scenario(world: World) -> None:
        a = await world.node("a")
        b = await world.node(identity("b", **changes), **options)
        b.transport.introduce(a.address)
        await world.until(lambda: a.transport.port_statistics().refused >= 2)
        assert (a.recorder.events, b.recorder.events) == ([], [])
        assert a.transport.port_statistics().welcomed == 0

    run(scenario)
    lines = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert any("rejected a connection from" in line and reason in line for line in lines), lines
    assert any("rejected this node" in line and reason in line for line in lines), lines


def test_new_node_without_a_cluster_is_accepted(run: Run) -> None:
    """It does not know its cluster yet. The layers above decide which requests it may send."""

    async def scenario(world: World) -> None:
        a, b = await world.node("a"), await world.node(identity("b", cluster="", cluster_id=""))
        b.transport.introduce(a.address)
        await world.until(lambda: a.transport.is_up(b.name) and b.transport.is_up(a.name))

    run(scenario)


@pytest.mark.parametrize("dialling", ["a", "b"])
def test_node_that_is_not_admitted_gets_no_link_whichever_side_dials(run: Run, dialling: str) -> None:
    async def scenario(world: World) -> None:
        a, b = await world.node("a"), await world.node("b")
        a.recorder.admission = lambda who: f"{who.node} has left" if who.node == "b" else ""
        dialler, other = (a, b) if dialling == "a" else (b, a)
        dialler.transport.introduce(other.address)
        await world.until(lambda: other.transport.port_statistics().accepted >= 3)
        assert not a.transport.is_up(b.name)
        assert a.recorder.events == []

    run(scenario)


def test_another_node_at_an_address_is_not_mistaken_for_the_wanted_one(run: Run) -> None:
    """Addresses are reused for new nodes, and a write for c must not reach b."""

    async def scenario(world: World) -> None:
        a, b = await world.node("a"), await world.node("b")
        a.transport.connect(identity("c").node, b.address)
        await world.until(lambda: b.transport.port_statistics().refused >= 2)
        assert a.recorder.events == b.recorder.events == []

    run(scenario)


def test_node_does_not_connect_to_itself(run: Run) -> None:
    async def scenario(world: World) -> None:
        a = await world.node("a")
        with pytest.raises(ValueError, match="itself"):
            a.transport.connect(a.name, a.address)

    run(scenario)


def test_address_in_use_is_an_error_at_start(run: Run) -> None:
    async def scenario(world: World) -> None:
        a = await world.node("a")
        with pytest.raises(OSError, match="in use"):
            await world.node("b", listen=a.address)

    run(scenario)


def test_heartbeats_measure_the_round_trip_time(run: Run) -> None:
    async def scenario(world: World) -> None:
        a, b = await pair(world)
        for link in a.transport.statistics():
            assert link.round_trip_ns, "the handshake did"
        a.transport._counters_of(b.name, DATA).round_trip_ns = 0
        await world.until(lambda: a.transport.statistics()[DATA].round_trip_ns)
        assert [(link.node, link.lane, link.up) for link in a.transport.statistics()] == [
            (b.name, lane, True) for lane in LANES
        ]
        assert all(link.round_trip_ns < 10**9 for link in a.transport.statistics())
        assert (a.texts(), b.texts()) == ([], [])

    run(scenario)


def test_full_queue_refuses_further_messages(run: Run) -> None:
    """A slow peer costs bounded memory, and refused writes count as undelivered. Other lanes keep working."""

    async def scenario(world: World) -> None:
        limit = 1 << 20
        a = await world.node("a", config=ClusterConfig(peer_queue_bytes_max=limit, peer_timeout_ms=5000))
        b = await world.node("b")
        a.knows(b)
        await world.until(lambda: is_linked(a, b))
        text = b"x" * 60_000
        sent = 0
        # Within one turn of the loop, so that the other side reads nothing meanwhile.
        for _ in range(1000):
            sent += a.send(b, text)
        assert a.transport.queued_bytes(b.name, DATA) <= limit
        assert limit // len(text) - 1 <= sent < 1000
        assert a.transport.statistics()[DATA].refused_full == 1000 - sent
        assert a.send(b, b"bulk", BULK)
        await world.until(lambda: len(b.texts()) == sent)
        assert a.send(b, b"again")
        await world.until(lambda: b.texts()[-1] == b"again")

    run(scenario)


def test_empty_queue_accepts_one_frame_of_any_length(run: Run) -> None:
    """However low the queue's limit is set, the longest value can be written."""

    async def scenario(world: World) -> None:
        a = await world.node("a", config=ClusterConfig(peer_queue_bytes_max=1 << 20, peer_timeout_ms=5000))
        b = await world.node("b")
        a.knows(b)
        await world.until(lambda: is_linked(a, b))
        assert a.send(b, b"x" * PAYLOAD_BYTES_MAX)
        await world.until(lambda: b.texts())

    run(scenario)


def test_stopped_transport_ignores_a_second_stop_and_an_introduction(run: Run) -> None:
    async def scenario(world: World) -> None:
        a, b = await world.node("a"), await world.node("b")
        await a.transport.stop()
        await a.transport.stop()
        a.transport.introduce(b.address)
        await world.settle()
        assert b.transport.port_statistics().accepted == 0
        assert a.recorder.events == []

    run(scenario)
