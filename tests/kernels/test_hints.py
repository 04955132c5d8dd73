"""Key-only hints: both twins on generated batches, each rule separately, and the stable storage format."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import digest
from sadik.kernels.native import hints as native
from sadik.kernels.reference import hints as reference
from tests.kernels.batch_cases import int64

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
OWNER_HASH = bytes(range(0xA0, 0xB0))
KEY_VALUE = bytes((1, 1, 2, 0)) + (77).to_bytes(8, "little") + bytes(16) + b"n2"
STORED, ABSENT, ERROR = range(3)


def offsets_of(parts: list[bytes]) -> bytes:
    offsets = [0]
    for part in parts:
        offsets.append(offsets[-1] + len(part))
    return int64(offsets)


def key_of(number: int) -> bytes:
    """Digests that differ in one of three parts, so that halves of the hints' digests collide too."""
    return bytes((number & 1,)) * 7 + bytes((number >> 1 & 1,)) * 8 + bytes((number >> 2,))


def hint_of(key: bytes, *, stored_ms: int = 5) -> bytes:
    return KEY_VALUE[:4] + stored_ms.to_bytes(8, "little") + key + KEY_VALUE[28:]


def arguments(keys: list[bytes], found: list[bytes | None]) -> tuple[Any, ...]:
    """A batch of keys, with what is stored under their hint digests: a value, b"", or None if unreadable."""
    status = bytes(ERROR if value is None else ABSENT if value == b"" else STORED for value in found)
    data = [value or b"" for value in found]
    digests = b"".join(keys)
    hint_digests = reference.places(len(keys), digests, OWNER_HASH)
    starts, lengths = int64([10 * i for i in range(len(keys))]), int64([3 + i for i in range(len(keys))])
    return (
        len(keys),
        digests,
        hint_digests,
        status,
        b"".join(data),
        offsets_of(data),
        KEY_VALUE,
        starts,
        lengths,
    )


def outcome(call: Callable[[], Any]) -> Any:
    try:
        return tuple(call())
    except (ValueError, TypeError) as error:
        return type(error)


@st.composite
def batches(draw: st.DrawFn) -> tuple[Any, ...]:
    numbers = draw(st.lists(st.integers(0, 11), max_size=12))
    keys = [key_of(number) for number in numbers]
    stored = [
        draw(
            st.one_of(
                st.just(b""),
                st.none(),
                st.just(hint_of(key)),
                st.just(hint_of(key) + b"s"),
                st.just(hint_of(key_of(3))),
                st.binary(min_size=1, max_size=40),
            )
        )
        for key in keys
    ]
    return arguments(keys, stored)


@given(batches())
def test_twins_sift_alike(batch):
    """Whatever is stored, both report the same hints as new, and leave the same ones to the caller."""
    assert outcome(lambda: native.sift(*batch)) == outcome(lambda: reference.sift(*batch))


@given(st.integers(0, 8), st.integers(0, 140), st.integers(0, 12))
def test_twins_compute_the_same_hint_digests(count, length, hash_length):
    """Both also refuse the same short buffers."""
    digests, owner = bytes(range(length)), bytes(range(7, 7 + hash_length))
    results = [outcome(lambda twin=twin: twin.places(count, digests, owner)) for twin in (native, reference)]
    assert results[0] == results[1]


@given(st.data())
def test_twins_refuse_alike(data):
    """A short buffer, or decreasing or out-of-bounds offsets, raise ValueError before anything is read."""
    batch = list(arguments([key_of(1), key_of(2)], [hint_of(key_of(1)), b""]))
    index = data.draw(st.integers(0, 8))
    if index == 0:
        batch[0] = data.draw(st.sampled_from([-1, 3, (1 << 28) + 1]))
    elif index == 4:
        batch[4] = batch[4][:-1]
    elif index == 5 and data.draw(st.booleans()):
        batch[5] = int64(data.draw(st.sampled_from([[-1, 5, 5], [9, 4, 30], [0, 31, 30]])))
    else:
        batch[index] = batch[index][: data.draw(st.integers(0, len(batch[index]) - 1))]
    results = [outcome(lambda twin=twin: twin.sift(*batch)) for twin in (native, reference)]
    assert results[0] == results[1]
    # The template has no fixed length: it only needs to be longer than its header.
    if index != 6 or len(batch[6]) <= reference.HEADER_BYTES:
        assert results[0] is ValueError


@TWINS
def test_hint_digests_never_change(twin):
    """They locate the hints on disk after an upgrade."""
    digests = bytes(range(16)) + b"\xff" * 16
    assert bytes(twin.places(2, digests, OWNER_HASH)).hex() == (
        "a000010203040506a6aaaaaeaeaaaaa6" + "a0ffffffffffffff5e5d5c5b5a595857"
    )


@TWINS
def test_hint_digests_share_a_range_per_owner_and_differ_between_owners(twin):
    """Handoff scans the range of one owner, and the same key may have hints for two nodes."""
    digests = b"".join(key_of(number) for number in range(4))
    hint_digests = bytes(twin.places(4, digests, OWNER_HASH))
    other = bytes(twin.places(4, digests, OWNER_HASH[:1] + bytes(15)))
    assert {hint_digests[0], hint_digests[16], hint_digests[32], hint_digests[48]} == {OWNER_HASH[0]}
    assert len({hint_digests[at : at + 16] for at in range(0, 64, 16)}) == 4
    assert all(hint_digests[at : at + 16] != other[at : at + 16] for at in range(0, 64, 16))


@TWINS
def test_only_keys_without_a_hint_get_one(twin):
    """An existing hint is not rewritten, and keeps its age."""
    old, new, broken = key_of(1), key_of(2), key_of(3)
    sifted = twin.sift(*arguments([old, new, broken], [hint_of(old), b"", None]))
    assert sifted.added == 2
    assert bytes(sifted.values) == hint_of(new, stored_ms=77) + hint_of(broken, stored_ms=77)
    assert bytes(sifted.value_offsets) == int64([0, 30, 60])
    assert bytes(sifted.name_starts) == int64([10, 20])
    assert bytes(sifted.name_lengths) == int64([4, 5])
    assert sifted.name_bytes == 9
    assert sifted.unreadable == 1
    assert sifted.others == []


@TWINS
def test_a_repeated_key_gets_one_hint_from_its_first_occurrence(twin):
    key = key_of(1)
    sifted = twin.sift(*arguments([key] * 100, [b""] * 100))
    assert sifted.added == 1
    assert bytes(sifted.name_starts) == int64([0])


@TWINS
@pytest.mark.parametrize(
    "found",
    [
        hint_of(key_of(1)) + b"set",
        hint_of(key_of(2)),
        bytes((1, 3)) + hint_of(key_of(1))[2:],
        bytes((2,)) + hint_of(key_of(1))[1:],
        hint_of(key_of(1))[:-1] + b"3",
        hint_of(key_of(1))[:-1],
        b"?",
    ],
    ids=["a set", "another key", "both kinds", "version", "another owner", "shorter", "rubbish"],
)
def test_anything_but_a_matching_key_only_hint_is_left_to_the_caller(twin, found):
    """The fast path handles only the common case."""
    sifted = twin.sift(*arguments([key_of(1)], [found]))
    assert (sifted.added, sifted.others) == (0, [(key_of(1), 0, 3)])


def test_keys_chosen_to_collide_are_sifted_quickly() -> None:
    """With 16 hashes per key, a client could put all hints into one sixteenth of a predictable table."""
    count = 20_000
    bits = (2 * count - 1).bit_length()
    keys = []
    number = 0
    while len(keys) < count:
        key = digest.digest(b"%d" % number)
        number += 1
        word = int.from_bytes(key[7:15], "little")
        if ((word ^ word >> 32) & (1 << bits) - 1) >> bits - 4 == 0:
            keys.append(key)
    batch = arguments(keys, [b""] * count)
    started_s = time.process_time()
    assert native.sift(*batch).added == count
    assert time.process_time() - started_s < 0.03
