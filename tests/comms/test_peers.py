"""Requests, replies and batches, over simulated links in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from sadik.comms.messages import BULK, DATA, LANES, REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.errors import (
    CorruptRecord,
    InternalError,
    InvalidRequest,
    LimitReached,
    Overloaded,
    ProtocolError,
    QuorumMissed,
    SadikError,
    Unavailable,
)
from sadik.ids import NodeId
from sadik.kernels import frames
from tests import network
from tests.comms.worlds import PAYLOAD_BYTES_MAX, A, B, PeerPair, until


def run(story: Callable[[PeerPair], Awaitable[None]], **options: int) -> None:
    async def whole() -> None:
        two = PeerPair(**options)
        await two.link()
        await story(two)
        await two.a.stop()
        await two.b.stop()
        for transport in two.transports:
            await transport.stop()
        await until(lambda: not any(transport.is_closing for transport in two.transports))

    network.run(whole())


def test_frames_of_a_turn_are_one_batch_per_kind_in_order() -> None:
    """Per frame Python costs as much as all the rest: the batch is the unit of work."""

    async def scenario(two: PeerPair) -> None:
        calls: list[tuple[int, list[tuple[NodeId, Frame]]]] = []
        for kind in (Kind.READS | REPLY, Kind.READS, Kind.SETS, Kind.SETS | REPLY):
            two.b.on_batch(kind, lambda batch, kind=kind: calls.append((kind, batch)))
        for number in range(3):
            for kind in (Kind.SETS | REPLY, Kind.READS, Kind.SETS):
                two.send(kind, b"%d" % number)
        two.send(Kind.SETS, b"bulk", BULK)
        await until(lambda: len(calls) >= 3)
        assert [kind for kind, _ in calls] == [Kind.READS, Kind.SETS, Kind.SETS | REPLY]
        for kind, batch in calls:
            expected = [b"0", b"1", b"2"] + [b"bulk"] * (kind == Kind.SETS)
            assert [(node, frame.kind, frame.payload) for node, frame in batch] == [
                (A, kind, text) for text in expected
            ]

    run(scenario)


def test_requests_of_a_turn_leave_with_the_replies_of_that_turn() -> None:
    """Clients and nodes are both heard in one turn: another node hears of both by one frame."""

    async def scenario(two: PeerPair) -> None:
        heard: list[int] = []
        two.b.on_batch(Kind.READS, lambda batch: two.b.send(A, Kind.READS | REPLY, 1, (b"",)) and None)
        for kind in (Kind.READS | REPLY, Kind.SETS):
            two.a.on_batch(kind, lambda batch: heard.extend(frame.kind for _, frame in batch))
        two.send(Kind.READS, b"")
        await until(lambda: two.b.inbox.awake)
        sent = two.transports[1].statistics()[DATA].frames_out
        two.b.hold()
        assert two.b.send(A, Kind.SETS, 2, (b"",))
        two.b.flush()
        assert two.transports[1].statistics()[DATA].frames_out == sent
        await until(lambda: len(heard) == 2)
        assert heard == [Kind.SETS, Kind.READS | REPLY]
        assert two.transports[1].statistics()[DATA].frames_out == sent + 1

    run(scenario)


def test_handler_that_fails_does_not_keep_other_kinds_from_theirs(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(two: PeerPair) -> None:
        calls: list[int] = []

        def fail(batch: list[tuple[NodeId, Frame]]) -> None:
            raise ZeroDivisionError

        two.b.on_batch(Kind.SETS, fail)
        two.b.on_batch(Kind.READS, lambda batch: calls.append(len(batch)))
        for _ in range(50):
            two.send(Kind.SETS, b"")
            two.send(Kind.READS, b"")
            before = len(calls)
            await until(lambda: len(calls) > before)  # noqa: B023
        assert sum(calls) == 50

    run(scenario)
    lines = [record for record in caplog.records if "failed" in record.getMessage()]
    assert len(lines) == 50


def test_call_gets_what_the_handler_gives() -> None:
    async def scenario(two: PeerPair) -> None:
        async def later(node: NodeId, payload: bytes) -> bytes:
            await asyncio.sleep(0)
            return b"later %s %s" % (node.encode(), payload)

        two.b.serve(Kind.SCAN, lambda node, payload: b"now %s %s" % (node.encode(), payload))
        two.b.serve(Kind.COUNT, later)
        assert await two.a.call(B, Kind.SCAN, b"x", timeout_ms=1000) == b"now a x"
        assert await two.a.call(B, Kind.COUNT, b"y", timeout_ms=1000, lane=BULK) == b"later a y"
        answers = await asyncio.gather(
            *(two.a.call(B, Kind.COUNT, b"%d" % number, timeout_ms=1000) for number in range(20))
        )
        assert answers == [b"later a %d" % number for number in range(20)]
        assert two.a.statistics().calls == 22
        assert two.b.statistics().served == 22
        assert two.a.statistics().failed == two.a.statistics().waiting == two.b.statistics().serving == 0

    run(scenario)


ERRORS = [
    InvalidRequest("a bad one"),
    LimitReached("too many"),
    Unavailable("not now"),
    Unavailable("perhaps", maybe_applied=True),
    Overloaded("too busy"),
    CorruptRecord("unreadable", maybe_applied=True),
    ProtocolError("not the protocol"),
    QuorumMissed("2 of 3", maybe_applied=True, required=2, received=1, reasons=(("c", "is down"),)),
]


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: type(error).__name__)
@pytest.mark.parametrize("is_async", [False, True])
def test_error_of_the_other_node_is_raised_as_it_was_there(error: SadikError, is_async: bool) -> None:
    """Whose fault it is and whether it may have happened must survive the way."""

    async def scenario(two: PeerPair) -> None:
        async def fail_later(node: NodeId, payload: bytes) -> bytes:
            raise error

        def fail(node: NodeId, payload: bytes) -> bytes:
            raise error

        two.b.serve(Kind.WRITE, fail_later if is_async else fail)
        with pytest.raises(type(error)) as caught:
            await two.a.call(B, Kind.WRITE, b"", timeout_ms=1000)
        assert type(caught.value) is type(error)
        assert str(caught.value) == str(error)
        assert vars(caught.value) == vars(error)
        assert two.a.statistics().failed == 1

    run(scenario)


@pytest.mark.parametrize("is_async", [False, True])
def test_bug_in_a_handler_is_an_internal_error_without_its_insides(
    is_async: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(two: PeerPair) -> None:
        async def fail_later(node: NodeId, payload: bytes) -> bytes:
            raise KeyError("an inner thing")

        def fail(node: NodeId, payload: bytes) -> bytes:
            raise KeyError("an inner thing")

        two.b.serve(Kind.WRITE, fail_later if is_async else fail)
        with pytest.raises(InternalError) as caught:
            await two.a.call(B, Kind.WRITE, b"", timeout_ms=1000)
        assert "inner" not in str(caught.value)

    run(scenario)
    assert "an inner thing" in caplog.text


def test_kind_nobody_serves_is_an_error_at_once() -> None:
    """A newer node asks what this one does not know: waiting would help nobody."""

    async def scenario(two: PeerPair) -> None:
        with pytest.raises(InvalidRequest, match="no request of kind 36"):
            await two.a.call(B, Kind.EXPLAIN, b"", timeout_ms=60_000)
        assert two.b.statistics().unasked == 1

    run(scenario)


def test_call_that_was_not_sent_was_surely_not_carried_out() -> None:
    async def scenario(two: PeerPair) -> None:
        with pytest.raises(Unavailable, match="node c cannot be reached") as caught:
            await two.a.call(NodeId("c"), Kind.COUNT, b"", timeout_ms=1000)
        assert not caught.value.maybe_applied
        with pytest.raises(Overloaded, match="queue to node b is full") as caught:
            await two.a.call(B, Kind.COUNT, bytes(PAYLOAD_BYTES_MAX + 1), timeout_ms=1000)
        assert not caught.value.maybe_applied

    run(scenario)


def test_call_without_an_answer_in_time_may_have_been_carried_out() -> None:
    async def scenario(two: PeerPair) -> None:
        asked: list[bytes] = []
        release = asyncio.get_running_loop().create_future()

        async def slow(node: NodeId, payload: bytes) -> bytes:
            asked.append(payload)
            await release
            return b"too late"

        two.b.serve(Kind.WRITE, slow)
        with pytest.raises(Unavailable, match="within 5 ms") as caught:
            await two.a.call(B, Kind.WRITE, b"", timeout_ms=5)
        assert caught.value.maybe_applied
        assert asked == [b""]
        release.set_result(None)
        await until(lambda: two.a.statistics().unasked == 1)
        assert two.a.statistics().waiting == 0

    run(scenario)


def test_each_call_ends_at_its_own_time() -> None:
    async def scenario(two: PeerPair) -> None:
        loop, ended = asyncio.get_running_loop(), []
        begun_s = loop.time()
        two.b.serve_later(Kind.WRITE, lambda node, payload, answer: None)

        def note(timeout_ms: int, outcome: object) -> None:
            is_due = loop.time() - begun_s > timeout_ms / 1000 - 0.002
            ended.append((timeout_ms, is_due, f"within {timeout_ms} ms" in str(outcome)))

        for timeout_ms in (60_000, 40, 5, 80):
            two.a.ask(B, Kind.WRITE, b"", timeout_ms, partial(note, timeout_ms))
        await until(lambda: len(ended) == 3)
        assert sorted(ended) == [(5, True, True), (40, True, True), (80, True, True)]
        assert (two.a.statistics().waiting, two.a.statistics().failed) == (1, 3)

    run(scenario)


def test_call_is_answered_once_by_a_handler_that_answers_and_then_fails() -> None:
    def handler(node: NodeId, payload: bytes, answer: Callable[[bytes], None]) -> None:
        answer(b"first")
        raise Unavailable("second")

    async def scenario(two: PeerPair) -> None:
        two.b.serve_later(Kind.WRITE, handler)
        for _ in range(2):
            assert await two.a.call(B, Kind.WRITE, b"", timeout_ms=5000) == b"first"
        assert (two.a.statistics().unasked, two.b.statistics().serving) == (0, 0)

    run(scenario)


def test_callback_that_fails_does_not_keep_other_calls_from_their_replies() -> None:
    async def scenario(two: PeerPair) -> None:
        two.b.serve(Kind.WRITE, lambda node, payload: payload)
        two.a.ask(B, Kind.WRITE, b"one", 5000, lambda reply: 1 / 0)
        assert await two.a.call(B, Kind.WRITE, b"two", timeout_ms=5000) == b"two"

    run(scenario)


@pytest.mark.parametrize("lane", LANES)
def test_call_ends_when_its_link_breaks(lane: int) -> None:
    """Not only after its timeout, and as unknown: the request may have arrived."""

    async def scenario(two: PeerPair) -> None:
        asked: list[bytes] = []

        async def never(node: NodeId, payload: bytes) -> bytes:
            asked.append(payload)
            await asyncio.get_running_loop().create_future()
            return b""

        two.b.serve(Kind.WRITE, never)
        call = asyncio.ensure_future(two.a.call(B, Kind.WRITE, b"", timeout_ms=60_000, lane=lane))
        await until(lambda: asked)
        two.transports[1].forget(A)
        with pytest.raises(Unavailable, match="link to node b broke") as caught:
            await call
        assert caught.value.maybe_applied
        # The other side learns that it has worked in vain, and ends with its node.
        assert two.b.statistics().serving == 1

    run(scenario)


def test_cancelled_call_leaves_nothing_behind() -> None:
    async def scenario(two: PeerPair) -> None:
        call = asyncio.ensure_future(two.a.call(B, Kind.WRITE, b"", timeout_ms=60_000))
        await asyncio.sleep(0)
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        assert two.a.statistics().waiting == 0

    run(scenario)


def test_calls_served_at_once_are_bounded() -> None:
    """Beyond it callers hear so, rather than wait in a queue without end."""

    async def scenario(two: PeerPair) -> None:
        release = asyncio.get_running_loop().create_future()

        async def slow(node: NodeId, payload: bytes) -> bytes:
            await asyncio.shield(release)
            return b"done"

        two.b.serve(Kind.COUNT, slow)
        # The bound of calls waited for is a's own, of the same number.
        two.a._calls_max = 100
        calls = [asyncio.ensure_future(two.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)) for _ in range(5)]
        await until(lambda: sum(call.done() for call in calls) == 2)
        release.set_result(None)
        answers = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(answer) for answer in answers] == [bytes] * 3 + [Overloaded] * 2
        assert two.b.statistics().overloaded == 2
        assert await two.a.call(B, Kind.COUNT, b"", timeout_ms=1000) == b"done"

    run(scenario, calls_max=3)


def test_calls_waited_for_at_once_are_bounded() -> None:
    async def scenario(two: PeerPair) -> None:
        async def never(node: NodeId, payload: bytes) -> bytes:
            await asyncio.get_running_loop().create_future()
            return b""

        two.b.serve(Kind.COUNT, never)
        calls = [asyncio.ensure_future(two.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)) for _ in range(3)]
        await asyncio.sleep(0)
        with pytest.raises(Overloaded) as caught:
            await two.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)
        assert not caught.value.maybe_applied
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

    run(scenario, calls_max=3)


def test_stop_ends_what_waits_and_what_is_answered() -> None:
    async def scenario(two: PeerPair) -> None:
        began: list[str] = []
        ended: list[str] = []

        async def slow(node: NodeId, payload: bytes) -> bytes:
            began.append("served")
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                ended.append("served")
            return b""

        two.b.serve(Kind.COUNT, slow)
        call = asyncio.ensure_future(two.a.call(B, Kind.COUNT, b"", timeout_ms=60_000))
        await until(lambda: began)
        await two.b.stop()
        assert ended == ["served"]
        await two.a.stop()
        with pytest.raises(Unavailable, match="is stopping") as caught:
            await call
        assert caught.value.maybe_applied
        with pytest.raises(Unavailable) as caught:
            await two.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)
        assert not caught.value.maybe_applied

    run(scenario)


def test_call_that_was_not_begun_when_the_node_stopped_is_none() -> None:
    async def scenario(two: PeerPair) -> None:
        async def slow(node: NodeId, payload: bytes) -> bytes:
            raise AssertionError

        two.b.serve(Kind.COUNT, slow)
        call = asyncio.ensure_future(two.a.call(B, Kind.COUNT, b"", timeout_ms=60_000))
        await until(lambda: two.b.statistics().serving)
        await two.b.stop()
        two.transports[1].forget(A)
        with pytest.raises(Unavailable, match="broke"):
            await call

    run(scenario)


def test_reply_of_a_node_that_was_not_asked_counts_for_nothing() -> None:
    """Request ids can be guessed."""

    async def scenario(two: PeerPair) -> None:
        third = two._transport("c")
        peers = Peers(third)
        two.transports[0].connect(NodeId("c"), await third.start())
        await until(lambda: two.a.is_up(NodeId("c")))
        asked: list[int] = []
        two.b.on_batch(Kind.COUNT, lambda batch: asked.extend(frame.request for _, frame in batch))
        call = asyncio.ensure_future(two.a.call(B, Kind.COUNT, b"", timeout_ms=60_000))
        await until(lambda: asked)
        peers.send(A, Kind.COUNT | REPLY, asked[0], (b"forged",))
        await until(lambda: two.a.statistics().unasked == 1)
        two.b.send(A, Kind.COUNT | REPLY, asked[0], (b"true",))
        assert await call == b"true"
        await third.stop()

    run(scenario)


def test_request_ids_are_unique_and_not_those_of_an_earlier_run() -> None:
    """A reply to the node's last run, on a link of this one, must find nobody who waits for it."""

    async def scenario(two: PeerPair) -> None:
        ids = [two.a.next_request() for _ in range(1000)]
        assert len({*ids}) == 1000
        again = Peers(two._transport("a", actor=2**64 - 2))
        more = [again.next_request() for _ in range(4)]
        assert not {*ids} & {*more}
        assert all(0 < request < 2**64 for request in more)

    run(scenario)


def test_frames_come_before_the_news_that_their_link_broke() -> None:
    """A reply that arrived in time counts."""

    async def scenario(two: PeerPair) -> None:
        order: list[str] = []
        two.a.on_batch(Kind.SETS | REPLY, lambda batch: order.append("frames"))
        two.a.watch(lambda who: None, lambda node, reason: order.append("down"))
        two.a.inbox.put(B, DATA, [frames.Frame(Kind.SETS | REPLY, 1, b"")])
        two.a.on_link_down(B, "gone")
        assert order == ["frames", "down"]
        assert two.events[0] == ("up", B)
        assert two.events[1] == ("down", B, "gone")

    run(scenario)


def test_admission_is_asked_of_whoever_is_set() -> None:
    async def scenario(two: PeerPair) -> None:
        two.transports[0].forget(B)
        await until(lambda: len(two.events) == 2)
        two.b.admission = lambda who: f"{who.node} may not"
        two.transports[0].connect(B, two.addresses[1])
        await until(lambda: two.transports[1].port_statistics().refused >= 2)
        assert not two.a.is_up(B)

    run(scenario)


def test_kind_has_one_handler() -> None:
    async def scenario(two: PeerPair) -> None:
        two.a.on_batch(Kind.SETS, lambda batch: None)
        two.a.serve(Kind.COUNT, lambda node, payload: b"")
        for kind in (Kind.SETS, Kind.COUNT):
            with pytest.raises(ValueError, match="already has a handler"):
                two.a.serve(kind, lambda node, payload: b"")
            with pytest.raises(ValueError, match="already has a handler"):
                two.a.on_batch(kind, lambda batch: None)

    run(scenario)


def test_error_that_is_none_is_the_peers_fault() -> None:
    async def scenario(two: PeerPair) -> None:
        two.b.on_batch(
            Kind.COUNT,
            lambda batch: [two.b.send(node, Kind.ERROR, frame.request, (b"\xc1",)) for node, frame in batch],
        )
        with pytest.raises(ProtocolError, match="node b sent a malformed error reply"):
            await two.a.call(B, Kind.COUNT, b"", timeout_ms=1000)

    run(scenario)


def test_long_message_of_an_error_is_cut() -> None:
    """An answer of ours must not be longer than what the other side takes."""

    async def scenario(two: PeerPair) -> None:
        def fail(node: NodeId, payload: bytes) -> bytes:
            raise InvalidRequest("x" * 100_000)

        two.b.serve(Kind.COUNT, fail)
        with pytest.raises(InvalidRequest) as caught:
            await two.a.call(B, Kind.COUNT, b"", timeout_ms=1000)
        assert len(str(caught.value)) == 1000

    run(scenario)


def test_lazy_views_are_coalesced_and_keep_their_place_among_messages() -> None:
    async def scenario(two: PeerPair) -> None:
        seen, (sender, receiver) = [], two.transports

        def on_view(node, payload):
            two.b.deliver()
            two.b.before_next_messages(partial(seen.append, payload))

        receiver.on_peer_view = on_view
        two.b.on_batch(Kind.SETS, lambda batch: seen.extend(frame.payload for _, frame in batch))
        two.send(Kind.SETS, b"before")
        for view in (b"replaced", b"view"):
            sender.send_view(view, is_lazy=True)
        two.send(Kind.SETS, b"after")
        await until(lambda: b"after" in seen)
        assert seen == [b"before", b"view", b"after"]

    run(scenario)
