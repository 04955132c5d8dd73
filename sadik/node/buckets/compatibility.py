"""The oldest version that can take part in a cluster with the present buckets."""

from __future__ import annotations

from sadik.node import levels
from sadik.node.buckets.registry import BucketRegistry


def level_needed(buckets: BucketRegistry) -> int:
    """The feature level of nodes that can read the properties of all buckets."""
    kinds = buckets.kinds()
    if any(kind.home for kind in kinds):
        return levels.HOMES
    if buckets.with_generation:
        return levels.GENERATIONS
    if any(kind.eviction for kind in kinds):
        return levels.EVICTION_POLICIES
    if any(kind.evict for kind in kinds):
        return levels.CACHES
    if any(kind.resolver for kind in kinds):
        return levels.RESOLVERS
    if any(kind.together for kind in kinds):
        return levels.PAUSES
    return (
        levels.FORWARDED_UPDATES
        if any(kind.consistent or kind.slots or kind.updates == "anywhere" for kind in kinds)
        else 0
    )
