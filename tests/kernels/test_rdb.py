"""The kernel for RDB files: known results, and twins that agree on damaged input."""

from __future__ import annotations

import random

import pytest

from sadik.kernels.native import rdb as native
from sadik.kernels.reference import rdb as reference
from sadik.rdb.packed import encode_listpack
from tests.rdb.samples import mutated

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
LZF = b"\x02abc\x20\x02\xe0\x03\x00\x00z"
LISTPACK = encode_listpack([b"", b"text", 5, 300, 70_000, (1 << 64) - 2, b"x" * 130])


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except ValueError as damage:
        return str(damage)


@TWINS
def test_the_checksum_can_be_computed_incrementally(twin):
    assert twin.crc64(b"123456789") == 0xE9C6D914C4B8D9CA
    data = random.Random(1).randbytes(40)
    assert {twin.crc64(data[at:], twin.crc64(data[:at])) for at in range(41)} == {reference.crc64(data)}


@TWINS
def test_lzf_repeats_earlier_bytes_and_checks_its_length(twin):
    assert twin.lzf_expand(LZF, 19) == b"abcabc" + b"c" * 12 + b"z"
    for packed, length in [(LZF, 18), (LZF, 1 << 60), (LZF[:-1], 19), (b"\x20\x00", 3), (b"\x20", -1)]:
        with pytest.raises(ValueError, match="damaged"):
            twin.lzf_expand(packed, length)


@TWINS
def test_a_listpack_gives_no_more_items_than_asked_for(twin):
    assert twin.listpack_items(LISTPACK, 7) == [b"", b"text", b"5", b"300", b"70000", b"-2", b"x" * 130]
    assert twin.listpack_items(LISTPACK, 2) == [b"", b"text"]


def test_the_twins_agree_on_damaged_input():
    rng = random.Random(1)
    for _ in range(3000):
        packed = mutated(LZF, rng)
        assert outcome(native.lzf_expand, packed, 19) == outcome(reference.lzf_expand, packed, 19)
        body = b"\xff\xff" + mutated(LISTPACK[6:36], rng) + b"\xff"
        packed = (len(body) + 4).to_bytes(4, "little") + body
        assert outcome(native.listpack_items, packed, 9) == outcome(reference.listpack_items, packed, 9)
