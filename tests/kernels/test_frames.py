"""The frames kernel against its twin: the wire format, streams cut anywhere, and invalid input."""

from __future__ import annotations

import array
import itertools
from types import ModuleType

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import ProtocolError
from sadik.kernels.native import frames as native
from sadik.kernels.reference import frames as reference

MAX = 4096


@pytest.fixture(params=[native, reference], ids=["native", "reference"])
def twin(request: pytest.FixtureRequest) -> ModuleType:
    module: ModuleType = request.param
    return module


# The wire format between nodes. It must never change within protocol version 3.
VECTORS = [
    ([(5, 1, [b""])], "0d000000" + "03000000" + "806cecbd" + "05" + "0100000000000000" + "00000000"),
    (
        [(16, 0x0102030405060708, [b"a", b"", b"bc"]), (255, 2**64 - 1, [b"\0" * 4])],
        "21000000"
        + ("03000000" + "6318794e")
        + ("10" + "0807060504030201" + "03000000" + "616263")
        + ("ff" + "ffffffffffffffff" + "04000000" + "00000000"),
    ),
]


def written(module: ModuleType, messages: list[tuple[int, int, list[bytes]]], limit: int = MAX) -> bytes:
    writer = module.Writer(limit)
    for message in messages:
        assert writer.add(*message, 1 << 30)
    taken: bytes = writer.take()
    return taken


@pytest.mark.parametrize(("messages", "data"), VECTORS, ids=range(len(VECTORS)))
def test_bytes_of_a_frame_never_change(
    twin: ModuleType, messages: list[tuple[int, int, list[bytes]]], data: str
) -> None:
    """Nodes with the same protocol version must understand each other, whatever their releases."""
    assert written(twin, messages).hex() == data
    assert twin.Reader(MAX).feed(bytes.fromhex(data)) == [
        (kind, number, b"".join(parts)) for kind, number, parts in messages
    ]


frame_fields = st.tuples(
    st.integers(1, 255),
    st.one_of(st.integers(0, 2**64 - 1), st.sampled_from([0, 2**63, 2**64 - 1])),
    st.lists(st.binary(max_size=200), max_size=4),
)


@given(fields=frame_fields)
def test_twins_encode_alike(fields: tuple[int, int, list[bytes]]) -> None:
    assert native.encode(*fields) == reference.encode(*fields)


@given(
    steps=st.lists(st.tuples(frame_fields, st.integers(0, 900), st.booleans()), max_size=12),
    limit=st.integers(0, 800),
)
def test_twins_join_messages_alike(
    steps: list[tuple[tuple[int, int, list[bytes]], int, bool]], limit: int
) -> None:
    """A message that is refused for its length or for lack of capacity leaves no trace."""
    writers = [module.Writer(limit) for module in (native, reference)]
    for message, capacity, take in steps:
        native_result, reference_result = [writer.add(*message, capacity) for writer in writers]
        assert native_result is reference_result
        assert writers[0].held_bytes == writers[1].held_bytes
        if take:
            assert writers[0].take() == writers[1].take()
    assert writers[0].take() == writers[1].take()
    assert writers[0].messages == writers[1].messages
    for name in ("frames_out", "bytes_out"):
        assert getattr(writers[0].traffic, name) == getattr(writers[1].traffic, name)


@given(
    sent=st.lists(frame_fields, max_size=6),
    limit=st.integers(800, 2000),
    cuts=st.lists(st.integers(0, 2000), max_size=12),
)
def test_frames_round_trip_wherever_the_stream_is_cut(
    sent: list[tuple[int, int, list[bytes]]], limit: int, cuts: list[int]
) -> None:
    """TCP preserves only the order of bytes, so a read may end inside a header or a payload."""
    stream = written(native, sent, limit)
    edges = sorted({0, len(stream), *(cut for cut in cuts if cut < len(stream))})
    pieces = [stream[start:stop] for start, stop in itertools.pairwise(edges)]
    expected = [(kind, number, b"".join(parts)) for kind, number, parts in sent]
    for module in (native, reference):
        reader = module.Reader(limit)
        assert [frame for piece in pieces for frame in reader.feed(piece)] == expected
        assert reader.held_bytes == 0
        assert reader.traffic.bytes_in == len(stream)


def outcome(module: ModuleType, arguments: tuple[int, ...], pieces: list[bytes]) -> list[object]:
    reader = module.Reader(*arguments)
    result: list[object] = []
    for piece in pieces:
        try:
            result.append([tuple(frame) for frame in reader.feed(piece)])
        except ProtocolError as error:
            result.append(str(error))
    return result


@given(
    sent=st.lists(frame_fields, min_size=1, max_size=4),
    damage=st.lists(st.tuples(st.integers(0, 3000), st.integers(1, 255)), max_size=2),
    cut=st.integers(0, 3000),
    limits=st.tuples(st.integers(0, 300), st.integers(0, 3), st.integers(0, 300)),
)
@settings(max_examples=300)
def test_twins_agree_on_damaged_streams(
    sent: list[tuple[int, int, list[bytes]]],
    damage: list[tuple[int, int]],
    cut: int,
    limits: tuple[int, int, int],
) -> None:
    stream = bytearray(written(native, sent[:2]) + written(native, sent[2:]))
    for offset, bits in damage:
        stream[offset % len(stream)] ^= bits
    cut %= len(stream)
    pieces = [bytes(stream[:cut]), bytes(stream[cut:]), b"more"]
    assert outcome(native, limits, pieces) == outcome(reference, limits, pieces)


@given(data=st.binary(max_size=100))
def test_twins_agree_on_garbage(data: bytes) -> None:
    assert outcome(native, (MAX,), [data]) == outcome(reference, (MAX,), [data])


def test_every_flipped_byte_is_reported(twin: ModuleType) -> None:
    """Every proxy recomputes the TCP checksum, even over bytes that its memory has corrupted."""
    frame = twin.encode(16, 7, (b"payload",))
    for offset in range(len(frame)):
        damaged = bytearray(frame)
        damaged[offset] ^= 0x10
        reader = twin.Reader(MAX)
        # An increased length is detected once the following bytes have arrived.
        with pytest.raises(ProtocolError):
            reader.feed(bytes(damaged) + frame + bytes(MAX))


def sealed(messages: bytes) -> bytes:
    """A frame with a valid checksum and arbitrary content."""
    covered = len(messages).to_bytes(4, "little") + bytes((reference.VERSION, 0, 0, 0))
    return covered + reference._crc32c(covered + messages).to_bytes(4, "little") + messages


HEAD = b"\x10" + bytes(8)


@pytest.mark.parametrize("cut", [0, 10, 24])
@pytest.mark.parametrize(
    ("messages", "text"),
    [
        (HEAD + b"\x04\0\0\0abc", "truncated message"),
        (HEAD + b"\x03\0\0\0abc" + HEAD, "truncated message"),
        (HEAD + b"\x03\0\0\0abc" + HEAD + b"\x01\0\0\0", "truncated message"),
        (bytes(13) + b"", "kind 0"),
        (HEAD + b"\x03\0\0\0abc" + bytes(13), "kind 0"),
    ],
)
def test_frame_that_is_not_made_of_messages_is_refused(
    twin: ModuleType, messages: bytes, text: str, cut: int
) -> None:
    """The checksum is valid, so this is a sender's bug. The reader must not read beyond the frame."""
    reader = twin.Reader(MAX)
    frame = sealed(messages)
    assert reader.feed(frame[:cut]) == []
    with pytest.raises(ProtocolError, match=text):
        reader.feed(frame[cut:])


def test_frame_is_cut_where_it_would_become_too_long(twin: ModuleType) -> None:
    """The first messages can be processed while the others arrive. A long message gets its own frame."""
    writer = twin.Writer(100_000)
    lengths = [30_000, 30_000, 30_000, 100_000, 1, 2]
    for length in lengths:
        assert writer.add(16, 7, (bytes(length),), 1 << 20)
    data = writer.take()
    assert writer.traffic.frames_out == 4
    assert [len(frame.payload) for frame in twin.Reader(100_000).feed(data)] == lengths


BAD_HEADERS = {
    "another version": (4, 1, "speaks version 1 .* speaks version 3: stop all nodes, then start all"),
    "version 0": (4, 0, "not a frame"),
    "zero bytes that are not": (5, 1, "not a frame"),
    "second of them": (6, 1, "not a frame"),
    "third of them": (7, 1, "not a frame"),
    "too long": (2, 1, "the limit of 4109"),
}


@pytest.mark.parametrize("case", BAD_HEADERS)
def test_header_is_validated_before_its_payload_arrives(twin: ModuleType, case: str) -> None:
    """Otherwise an unknown peer could make a node wait for and buffer data that it will refuse anyway."""
    offset, value, text = BAD_HEADERS[case]
    header = bytearray(twin.encode(16, 7, (b"x" * 100,))[:25])
    header[offset] = value
    reader = twin.Reader(MAX)
    assert reader.feed(bytes(header[:24])) == []
    with pytest.raises(ProtocolError, match=text):
        reader.feed(bytes(header[24:]))


def test_peer_that_speaks_tls_is_recognized(twin: ModuleType) -> None:
    """The operator has enabled TLS on only one of the two nodes."""
    for length in (200, 517, 1700):
        hello = b"\x16\x03\x01" + length.to_bytes(2, "big") + b"\x01\0" + (length - 4).to_bytes(2, "big")
        with pytest.raises(ProtocolError, match="speaks TLS, and this node does not"):
            twin.Reader(MAX).feed(hello + bytes(length - 4))
    data = twin.encode(16, 7, (bytes(0x0316 - 13),))
    assert data[:2] == b"\x16\x03"
    assert len(twin.Reader(MAX).feed(data)) == 1


def test_stream_that_failed_keeps_failing(twin: ModuleType) -> None:
    """The start of the next frame is no longer known."""
    reader = twin.Reader(MAX)
    with pytest.raises(ProtocolError):
        reader.feed(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    with pytest.raises(ProtocolError):
        reader.feed(twin.encode(16, 7, (b"",)))
    assert reader.held_bytes == 0


def test_longest_payload_is_accepted_and_one_byte_more_is_refused(twin: ModuleType) -> None:
    assert twin.Reader(10).feed(twin.encode(16, 7, (b"x" * 10,))) == [(16, 7, b"x" * 10)]
    with pytest.raises(ProtocolError, match="24 bytes exceeds the limit of 23"):
        twin.Reader(10).feed(twin.encode(16, 7, (b"x" * 11,)))


def test_handshake_frames_have_their_own_size_limit(twin: ModuleType) -> None:
    """An unauthenticated peer may send only small frames. The normal limit applies after the handshake."""
    hello, long = twin.encode(2, 0, (b"x" * 10,)), twin.encode(16, 7, (b"x" * 1000,))
    reader = twin.Reader(MAX, 2, 10)
    assert [frame.kind for frame in reader.feed(hello + hello + long)] == [2, 2, 16]
    reader = twin.Reader(MAX, 2, 10)
    reader.feed(hello)
    with pytest.raises(ProtocolError, match="the limit of 23"):
        reader.feed(long[:25])


def test_reader_holds_about_what_has_arrived() -> None:
    """Whatever length a header claims, memory is allocated only as the bytes arrive."""
    length = 64 << 20
    reader = native.Reader(length)
    header = native.encode(16, 7, (b"",))[4:]
    reader.feed(length.to_bytes(4, "little") + header)
    assert reader.held_bytes <= 64
    arrived = 0
    for size in (1, 100, 5000, 1 << 20, 1 << 20):
        reader.feed(bytes(size))
        arrived += size
        assert arrived <= reader.held_bytes <= 2 * arrived + 8192


def test_long_payload_in_many_pieces(twin: ModuleType) -> None:
    payload = bytes(range(256)) * 100
    frame = twin.encode(16, 7, (payload,))
    reader = twin.Reader(len(payload))
    pieces = [frame[start : start + 999] for start in range(0, len(frame), 999)]
    assert [got for piece in pieces for got in reader.feed(piece)] == [(16, 7, payload)]


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview, lambda data: array.array("B", data)])
def test_any_buffer_type_is_accepted(twin: ModuleType, kind: type) -> None:
    frame = twin.encode(16, 7, [kind(b"abc"), kind(b"")])
    assert frame == twin.encode(16, 7, (b"abc",))
    assert twin.Reader(MAX).feed(kind(frame)) == [(16, 7, b"abc")]


def test_payload_is_copied_from_the_input_buffer(twin: ModuleType) -> None:
    data = bytearray(twin.encode(16, 7, (b"abc",)))
    (frame,) = twin.Reader(MAX).feed(data)
    data[:] = bytes(len(data))
    assert frame.payload == b"abc"
    assert type(frame.payload) is bytes


BAD_FRAMES = {
    "kind 0": (0, 1, (b"",), ValueError),
    "kind 256": (256, 1, (b"",), ValueError),
    "negative request": (1, -1, (b"",), OverflowError),
    "request beyond uint64": (1, 2**64, (b"",), OverflowError),
    "payload beyond uint32": (1, 1, (bytes(1 << 20),) * 4096, ValueError),
    "a part that is text": (1, 1, ("abc",), TypeError),
    "no parts": (1, 1, None, TypeError),
}


@pytest.mark.parametrize("case", BAD_FRAMES)
def test_unencodable_message_is_refused(twin: ModuleType, case: str) -> None:
    kind, request_id, parts, error = BAD_FRAMES[case]
    with pytest.raises(error):
        twin.encode(kind, request_id, parts)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [((-1,), OverflowError), ((2**32,), ValueError), ((1, -1), ValueError), ((1, 1, 2**32), ValueError)],
)
def test_limits_out_of_range_are_refused(
    twin: ModuleType, arguments: tuple[int, ...], error: type[Exception]
) -> None:
    with pytest.raises(error):
        twin.Reader(*arguments)


def test_frames_unpack_and_compare_like_tuples(twin: ModuleType) -> None:
    """Handlers unpack them or read their fields, whichever is clearer."""
    (frame,) = twin.Reader(MAX).feed(twin.encode(16, 7, (b"abc",)))
    assert isinstance(frame, twin.Frame)
    assert frame == twin.Frame(16, 7, b"abc") == (16, 7, b"abc")
    assert (frame.kind, frame.request, frame.payload) == tuple(frame)
    assert twin.Reader(12).payload_bytes_max == 12


class Receiver:
    """An inbox, and a stream that feeds it. The stream's control messages and errors are recorded."""

    def __init__(self, module: ModuleType) -> None:
        self.own: list[list[tuple[int, int, bytes]]] = []
        self.errors: list[str] = []
        self.wakes = 0
        self.inbox = module.Inbox(self.wake)
        self.inbox.gather(16)
        self.inbox.gather(144)
        self.stream = module.Stream(MAX, 1, 100, self.own.append, self.errors.append)

    def wake(self) -> None:
        self.wakes += 1


messages = st.lists(st.tuples(st.sampled_from([5, 6, 15, 16, 17, 144, 255]), st.integers(0, 9)), max_size=5)


@given(reads=st.lists(st.tuples(messages, st.sampled_from(["", "take", "open", "end", "break"])), max_size=8))
def test_twins_dispatch_the_input_of_a_link_alike(
    reads: list[tuple[list[tuple[int, int]], str]],
) -> None:
    seen = []
    for module in (native, reference):
        receiver = Receiver(module)
        taken = []
        for batch, action in reads:
            receiver.stream.receive(written(native, [(kind, number, [b"x"]) for kind, number in batch]))
            match action:
                case "take":
                    taken.append(receiver.inbox.take())
                case "open":
                    receiver.stream.open(receiver.inbox, "n1", 1)
                case "end":
                    receiver.stream.end()
                case "break":
                    receiver.stream.receive(bytes(100))
        taken.append(receiver.inbox.take())
        seen.append(
            (
                taken,
                receiver.own,
                receiver.errors,
                receiver.wakes,
                receiver.stream.delivered,
                receiver.stream.traffic.frames_in,
            )
        )
    # The two kernels have different Frame classes, which never compare equal.
    assert repr(seen[0]) == repr(seen[1])


def test_inbox_groups_gathered_kinds_and_returns_the_rest_with_their_lanes(twin: ModuleType) -> None:
    """The inbox wakes its owner once per turn: on the first message, and on the first one after a take."""
    receiver = Receiver(twin)
    other = twin.Stream(MAX, 0, 0, receiver.own.append, receiver.errors.append)
    receiver.stream.open(receiver.inbox, "n1", 0)
    other.open(receiver.inbox, "n2", 1)
    receiver.stream.receive(written(twin, [(144, 1, [b""]), (40, 2, [b"a"]), (16, 3, [b"b"])]))
    other.receive(written(twin, [(16, 4, [b"c"])]))
    assert receiver.wakes == 1
    assert receiver.inbox.take() == (
        [(16, [("n1", (16, 3, b"b")), ("n2", (16, 4, b"c"))]), (144, [("n1", (144, 1, b""))])],
        [("n1", 0, (40, 2, b"a"))],
    )
    assert receiver.inbox.take() == ([], [])
    other.receive(written(twin, [(16, 5, [b""])]))
    assert receiver.wakes == 2
    assert receiver.own == receiver.errors == []


def test_control_messages_go_to_the_link_with_all_messages_of_the_same_read(twin: ModuleType) -> None:
    """The link handles the control messages and delivers the others, which preserves their order."""
    receiver = Receiver(twin)
    receiver.stream.open(receiver.inbox, "n1", 0)
    receiver.stream.receive(written(twin, [(16, 1, [b""]), (5, 2, [b""])]))
    assert receiver.own == [[(16, 1, b""), (5, 2, b"")]]
    assert receiver.wakes == receiver.stream.delivered == 0
    receiver.stream.deliver(receiver.own[0][:1])
    assert receiver.inbox.take()[0] == [(16, [("n1", (16, 1, b""))])]


def test_kind_is_gathered_once(twin: ModuleType) -> None:
    inbox = twin.Inbox(list)
    inbox.gather(16)
    for kind in (16, 0, 256):
        with pytest.raises(ValueError, match="kind"):
            inbox.gather(kind)
