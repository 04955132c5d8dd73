"""Groups a node's buckets by their properties, for operator reports and checks."""

from __future__ import annotations

import msgspec

from sadik.members.copies import Copies
from sadik.node.buckets.bucket import Bucket, split_updates
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.storage.engine import Engine


def sample_buckets(buckets: BucketRegistry) -> dict[BucketProperties, bytes]:
    """The name of one bucket for each distinct set of properties. Cost: O(buckets)."""
    # The reversed order makes the first bucket of each kind win.
    return {_kind_of(bucket): name for name, bucket in reversed(buckets.by_name.items())}


def count_like(buckets: BucketRegistry, name: bytes) -> int:
    """The number of other buckets with the same properties. Cost: O(buckets)."""
    kind = _kind_of(buckets.get(name))
    return sum(_kind_of(bucket) == kind for bucket in buckets.by_name.values()) - 1


def keys_by_copies(buckets: BucketRegistry, engine: Engine) -> dict[Copies, int]:
    """Return the number of keys stored on this node, by the N of their buckets. Cost: O(buckets)."""
    keys_by_n: dict[Copies, int] = {}
    for bucket in buckets.by_name.values():
        n = bucket.properties.n
        keys_by_n[n] = keys_by_n.get(n, 0) + engine.count(bucket.space)
    return keys_by_n


def _kind_of(bucket: Bucket) -> BucketProperties:
    """The properties of a bucket without ``slots`` and ``updates=one``, which change no quorum."""
    properties, _ = split_updates(bucket.properties)
    return msgspec.structs.replace(properties, slots=msgspec.UNSET) if properties.slots else properties
