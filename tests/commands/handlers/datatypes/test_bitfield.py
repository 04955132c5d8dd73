"""BITFIELD with integers of any width at any bit offset, against a model. ``test_bits.py`` compares with
Redis."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.api.resp_harness import Harness, decode

WIDTHS = st.one_of(st.tuples(st.just("u"), st.integers(1, 63)), st.tuples(st.just("i"), st.integers(1, 64)))


@given(WIDTHS, st.integers(0, 70), st.integers(-(1 << 63), (1 << 63) - 1), st.binary(max_size=12))
def test_field_round_trips_and_neighbouring_bits_are_unchanged(kind, offset, number, before) -> None:
    """A number that is too large wraps around."""
    with Harness() as sadik:
        sadik("SET", "k", before)
        sign, width = kind
        field = f"{sign}{width}"
        sadik("BITFIELD", "k", "SET", field, offset, number)
        wrapped = number % (1 << width)
        if sign == "i" and wrapped >> (width - 1):
            wrapped -= 1 << width
        assert decode(sadik("BITFIELD_RO", "k", "GET", field, offset)) == [wrapped]
        after = decode(sadik("GET", "k"))
        bits = [f"{int.from_bytes(value.ljust(20, bytes(1))):0160b}" for value in (before, after)]
        assert bits[0][:offset] == bits[1][:offset]
        assert bits[0][offset + width :] == bits[1][offset + width :]


@pytest.mark.parametrize(
    ("overflow", "replies", "left"),
    [((), [1], 1), (("OVERFLOW", "SAT"), [255], 255), (("OVERFLOW", "FAIL"), [None], 250)],
)
def test_overflow_modes_wrap_saturate_or_fail(sadik: Harness, overflow, replies, left) -> None:
    sadik("BITFIELD", "k", "SET", "u8", 0, 250)
    assert decode(sadik("BITFIELD", "k", *overflow, "INCRBY", "u8", 0, 7)) == replies
    assert decode(sadik("BITFIELD", "k", "GET", "u8", "#0")) == [left]


@pytest.mark.parametrize(
    "words",
    [
        ("GET", "u64", 0),
        ("GET", "i65", 0),
        ("GET", "u0", 0),
        ("GET", "x8", 0),
        ("GET", "u8", -1),
        ("GET", "u8"),
        ("SET", "u8", 0, "x"),
        ("OVERFLOW", "MAYBE"),
        ("SET", "u8", 0, 1, "GET", "u8", 1 << 40),
    ],
)
def test_one_invalid_operation_fails_the_whole_command(sadik: Harness, words) -> None:
    assert sadik("BITFIELD", "k", "SET", "u8", 0, 1, *words).startswith(b"-ERR")
    assert sadik("EXISTS", "k") == b":0\r\n"
    assert b"only supports the GET" in sadik("BITFIELD_RO", "k", "SET", "u8", 0, 1)
