"""Preference lists: the order of primaries and fallbacks for each partition.

Every node computes the same lists.

The fallbacks are ordered by rendezvous hashing. A node's rank among the fallbacks of a partition follows from
a hash of node and partition, so it depends neither on the other nodes nor on earlier layouts.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.hashing.digest import BLAKE3
from sadik.members.layout_node import LayoutNode
from sadik.members.shares import SpreadBounds

Matrix = npt.NDArray[np.int64]

_PART_BYTES: Final = 1 << 20
_PART_CELLS: Final = 1 << 15


def scores_of(names: Sequence[str], partitions: int) -> npt.NDArray[np.uint64]:
    """A pseudo-random number for each partition and name: uint64, shape (partitions, len(names)).

    It is the first 8 bytes, big-endian, of the hash of the partition (uint32, big-endian) and the name. A
    test pins it.
    """
    numbers = np.arange(partitions, dtype=">u4").view(np.uint8).reshape(partitions, 4)
    scores = np.empty((partitions, len(names)), dtype=np.uint64)
    for column, name in enumerate(names):
        text = np.frombuffer(name.encode(), dtype=np.uint8)
        length = 4 + len(text)
        # In parts, because other threads wait while a step of numpy runs.
        rows = max(1, _PART_BYTES // length)
        for at in range(0, partitions, rows):
            part = numbers[at : at + rows]
            inputs = np.concatenate([part, np.broadcast_to(text, (len(part), len(text)))], axis=1)
            digests = np.empty(2 * len(part), dtype=">u8")
            starts = np.arange(len(part), dtype=np.int64) * length
            lengths = np.full(len(part), length, dtype=np.int64)
            BLAKE3.hash_many(
                len(part), inputs.tobytes(), starts.data, lengths.data, digests.view(np.uint8).data
            )
            scores[at : at + rows, column] = digests[::2]
    return scores


def preference_order(
    nodes: Sequence[LayoutNode], assignment: npt.NDArray[np.uint16]
) -> npt.NDArray[np.uint16]:
    """Order of all nodes for each partition: those assigned, then fallbacks. uint16, shape (Q, len(nodes)).

    The next fallback is a node on a host that has the fewest nodes in the list so far. Among such nodes it is
    one in a zone with the fewest, and among these the node with the least score. So if a node is down, its
    load goes to all others.
    """
    partitions, width = assignment.shape
    count = len(nodes)
    if count == width:
        return assignment.copy()
    bounds = SpreadBounds.of(nodes, width)
    scores = scores_of([node.node for node in nodes], partitions)
    order = np.empty((partitions, count), dtype=np.uint16)
    # In parts, because other threads wait while a step of numpy runs.
    rows = max(1, _PART_CELLS // count)
    for at in range(0, partitions, rows):
        part = slice(at, at + rows)
        order[part] = _order_part(bounds, scores[part], assignment[part])
    return order


def _order_part(
    bounds: SpreadBounds, scores: npt.NDArray[np.uint64], assignment: npt.NDArray[np.uint16]
) -> npt.NDArray[np.intp]:
    """Compute the preference lists of some partitions."""
    partitions, count = scores.shape
    width = assignment.shape[1]
    lines = np.arange(partitions)[:, None]
    # Ranks and keys are unique in a row. Primaries come first in each, in their order.
    rank = np.empty((partitions, count), dtype=np.int64)
    rank[lines, np.argsort(scores, axis=1, kind="stable")] = np.arange(width, width + count)
    rank[lines, assignment] = np.arange(width)
    key = rank
    span = width + count
    if len(bounds.host_low) < count:
        # A node is preceded in the list by the nodes of its host that have a lower rank there.
        level = _rank_within(bounds.host_of, key, span)
        level[lines, assignment] = 0
        key = level * span + rank
        span *= count
    if len(bounds.zone_low) > 1:
        # The same holds within a zone, where nodes on less used hosts come first.
        ahead = _rank_within(bounds.zone_of, key, span)
        level = key // (width + count)
        key = (level * count + ahead) * (width + count) + rank
        key[lines, assignment] = np.arange(width)
    return np.argsort(key, axis=1)


def _rank_within(group_of: npt.NDArray[np.intp], key: Matrix, span: int) -> Matrix:
    """Rank each node by its key within its group, row by row. Keys are unique and below ``span``."""
    order = np.argsort(group_of * span + key, axis=1)
    sizes = np.bincount(group_of)
    start = np.cumsum(sizes) - sizes
    within = np.empty_like(key)
    position = np.arange(key.shape[1]) - start[group_of[order]]
    within[np.arange(len(key))[:, None], order] = position
    return within
