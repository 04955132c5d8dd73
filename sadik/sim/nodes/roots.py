"""Collects a node's Merkle roots, and rebuilds them from its data for comparison."""

from __future__ import annotations

import numpy as np

from sadik.api.full_node import FullNode
from sadik.node.data.trees import Trees
from sadik.sim.history import Root

_ROOT_BYTES = 16


def merkle_roots(node: FullNode) -> tuple[Root, ...]:
    """The kept and the rebuilt root of each partition that has a tree and is not empty."""
    kept, fresh = node.trees, Trees(node.trees.partition_bits)
    partitions = np.arange(kept.partitions, dtype=np.uint32).tobytes()
    for n in kept.counts:
        fresh.roots(n, partitions)
    while fresh.build_step(node.engine, node.buckets):
        pass
    found: list[Root] = []
    for n in kept.counts:
        ours, theirs = kept.roots(n, partitions), fresh.roots(n, partitions)
        for partition in filter(kept.is_built, range(kept.partitions)):
            at = slice(_ROOT_BYTES * partition, _ROOT_BYTES * partition + 8)
            if any(ours[at]) or any(theirs[at]):
                place = f"{node.identity.node_id}, n {n}, partition {partition}"
                found.append(Root(place, int.from_bytes(ours[at]), int.from_bytes(theirs[at])))
    return tuple(found)
