"""The pluggable hash function that maps a cluster's keys to their digests.

An entry point in the group ``sadik.hashes`` names a function from bytes to 16 bytes or more, of which the
first 16 are used. A cluster stores the *label* of its hash: the name, and a checksum of the digests of some
samples. So a function that has changed under the same name is rejected, and no key is looked up under a wrong
digest.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from typing import Final

from sadik.errors import InvalidRequest
from sadik.kernels import digest as kernel
from sadik.kernels.buffers import Hasher
from sadik.parts import HASHES, PartGroup
from sadik.settings import NAME_PATTERN

DEFAULT: Final = "blake3"
DEFAULT_LABEL: Final = "blake3-128"
_LABEL: Final = re.compile(rf"({NAME_PATTERN})-128(@[0-9a-f]{{8}})?")
# These samples must never change, because the labels depend on them.
_SAMPLES: Final = (b"", b"\x010\x00\x03key", b"\x010\x00\x03kez", bytes(range(256)) * 5)

blake3: Final = kernel.digest


def sha256(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


@dataclass(frozen=True, slots=True)
class AddressHash:
    """An installed hash.

    Attributes:
        label: Such as ``sha256-128@0123abcd``. The label of BLAKE3 has no check value.
        hasher: The function, as kernels take it. It is None for BLAKE3, which they have natively.
    """

    name: str
    label: str
    hasher: Hasher | None


def address_hash(name: str, hashes: PartGroup = HASHES) -> AddressHash:
    """The installed hash of a name.

    Raises:
        InvalidRequest: There is none, or it fails a check on sample inputs.
    """
    function = hashes.load(name)
    if name == DEFAULT and function is blake3:
        return AddressHash(name, DEFAULT_LABEL, None)
    if not re.fullmatch(NAME_PATTERN, name):
        raise InvalidRequest(f"invalid hash function name {name!r}: must match {NAME_PATTERN}")
    digests = [_checked_digest(name, function, sample) for sample in _SAMPLES]
    if digests != [_checked_digest(name, function, sample) for sample in _SAMPLES]:
        raise InvalidRequest(f"hash function {name!r} returned different digests for the same input")
    if len(set(digests)) < len(digests):
        raise InvalidRequest(f"hash function {name!r} returned the same digest for different inputs")
    return AddressHash(name, f"{name}-128@{blake3(b''.join(digests))[:4].hex()}", function)


def _checked_digest(name: str, function: Hasher, sample: bytes) -> bytes:
    try:
        result: object = function(sample)
    except Exception as error:
        raise InvalidRequest(f"hash function {name!r} failed: {type(error).__name__}: {error}") from error
    if not isinstance(result, bytes) or len(result) < kernel.DIGEST_BYTES:
        given = f"{len(result)} bytes" if isinstance(result, bytes) else type(result).__name__
        raise InvalidRequest(f"hash function {name!r} must return 16 bytes or more, but returned {given}")
    return result[: kernel.DIGEST_BYTES]


def name_in(label: str) -> str:
    """The name of the hash that has a label. A label of an unknown form is its own name."""
    parsed = _LABEL.fullmatch(label)
    return parsed[1] if parsed else label


def hash_with(label: str, hashes: PartGroup = HASHES) -> AddressHash:
    """The installed hash that has a label.

    Raises:
        InvalidRequest: No hash has its name, or the hash of this name gives other digests now.
    """
    found = address_hash(name_in(label), hashes)
    if found.label != label:
        raise InvalidRequest(
            f"hash function {found.name!r} does not match the cluster's (expected {label}, got "
            f"{found.label}): install the version with which the cluster was created"
        )
    return found
