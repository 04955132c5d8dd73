"""Chooses the preferred leader of each partition of a strongly consistent bucket, for ``bucket.py``.

A pipeline waits for a replication round whenever its next write belongs to another term. All partitions with
the same replicas therefore normally get the same leader, so that they can share a term. A hash of the
bucket's name breaks ties, so that different buckets load different nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from hashlib import blake2b

import numpy as np
import numpy.typing as npt

from sadik.ids import NodeId
from sadik.members.layout import COPYING
from sadik.members.view import View
from sadik.node.buckets.bucket import Bucket

Replicas = tuple[int, ...]


def term_group(assigned: Sequence[NodeId]) -> Hashable:
    """Return a value that is equal for partitions that may share a term: same replicas, same first one."""
    return tuple(assigned[:1]), frozenset(assigned)


class LeaderOrder:
    """The replicas of each partition in the newest layout, ordered by their preference as leader.

    Attributes:
        assigned: By partition, the replicas' ids.
        numbers: The same as the view's node numbers: uint16, shape (partitions, N).
        cache_key: The bytes of ``numbers``.
    """

    def __init__(self, partitions: int) -> None:
        self.assigned: list[tuple[NodeId, ...]] = [()] * partitions
        self.numbers: npt.NDArray[np.uint16] = np.zeros((partitions, 0), np.uint16)
        self.cache_key = b""
        self._inputs: object = None

    def update(self, view: View, bucket: Bucket) -> bool:
        """Compute the order from a view. Returns False if its inputs are unchanged, as for most new views."""
        properties = bucket.properties
        targets = view.targets(properties.n, bucket.name)
        if view.layout.step == COPYING:
            # During rebalancing, ``also`` has the replicas of the new layout.
            targets = targets.also or targets
        is_away = [view.site_names[site] != properties.home for site in view.sites]
        has_home_site = not all(is_away)
        # With several sites and no home site, keep the layout's order, so that each site leads some
        # partitions. A bucket with ``together`` has nothing to share, because its keys are in one partition.
        shares_leaders = (len(view.site_names) == 1 or has_home_site) and not properties.together
        inputs = view.nodes, targets.primaries.tobytes(), shares_leaders, is_away
        if inputs == self._inputs:
            return False
        self._inputs = inputs
        rows: list[Replicas] = list(map(tuple, targets.primaries.tolist()))
        if shares_leaders:
            rows = with_common_leaders(rows, view.nodes, bucket.name)
        if has_home_site:
            # Replicas in the home site go first.
            rows = [tuple(sorted(row, key=is_away.__getitem__)) for row in rows]
        self.numbers = np.array(rows, np.uint16).reshape(targets.primaries.shape)
        self.cache_key = self.numbers.tobytes()
        ids = {row: tuple([view.nodes[number] for number in row]) for row in dict.fromkeys(rows)}
        self.assigned = [ids[row] for row in rows]
        return True


def with_common_leaders(rows: Sequence[Replicas], nodes: Sequence[NodeId], bucket: bytes) -> list[Replicas]:
    """Return the replicas of each partition, ordered by their preference as leader.

    Args:
        rows: The replicas of each partition, by their numbers in ``nodes``.
    """
    sets = list(map(frozenset, rows))
    sizes = Counter(sets)
    ranks = [blake2b(b"%b %b" % (node.encode(), bucket), digest_size=8).digest() for node in nodes]
    # Until a replica set has a leader, its load is shared equally by its N nodes. All rows have the same
    # length N, so loads are counted in units of 1/N partition.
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
