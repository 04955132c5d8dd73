"""Types shared by the kernels: buffer-protocol objects, the hash function, and the result of a batch read."""

from __future__ import annotations

from collections.abc import Buffer as Buffer
from collections.abc import Callable
from typing import NamedTuple, TypeAlias

Hasher: TypeAlias = Callable[[bytes], bytes]
"""A hash function that replaces the built-in BLAKE3. It must return at least 16 bytes."""


class ReadBatch(NamedTuple):
    """The result of ``read_batch``, in packed arrays.

    ``taken`` is the number of digests that were read. Value i is ``data[offsets[i]:offsets[i + 1]]``, and is
    empty unless ``status[i]`` is STORED. A status is a uint8, and an offset an int64.
    """

    taken: int

    status: bytearray
    data: bytes | bytearray
    offsets: bytearray
