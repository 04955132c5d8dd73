"""INCR and related commands: exact sums, the errors of Redis, and preserved expiries."""

from __future__ import annotations

import pytest

from sadik.commands.core.session import CommandError
from sadik.commands.handlers.datatypes.counters import parse_amount
from sadik.node.data.amounts import UNIT
from tests.api.resp_harness import Harness

INT64_MAX, INT64_MIN = (1 << 63) - 1, -(1 << 63)


def test_increments_and_decrements_are_refused_on_int64_overflow(sadik: Harness) -> None:
    """A refused command leaves the value as it was."""
    assert [sadik(*words) for words in (("INCR", "k"), ("DECRBY", "k", -4), ("DECR", "k"))] == [
        *(b":1\r\n", b":5\r\n", b":4\r\n")
    ]
    for value, command in (
        (INT64_MAX, ("INCR", "k")),
        (INT64_MIN, ("DECR", "k")),
        (1, ("INCRBY", "k", INT64_MAX)),
    ):
        sadik("SET", "k", value)
        assert sadik(*command) == b"-ERR increment or decrement would overflow\r\n"
        assert sadik("GET", "k").split()[1] == str(value).encode()
    assert sadik("DECRBY", "k", INT64_MIN) == b"-ERR decrement would overflow\r\n"


@pytest.mark.parametrize("value", ["", "01", "+1", " 1", "1.0", "x", str(INT64_MAX + 1)])
def test_incr_refuses_a_value_that_is_not_an_integer(sadik: Harness, value: str) -> None:
    sadik("SET", "k", value)
    assert sadik("INCR", "k") == b"-ERR value is not an integer or out of range\r\n"


def test_decimals_are_exact(sadik: Harness) -> None:
    """Redis gets the same with long doubles; 8-byte floats would give 0.30000000000000004."""
    for _ in range(3):
        reply = sadik("INCRBYFLOAT", "k", "0.1")
    assert reply == b"$3\r\n0.3\r\n"
    assert sadik("INCRBYFLOAT", "k", "2.7e0") == b"$1\r\n3\r\n"
    assert sadik("INCR", "k") == b":4\r\n"
    sadik("SET", "k", "1.50e1")
    assert sadik("INCRBYFLOAT", "k", "-.5") == b"$4\r\n14.5\r\n"


def test_counter_keeps_its_expiry_and_a_new_one_gets_that_of_its_bucket(sadik: Harness) -> None:
    sadik.set_properties(ttl_ms=5000)
    for command in (("INCR", "new"), ("INCRBYFLOAT", "float", "1")):
        sadik(*command)
        assert sadik("PTTL", command[1]) == b":5000\r\n"
    sadik("SET", "k", "1", "PX", 9000)
    sadik("INCR", "k")
    assert sadik("PTTL", "k") == b":9000\r\n"


@pytest.mark.parametrize(
    ("text", "units"),
    [
        *((b"1e-17", 1), (b"4e-18", 0), (b"5e-18", 1), (b"-5e-18", -1), (b"1e18", 10**18 * UNIT)),
        *((b"0e9999", 0), (b"0e-9999", 0), (b"1e-9999", 0), (b"9" * 200 + b"e-9999", 0)),
    ],
)
def test_amount_is_rounded_to_the_precision_of_counters(text: bytes, units: int) -> None:
    assert parse_amount(text) == units


@pytest.mark.parametrize("text", [b"inf", b"nan", b"1e99999", b"1_0", b"1e30", b"1" * 257, b""])
def test_invalid_or_out_of_range_amount_is_refused_at_once(text: bytes) -> None:
    """1e99999 would be built digit by digit."""
    with pytest.raises(CommandError):
        parse_amount(text)
