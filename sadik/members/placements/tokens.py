"""Tokens on a ring: a partition's replicas are the next nodes clockwise from the partition's end.

A node's tokens depend on its seed and its capacity alone. So a join moves data only to the new node.

Source: Dynamo 6.2, strategy 2.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from sadik.hashing.placement import Node, RandomTokens
from sadik.hashing.ring import Ring
from sadik.members.layout import Layout
from sadik.members.layout_node import CAPACITY_DEFAULT, LayoutNode
from sadik.members.placements.task import Task

NAME: Final = "tokens"
TOKENS_MAX: Final = 1 << 20
"""If capacities ask for more tokens than this, all nodes get fewer in proportion."""


def place(task: Task) -> npt.NDArray[np.uint32]:
    ring = _ring(task.nodes, task.seeds, task.vnodes, task.partitions)
    lists = np.empty((task.partitions, task.replicas), dtype=np.uint32)
    ring.kernel.preference_many(task.partitions, ring.ends.data, task.replicas, lists.data)
    return lists


@lru_cache(maxsize=1)
def ring_of(layout: Layout) -> Ring | None:
    """The ring of a layout, or None if it has no tokens. Owners are numbers of ``layout.by_node``."""
    nodes = layout.by_node.nodes
    if layout.placement.name != NAME or not nodes:
        return None
    return _ring(nodes, layout.seeds_of(nodes), layout.placement.vnodes, layout.partitions)


def as_document(layout: Layout) -> dict[str, Any]:
    """JSON document with all tokens of a layout."""
    ring = ring_of(layout)
    arrays = (ring.tokens.astype("<u8"), ring.owners.astype("<u2")) if ring else (b"", b"")
    tokens, owners = (base64.b64encode(bytes(array)).decode() for array in arrays)
    header = {"version": layout.version, **layout.placement.as_document()}
    return {**header, "nodes": list(layout.by_node.names), "tokens": tokens, "owners": owners}


def token_counts(nodes: Sequence[LayoutNode], vnodes: int) -> list[int]:
    """The number of tokens of each node: ``vnodes`` for the default capacity, and at least one."""
    unit = max(CAPACITY_DEFAULT, -(-vnodes * sum(node.capacity for node in nodes) // TOKENS_MAX))
    return [max(1, (vnodes * node.capacity + unit // 2) // unit) for node in nodes]


def _ring(nodes: Sequence[LayoutNode], seeds: Sequence[str], vnodes: int, partitions: int) -> Ring:
    # A host is a label within a zone, as in ``SpreadBounds``.
    placed = [
        Node(seed, node.host and f"{node.zone}/{node.host}", node.zone, weight=count)
        for node, seed, count in zip(nodes, seeds, token_counts(nodes, vnodes), strict=True)
    ]
    return Ring.build(placed, RandomTokens(vnodes=1, partitions=partitions))
