"""The conformance suite of hashes."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterable
from enum import StrEnum
from hashlib import shake_128
from typing import ClassVar, TypeAlias

import numpy
import pytest
from numpy.typing import NDArray

from sadik.env.imports import PYTHON
from sadik.hashing import hash_function
from sadik.hashing.address_hash import address_hash
from sadik.kernels import digest as kernel
from sadik.testing.suites.rules import checks

Digest: TypeAlias = Callable[[bytes], bytes]

KEYS = 16_384
FAMILIES: dict[str, Callable[[int], bytes]] = {
    "numbers": lambda number: b"%d" % number,
    "common prefix": lambda number: b"session:" * 40 + b"%d" % number,
    "common suffix": lambda number: b"%05d" % number + b":session" * 40,
    "binary": lambda number: (number << 16).to_bytes(8, "big"),
}
"""Generators of keys with the regular patterns that applications use."""
_BIRTHDAY_KEYS = 400_000
"""With this many keys, 32 bits give 19 expected collisions, and 64 bits collide with probability 4e-9."""
_PRINT_LABEL = (
    "import sys; from sadik.hashing.address_hash import address_hash; print(address_hash(sys.argv[1]).label)"
)


def bytes_of(digest: Digest, inputs: Iterable[bytes]) -> NDArray[numpy.uint8]:
    """The digests of some inputs, one in each row."""
    return numpy.frombuffer(b"".join(map(digest, inputs)), numpy.uint8).reshape(-1, 16)


class Rule(StrEnum):
    """The rules that a hash must follow."""

    LENGTH = "A hash returns at least 16 bytes for input of any length."
    PURE = "A digest depends only on the input, not on the process or on earlier calls."
    WHOLE_INPUT = "Every byte of the input and its length affect the digest."
    UNIFORM = "Each byte of the digest is uniformly distributed, even for regular keys."
    ENTROPY = (
        "Each 8-byte half of the digest has 64 bits of entropy, so a widened or rehashed 32-bit checksum is"
        " not enough."
    )
    AVALANCHE = "Flipping one input bit flips each digest bit half of the time."


class HashSuite:
    """Tests an installed hash. A good hash fails with a chance below one in a million.

    The suite cannot tell whether an attacker could construct collisions. It detects a lack of entropy
    reliably up to 32 bits, and rarely above 40.

    Attributes:
        name: The name of the entry point.
    """

    name: ClassVar[str]

    @pytest.fixture
    def digest(self) -> Digest:
        """The first 16 bytes of the hash."""
        return hash_function(address_hash(self.name).name).digest

    @checks(Rule.LENGTH)
    def test_every_length_gives_16_bytes(self, digest: Digest) -> None:
        for length in (*range(300), 1023, 1024, 1025, 65_535 + 258, 1 << 20):
            assert len(digest(b"\xa5" * length)) == 16, length

    @checks(Rule.PURE)
    def test_digest_depends_on_no_earlier_call(self, digest: Digest) -> None:
        inputs = [shake_128(b"%d" % number).digest(number) for number in range(300)]
        assert list(map(digest, inputs)) == list(map(digest, reversed(inputs)))[::-1]

    @checks(Rule.PURE)
    def test_another_process_gets_the_same_digests(self) -> None:
        """Python's own ``hash`` fails here, and so does a random key."""
        command = [*PYTHON, "-c", _PRINT_LABEL, self.name]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        assert ended.stdout.strip() == address_hash(self.name).label, ended.stderr

    @checks(Rule.WHOLE_INPUT)
    def test_every_byte_and_the_length_count(self, digest: Digest) -> None:
        inputs = {bytes(length) for length in range(300)}
        for length in (1, 16, 64, 65, 300, 1025, 66_000):
            offsets = {*range(min(length, 300)), *range(0, length, 997), length - 1}
            inputs |= {bytes(at) + b"\1" + bytes(length - at - 1) for at in offsets}
        assert len(set(map(digest, inputs))) == len(inputs)

    @pytest.mark.parametrize("family", FAMILIES)
    @checks(Rule.UNIFORM)
    def test_regular_keys_are_spread_evenly(self, digest: Digest, family: str) -> None:
        """The first bytes select the partition, and the others a position in indexes and collections."""
        found = bytes_of(
            digest, (kernel.address_name(b"0", FAMILIES[family](number)) for number in range(KEYS))
        )
        for offset, column in enumerate(found.T):
            excess = numpy.bincount(column, minlength=256) - KEYS / 256
            # Chi-squared with 255 degrees of freedom has the mean 255 and the deviation 22.6.
            assert (excess**2).sum() / (KEYS / 256) < 430, (
                f"byte {offset} of the digests is not uniformly distributed"
            )

    @pytest.mark.parametrize("family", FAMILIES)
    @checks(Rule.ENTROPY)
    def test_first_half_tells_keys_apart(self, digest: Digest, family: str) -> None:
        """An element's digest has only the first 8 bytes of its key's digest, and of its own."""
        assert (
            len({digest(kernel.address_name(b"0", FAMILIES[family](number)))[:8] for number in range(KEYS)})
            == KEYS
        )

    @checks(Rule.ENTROPY)
    def test_random_keys_do_not_collide_in_either_half(self, digest: Digest) -> None:
        """The keys are random, because a CRC has no collisions among keys that differ in a few bytes."""
        keys = shake_128(b"keys").digest(32 * _BIRTHDAY_KEYS)
        found = bytes_of(digest, (keys[at : at + 32] for at in range(0, len(keys), 32)))
        for name, half in zip(("first", "second"), found.view(numpy.uint64).T, strict=True):
            collisions = numpy.count_nonzero(numpy.diff(numpy.sort(half)) == 0)
            assert not collisions, f"{collisions} of {_BIRTHDAY_KEYS:,} keys collide in the {name} half"

    @pytest.mark.parametrize("bit", [0, 7, 64, 127, 255])
    @checks(Rule.AVALANCHE)
    def test_one_bit_of_the_input_changes_each_bit_of_the_digest_half_of_the_time(
        self, digest: Digest, bit: int
    ) -> None:
        numbers = [int.from_bytes(shake_128(b"%d" % seed).digest(32), "big") for seed in range(1024)]
        before = bytes_of(digest, (number.to_bytes(32, "big") for number in numbers))
        after = bytes_of(digest, ((number ^ 1 << bit).to_bytes(32, "big") for number in numbers))
        shares = numpy.unpackbits(before ^ after, axis=1).mean(axis=0)
        assert abs(shares - 0.5).max() < 0.11
