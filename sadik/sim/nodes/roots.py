"""Collects a node's Merkle roots, and rebuilds them from its data for comparison."""

from __future__ import annotations

import numpy as np

from sadik.api.full_node import FullNode
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data.trees import Trees
from sadik.sim.history import Root
from sadik.storage.engine import VALUE_BYTES_MAX, Engine
from sadik.storage.full_scan import DigestScan

_ROOT_BYTES = 16


def built_trees(engine: Engine, buckets: BucketRegistry, partition_bits: int) -> Trees:
    """Build trees in digest order, which leaves the node's own scan undisturbed."""
    trees = Trees(partition_bits)
    trees.begin_scan(scan := DigestScan(engine))
    while not trees.is_complete:
        trees.add_page(scan.next_page(1024, VALUE_BYTES_MAX), buckets)
    return trees


def merkle_roots(node: FullNode) -> tuple[Root, ...]:
    """The maintained and the rebuilt root of each partition that has a tree and is not empty."""
    kept, fresh = node.trees, built_trees(node.engine, node.buckets, node.trees.partition_bits)
    partitions = np.arange(kept.partitions, dtype=np.uint32).tobytes()
    roots: list[Root] = []
    for n in kept.replica_counts if kept.are_built else ():
        maintained, rebuilt = kept.roots(n, partitions), fresh.roots(n, partitions)
        for partition in range(kept.partitions):
            at = slice(_ROOT_BYTES * partition, _ROOT_BYTES * partition + 8)
            if any(maintained[at]) or any(rebuilt[at]):
                label = f"{node.identity.node_id}, n {n}, partition {partition}"
                roots.append(Root(label, int.from_bytes(maintained[at]), int.from_bytes(rebuilt[at])))
    return tuple(roots)
