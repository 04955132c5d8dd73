"""Chooses the order of a round's peers, and the partitions that this node compares with each of them."""

from __future__ import annotations

import numpy as np

from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.view import View
from sadik.node.quorums import selection


def shared_partitions(view: View, node: NodeId, n: Copies, *, once_per_site: bool = False) -> list[int]:
    """Return the partitions that both this node and ``node`` are primaries of for N=``n``, ascending.

    Args:
        once_per_site: If ``node`` is in another site, keep only the partitions in which both nodes are the
            first replica of their site.
    """
    targets, number = view.targets(n), view.nodes.index(node)
    both = (targets.primaries == view.me).any(axis=1) & (targets.primaries == number).any(axis=1)
    # Site number 0 is this node's own site.
    if view.sites[number] and once_per_site:
        both &= selection.is_first_of_site(targets, view.me) & selection.is_first_of_site(targets, number)
    partitions: list[int] = np.flatnonzero(both).tolist()
    return partitions


def nearest_first(view: View) -> list[NodeId]:
    """Return all nodes by site, this node's site first, so that missing data comes from there if possible."""
    return [view.nodes[number] for number in np.argsort(view.sites, kind="stable").tolist()]


def comparisons_in_round(view: View, me: NodeId, n: Copies, *, once_per_partition: bool) -> int:
    """Return how many partitions a round with all peers compares for one N, for reports of its progress."""
    shared = [p for node in view.nodes if node != me for p in shared_partitions(view, node, n)]
    return len({*shared}) if once_per_partition else len(shared)
