"""The built-in hashes and that of the example pass ``HashSuite``, and wrong hashes fail it."""

from __future__ import annotations

import hashlib
import os
import zlib

import pytest

from sadik.hashing import hash_function
from sadik.testing import HashSuite
from tests.example_parts import example_parts
from tests.installed import installed


class TestBlake3(HashSuite):
    name = "blake3"


class TestSha256(HashSuite):
    name = "sha256"


class TestExample(HashSuite):
    name = "blake2b"

    @pytest.fixture(autouse=True)
    def _installed(self, tmp_path):
        with example_parts(tmp_path):
            yield


def good(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:16]


def process_dependent(data: bytes) -> bytes:
    return good(b"%d" % os.getpid() + data)


def prefix_only(data: bytes) -> bytes:
    return good(data[:256])


def padding(data: bytes) -> bytes:
    return good(data.ljust(64, b"\0"))


def hexadecimal(data: bytes) -> bytes:
    return good(data).hex().encode()


def widened(data: bytes) -> bytes:
    return good(good(data)[:3])


def from_checksum(data: bytes) -> bytes:
    return good(zlib.crc32(data).to_bytes(4, "big"))


def repeated(data: bytes) -> bytes:
    return good(data)[:4] * 4


def weak_second_half(data: bytes) -> bytes:
    return good(data)[:8] + repeated(data)[:8]


def linear(data: bytes) -> bytes:
    return b"".join(zlib.crc32(data, seed).to_bytes(4, "big") for seed in range(4))


def shrinking(data: bytes) -> bytes:
    return good(data)[: 8 if len(data) > 2000 else 16]


_last = [b""]


def stateful(data: bytes) -> bytes:
    before, _last[0] = _last[0], data
    return good(data + before[:1] if len(data) == 100 else data)


@pytest.mark.parametrize(
    ("wrong", "claim", "arguments"),
    [
        (shrinking, HashSuite.test_every_length_gives_16_bytes, ()),
        (stateful, HashSuite.test_digest_depends_on_no_earlier_call, ()),
        (process_dependent, HashSuite.test_another_process_gets_the_same_digests, None),
        (prefix_only, HashSuite.test_every_byte_and_the_length_count, ()),
        (padding, HashSuite.test_every_byte_and_the_length_count, ()),
        (hexadecimal, HashSuite.test_regular_keys_are_spread_evenly, ("numbers",)),
        (widened, HashSuite.test_first_half_tells_keys_apart, ("numbers",)),
        (linear, HashSuite.test_one_bit_of_the_input_changes_each_bit_of_the_digest_half_of_the_time, (0,)),
    ],
)
def test_suite_catches_a_wrong_hash(tmp_path, wrong, claim, arguments):
    suite = HashSuite()
    suite.name = "wrong"
    with installed(tmp_path, {"sadik.hashes": {"wrong": f"tests.testing.test_hash_suite:{wrong.__name__}"}}):
        given = () if arguments is None else (hash_function("wrong").digest, *arguments)
        with pytest.raises(AssertionError) as caught:
            claim(suite, *given)
    assert "Traceback" not in str(caught.value)


@pytest.mark.parametrize(
    ("wrong", "half"), [(from_checksum, "first"), (repeated, "first"), (weak_second_half, "second")]
)
def test_suite_catches_32_bits_of_entropy(wrong, half):
    with pytest.raises(AssertionError, match=f"(?s)has 64 bits of entropy.*collide in the {half} half"):
        HashSuite().test_random_keys_do_not_collide_in_either_half(wrong)
