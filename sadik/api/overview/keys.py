"""Estimates the number of distinct keys in a cluster, from the counts of the nodes that answer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np

from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.layout import Layout, owners_of


class KeyCountEstimate(NamedTuple):
    """An estimate of the number of keys in the cluster.

    Attributes:
        total: Number of keys on the nodes that answer. It is an estimate, because it takes partitions to hold
            about the same number of keys each.
        are_all: Whether each partition has a replica that answers.
        copies: Number of these nodes that have a key, on average.
    """

    total: int
    are_all: bool
    copies: float


def keys_of(layout: Layout, stored: Mapping[NodeId, Sequence[tuple[Copies, int]]]) -> KeyCountEstimate:
    """Estimate the number of keys from the nodes' counts, also while some nodes are down.

    Args:
        stored: For each node that answers, its number of keys by the N of their buckets.
    """
    layout = layout.reading
    answers = frozenset(stored)
    counts: dict[Copies, int] = {}
    for name in layout.names:
        for copies, count in stored.get(name, ()):
            counts[copies] = counts.get(copies, 0) + count
    keys, are_all = 0.0, True
    for copies, count in counts.items():
        partitions, replicas = _replica_counts(layout, copies, answers)
        keys += count * partitions / max(1, replicas)
        are_all = are_all and partitions == layout.partitions
    return KeyCountEstimate(round(keys), are_all, max(1.0, sum(counts.values()) / max(1.0, keys)))


@lru_cache(maxsize=64)
def _replica_counts(layout: Layout, copies: Copies, nodes: frozenset[NodeId]) -> tuple[int, int]:
    """The number of partitions with a replica on ``nodes``, and the number of these replicas."""
    must_be_visible = np.array([name in nodes for name in layout.names], dtype=np.bool_)
    replicas = must_be_visible[owners_of(layout, copies)].sum(axis=1)
    return int(np.count_nonzero(replicas)), int(replicas.sum())
