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


def run(scenario: Callable[[PeerPair], Awaitable[None]], **options: int) -> None:
    async def main() -> None:
        pair = PeerPair(**options)
        await pair.link()
        await scenario(pair)
        await pair.a.stop()
        await pair.b.stop()
        for transport in pair.transports:
            await transport.stop()
        await until(lambda: not any(transport.is_closing for transport in pair.transports))

    network.run(main())


def test_frames_of_a_turn_are_one_batch_per_kind_in_order() -> None:
    """Python's overhead per frame would equal all other costs, so the batch is the unit of work."""

    async def scenario(pair: PeerPair) -> None:
        calls: list[tuple[int, list[tuple[NodeId, Frame]]]] = []
        for kind in (Kind.READS | REPLY, Kind.READS, Kind.SETS, Kind.SETS | REPLY):
            pair.b.on_batch(kind, lambda batch, kind=kind: calls.append((kind, batch)))
        for number in range(3):
            for kind in (Kind.SETS | REPLY, Kind.READS, Kind.SETS):
                pair.send(kind, b"%d" % number)
        pair.send(Kind.SETS, b"bulk", BULK)
        await until(lambda: len(calls) >= 3)
        assert [kind for kind, _ in calls] == [Kind.READS, Kind.SETS, Kind.SETS | REPLY]
        for kind, batch in calls:
            expected = [b"0", b"1", b"2"] + [b"bulk"] * (kind == Kind.SETS)
            assert [(node, frame.kind, frame.payload) for node, frame in batch] == [
                (A, kind, text) for text in expected
            ]

    run(scenario)


def test_requests_and_replies_of_one_turn_share_a_frame() -> None:
    """One turn handles input from both clients and nodes, and sends the resulting messages in one frame."""

    async def scenario(pair: PeerPair) -> None:
        received: list[int] = []
        pair.b.on_batch(Kind.READS, lambda batch: pair.b.send(A, Kind.READS | REPLY, 1, (b"",)) and None)
        for kind in (Kind.READS | REPLY, Kind.SETS):
            pair.a.on_batch(kind, lambda batch: received.extend(frame.kind for _, frame in batch))
        pair.send(Kind.READS, b"")
        await until(lambda: pair.b.inbox.awake)
        sent = pair.transports[1].statistics()[DATA].frames_out
        pair.b.hold()
        assert pair.b.send(A, Kind.SETS, 2, (b"",))
        pair.b.flush()
        assert pair.transports[1].statistics()[DATA].frames_out == sent
        await until(lambda: len(received) == 2)
        assert received == [Kind.SETS, Kind.READS | REPLY]
        assert pair.transports[1].statistics()[DATA].frames_out == sent + 1

    run(scenario)


def test_failing_handler_does_not_block_the_handlers_of_other_kinds(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(pair: PeerPair) -> None:
        calls: list[int] = []

        def fail(batch: list[tuple[NodeId, Frame]]) -> None:
            raise ZeroDivisionError

        pair.b.on_batch(Kind.SETS, fail)
        pair.b.on_batch(Kind.READS, lambda batch: calls.append(len(batch)))
        for _ in range(50):
            pair.send(Kind.SETS, b"")
            pair.send(Kind.READS, b"")
            before = len(calls)
            await until(lambda: len(calls) > before)  # noqa: B023
        assert sum(calls) == 50

    run(scenario)
    lines = [record for record in caplog.records if "failed" in record.getMessage()]
    assert len(lines) == 50


def test_call_returns_the_result_of_the_handler() -> None:
    async def scenario(pair: PeerPair) -> None:
        async def later(node: NodeId, payload: bytes) -> bytes:
            await asyncio.sleep(0)
            return b"later %s %s" % (node.encode(), payload)

        pair.b.serve(Kind.SCAN, lambda node, payload: b"now %s %s" % (node.encode(), payload))
        pair.b.serve(Kind.COUNT, later)
        assert await pair.a.call(B, Kind.SCAN, b"x", timeout_ms=1000) == b"now a x"
        assert await pair.a.call(B, Kind.COUNT, b"y", timeout_ms=1000, lane=BULK) == b"later a y"
        answers = await asyncio.gather(
            *(pair.a.call(B, Kind.COUNT, b"%d" % number, timeout_ms=1000) for number in range(20))
        )
        assert answers == [b"later a %d" % number for number in range(20)]
        assert pair.a.statistics().calls == 22
        assert pair.b.statistics().served == 22
        assert pair.a.statistics().failed == pair.a.statistics().waiting == pair.b.statistics().serving == 0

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
def test_remote_error_is_raised_unchanged(error: SadikError, is_async: bool) -> None:
    """The error's class and its ``maybe_applied`` flag must survive the RPC."""

    async def scenario(pair: PeerPair) -> None:
        async def fail_later(node: NodeId, payload: bytes) -> bytes:
            raise error

        def fail(node: NodeId, payload: bytes) -> bytes:
            raise error

        pair.b.serve(Kind.WRITE, fail_later if is_async else fail)
        with pytest.raises(type(error)) as caught:
            await pair.a.call(B, Kind.WRITE, b"", timeout_ms=1000)
        assert type(caught.value) is type(error)
        assert str(caught.value) == str(error)
        assert vars(caught.value) == vars(error)
        assert pair.a.statistics().failed == 1

    run(scenario)


@pytest.mark.parametrize("is_async", [False, True])
def test_bug_in_a_handler_is_an_internal_error_without_details(
    is_async: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(pair: PeerPair) -> None:
        async def fail_later(node: NodeId, payload: bytes) -> bytes:
            raise KeyError("an inner thing")

        def fail(node: NodeId, payload: bytes) -> bytes:
            raise KeyError("an inner thing")

        pair.b.serve(Kind.WRITE, fail_later if is_async else fail)
        with pytest.raises(InternalError) as caught:
            await pair.a.call(B, Kind.WRITE, b"", timeout_ms=1000)
        assert "inner" not in str(caught.value)

    run(scenario)
    assert "an inner thing" in caplog.text


def test_unserved_kind_fails_at_once() -> None:
    """A newer node may send a request that this one does not know. It should not have to wait for a
    timeout."""

    async def scenario(pair: PeerPair) -> None:
        with pytest.raises(InvalidRequest, match="no request of kind 36"):
            await pair.a.call(B, Kind.EXPLAIN, b"", timeout_ms=60_000)
        assert pair.b.statistics().unasked == 1

    run(scenario)


def test_call_that_was_not_sent_was_certainly_not_applied() -> None:
    async def scenario(pair: PeerPair) -> None:
        with pytest.raises(Unavailable, match="node c cannot be reached") as caught:
            await pair.a.call(NodeId("c"), Kind.COUNT, b"", timeout_ms=1000)
        assert not caught.value.maybe_applied
        with pytest.raises(Overloaded, match="queue to node b is full") as caught:
            await pair.a.call(B, Kind.COUNT, bytes(PAYLOAD_BYTES_MAX + 1), timeout_ms=1000)
        assert not caught.value.maybe_applied

    run(scenario)


def test_call_that_times_out_may_have_been_applied() -> None:
    async def scenario(pair: PeerPair) -> None:
        asked: list[bytes] = []
        release = asyncio.get_running_loop().create_future()

        async def slow(node: NodeId, payload: bytes) -> bytes:
            asked.append(payload)
            await release
            return b"too late"

        pair.b.serve(Kind.WRITE, slow)
        with pytest.raises(Unavailable, match="within 5 ms") as caught:
            await pair.a.call(B, Kind.WRITE, b"", timeout_ms=5)
        assert caught.value.maybe_applied
        assert asked == [b""]
        release.set_result(None)
        await until(lambda: pair.a.statistics().unasked == 1)
        assert pair.a.statistics().waiting == 0

    run(scenario)


def test_each_call_has_its_own_timeout() -> None:
    async def scenario(pair: PeerPair) -> None:
        loop, ended = asyncio.get_running_loop(), []
        begun_s = loop.time()
        pair.b.serve_later(Kind.WRITE, lambda node, payload, answer: None)

        def note(timeout_ms: int, outcome: object) -> None:
            is_due = loop.time() - begun_s > timeout_ms / 1000 - 0.002
            ended.append((timeout_ms, is_due, f"within {timeout_ms} ms" in str(outcome)))

        for timeout_ms in (60_000, 40, 5, 80):
            pair.a.ask(B, Kind.WRITE, b"", timeout_ms, partial(note, timeout_ms))
        await until(lambda: len(ended) == 3)
        assert sorted(ended) == [(5, True, True), (40, True, True), (80, True, True)]
        assert (pair.a.statistics().waiting, pair.a.statistics().failed) == (1, 3)

    run(scenario)


def test_call_is_answered_once_by_a_handler_that_answers_and_then_fails() -> None:
    def handler(node: NodeId, payload: bytes, answer: Callable[[bytes], None]) -> None:
        answer(b"first")
        raise Unavailable("second")

    async def scenario(pair: PeerPair) -> None:
        pair.b.serve_later(Kind.WRITE, handler)
        for _ in range(2):
            assert await pair.a.call(B, Kind.WRITE, b"", timeout_ms=5000) == b"first"
        assert (pair.a.statistics().unasked, pair.b.statistics().serving) == (0, 0)

    run(scenario)


def test_failing_callback_does_not_block_the_replies_of_other_calls() -> None:
    async def scenario(pair: PeerPair) -> None:
        pair.b.serve(Kind.WRITE, lambda node, payload: payload)
        pair.a.ask(B, Kind.WRITE, b"one", 5000, lambda reply: 1 / 0)
        assert await pair.a.call(B, Kind.WRITE, b"two", timeout_ms=5000) == b"two"

    run(scenario)


@pytest.mark.parametrize("lane", LANES)
def test_call_fails_when_its_link_breaks(lane: int) -> None:
    """It fails before its timeout, with an unknown outcome, because the request may have arrived."""

    async def scenario(pair: PeerPair) -> None:
        asked: list[bytes] = []

        async def never(node: NodeId, payload: bytes) -> bytes:
            asked.append(payload)
            await asyncio.get_running_loop().create_future()
            return b""

        pair.b.serve(Kind.WRITE, never)
        call = asyncio.ensure_future(pair.a.call(B, Kind.WRITE, b"", timeout_ms=60_000, lane=lane))
        await until(lambda: asked)
        pair.transports[1].forget(A)
        with pytest.raises(Unavailable, match="link to node b broke") as caught:
            await call
        assert caught.value.maybe_applied
        # The handler keeps running on the other side, until its node stops.
        assert pair.b.statistics().serving == 1

    run(scenario)


def test_cancelled_call_leaves_nothing_behind() -> None:
    async def scenario(pair: PeerPair) -> None:
        call = asyncio.ensure_future(pair.a.call(B, Kind.WRITE, b"", timeout_ms=60_000))
        await asyncio.sleep(0)
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        assert pair.a.statistics().waiting == 0

    run(scenario)


def test_concurrently_served_calls_are_bounded() -> None:
    """Further callers get Overloaded, instead of waiting in an unbounded queue."""

    async def scenario(pair: PeerPair) -> None:
        release = asyncio.get_running_loop().create_future()

        async def slow(node: NodeId, payload: bytes) -> bytes:
            await asyncio.shield(release)
            return b"done"

        pair.b.serve(Kind.COUNT, slow)
        # Node a has the same limit on its pending calls, so raise that.
        pair.a._calls_max = 100
        calls = [asyncio.ensure_future(pair.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)) for _ in range(5)]
        await until(lambda: sum(call.done() for call in calls) == 2)
        release.set_result(None)
        answers = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(answer) for answer in answers] == [bytes] * 3 + [Overloaded] * 2
        assert pair.b.statistics().overloaded == 2
        assert await pair.a.call(B, Kind.COUNT, b"", timeout_ms=1000) == b"done"

    run(scenario, calls_max=3)


def test_pending_calls_are_bounded() -> None:
    async def scenario(pair: PeerPair) -> None:
        async def never(node: NodeId, payload: bytes) -> bytes:
            await asyncio.get_running_loop().create_future()
            return b""

        pair.b.serve(Kind.COUNT, never)
        calls = [asyncio.ensure_future(pair.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)) for _ in range(3)]
        await asyncio.sleep(0)
        with pytest.raises(Overloaded) as caught:
            await pair.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)
        assert not caught.value.maybe_applied
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

    run(scenario, calls_max=3)


def test_stop_cancels_pending_and_served_calls() -> None:
    async def scenario(pair: PeerPair) -> None:
        began: list[str] = []
        ended: list[str] = []

        async def slow(node: NodeId, payload: bytes) -> bytes:
            began.append("served")
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                ended.append("served")
            return b""

        pair.b.serve(Kind.COUNT, slow)
        call = asyncio.ensure_future(pair.a.call(B, Kind.COUNT, b"", timeout_ms=60_000))
        await until(lambda: began)
        await pair.b.stop()
        assert ended == ["served"]
        await pair.a.stop()
        with pytest.raises(Unavailable, match="is stopping") as caught:
            await call
        assert caught.value.maybe_applied
        with pytest.raises(Unavailable) as caught:
            await pair.a.call(B, Kind.COUNT, b"", timeout_ms=60_000)
        assert not caught.value.maybe_applied

    run(scenario)


def test_handler_that_has_not_started_when_the_node_stops_never_runs() -> None:
    async def scenario(pair: PeerPair) -> None:
        async def slow(node: NodeId, payload: bytes) -> bytes:
            raise AssertionError

        pair.b.serve(Kind.COUNT, slow)
        call = asyncio.ensure_future(pair.a.call(B, Kind.COUNT, b"", timeout_ms=60_000))
        await until(lambda: pair.b.statistics().serving)
        await pair.b.stop()
        pair.transports[1].forget(A)
        with pytest.raises(Unavailable, match="broke"):
            await call

    run(scenario)


def test_reply_from_a_node_that_was_not_called_is_ignored() -> None:
    """Request ids can be guessed."""

    async def scenario(pair: PeerPair) -> None:
        third = pair._transport("c")
        peers = Peers(third)
        pair.transports[0].connect(NodeId("c"), await third.start())
        await until(lambda: pair.a.is_up(NodeId("c")))
        asked: list[int] = []
        pair.b.on_batch(Kind.COUNT, lambda batch: asked.extend(frame.request for _, frame in batch))
        call = asyncio.ensure_future(pair.a.call(B, Kind.COUNT, b"", timeout_ms=60_000))
        await until(lambda: asked)
        peers.send(A, Kind.COUNT | REPLY, asked[0], (b"forged",))
        await until(lambda: pair.a.statistics().unasked == 1)
        pair.b.send(A, Kind.COUNT | REPLY, asked[0], (b"true",))
        assert await call == b"true"
        await third.stop()

    run(scenario)


def test_request_ids_are_unique_across_restarts() -> None:
    """A reply meant for the node's previous process must not match a pending call of the new one."""

    async def scenario(pair: PeerPair) -> None:
        ids = [pair.a.next_request() for _ in range(1000)]
        assert len({*ids}) == 1000
        restarted = Peers(pair._transport("a", actor=2**64 - 2))
        more = [restarted.next_request() for _ in range(4)]
        assert not {*ids} & {*more}
        assert all(0 < request < 2**64 for request in more)

    run(scenario)


def test_frames_are_delivered_before_the_down_event_of_their_link() -> None:
    """A reply that arrived in time counts."""

    async def scenario(pair: PeerPair) -> None:
        order: list[str] = []
        pair.a.on_batch(Kind.SETS | REPLY, lambda batch: order.append("frames"))
        pair.a.watch(lambda who: None, lambda node, reason: order.append("down"))
        pair.a.inbox.put(B, DATA, [frames.Frame(Kind.SETS | REPLY, 1, b"")])
        pair.a.on_link_down(B, "gone")
        assert order == ["frames", "down"]
        assert pair.events[0] == ("up", B)
        assert pair.events[1] == ("down", B, "gone")

    run(scenario)


def test_admission_callback_can_refuse_a_peer() -> None:
    async def scenario(pair: PeerPair) -> None:
        pair.transports[0].forget(B)
        await until(lambda: len(pair.events) == 2)
        pair.b.admission = lambda who: f"{who.node} may not"
        pair.transports[0].connect(B, pair.addresses[1])
        await until(lambda: pair.transports[1].port_statistics().refused >= 2)
        assert not pair.a.is_up(B)

    run(scenario)


def test_kind_has_one_handler() -> None:
    async def scenario(pair: PeerPair) -> None:
        pair.a.on_batch(Kind.SETS, lambda batch: None)
        pair.a.serve(Kind.COUNT, lambda node, payload: b"")
        for kind in (Kind.SETS, Kind.COUNT):
            with pytest.raises(ValueError, match="already has a handler"):
                pair.a.serve(kind, lambda node, payload: b"")
            with pytest.raises(ValueError, match="already has a handler"):
                pair.a.on_batch(kind, lambda batch: None)

    run(scenario)


def test_malformed_error_reply_is_a_protocol_error() -> None:
    async def scenario(pair: PeerPair) -> None:
        pair.b.on_batch(
            Kind.COUNT,
            lambda batch: [pair.b.send(node, Kind.ERROR, frame.request, (b"\xc1",)) for node, frame in batch],
        )
        with pytest.raises(ProtocolError, match="node b sent a malformed error reply"):
            await pair.a.call(B, Kind.COUNT, b"", timeout_ms=1000)

    run(scenario)


def test_long_error_message_is_truncated() -> None:
    """An error reply must not exceed what the caller accepts."""

    async def scenario(pair: PeerPair) -> None:
        def fail(node: NodeId, payload: bytes) -> bytes:
            raise InvalidRequest("x" * 100_000)

        pair.b.serve(Kind.COUNT, fail)
        with pytest.raises(InvalidRequest) as caught:
            await pair.a.call(B, Kind.COUNT, b"", timeout_ms=1000)
        assert len(str(caught.value)) == 1000

    run(scenario)


def test_lazy_views_are_coalesced_and_keep_their_order_among_messages() -> None:
    async def scenario(pair: PeerPair) -> None:
        seen, (sender, receiver) = [], pair.transports

        def on_view(node, payload):
            pair.b.deliver()
            pair.b.before_next_messages(partial(seen.append, payload))

        receiver.on_peer_view = on_view
        pair.b.on_batch(Kind.SETS, lambda batch: seen.extend(frame.payload for _, frame in batch))
        pair.send(Kind.SETS, b"before")
        for view in (b"replaced", b"view"):
            sender.send_view(view, is_lazy=True)
        pair.send(Kind.SETS, b"after")
        await until(lambda: b"after" in seen)
        assert seen == [b"before", b"view", b"after"]

    run(scenario)
