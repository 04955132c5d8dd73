"""Hash functions for rings and Merkle trees: all installed hashes (``address_hash.py``), and two for studies.

Every hash gives 16 bytes that are uniform enough to cut the token space evenly. The high 8, big-endian, are
the ring token.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, Protocol

from sadik import parts
from sadik.errors import InvalidRequest
from sadik.hashing.address_hash import address_hash
from sadik.ids import Token
from sadik.kernels import digest as kernel
from sadik.kernels.buffers import Buffer, Hasher

DIGEST_BYTES: Final = 16


class HashFunction(Protocol):
    """A function that maps a name (see ``sadik.kernels.digest``) to its digest."""

    @property
    def name(self) -> str:
        """The name of the hash. A name must always stand for the same function."""
        ...

    def digest(self, data: Buffer) -> bytes:
        """The digest of ``data``, 16 bytes."""
        ...

    def hash_many(self, count: int, data: Buffer, starts: Buffer, lengths: Buffer, out: Buffer) -> None:
        """Write the digests of ``count`` slices of ``data`` into ``out``, like ``digest_many``."""
        ...


class Blake3:
    """The kernel's BLAKE3: the default, and the only one the data path is tuned for."""

    name: Final = "blake3"
    digest = staticmethod(kernel.digest)
    hash_many = staticmethod(kernel.digest_many)


class PerCall:
    """A hash that calls a Python function for each input, in about a microsecond. It is for studies.

    Args:
        digest: Gives exactly 16 bytes.
    """

    def __init__(self, name: str, digest: Callable[[Buffer], bytes]) -> None:
        self.name: Final = name
        self.digest: Final = digest

    def hash_many(self, count: int, data: Buffer, starts: Buffer, lengths: Buffer, out: Buffer) -> None:
        if count < 0:
            raise ValueError(f"count {count} is out of range")
        source = bytes(memoryview(data))
        first = bytes(memoryview(starts))
        size = bytes(memoryview(lengths))
        target = memoryview(out)
        if target.readonly:
            raise BufferError("out is read-only")
        if len(first) < 8 * count or len(size) < 8 * count or target.nbytes < DIGEST_BYTES * count:
            raise ValueError(f"a buffer is too short for {count} items")
        digests = bytearray()
        slices = zip(
            struct.iter_unpack("<q", first[: 8 * count]),
            struct.iter_unpack("<q", size[: 8 * count]),
            strict=True,
        )
        for (start,), (length,) in slices:
            if start < 0 or length < 0 or start + length > len(source):
                raise ValueError(f"slice ({start}, {length}) is outside data of {len(source)} bytes")
            digests += self.digest(source[start : start + length])
        if count:
            target.cast("B")[: len(digests)] = digests


def _blake2b(data: Buffer) -> bytes:
    return hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest()


def _truncated(hasher: Hasher, data: Buffer) -> bytes:
    return hasher(bytes(memoryview(data)))[:DIGEST_BYTES]


def _md5(data: Buffer) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()


BLAKE3: Final[HashFunction] = Blake3()

_FOR_STUDIES: Final[Mapping[str, HashFunction]] = {
    "blake2b-128": PerCall("blake2b-128", _blake2b),
    # Dynamo (4.2) uses MD5. Its collisions are easy to make, so no cluster may use it.
    "md5": PerCall("md5", _md5),
}


class _Hashes(Mapping[str, HashFunction]):
    """All hashes by name, the default first. An installed one is loaded when it is asked for."""

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys([BLAKE3.name, *parts.HASHES.names(), *_FOR_STUDIES]))

    def __len__(self) -> int:
        return len([*iter(self)])

    def __getitem__(self, name: str) -> HashFunction:
        if name not in parts.HASHES.names():
            return BLAKE3 if name == BLAKE3.name else _FOR_STUDIES[name]
        hasher = address_hash(name).hasher
        if hasher is None:
            return BLAKE3
        return PerCall(name, partial(_truncated, hasher))


HASHES: Final[Mapping[str, HashFunction]] = _Hashes()


def hash_function(name: str) -> HashFunction:
    """The hash function with this name.

    Raises:
        InvalidRequest: No such hash; the text names those there are.
    """
    try:
        return HASHES[name]
    except KeyError:
        raise InvalidRequest(f"unknown hash function {name!r}; available: {', '.join(HASHES)}") from None


def token_of(digest: bytes) -> Token:
    """The ring token of a digest: its first 8 bytes as one big-endian number."""
    return Token(int.from_bytes(digest[:8], "big"))
