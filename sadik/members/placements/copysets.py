"""Copyset placement: uses few distinct replica sets, so that random failures seldom hit a whole set.

Each node is in about ``vnodes`` sets. The paper makes its sets from that many permutations of equal nodes.
Here they must also respect hosts, zones and capacities, and survive layout changes, so there are three steps:

1. The balanced assignment places the sets as if each were one partition. It starts from the old sets.
2. Each set gets a number of partitions, so that each node comes near to its share.
3. Each partition goes to the set with free capacity that has the most of its old replicas.

Source: Cidon et al., "Copysets: Reducing the Frequency of Data Loss in Cloud Storage" (USENIX ATC 2013).
"""

from __future__ import annotations

from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.members.assignment import FREE, place_from, put_in_order
from sadik.members.placements.task import Task
from sadik.members.preference import scores_of
from sadik.members.shares import SpreadBounds, fair_shares

Matrix = npt.NDArray[np.int64]

SETS_MAX: Final = 4096
"""The most copysets. It bounds the time of a plan, and more sets would have no benefit."""
_FINER_MAX: Final = 4
"""The number of sets may grow by this factor, if the smallest node would otherwise be in none."""
_CANDIDATES: Final = 16
"""Each balancing step moves a partition from one of this many fullest sets to one of as many emptiest."""
_INERTIA: Final = 16
"""A node's distance from its share weighs this many times more than a set's distance from the mean size.

Without it the last percent of balance would change all sizes, and so move much data.
"""


def place(task: Task) -> Matrix:
    count = len(task.nodes)
    held = np.bincount(task.before[task.before != FREE], minlength=count).tolist()
    bounds = SpreadBounds.of(task.nodes, task.replicas)
    due = np.array(fair_shares(task.nodes, task.partitions, bounds, held), dtype=np.int64)
    start = _old_sets(task.before, _count_of_sets(task, due))
    sets = place_from(task.nodes, start, task.replicas).astype(np.int64)
    scores = scores_of(task.seeds, task.partitions)
    shuffled = np.argsort(scores[:, 0], kind="stable").tolist()
    chosen = _set_of_each(task.before, sets, _sizes(sets, due, task.partitions), shuffled, count)
    pairs = zip(task.before.tolist(), sets[chosen].tolist(), strict=True)
    rows = np.array([_in_old_places(old, new) for old, new in pairs], dtype=np.int64)
    put_in_order(rows, scores, shuffled, count)
    return rows


def _count_of_sets(task: Task, due: Matrix) -> int:
    wanted = -(-task.vnodes * len(task.nodes) // task.replicas)
    for_smallest = -(-task.partitions // (int(due.min()) + 1))
    return min(max(wanted, min(for_smallest, _FINER_MAX * wanted)), task.partitions, SETS_MAX)


def _old_sets(before: Matrix, count: int) -> Matrix:
    """The ``count`` sets to start from: complete ones first, large ones first, then empty ones."""
    start = np.full((count, before.shape[1]), FREE, dtype=np.int64)
    if before.size:
        sets, sizes = np.unique(np.sort(before, axis=1), axis=0, return_counts=True)
        order = np.lexsort((-sizes, (sets == FREE).sum(axis=1)))
        # A small cluster has some sets several times.
        again = np.repeat(order, np.maximum(sizes[order] * count // len(before) - 1, 0))
        kept = sets[np.concatenate([order, again])[:count]]
        start[: len(kept)] = kept
    return start


def _sizes(sets: Matrix, due: Matrix, partitions: int) -> Matrix:
    """The number of partitions of each set.

    They start equal, and single partitions move while that lowers a weighted sum of squares: of the nodes'
    distances from their shares, and of the sets' growth.
    """
    sizes = np.diff(np.arange(len(sets) + 1, dtype=np.int64) * partitions // len(sets))
    members = np.zeros((len(sets), len(due)), dtype=np.int64)
    members[np.arange(len(sets))[:, None], sets] = 1
    weight = (1 << 24) // np.maximum(due, 1)
    inertia = (1 << 24) * len(due) // (_INERTIA * int(due.sum()))
    excess, grown = sizes @ members - due, np.zeros_like(sizes)
    while True:
        order = np.argsort((excess * weight)[sets].sum(axis=1) + grown * inertia, kind="stable")
        givers, takers = order[(sizes + grown)[order] > 1][-_CANDIDATES:], order[:_CANDIDATES]
        steps = members[takers][None] - members[givers][:, None]
        changes = (steps * (2 * excess + steps)) @ weight
        changes += 2 * inertia * (grown[takers][None] - grown[givers][:, None] + 1)
        if changes.min(initial=0) >= 0:
            return sizes + grown
        giver, taker = divmod(int(changes.argmin()), len(takers))
        grown[givers[giver]] -= 1
        grown[takers[taker]] += 1
        excess += steps[giver, taker]


def _set_of_each(before: Matrix, sets: Matrix, capacity: Matrix, shuffled: list[int], nodes: int) -> Matrix:
    """Choose each partition's set, using up ``capacity``. Those that keep more replicas choose first."""
    # The last row stands for FREE.
    is_in = np.zeros((nodes + 1, len(sets)), dtype=np.int8)
    is_in[sets, np.arange(len(sets))[:, None]] = 1
    chosen = np.full(len(before), FREE, dtype=np.int64)
    for least in range(min(before.shape[1], sets.shape[1]), -1, -1):
        for partition in shuffled:
            if chosen[partition] == FREE:
                offers = capacity * (is_in[before[partition]].sum(axis=0) >= least)
                if offers[best := offers.argmax()]:
                    chosen[partition] = best
                    capacity[best] -= 1
    return chosen


def _in_old_places(old: list[int], new: list[int]) -> list[int]:
    """Order the nodes ``new`` so that kept nodes stay in their columns, as a lower N uses the first ones."""
    kept = [node if node in new else FREE for node in (old + [FREE] * len(new))[: len(new)]]
    others = (node for node in new if node not in kept)
    return [next(others) if node == FREE else node for node in kept]
