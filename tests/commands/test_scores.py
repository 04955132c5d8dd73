"""Scores: which texts are some, what they add up to, and how they are shown."""

from __future__ import annotations

import math
import struct

import pytest

from sadik.commands.replies import encode
from sadik.commands.scores import increase, increased, parse_bound, parse_score, unpack
from sadik.commands.session import CommandError
from sadik.kernels import typed
from tests.node.vnodes import Wall, add, record_of, vnodes_of

MEMBER = bytes((typed.SORTED,)) + b"ann"


@pytest.mark.parametrize(
    ("text", "score"),
    [(b"1", 1.0), (b"+.5", 0.5), (b"5.", 5.0), (b"1E3", 1000.0), (b"-Infinity", -math.inf), (b"-0", 0.0)],
)
def test_number_is_read_as_redis_reads_it(text: bytes, score: float) -> None:
    found = parse_score(text)
    assert (found, math.copysign(1, found)) == (score, math.copysign(1, score))


@pytest.mark.parametrize("text", [b"", b" 1", b"1 ", b"nan", b"1_0", b"0x1", b"1e400", b"--1", b"1\0", b"e5"])
def test_other_texts_are_no_scores(text: bytes) -> None:
    """Python takes some of them; a range of NaN would hold everything and nothing."""
    with pytest.raises(CommandError, match="not a valid float"):
        parse_score(text)


@pytest.mark.parametrize(
    ("text", "bound"),
    [(b"(1.5", (1.5, True)), (b"-inf", (-math.inf, False)), (b"", (0.0, False)), (b"(", (0.0, True))],
)
def test_end_of_a_range_may_be_open(text: bytes, bound: tuple[float, bool]) -> None:
    assert parse_bound(text) == bound
    with pytest.raises(CommandError, match="min or max is not a float"):
        parse_bound(text + b"x")


def test_amounts_add_up_exactly_where_floats_would_not() -> None:
    """Each node adds its own; the sum is the same on all."""
    vnodes = vnodes_of(Wall())
    add(vnodes, b"k", typed.SORTED, {b"ann": struct.pack("<d", 0.0)})
    member = record_of(vnodes, b"k", MEMBER)
    for _ in range(10):
        increase(member, 0.1)
    assert unpack(member.payload) == 1.0
    assert increase(member, 1e300) == 1e300
    assert increase(member, math.inf) == math.inf
    with pytest.raises(CommandError, match="not a number"):
        increase(member, -math.inf)
    assert unpack(member.payload) == math.inf
    assert increased(None, 2.5) == 2.5


def test_score_is_a_number_in_the_newer_protocol() -> None:
    assert [encode(0.1, protocol) for protocol in (2, 3)] == [b"$3\r\n0.1\r\n", b",0.1\r\n"]
    assert encode(-math.inf, 3) == b",-inf\r\n"
