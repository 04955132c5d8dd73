"""Helpers for single records: their names and digests, and packets of a few version sets.

A record's *name* encodes its bucket and key, and for an element also its kind and element name. Its *digest*
is the 16-byte hash under which it is stored and placed on the ring. The digest depends on the name and on the
bucket's key placement (``Bucket.rule``), and an element's begins with 8 bytes of its key's. A name is::

    bucket length (1 byte), bucket, key length (2 bytes, big-endian), key[, kind (1 byte), element]
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple, TypeAlias

import msgspec

from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, typed, versions
from sadik.kernels.buffers import Hasher
from sadik.node.buckets.registry import Bucket
from sadik.storage.engine import DIGEST_BYTES

Digest: TypeAlias = Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
BucketName: TypeAlias = Annotated[bytes, msgspec.Meta(min_length=1, max_length=255)]
CollectionKind: TypeAlias = Annotated[int, msgspec.Meta(ge=typed.SET, le=typed.STREAM)]

Item = tuple[bytes, bytes, bytes]
"""One record as (digest, name, version set)."""

KEY_DIGEST_BYTES: Final = 8
"""A key and its elements share this many leading bytes of their digests."""

WRITE, READ_REPAIR, HINT, EXCHANGE, REFILL = range(5)
"""The reasons for which version sets are sent (``packets.encode_sets``)."""


class HashedKey(NamedTuple):
    """A key or an element, with its bucket, its full name and its digest."""

    bucket: Bucket
    key: bytes
    name: bytes
    digest: bytes

    @classmethod
    def of(cls, bucket: Bucket, key: bytes, element: bytes = b"") -> HashedKey:
        """Build the name and digest of a key, or of its ``element``: a kind byte (``typed``), then its name.

        Raises ``InvalidRequest`` for a key of more than 65535 bytes.
        """
        name = digest.address_name(bucket.name, key)
        if element:
            name += element
        return cls(bucket, key, name, digest_of_name(bucket, name))


def digest_of_name(bucket: Bucket, name: bytes) -> bytes:
    """The digest of a record's full name."""
    return digest.name_digest(name, bucket.rule, bucket.hasher)


def digest_of_key(bucket: Bucket, key: bytes) -> bytes:
    """The digest of a key, as a client names it."""
    return digest.name_digest(digest.address_name(bucket.name, key), bucket.rule, bucket.hasher)


def hash_names(batch: columns.Batch, placement_rules: bytes, hasher: Hasher | None = None) -> None:
    """Fill in a batch's digests from its names, with the rules and the hasher of ``BucketRegistry``."""
    names = batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests
    digest.name_digests(*names, hasher)
    if placement_rules:
        digest.apply_tags(*names, placement_rules, hasher)


def key_bytes(name: bytes) -> int:
    """The length of the part of a record's name that holds the bucket and the key."""
    return 3 + name[0] + int.from_bytes(name[1 + name[0] : 3 + name[0]], "big")


def is_element(name: bytes) -> bool:
    """Return True for the name of a collection's element, and False for that of a key."""
    return key_bytes(name) < len(name)


def bucket_of(name: bytes) -> bytes:
    """The bucket in a record's name."""
    return name[1 : 1 + name[0]]


def key_of(name: bytes) -> bytes:
    """The key in a record's name, without the bucket and the element."""
    return name[3 + name[0] : key_bytes(name)]


def key_name_of(name: bytes) -> bytes:
    """The name of the key's own record, given the name of that record or of one of its elements."""
    return name[: key_bytes(name)]


def cleared_at_of(stored: bytes, flushed_at: int, now_ms: int) -> int:
    """The clear timestamp of a key's version set, as a read at ``now_ms`` would compute it."""
    _, _, cleared_at, _, _, _, _ = typed.glance(stored, flushed_at, now_ms, False)
    return cleared_at


def encode_items(items: Sequence[Item], reason: int, owner: bytes = b"") -> bytes:
    """Encode items as a packet. There must be at least one, and no version set may be empty."""
    return packets.encode_sets(columns.Batch.of_sets(items), array("i", range(len(items))), reason, owner)


def has_value(view: typed.View) -> bool:
    """Return True if a record holds a string, a counter, or the head of a collection."""
    return bool(view.kind) or view.value is not None or view.total is not None


def is_flushed_or_expired(stored: bytes, flushed_at: int, now_ms: int) -> bool:
    """Return True for a version set that has nothing left to show, and that each replica removes by itself.

    Reads do not repair such a set. In an ``lww`` bucket the garbage collector may still turn it into a
    tombstone, which anti-entropy then spreads.
    """
    return versions.timestamp_max(stored) <= flushed_at or 0 < versions.all_gone_at(stored) <= now_ms


def half_of(digest: bytes) -> int:
    """The half of a digest that a key and its elements share, for lookups. It is not a ring position."""
    return int.from_bytes(digest[:KEY_DIGEST_BYTES], "little")
