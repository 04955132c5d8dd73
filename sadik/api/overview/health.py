"""Availability of the data as one node sees it: live replicas, and requests that get no quorum.

Buckets differ in their replicas and quorums. A partition is counted by its least available bucket.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums import site_quorums
from sadik.node.quorums.sizes import quorum_sizes_of

_Flags = npt.NDArray[np.bool_]


class DataHealth(NamedTuple):
    """Numbers of partitions by their live replicas, and the shares of keys whose requests are refused.

    Attributes:
        with_all: All replicas are up.
        with_quorum: Some are down, and the others are a quorum.
        without_quorum: Fewer replicas are up than a request asks for. Fallbacks may replace them.
        reads_refused, writes_refused: The part of all keys, 0 to 1, whose requests get no quorum: each
            partition of each kind of bucket counts alike.
    """

    with_all: int = 0
    with_quorum: int = 0
    without_quorum: int = 0
    reads_refused: float = 0.0
    writes_refused: float = 0.0


def health_of(view: View, buckets: Iterable[tuple[BucketProperties, bytes]]) -> DataHealth:
    """Count the partitions by their live replicas.

    Args:
        buckets: One bucket of each kind: its properties and its name. Without any the defaults count.
    Cost: 0.1 ms per kind and 1024 partitions. The first call for a view also pays for ``View.targets``.
    """
    partitions = view.layout.partitions
    is_missing, is_short = np.zeros((2, partitions), dtype=np.bool_)
    reads, writes = [], []
    for properties, name in list(buckets) or [(BucketProperties(), b"")]:
        targets = view.targets(properties.n, name)
        if not targets.n:
            return DataHealth(without_quorum=partitions, reads_refused=1.0, writes_refused=1.0)
        refused: list[list[_Flags]] = []
        for side in filter(None, (targets, targets.also)):
            needs = quorum_sizes_of(properties, None, side.n)
            is_missing |= side.live_primaries < side.n
            refused.append([])
            for need, primaries in ((needs.r, needs.pr), (needs.w, needs.pw)):
                too_few = side.live_primaries < primaries
                is_short |= site_quorums.lacks_quorum(side, need, with_fallbacks=False) | too_few
                refused[-1].append(site_quorums.lacks_quorum(side, need) | too_few)
        # During rebalancing, reads need a quorum of one replica set, and writes of both the old and the new.
        reads.append(refused[0][0].mean())
        writes.append(np.logical_or.reduce([side_refusals[1] for side_refusals in refused]).mean())
    without_quorum = int(is_short.sum())
    with_all = int((~is_missing & ~is_short).sum())
    return DataHealth(
        with_all,
        partitions - with_all - without_quorum,
        without_quorum,
        round(float(np.mean(reads)), 4),
        round(float(np.mean(writes)), 4),
    )


def live_replicas_of(view: View, buckets: Iterable[tuple[BucketProperties, bytes]]) -> tuple[int, int] | None:
    """The number of a key's replicas that are up, and its N. None unless both are the same for all keys."""
    counts = set()
    for properties, name in list(buckets) or [(BucketProperties(), b"")]:
        targets = view.targets(properties.n, name)
        for side in filter(None, (targets, targets.also)):
            counts |= {(int(up), side.n) for up in (side.live_primaries.min(), side.live_primaries.max())}
    return counts.pop() if len(counts) == 1 and targets.n else None
