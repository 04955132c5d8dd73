"""Client buffers (lanes) and their ready queue, which parse the input of many connections in one call."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import ProtocolError
from sadik.kernels.native import resp as native
from sadik.kernels.reference import resp as reference
from tests.kernels.batch_cases import batch_class

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
PREFIX = b"\x010"


class Server:
    """A ready queue with its client buffers, and the number of times that it has requested a turn."""

    def __init__(self, twin: Any, count: int) -> None:
        self.twin = twin
        self.line = twin.ReadyQueue(self.on_first, self.on_complete)
        self.wakes = 0
        self.completions = 0
        self.lanes = [twin.ClientBuffer(1 << 20, 1 << 20) for _ in range(count)]
        for number, lane in enumerate(self.lanes):
            lane.attach(number, self.line)
            lane.prefix = PREFIX
            lane.is_fast = True

    def on_first(self) -> None:
        self.wakes += 1

    def on_complete(self) -> None:
        self.completions += 1

    def take(self, operations_max: int = 10) -> Any:
        """The result of a round, in comparable form."""
        runs, batch = self.twin.Runs(), batch_class(self.twin)(64, 4096)
        others, received = self.twin.take_fast(self.line.take(), batch, operations_max, runs)
        shown = [
            (owner, str(result) if isinstance(result, ProtocolError) else result) for owner, result in others
        ]
        return [lane.owner for lane in runs.lanes], runs.stops, shown, received


@TWINS
def test_lanes_with_input_are_queued_once_and_wake_the_server_once(twin: Any) -> None:
    """However many pieces arrive, one turn is scheduled and each lane is visited once."""
    server = Server(twin, 3)
    server.lanes[2].receive(b"GET a\r\n")
    server.lanes[0].receive(b"SET a ")
    server.lanes[0].receive(b"1\r\nGET a\r\n")
    assert server.wakes == 1
    assert server.take() == ([2, 0], [1, 3], [], 23)
    assert len(server.line) == 0
    server.lanes[1].receive(b"GET b\r\nPING\r\n")
    assert server.wakes == 2
    assert server.take() == ([1], [1], [(1, twin.COMMAND)], 13)
    assert server.lanes[1].arguments == [b"PING"]


@TWINS
def test_a_lane_off_the_fast_path_is_left_to_its_owner(twin: Any) -> None:
    """In MULTI, before AUTH, or while the client is blocked, nothing is pulled."""
    server = Server(twin, 2)
    server.lanes[0].is_fast = False
    for lane in server.lanes:
        lane.receive(b"GET a\r\n")
    assert server.take() == ([1], [1], [(0, twin.SKIPPED)], 14)
    assert server.lanes[0].buffered() == 7


@TWINS
def test_a_protocol_error_affects_only_its_own_lane(twin: Any) -> None:
    """Operations before the error are in the batch, and so are those of others."""
    server = Server(twin, 3)
    server.lanes[0].receive(b"GET a\r\n*x\r\n")
    server.lanes[1].receive(b"*1\r\n$4\r\nPI")
    server.lanes[2].receive(b"GET b\r\n" * 3)
    owners, stops, others, _ = server.take(operations_max=2)
    assert (owners, stops) == ([0, 2], [1, 3])
    assert others == [(0, "Protocol error: invalid multibulk length"), (2, twin.BATCH_FULL)]


@TWINS
def test_a_lane_that_ignores_input_drops_it_and_records_that(twin: Any) -> None:
    """After a protocol error, further input from the client costs nothing."""
    server = Server(twin, 1)
    lane = server.lanes[0]
    lane.ignores_input = True
    lane.receive(b"GET a\r\n")
    assert (lane.dropped, lane.buffered(), len(server.line), server.wakes) == (True, 0, 0, 0)


pieces = st.sampled_from(
    [
        b"GET a\r\n",
        b"*2\r\n$3\r\nGET\r\n$1\r\nb\r\n",
        b"PING\r\n",
        b"*3\r\n$3\r\nSE",
        b"T\r\n",
        b"*x\r\n",
        b"SET k v\r\n",
    ]
)


@given(
    st.lists(st.tuples(st.integers(0, 3), pieces), max_size=20), st.sets(st.integers(0, 3)), st.integers(0, 3)
)
def test_twins_take_alike(sent: list[tuple[int, bytes]], slow_lanes: set[int], operations_max: int) -> None:
    servers = [Server(native, 4), Server(reference, 4)]
    for server in servers:
        for number in slow_lanes:
            server.lanes[number].is_fast = False
        for number, piece in sent:
            server.lanes[number].receive(piece)
    for _ in range(3):
        assert servers[0].take(operations_max) == servers[1].take(operations_max)
        for server in servers:
            for lane in server.lanes:
                lane.enlist()
    assert servers[0].wakes == servers[1].wakes


@TWINS
def test_the_queue_reports_when_the_last_expected_lane_has_input(twin: Any) -> None:
    """A turn waits for the clients that are about to send, and no longer."""
    server = Server(twin, 4)
    server.lanes[0].receive(b"GET a\r\n")
    server.line.expect(server.lanes[:3])
    server.line.expect(server.lanes[2:3])
    assert server.line.missing == 2
    server.lanes[3].receive(b"GET a\r\n")
    server.lanes[2].receive(b"GET a\r\n")
    assert (server.line.missing, server.completions) == (1, 0)
    server.lanes[1].receive(b"GET a\r\n")
    assert (server.line.missing, server.completions, len(server.line)) == (0, 1, 4)


@TWINS
def test_a_single_expected_lane_causes_a_wake_but_no_completion(twin: Any) -> None:
    """It is the first lane of its turn, so nothing was waiting for it."""
    server = Server(twin, 1)
    server.line.expect(server.lanes)
    server.lanes[0].receive(b"GET a\r\n")
    assert (server.wakes, server.completions, server.line.missing) == (1, 0, 0)


@TWINS
def test_take_clears_the_expected_lanes(twin: Any) -> None:
    server = Server(twin, 3)
    server.line.expect(server.lanes[:2])
    server.lanes[2].receive(b"GET a\r\n")
    assert server.line.take() == server.lanes[2:]
    assert server.line.missing == 0
    server.lanes[2].receive(b"GET a\r\n")
    server.lanes[0].receive(b"GET a\r\n")
    assert (server.line.missing, server.completions) == (0, 0)


@given(
    st.lists(
        st.tuples(st.sampled_from(["expect", "enlist", "take", "forget"]), st.integers(0, 3)), max_size=30
    )
)
def test_twins_expect_alike(steps: list[tuple[str, int]]) -> None:
    servers = [Server(native, 4), Server(reference, 4)]
    for step, number in steps:
        for server in servers:
            if step == "expect":
                server.line.expect(server.lanes[number:])
            elif step == "enlist":
                server.lanes[number].enlist()
            elif step == "take":
                server.line.take()
            else:
                server.line.forget()
        seen = [
            (server.line.missing, len(server.line), server.wakes, server.completions) for server in servers
        ]
        assert seen[0] == seen[1]


@TWINS
def test_take_fast_accepts_only_lanes(twin: Any) -> None:
    """The type is checked before the object is accessed as a lane."""
    with pytest.raises((TypeError, AttributeError)):
        twin.take_fast([object()], batch_class(twin)(1, 1), 1, twin.Runs())


def test_the_native_queue_and_buffer_check_their_argument_types() -> None:
    lanes: Any = [object()]
    with pytest.raises(TypeError):
        native.ReadyQueue(int, int).expect(lanes)
    with pytest.raises(TypeError):
        native.ClientBuffer(1 << 20, 1 << 20).attach(0, lanes)
