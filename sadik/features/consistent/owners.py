"""The replica that should own each partition of an exact bucket.

A pipeline waits for a round whenever its writes turn to another term. So all partitions with the same
replicas get the same owner. The bucket's name breaks ties, so different buckets load different nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from hashlib import blake2b

from sadik.ids import NodeId

Replicas = tuple[int, ...]


def with_common_owners(rows: Sequence[Replicas], nodes: Sequence[NodeId], bucket: bytes) -> list[Replicas]:
    """The replicas of each partition, in the order in which they should own it.

    Args:
        rows: The replicas of each partition, by their numbers in ``nodes``.
    """
    sets = list(map(frozenset, rows))
    sizes = Counter(sets)
    ranks = [blake2b(b"%b %b" % (node.encode(), bucket), digest_size=8).digest() for node in nodes]
    # A replica set without an owner counts equally for all of its nodes.
    loads = [0] * len(nodes)
    for replicas, size in sizes.items():
        for number in replicas:
            loads[number] += size
    orders = {}
    for replicas, size in sizes.most_common():
        order = orders[replicas] = tuple(sorted(replicas, key=lambda one: (loads[one], ranks[one])))
        for number in order:
            loads[number] += size * (len(order) - 1) if number == order[0] else -size
    return [orders[replicas] for replicas in sets]
