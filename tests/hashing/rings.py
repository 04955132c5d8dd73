"""Nodes and strategies for the ring tests, and the partitions that change owner between two rings."""

from __future__ import annotations

from sadik.hashing import EqualPartitions, RandomTokens, Ring

NAMES = [f"node-{index}" for index in range(10)]
STRATEGIES = {
    "random tokens": RandomTokens(16),
    "random tokens, equal partitions": RandomTokens(16, partitions=1024),
    "equal partitions": EqualPartitions(256),
}


def owner_names(ring: Ring) -> list[str]:
    return [ring.nodes[owner].name for owner in ring.owners.tolist()]


def moved(before: Ring, after: Ring) -> list[tuple[str, str]]:
    """Return (old owner, new owner) for each reassigned partition. Both rings have the same partitions."""
    pairs = zip(owner_names(before), owner_names(after), strict=True)
    return [(old, new) for old, new in pairs if old != new]
