"""Amounts of counters: exact sums, in the text that Redis prints."""

from __future__ import annotations

import struct
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels import typed
from sadik.node.data.amounts import LIMIT, UNIT, add_up, text_of, units_of, visible_value

AMOUNTS = st.integers(-LIMIT, LIMIT - 1)


@given(AMOUNTS)
def test_text_round_trips_to_the_same_amount(units: int) -> None:
    text = text_of(units)
    assert units_of(text) == units
    assert Fraction(text.decode()) == Fraction(units, UNIT)
    assert b"." not in text or not text.endswith((b"0", b"."))


@pytest.mark.parametrize(
    "text",
    [
        *(b"", b"-", b"+1", b" 1", b"1 ", b"1\n", b"01", b".5", b"5.", b"1e3", b"nan", b"0x1"),
        *(b"9223372036854775808", b"-9223372036854775809", b"0.123456789012345678"),
        "\u0661".encode(),
    ],
)
def test_text_that_no_counter_writes_is_not_an_amount(text: bytes) -> None:
    """Otherwise INCR would increment a value that Redis treats as a plain string."""
    assert units_of(text) is None


@given(st.lists(AMOUNTS.filter(lambda units: abs(units) < LIMIT // 8), max_size=6), st.randoms())
def test_sums_are_equal_in_any_order(amounts: list[int], random) -> None:
    """With floats, replicas that add in different orders would print different sums."""
    texts = []
    for _ in range(2):
        payload = b"0"
        for units in amounts:
            payload = add_up(0, payload, units)
        texts.append(payload)
        random.shuffle(amounts)
    assert texts[0] == texts[1] == text_of(sum(amounts))


def test_total_concurrent_with_non_numeric_text_leaves_the_text() -> None:
    """Another client has written the text concurrently, and a reader gets it unchanged."""
    assert add_up(0, b"text", 3 * UNIT) == b"text"
    assert add_up(0, None, 3 * UNIT) == b"3"
    assert add_up(typed.HASH, b"1.5", UNIT // 2) == b"2"


def test_scores_stay_numbers_of_eight_bytes() -> None:
    assert add_up(typed.SORTED, struct.pack("<d", 1.5), UNIT) == struct.pack("<d", 2.5)
    assert add_up(typed.SORTED, None, -UNIT) == struct.pack("<d", -1.0)


def test_view_without_value_and_total_shows_nothing() -> None:
    assert visible_value(typed.View(0, -1, 0, None, None)) is None
    assert visible_value(typed.View(0, -1, 0, None, 0)) == b"0"
