"""The input that a placement strategy gets (see ``__init__.py``)."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from sadik.members.layout_node import LayoutNode


@dataclass(frozen=True, slots=True, eq=False)
class Task:
    """The input of a placement.

    Attributes:
        nodes: Sorted by name. A node's index here is its number. Each has ``node`` (its name), ``host``,
            ``zone`` and ``capacity`` (100 by default).
        seeds: The text that a placement should hash for each node. It is the node's name, or the seed of the
            node that it has replaced, so that it inherits the partitions.
        partitions: The number of partitions.
        replicas: The number of nodes that each partition gets. There are at least as many nodes.
        vnodes: The operator's ``--vnodes``, or 0.
        before: The replicas of each partition until now, as numbers of ``nodes``; -1 for a node that has
            left. int64, one row for each partition. A first layout has no columns.
    """

    nodes: tuple[LayoutNode, ...]
    seeds: tuple[str, ...]
    partitions: int
    replicas: int
    vnodes: int
    before: npt.NDArray[np.int64]
