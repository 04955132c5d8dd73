"""The reply parser: every RESP type, split at any byte, and invalid input."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.client.replies import DEPTH_MAX, LINE_BYTES_MAX, ErrorReply, Parser, encode
from sadik.commands.core import replies as server
from sadik.commands.core.values import Unordered, Verbatim
from sadik.errors import ProtocolError
from tests.api.resp_harness import decode

REPLY_BYTES_MAX = 1 << 20

CASES = [
    (b"+OK\r\n", b"OK"),
    (b"-UNAVAILABLE no quorum\r\n", ErrorReply("UNAVAILABLE no quorum")),
    (b"!8\r\nERR a\r\nb\r\n", ErrorReply("ERR a\r\nb")),
    (b":-42\r\n", -42),
    (b"(123456789012345678901234567890\r\n", 123456789012345678901234567890),
    (b",1.5\r\n", 1.5),
    (b",inf\r\n", float("inf")),
    (b"#t\r\n", True),
    (b"#f\r\n", False),
    (b"_\r\n", None),
    (b"$-1\r\n", None),
    (b"*-1\r\n", None),
    (b"$0\r\n\r\n", b""),
    (b"$5\r\n\r\n\xff\x00+\r\n", b"\r\n\xff\x00+"),
    (b"=8\r\ntxt:text\r\n", b"text"),
    (b"*0\r\n", []),
    (b"*2\r\n$1\r\na\r\n*2\r\n:1\r\n_\r\n", [b"a", [1, None]]),
    (b"~2\r\n:1\r\n:2\r\n", [1, 2]),
    (b"%2\r\n+a\r\n:1\r\n+b\r\n*1\r\n+c\r\n", {b"a": 1, b"b": [b"c"]}),
    (b"%0\r\n", {}),
]


@pytest.mark.parametrize(("data", "value"), CASES)
def test_each_resp_type_is_parsed_to_its_python_value(data, value):
    """The reply is fed at once, and byte by byte."""
    assert Parser(REPLY_BYTES_MAX).feed(data) == [value]
    parser = Parser(REPLY_BYTES_MAX)
    assert [reply for byte in data for reply in parser.feed(bytes((byte,)))] == [value]


@given(st.lists(st.sampled_from(CASES), max_size=8), st.lists(st.integers(0, 200), max_size=8))
def test_parsing_does_not_depend_on_chunk_boundaries(cases, cuts):
    data = b"".join(case[0] for case in cases)
    parser, found, last = Parser(REPLY_BYTES_MAX), [], 0
    for cut in [*sorted(cut for cut in cuts if cut <= len(data)), len(data)]:
        found += parser.feed(data[last:cut])
        last = cut
    assert found == [case[1] for case in cases]


def test_pushes_and_attributes_are_dropped():
    """They are unsolicited, so they are neither the reply to a request nor an element of one."""
    push, attribute = b">2\r\n+invalidate\r\n*1\r\n+key\r\n", b"|1\r\n+ttl\r\n:3\r\n"
    data = push + attribute + b"*2\r\n" + attribute + b":1\r\n:2\r\n>0\r\n|0\r\n+OK\r\n"
    assert Parser(REPLY_BYTES_MAX).feed(data) == [[1, 2], b"OK"]


def test_parser_reads_what_the_server_encodes():
    """The two ends of the protocol agree, in both versions."""
    encoded = [
        *(server.encode(value, 3) for value in ([b"context", [b"value", -1]], {"a": 1}, Unordered(["a"]))),
        server.encode(Verbatim("text"), 3),
        server.encode(None, 2),
        server.encode(None, 3),
        server.error("BUSY try\r\nlater"),
    ]
    found = Parser(REPLY_BYTES_MAX).feed(b"".join(encoded))
    assert found[-1] == ErrorReply("BUSY try  later")
    assert found[:-1] == [decode(reply) for reply in encoded[:-1]]


def test_error_has_a_code_and_a_message():
    """Programs act on the code; the message is for people."""
    error = ErrorReply("BUSY try again later")
    assert (error.code, error.message) == ("BUSY", "try again later")
    assert (ErrorReply("BUSY").code, ErrorReply("BUSY").message) == ("BUSY", "")


@pytest.mark.parametrize(
    "data",
    [
        *(b"\r\n", b"hello\r\n", b":\r\n", b":1x\r\n", b":1_0\r\n", b": 1\r\n", b"_x\r\n", b"#x\r\n"),
        *(b"$x\r\n", b"$-2\r\n", b"*-3\r\n", b"$1\r\nab\r\n", b"*?\r\n", b",one\r\n", b"%1\r\n*0\r\n:1\r\n"),
        b":" + b"9" * 401 + b"\r\n",
    ],
)
def test_invalid_reply_is_a_protocol_error(data):
    """A connection that has lost its framing must be closed, and the parser must not guess."""
    with pytest.raises(ProtocolError):
        Parser(REPLY_BYTES_MAX).feed(data)


def test_nesting_is_bounded():
    """Array headers alone must not exhaust the stack or the memory."""
    assert Parser(REPLY_BYTES_MAX).feed(b"*1\r\n" * DEPTH_MAX + b":1\r\n")
    with pytest.raises(ProtocolError, match="deep"):
        Parser(REPLY_BYTES_MAX).feed(b"*1\r\n" * (DEPTH_MAX + 1))


def test_line_is_bounded():
    """A line without a terminator is not buffered indefinitely."""
    parser = Parser(REPLY_BYTES_MAX)
    assert parser.feed(b"+" + b"x" * (LINE_BYTES_MAX - 1)) == []
    assert parser.feed(b"\r\n") == [b"x" * (LINE_BYTES_MAX - 1)]
    with pytest.raises(ProtocolError, match="line"):
        Parser(REPLY_BYTES_MAX).feed(b"+" + b"x" * (LINE_BYTES_MAX + 1))


def test_reply_is_bounded_before_it_arrives():
    """A declared length allocates nothing, and many small elements count with their memory overhead."""
    with pytest.raises(ProtocolError, match="larger than the limit of 1000"):
        Parser(1000).feed(b"$1001\r\n")
    with pytest.raises(ProtocolError, match="larger than the limit of 1000"):
        Parser(1000).feed(b"*1000000000\r\n" + b":1\r\n" * 100)
    parser = Parser(1000)
    for _ in range(100):
        assert parser.feed(b"$500\r\n" + b"x" * 500 + b"\r\n") == [b"x" * 500]


def test_big_string_in_small_pieces_is_not_searched_again():
    """Each byte is looked at once: otherwise 4 MiB in pieces of 1 KiB would take minutes."""
    parser, piece = Parser(8 << 20), b"\r" * 1024
    parser.feed(b"$%d\r\n" % (4 << 20))
    for _ in range(4096):
        assert parser.feed(piece) == []
    assert parser.feed(b"\r\n") == [piece * 4096]


def test_command_is_an_array_of_bulk_strings():
    """As nodes read it."""
    assert encode([b"GET", b"", b"\r\n"]) == b"*3\r\n$3\r\nGET\r\n$0\r\n\r\n$2\r\n\r\n\r\n"
