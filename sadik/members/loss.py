"""The probability that a simultaneous failure of some nodes loses all replicas of some key.

Plans report it (``plan.py``). The model assumes that nodes fail at random, whatever their hosts and zones,
and that every partition has keys.
"""

from __future__ import annotations

from itertools import combinations
from math import comb
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.errors import InvalidRequest
from sadik.members.layout import Layout
from sadik.members.preference import scores_of

CASES_MAX: Final = 20_000
"""The most combinations of dead nodes that are tried. A sample of this size errs by less than 0.01."""


def replica_sets(layout: Layout) -> npt.NDArray[np.uint16]:
    """The different sets of nodes that hold a partition: one ascending row of node numbers for each."""
    # Without the counts, numpy imports its masked arrays, which take more than 1 MB in each node.
    return np.unique(np.sort(layout.by_node.assignment, axis=1), axis=0, return_counts=True)[0]


def chance_of_loss(layout: Layout, dead: int | None = None) -> float:
    """The chance that ``dead`` nodes hold all replicas of some partition; 0 for a layout without nodes.

    Args:
        dead: By default the number of replicas. The result is then exact, as it is up to ``CASES_MAX``.
    Raises:
        InvalidRequest: The layout has fewer nodes, or the number is negative.
    """
    count, width = len(layout.processes), layout.width
    dead = width if dead is None else dead
    if not 0 <= dead <= count:
        raise InvalidRequest(f"the number of dead nodes must be 0 to {count}, not {dead}")
    if dead < width or not count:
        return 0.0
    sets = replica_sets(layout)
    if dead == width:
        return len(sets) / comb(count, dead)
    cases = _cases(count, dead)
    is_dead = np.zeros((count, len(cases)), dtype=np.bool_)
    is_dead[cases, np.arange(len(cases))[:, None]] = True
    bits = np.packbits(is_dead, axis=1)
    is_lost = np.zeros_like(bits[0])
    for nodes in sets:
        is_lost |= np.bitwise_and.reduce(bits[nodes])
    return int(np.unpackbits(is_lost).sum()) / len(cases)


def size_of_loss(layout: Layout, dead: int | None = None) -> float:
    """The expected fraction of all keys that is lost, given that ``dead`` nodes lose any key.

    Chance times size is the same for all placements. Arguments and errors are those of ``chance_of_loss``.
    """
    chance, width = chance_of_loss(layout, dead), layout.width
    mean = comb(width if dead is None else dead, width) / comb(len(layout.processes), width)
    return min(mean / chance, 1.0) if chance else 0.0


def _cases(count: int, dead: int) -> npt.NDArray[np.intp]:
    """Combinations of dead nodes, one in each row: all of them, or a fixed sample."""
    if comb(count, dead) <= CASES_MAX:
        return np.array(list(combinations(range(count), dead)), dtype=np.intp)
    return np.argsort(scores_of([f"dead {node}" for node in range(count)], CASES_MAX), axis=1)[:, :dead]
