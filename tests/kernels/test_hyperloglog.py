"""HyperLogLogs: the twins agree, unions are correct, estimates are close, and corruption is refused."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import CorruptRecord
from sadik.kernels.native import hyperloglog as native
from sadik.kernels.reference import hyperloglog as reference

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
EMPTY = b"HYLL\1" + bytes(10) + b"\x80\x7f\xff"


def of(*numbers: int) -> bytes:
    return native.union([], [b"%d" % number for number in numbers])[0]


def dense(ranks: dict[int, int]) -> bytes:
    bits = sum(rank << 6 * register for register, rank in ranks.items())
    return b"HYLL\0" + bytes(11) + bits.to_bytes(12288, "little")


@TWINS
def test_empty_sketch_and_first_element(twin):
    assert twin.union([]) == (EMPTY, False)
    assert twin.count([]) == twin.count([EMPTY]) == 0
    sketch, grew = twin.union([EMPTY], [b"a"])
    assert grew
    assert twin.union([sketch], [b"a"]) == (sketch, False)
    assert twin.count([sketch]) == 1


@given(st.lists(st.lists(st.binary(max_size=40), max_size=60), min_size=1, max_size=4))
def test_twins_agree_and_order_changes_nothing(groups):
    parts = [native.union([], group) for group in groups]
    assert parts == [reference.union([], group) for group in groups]
    payloads = [payload for payload, _ in parts]
    whole = native.union([], [item for group in groups for item in group])[0]
    assert native.union(payloads)[0] == native.union(payloads[::-1] + payloads)[0] == whole
    assert reference.union(payloads)[0] == whole
    assert native.count(payloads) == native.count([whole]) == reference.count(payloads)


def test_estimates_are_close_for_every_size():
    """The standard error is 0.81 %. The encoding changes from sparse to dense on the way."""
    payload, forms = b"", set()
    for size in (10, 100, 1000, 3000, 30_000, 300_000):
        payload = of(*range(size))
        forms.add(payload[4])
        assert len(payload) <= 12304
        assert abs(native.count([payload]) - size) <= max(1, 0.03 * size)
        assert reference.count([payload]) == native.count([payload])
        assert reference.union([payload]) == (payload, False)
    assert forms == {0, 1}


@given(st.dictionaries(st.integers(0, 16383), st.integers(1, 63), max_size=40))
def test_any_registers_are_kept(ranks):
    """This includes ranks that no element can have, and those that the sparse encoding cannot hold."""
    payload = dense(ranks)
    encoded = native.union([payload])[0]
    assert encoded == reference.union([payload])[0]
    assert encoded[4] == (max(ranks.values(), default=0) <= 32)
    assert native.union([encoded])[0] == encoded
    assert native.count([encoded]) == reference.count([payload]) == reference.count([encoded])


@TWINS
def test_full_registers(twin):
    """Even register values that no elements can produce give a count that fits in a reply."""
    counts = [twin.count([dense(dict.fromkeys(range(16384), rank))]) for rank in (40, 50, 51, 63)]
    assert counts == [pytest.approx(0.72135 * 16384 * 2**40, rel=1e-3), *[2**63 - 1] * 3]


@TWINS
@pytest.mark.parametrize(
    "payload",
    [b"", b"HYLL", b"HYLL\2" + bytes(30), b"hyll\1" + EMPTY[5:], b"HYLL\0" + bytes(12298), dense({}) + b"\0"],
)
def test_other_strings_are_not_hyperloglogs(twin, payload):
    assert not twin.is_hyperloglog(payload)
    with pytest.raises(CorruptRecord):
        twin.count([EMPTY, payload])


@TWINS
@pytest.mark.parametrize("runs", [b"", b"\x7f", b"\x7f\xfe", b"\x7f\xff\0", b"\x7f\xfe\x81", b"\x80" * 16385])
def test_damaged_runs_are_refused(twin, runs):
    payload = EMPTY[:16] + runs
    assert twin.is_hyperloglog(payload)
    with pytest.raises(CorruptRecord):
        twin.union([payload], [b"a"])


def test_twins_read_any_bytes_alike():
    rng = random.Random(5)
    whole = of(*range(200))
    for _ in range(300):
        damaged = bytearray(whole)
        damaged[rng.randrange(len(damaged))] ^= 1 << rng.randrange(8)
        results = []
        for twin in (native, reference):
            try:
                results.append(twin.union([damaged]))
            except CorruptRecord:
                results.append(None)
        assert results[0] == results[1]
