"""Chooses the preferred leader of each partition of a strongly consistent bucket, for ``bucket.py``.

A pipeline waits for a replication round whenever its next write belongs to another term. All partitions with
the same replicas therefore get the same leader, so that they can share a term. A hash of the bucket's name
breaks ties, so that different buckets load different nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from hashlib import blake2b

from sadik.ids import NodeId

Replicas = tuple[int, ...]


def with_common_leaders(rows: Sequence[Replicas], nodes: Sequence[NodeId], bucket: bytes) -> list[Replicas]:
    """Return the replicas of each partition, ordered by their preference as leader.

    Args:
        rows: The replicas of each partition, by their numbers in ``nodes``.
    """
    sets = list(map(frozenset, rows))
    sizes = Counter(sets)
    ranks = [blake2b(b"%b %b" % (node.encode(), bucket), digest_size=8).digest() for node in nodes]
    # Until a replica set has a leader, its load is shared equally by all of its nodes.
    loads = [0] * len(nodes)
    for replicas, size in sizes.items():
        for number in replicas:
            loads[number] += size
    # Greedy balancing: the replica set with the most partitions chooses first, and takes its least loaded
    # node.
    orders = {}
    for replicas, size in sizes.most_common():
        order = orders[replicas] = tuple(sorted(replicas, key=lambda number: (loads[number], ranks[number])))
        for number in order:
            # The leader takes over the shares of the other replicas.
            loads[number] += size * (len(order) - 1) if number == order[0] else -size
    return [orders[replicas] for replicas in sets]
