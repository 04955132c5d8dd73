"""The types that kernels share: objects with the buffer protocol, a cluster's hash, and a read's result."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

if TYPE_CHECKING:
    # PEP 688 names this type; Python 3.11 cannot check it at run time, so it exists for the type checker
    # alone.
    from typing_extensions import Buffer as _Buffer

    Buffer: TypeAlias = _Buffer
else:
    Buffer = object

Hasher: TypeAlias = Callable[[bytes], bytes]
"""A hash that takes the place of the native BLAKE3. It gives 16 bytes or more."""


class ReadBatch(NamedTuple):
    """The result of ``read_batch``, in packed arrays.

    ``taken`` is the number of digests that were read. Value i is ``data[offsets[i]:offsets[i + 1]]``, and is
    empty unless ``status[i]`` is STORED. A status is a uint8, and an offset an int64.
    """

    taken: int

    status: bytearray
    data: bytes | bytearray
    offsets: bytearray
