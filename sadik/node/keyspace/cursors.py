"""The cursors of key listings (``listing.py``), as clients get them from SCAN.

A *cursor* is a *position*, the leading bits of the next key's digest, combined with the bucket's generation.
A conversion that raises the generation gives the keys other digests, and so another order. A cursor cannot
point between two keys of one position, so a page always ends with a whole position.
"""

from __future__ import annotations

from typing import Final

from sadik.errors import InvalidRequest
from sadik.node.buckets.registry import Bucket
from sadik.storage.engine import DIGEST_BYTES

CURSOR_BITS: Final = 52
"""JavaScript and JSON can hold whole numbers of this size."""
POSITION_BITS: Final = 44
"""The first bits of a digest are its *position*. Keys with the same position are on one page."""


def cursor_at(bucket: Bucket, position: int) -> int:
    """The cursor of a position. Its low bits hold the bucket's generation, which decides the order of keys.

    The generation is subtracted, so an older release, which treats all bits as the position, skips
    no key.
    """
    step = 1 << (CURSOR_BITS - POSITION_BITS)
    return position and position * step - bucket.generation % step


def position_in(bucket: Bucket, cursor: int) -> int:
    """The inverse of ``cursor_at``. Raises ``InvalidRequest`` for a cursor of another generation."""
    step = 1 << (CURSOR_BITS - POSITION_BITS)
    position, rest = divmod(cursor + bucket.generation % step, step)
    if cursor < 0 or position >= 1 << POSITION_BITS:
        raise InvalidRequest("invalid cursor")
    # A remainder means that the cursor has another generation. In generation 0 it is accepted, because an
    # older release uses all bits for the position.
    if cursor and rest and bucket.generation:
        raise InvalidRequest(
            "invalid cursor: the bucket was converted during the scan; restart from cursor 0"
        )
    return position


def position_of(digest: bytes) -> int:
    return int.from_bytes(digest[:8], "big") >> (64 - POSITION_BITS)


def position_after(last: bytes) -> int:
    """The position of the digest that follows ``last``."""
    return (int.from_bytes(last, "big") + 1) >> (128 - POSITION_BITS)


def last_digest_of(position: int) -> bytes:
    """The last digest of a position."""
    return (((position + 1) << (128 - POSITION_BITS)) - 1).to_bytes(DIGEST_BYTES, "big")
