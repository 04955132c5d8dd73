"""Encoding the replies to a run of operations, in the RESP kernel and its Python twin."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import resp as native
from sadik.kernels.reference import resp as reference
from tests.kernels.batch_cases import answered, answers, batch_class, outcome

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])


@TWINS
def test_run_is_encoded(twin: Any) -> None:
    batch = answered(
        twin, [(1, 0, 99, 99), (0, 0, 2, 3), (0, 1, 0, 0), (0, 0, 5, 0), (1, 0, -1, -1)], b"..abc"
    )
    assert twin.encode_run(batch, 0, 5, False) == b"+OK\r\n$3\r\nabc\r\n$-1\r\n$0\r\n\r\n+OK\r\n"
    assert twin.encode_run(batch, 0, 5, True) == b"+OK\r\n$3\r\nabc\r\n_\r\n$0\r\n\r\n+OK\r\n"
    assert twin.encode_run(batch, 1, 2, False) == b"$3\r\nabc\r\n"
    assert twin.encode_run(batch, 2, 2, False) == b""


@TWINS
@pytest.mark.parametrize(
    "item",
    [
        (0, 0, 0, 6),
        (0, 0, 5, 1),
        (0, 0, 6, 0),
        (0, 0, -1, 1),
        (0, 0, 2, -1),
        (0, 0, 1, 2**63 - 1),
        (0, 0, 2**63 - 1, 2**63 - 1),
        (0, 2, 0, 0),
        (1, 1, 0, 0),
        (2, 0, 0, 0),
        (255, 255, 0, 0),
    ],
)
def test_run_refuses_what_it_cannot_answer(twin: Any, item: tuple[int, int, int, int]) -> None:
    with pytest.raises(ValueError, match=r"."):
        twin.encode_run(answered(twin, [item], b"12345"), 0, 1, False)


@TWINS
def test_a_run_lies_within_a_linked_batch(twin: Any) -> None:
    batch = answered(twin, [(0, 0, 0, 0)] * 2, b"")
    assert twin.encode_run(batch, 0, 2, False) == b"$0\r\n\r\n$0\r\n\r\n"
    for first, stop in ((-1, 1), (2, 1), (0, 3), (0, 2**31)):
        with pytest.raises(ValueError, match=r"invalid (operation )?range"):
            twin.encode_run(batch, first, stop, False)
    with pytest.raises(ValueError, match=r"link\(\)"):
        twin.encode_run(batch_class(twin)(), 0, 0, False)
    with pytest.raises((TypeError, AttributeError)):
        twin.encode_run(None, 0, 0, False)


@given(answers, st.binary(max_size=12), st.integers(0, 3), st.booleans())
def test_twins_encode_alike(
    items: list[tuple[int, int, int, int]], values: bytes, first: int, resp3: bool
) -> None:
    outcomes = [
        outcome(lambda: twin.encode_run(answered(twin, items, values), first, len(items), resp3))  # noqa: B023
        for twin in (native, reference)
    ]
    assert outcomes[0] == outcomes[1]


@TWINS
def test_bulk_strings_and_numbers_are_written(twin: Any) -> None:
    for items in ([], [b""], [b"a\r\n", bytes(1000)], [b"x"] * 300):
        assert twin.bulk_array(items) == twin.array([twin.bulk(item) for item in items])
    with pytest.raises(TypeError):
        twin.bulk_array([b"a", None])
    for number in (0, 9, 10, -1, -10, 2**63 - 1, -(2**63)):
        assert twin.decimal(number) == str(number).encode()
        assert twin.int_reply(number) == b":%d\r\n" % number
    assert twin.stream_id(0, 10) == b"0-10"
    assert twin.stream_id(2**64 - 1, 2**64 - 1) == b"18446744073709551615-18446744073709551615"
    assert twin.stream_name(0x0102030405060708, 0x090A0B0C0D0E0F10, 0x11121314) == bytes(range(1, 21))
    assert twin.stream_name(2**64 - 1, 2**64 - 1, 2**32 - 1) == b"\xff" * 20


@TWINS
def test_bulk_and_array_are_encoded(twin: Any) -> None:
    assert twin.bulk(b"") == b"$0\r\n\r\n"
    assert twin.bulk(memoryview(b"a\r\nb")) == b"$4\r\na\r\nb\r\n"
    for size in (9, 10, 99, 100, 12345):
        assert twin.bulk(bytearray(size)) == b"$%d\r\n" % size + bytes(size) + b"\r\n"
    assert twin.array([]) == b"*0\r\n"
    assert (
        twin.array([twin.bulk(b"a"), bytearray(b":1\r\n"), twin.array(())])
        == b"*3\r\n$1\r\na\r\n:1\r\n*0\r\n"
    )
    for encode, wrong in ((twin.bulk, "text"), (twin.bulk, None), (twin.array, ["text"]), (twin.array, 3)):
        with pytest.raises(TypeError):
            encode(wrong)
