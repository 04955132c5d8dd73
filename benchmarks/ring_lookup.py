"""The ring lookup that the benchmarks of the hot paths and of the kernels both time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from sadik.hashing import Ring
from sadik.kernels.native import digest


def packed_lookup(ring: Ring, keys: Sequence[bytes], n: int) -> tuple[Callable[[], None], Any]:
    """A function that finds the ``n`` nodes of keys of one length, and the array that it fills with them."""
    count, data = len(keys), b"".join(keys)
    lengths = np.full(count, len(keys[0]), np.int64)
    starts = np.arange(count, dtype=np.int64) * len(keys[0])
    digests, tokens = bytearray(16 * count), bytearray(8 * count)
    lists = np.empty((count, n), dtype=np.uint32)

    def run() -> None:
        digest.digest_many(count, data, starts, lengths, digests)
        digest.tokens(count, digests, tokens)
        ring.kernel.preference_many(count, tokens, n, lists)

    return run, lists
