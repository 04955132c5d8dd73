"""The runs of many connections in one batch are answered in one call, by the RESP kernel and its twin."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import batch as columns
from sadik.kernels.native import resp as native
from sadik.kernels.reference import resp as reference
from tests.kernels.batch_cases import answered, answers, batch_class, outcome

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
OK = b"+OK\r\n"
Pairs = list[tuple[socket.socket, socket.socket]]


class Transport:
    """The part of a transport that lanes use."""

    def __init__(self) -> None:
        self.closing = False
        self.unsent = 0
        self.written = b""

    def write(self, data: bytes) -> None:
        self.written += data

    def is_closing(self) -> bool:
        return self.closing

    def get_write_buffer_size(self) -> int:
        return self.unsent


@pytest.fixture
def pairs() -> Iterator[Pairs]:
    socket_pairs = [socket.socketpair() for _ in range(3)]
    yield socket_pairs
    for pair in socket_pairs:
        for end in pair:
            end.close()


def lanes_of(twin: Any, count: int, pairs: Pairs | None = None) -> list[Any]:
    """Numbered lanes that wait for replies, with sockets if ``pairs`` is given."""
    queue = twin.ReadyQueue(int, int)
    lanes = [twin.ClientBuffer(1 << 20, 1 << 20) for _ in range(count)]
    for number, lane in enumerate(lanes):
        lane.attach(number, queue)
        lane.is_fast = True
        lane.wait()
        lane.transport = Transport()
        if pairs:
            lane.descriptor = pairs[number][0].fileno()
    return lanes


def runs_of(twin: Any, lanes: list[Any], stops: list[int]) -> Any:
    runs = twin.Runs()
    for lane, stop in zip(lanes, stops, strict=True):
        runs.add(lane, stop)
    return runs


def writes(twin: Any, count: int) -> Any:
    """A batch of ``count`` successful SETs."""
    return answered(twin, [(1, 0, 0, 0)] * count, b"")


def reads(twin: Any, values: list[bytes]) -> Any:
    """A batch of GETs that have found these values."""
    starts = [sum(map(len, values[:number])) for number in range(len(values))]
    items = [(0, 0, start, len(value)) for start, value in zip(starts, values, strict=True)]
    return answered(twin, items, b"".join(values))


@TWINS
def test_each_run_is_sent_to_its_socket_and_its_lane_resumes(twin: Any, pairs: Pairs) -> None:
    """One call sends all replies of a turn, and the answered connections need no further call."""
    lanes = lanes_of(twin, 3, pairs)
    lanes[1].resp3 = True
    runs = runs_of(twin, lanes, [1, 3, 4])
    batch = answered(twin, [(1, 0, 0, 0), (0, 0, 0, 3), (0, 1, 0, 0), (0, 1, 0, 0)], b"abc")
    assert runs.answer(range(3), batch) == (4, 5 + 12 + 5, [], [], [])
    assert [end.recv(100) for _, end in pairs] == [OK, b"$3\r\nabc\r\n_\r\n", b"$-1\r\n"]
    assert [(lane.is_fast, lane.waiting) for lane in lanes] == [(True, False)] * 3


@TWINS
def test_some_runs_are_answered_and_the_others_wait(twin: Any, pairs: Pairs) -> None:
    lanes = lanes_of(twin, 3, pairs)
    runs = runs_of(twin, lanes, [1, 3, 4])
    assert runs.answer([1], writes(twin, 4)) == (2, 10, [], [], [])
    assert pairs[1][1].recv(100) == OK * 2
    assert [lane.waiting for lane in lanes] == [True, False, True]
    assert runs.answer((2, 0), writes(twin, 4)) == (2, 10, [], [], [])
    assert [pairs[number][1].recv(100) for number in (0, 2)] == [OK, OK]


@TWINS
def test_a_lane_that_needs_attention_is_returned_to_its_owner(twin: Any, pairs: Pairs) -> None:
    """It may have to close, or have more commands. Its reply is sent first."""
    lanes = lanes_of(twin, 3, pairs)
    lanes[1].needs_attention = True
    assert runs_of(twin, lanes, [1, 2, 3]).answer(range(3), writes(twin, 3)) == (3, 15, [], [1], [])
    assert [(lane.is_fast, lane.waiting) for lane in lanes] == [(True, False), (False, True), (True, False)]
    assert pairs[1][1].recv(100) == OK


@TWINS
def test_a_lane_that_does_not_wait_stays_as_it_is(twin: Any) -> None:
    """It was answered within its turn. A lane off the fast path, such as one in MULTI, stays off it."""
    lanes = lanes_of(twin, 2)
    lanes[0].waiting = lanes[1].waiting = False
    lanes[1].is_fast = True
    runs_of(twin, lanes, [1, 2]).answer(range(2), writes(twin, 2))
    assert [(lane.is_fast, lane.waiting) for lane in lanes] == [(False, False), (True, False)]


@TWINS
def test_wait_flags_lanes_off_the_fast_path_as_needing_attention(twin: Any) -> None:
    lanes = lanes_of(twin, 2)
    lanes[0].is_fast, lanes[1].is_fast = True, False
    runs_of(twin, lanes, [1, 2]).wait()
    assert [(lane.is_fast, lane.waiting, lane.needs_attention) for lane in lanes] == [
        (False, True, False),
        (False, True, True),
    ]


@TWINS
def test_the_owner_sends_the_reply_if_a_direct_write_is_impossible(twin: Any, pairs: Pairs) -> None:
    """The cases: a transport without a socket, one that is closing, and one with earlier unsent bytes."""
    lanes = lanes_of(twin, 3, pairs)
    lanes[0].descriptor = -1
    lanes[1].transport.closing = True
    lanes[2].queued, lanes[2].transport.unsent = True, 1
    runs = runs_of(twin, lanes, [1, 2, 3])
    assert runs.answer(range(3), writes(twin, 3)) == (3, 0, [(0, OK), (1, OK), (2, OK)], [], [])
    lanes[2].transport.unsent = 0
    assert runs.answer([2], writes(twin, 3)) == (1, 5, [], [], [])
    assert not lanes[2].queued


@TWINS
def test_a_full_socket_takes_part_of_the_reply_and_never_blocks(twin: Any, pairs: Pairs) -> None:
    """A client that does not read must not stall the others, even with a blocking socket."""
    lanes = lanes_of(twin, 3, pairs)
    big = bytes(1 << 22)
    replies = [b"$1\r\na\r\n", b"$%d\r\n%b\r\n" % (len(big), big), b"$1\r\nc\r\n"]
    runs, batch = runs_of(twin, lanes, [1, 2, 3]), reads(twin, [b"a", big, b"c"])
    operations, sent, ((owner, rest),), *_ = runs.answer(range(3), batch)
    assert (operations, owner) == (3, 1)
    assert 0 < len(rest) < len(big)
    assert sent + len(rest) == sum(map(len, replies))
    assert replies[1].endswith(rest)
    assert pairs[2][1].recv(100) == replies[2]
    # The socket is now full, and takes nothing more.
    assert runs.answer([1], batch) == (1, 0, [(1, replies[1])], [], [])


@TWINS
def test_encrypted_replies_stay_in_order(twin: Any, pairs: Pairs) -> None:
    """What the socket does not take is already encrypted, so the transport must send exactly those bytes."""
    lanes = lanes_of(twin, 3, pairs)
    big = bytes(1 << 22)
    replies = [b"$1\r\na\r\n", b"$%d\r\n%b\r\n" % (len(big), big), b"$1\r\nc\r\n"]
    for lane in lanes:
        lane.seal = lambda data: b"<" + data + b">"
    runs, batch = runs_of(twin, lanes, [1, 2, 3]), reads(twin, [b"a", big, b"c"])
    assert runs.answer(range(3), batch) == (3, sum(map(len, replies)), [], [], [])
    assert pairs[2][1].recv(100) == b"<" + replies[2] + b">"
    assert [lane.queued for lane in lanes] == [False, True, False]
    pairs[1][0].shutdown(socket.SHUT_WR)
    taken = b"".join(iter(lambda: pairs[1][1].recv(1 << 20), b""))
    assert taken
    assert taken + lanes[1].transport.written == b"<" + replies[1] + b">"
    # While those bytes are unsent, later replies go to the owner, still unencrypted.
    lanes[1].transport.unsent = 1
    assert runs.answer([1], batch) == (1, 0, [(1, replies[1])], [], [])


@TWINS
def test_a_closed_socket_is_reported_and_raises_no_signal(twin: Any, pairs: Pairs) -> None:
    """The transport gets the same error when it sends the rest."""
    lanes = lanes_of(twin, 3, pairs)
    pairs[0][1].close()
    pairs[1][0].close()
    runs = runs_of(twin, lanes, [1, 2, 3])
    assert runs.answer(range(3), writes(twin, 3)) == (3, 5, [(0, OK), (1, OK)], [], [])
    assert pairs[2][1].recv(100) == OK


@TWINS
@pytest.mark.parametrize("size", [16373, 16374, 16375, 16376, 1 << 17])
def test_replies_of_any_length_are_whole(twin: Any, size: int, pairs: Pairs) -> None:
    """The sizes are around that of the kernel's stack buffer."""
    lanes = lanes_of(twin, 2, pairs[:2])
    lanes[1].descriptor = -1
    value = bytes(range(256)) * (size // 256 + 1)
    reply = b"$%d\r\n%b\r\n" % (size, value[:size])
    runs, batch = runs_of(twin, lanes, [1, 2]), reads(twin, [value[:size], value[:size]])
    _, sent, rest, *_ = runs.answer(range(2), batch)
    assert (sent, rest) == (len(reply), [(1, reply)])
    received = b""
    while len(received) < sent:
        received += pairs[0][1].recv(1 << 20)
    assert received == reply


@TWINS
def test_bad_answers_are_refused_before_anything_is_sent(twin: Any, pairs: Pairs) -> None:
    """If the last lane cannot be answered, the first ones have not been answered either."""
    lanes = lanes_of(twin, 3, pairs)
    runs = runs_of(twin, lanes, [1, 2, 3])
    good = writes(twin, 3)
    outside = answered(twin, [(0, 0, 0, 0)] * 2 + [(0, 0, 0, 1)], b"")
    for batch in (outside, writes(twin, 2), batch_class(twin)()):
        with pytest.raises(ValueError, match=r"."):
            runs.answer(range(3), batch)
    for numbers in ([3], [0, -1]):
        with pytest.raises(ValueError, match="run"):
            runs.answer(numbers, good)
    with pytest.raises((TypeError, AttributeError)):
        runs.answer(range(3), None)
    with pytest.raises(ValueError, match=r"invalid (operation )?range"):
        runs_of(twin, lanes, [2, 1, 3]).answer(range(3), good)
    assert all(lane.waiting for lane in lanes)
    for _, end in pairs:
        end.setblocking(False)
        with pytest.raises(BlockingIOError):
            end.recv(1)
    assert twin.Runs().answer([], good) == (0, 0, [], [], [])


@TWINS
def test_a_run_with_an_error_in_it_is_left_to_its_owner(twin: Any, pairs: Pairs) -> None:
    """Errors and retried commands need Python, so that lane waits while the others continue."""
    lanes = lanes_of(twin, 3, pairs)
    for status in (columns.AGAIN, columns.LIMIT, columns.CLOCK, columns.FAILED):
        batch = answered(twin, [(1, 0, 0, 0), (1, 0, 0, 0), (0, status, 0, 0), (1, 0, 0, 0)], b"")
        for lane in lanes:
            lane.is_fast = True
            lane.wait()
        assert runs_of(twin, lanes, [1, 3, 4]).answer(range(3), batch) == (2, 10, [], [], [1])
        assert [(lane.is_fast, lane.waiting) for lane in lanes] == [
            (True, False),
            (False, True),
            (True, False),
        ]
        assert [pairs[number][1].recv(100) for number in (0, 2)] == [OK, OK]


def test_native_runs_hold_lanes_only() -> None:
    wrong: Any = object()
    for lane in (wrong, None):
        with pytest.raises(TypeError):
            native.Runs().add(lane, 1)


@given(
    answers,
    st.binary(max_size=12),
    st.lists(st.tuples(st.integers(-1, 12), st.booleans(), st.booleans()), max_size=4),
    st.data(),
)
def test_twins_answer_alike(
    operations: list[tuple[int, int, int, int]],
    values: bytes,
    spans: list[tuple[int, bool, bool]],
    data: st.DataObject,
) -> None:
    """They agree for any batch content, and any selection of runs."""
    numbers = data.draw(st.lists(st.integers(-1, len(spans)), unique=True) | st.just(range(len(spans))))
    seen = []
    for twin in (native, reference):
        lanes = lanes_of(twin, len(spans))
        for lane, (_, resp3, needs_attention) in zip(lanes, spans, strict=True):
            lane.resp3, lane.needs_attention = resp3, needs_attention
        runs = runs_of(twin, lanes, [stop for stop, _, _ in spans])
        batch = answered(twin, operations, values)
        result = outcome(lambda: runs.answer(numbers, batch))  # noqa: B023
        seen.append((result, [(lane.is_fast, lane.waiting) for lane in lanes]))
    assert seen[0] == seen[1]


@pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
def test_corked_replies_are_sent_with_the_next_one_or_at_uncork(twin) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        server.accept()[0] as accepted,
    ):
        accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        lane = twin.ClientBuffer(1024, 1024)
        lane.descriptor, lane.transport = accepted.fileno(), SimpleNamespace(is_closing=bool)
        # Linux would hold the bytes for 200 ms.
        client.settimeout(0.15)
        with client.makefile("rb") as replies:
            assert lane.send(b"a", True) + lane.send(b"b") == 2
            assert replies.read(2) == b"ab"
            lane.send(b"c", True)
            lane.uncork()
            assert replies.read(1) == b"c"
