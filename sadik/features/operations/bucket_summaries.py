"""Groups a node's buckets by their properties, for operator reports and checks."""

from __future__ import annotations

from urllib.parse import quote

import msgspec

from sadik.members.copies import Copies
from sadik.node.buckets.bucket import Bucket, split_updates
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.storage.engine import Engine


def sample_buckets(buckets: BucketRegistry) -> dict[BucketProperties, bytes]:
    """The name of one bucket for each distinct set of properties. Cost: O(buckets)."""
    # The reversed order makes the first bucket with the same properties win.
    return {_quorum_properties(bucket): name for name, bucket in reversed(buckets.by_name.items())}


def count_like(buckets: BucketRegistry, name: bytes) -> int:
    """The number of other buckets with the properties of an existing one. Cost: O(buckets)."""
    properties = _quorum_properties(buckets.get(name))
    return sum(_quorum_properties(bucket) == properties for bucket in buckets.by_name.values()) - 1


def describe_bucket(buckets: BucketRegistry, name: bytes) -> str:
    """Name a bucket for a message, with the number of others that have its properties."""
    similar = count_like(buckets, name)
    return f"bucket {quote(name)}" + (f" and {similar} like it" if similar > 0 else "")


def keys_by_copies(buckets: BucketRegistry, engine: Engine) -> dict[Copies, int]:
    """Return the number of keys stored on this node, by the N of their buckets. Cost: O(buckets)."""
    keys_by_n: dict[Copies, int] = {}
    for bucket in buckets.by_name.values():
        n = bucket.properties.n
        keys_by_n[n] = keys_by_n.get(n, 0) + engine.count(bucket.space)
    return keys_by_n


def _quorum_properties(bucket: Bucket) -> BucketProperties:
    """The properties of a bucket without ``slots`` and ``updates=one``, which change no quorum."""
    properties, _ = split_updates(bucket.properties)
    return msgspec.structs.replace(properties, slots=msgspec.UNSET) if properties.slots else properties
