"""The plan of a layout change: the replicas that move, unmet constraints, and any reason to refuse it.

plan = state.plan(partition_bytes=4096)
plan.receives       # {"birch": 341, ...}: partitions that come to a node
plan.refusal        # "" when it can be committed
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt

from sadik.hashing.digest import BLAKE3
from sadik.ids import NodeId
from sadik.members.copies import Copies
from sadik.members.layout import Layout, owners_of
from sadik.members.layout_change import LayoutChange
from sadik.members.loss import chance_of_loss
from sadik.members.placements import BALANCED
from sadik.members.shares import SpreadBounds, fair_shares

_TOLERANCE = 2
"""A plan reports a node that holds more partitions than this above or below its share by capacity."""
_ROUGH_TOLERANCE = 0.2
"""The fraction of its share by which a node may be off, with placements other than the default."""


@dataclass(frozen=True, slots=True, eq=False)
class LayoutPlan:
    """A change of the layout that may be committed.

    Attributes:
        version: The version that the new layout would have. The plan is valid only while ``before`` is
            current.
        changes: The staged changes that a commit makes.
        receives: Number of partitions that each node receives; without nodes that receive none.
        partition_bytes: Size of one replica of a partition, on average; 0 if the size is unknown.
        violations: Messages for the operator: the constraints that the new layout does not meet, and the
            reasons for which its rebalancing will wait. None of them prevents a commit.
        refusal: The reason why the plan cannot be committed, or empty.
        chances: ``chance_of_loss`` before and after.
        shortages: A sentence for each node that lacks the free space for its new data.
    """

    version: int
    changes: tuple[LayoutChange, ...]
    before: Layout
    after: Layout
    receives: dict[NodeId, int]
    violations: list[str]
    refusal: str
    chances: tuple[float, float]
    partition_bytes: int = 0
    shortages: Sequence[str] = ()

    def in_words(self) -> str:
        """The changes in words, in the past tense."""
        joined = [change.node for change in self.changes if change.action == "join"]
        left = [change.node for change in self.changes if change.action == "leave"]
        phrases = [
            f"{' and '.join(filter(None, (', '.join(nodes[:-1]), nodes[-1])))} {what}"
            for nodes, what in ((joined, "joined"), (left, "left"))
            if nodes
        ]
        for change in self.changes:
            if change.action == "replace":
                phrases.append(f"{change.other} took the place of {change.node}")
            elif change.action == "weight":
                phrases.append(f"{change.node} has capacity {change.capacity}")
            elif change.action == "placement":
                phrases.append(f"the placement is {change.placement}")
        return "; ".join(phrases)

    @property
    def name(self) -> str:
        """The version, with a short hash of the changes.

        An operator who commits by this name commits the plan that was shown.
        """
        changes = [msgspec.structs.replace(change, stamp=0).packed for change in self.changes]
        mark = BLAKE3.digest(self.before.digest + msgspec.msgpack.encode(changes))
        return f"{self.version}-{mark[:3].hex()}"

    def as_document(self) -> dict[str, Any]:
        """JSON document; nodes of either layout, by name."""
        held = [
            dict(zip(layout.names, layout.held()[0].tolist(), strict=True))
            for layout in (self.before.by_node, self.after.by_node)
        ]
        transfers = sum(self.receives.values())
        return {
            "version": self.version,
            "name": self.name,
            "base_version": self.before.version,
            "changes": [change.as_document() for change in self.changes],
            "nodes": [
                {
                    "node": node,
                    "before": held[0].get(node, 0),
                    "after": held[1].get(node, 0),
                    "receives": self.receives.get(node, 0),
                    "bytes": self.receives.get(node, 0) * self.partition_bytes,
                }
                for node in sorted({*held[0], *held[1]})
            ],
            "moves": transfers,
            "bytes": transfers * self.partition_bytes,
            "loss": {
                "before": {"dead": self.before.width, "chance": self.chances[0]},
                "after": {"dead": self.after.width, "chance": self.chances[1]},
            },
            "violations": self.violations,
            "refusal": self.refusal or None,
        }


def compare(before: Layout, after: Layout, changes: Sequence[LayoutChange], refusal: str = "") -> LayoutPlan:
    """Plan that leads from one layout to another.

    Args:
        refusal: A reason for refusal that is already known.
    """
    gained = gains(before.by_node, after.by_node, after.replicas)
    receives = {node: len(partitions) for node, partitions in gained.items()}
    unmet = violations(after.by_node)
    chances = chance_of_loss(before), chance_of_loss(after)
    return LayoutPlan(before.version + 1, tuple(changes), before, after, receives, unmet, refusal, chances)


def owners_change(before: Layout, after: Layout, copies: Copies, copies_before: Copies = 0) -> list[int]:
    """Partitions whose replicas change, ascending.

    The old replicas are those by ``copies_before``; 0 stands for ``copies``.
    """
    names = _numbers(before, after)
    old, new = _holders(before, names, copies_before or copies), _holders(after, names, copies)
    if old.shape != new.shape:
        return list(range(before.partitions))
    return [int(partition) for partition in np.nonzero((old != new).any(axis=1))[0]]


def _numbers(before: Layout, after: Layout) -> dict[NodeId, int]:
    """Numbers for the nodes of both layouts, ascending."""
    return {name: number for number, name in enumerate(sorted({*before.names, *after.names}))}


def _holders(layout: Layout, names: Mapping[NodeId, int], copies: Copies) -> npt.NDArray[np.int64]:
    """Each partition's replicas as numbers of ``names``, ascending: shape (Q, replicas)."""
    number = np.array([names[name] for name in layout.names], dtype=np.int64)
    return np.sort(number[owners_of(layout, copies)], axis=1)


def gains(
    before: Layout, after: Layout, copies: Copies, copies_before: Copies = 0
) -> dict[NodeId, list[int]]:
    """For each node the partitions that it becomes a replica of, ascending.

    The old replicas are those by ``copies_before``; 0 stands for ``copies``. Nodes that gain no partition are
    left out.
    """
    names = _numbers(before, after)
    old, new = _holders(before, names, copies_before or copies), _holders(after, names, copies)
    is_new = (new[:, :, None] != old[:, None, :]).all(axis=2)
    partitions, nodes = np.nonzero(is_new)[0], new[is_new]
    every = list(names)
    return {every[node]: partitions[nodes == node].tolist() for node in sorted(set(nodes.tolist()))}


def violations(layout: Layout) -> list[str]:
    """Describe a layout's shortcomings: too few nodes, hosts or zones, and uneven loads."""
    if not layout.nodes:
        return []
    problems: list[str] = []
    width, wanted = layout.width, layout.replicas
    if width < wanted:
        problems.append(f"{wanted} replicas are configured, but there are only {width} nodes")
    bounds = SpreadBounds.of(layout.nodes, width)
    for word, groups, labels in (
        ("hosts", bounds.host_of, [node.host or node.node for node in layout.nodes]),
        ("zones", bounds.zone_of, [node.zone for node in layout.nodes]),
    ):
        total = len(set(labels))
        least = int(_distinct(groups[layout.assignment]).min())
        # If all nodes are in one zone, the operator has not asked for zones.
        if least < width and not (word == "zones" and total == 1):
            all_there_are = "because there are no more" if least == total else f"out of {total}"
            problems.append(f"some partitions have their {width} replicas on {least} {word}, {all_there_are}")
    problems += [
        f"host {host} is in several zones, so two replicas of a partition may both be on it"
        for host in _hosts_in_several_zones(layout)
    ]
    return problems + _uneven(layout, bounds)


def _distinct(labels: npt.NDArray[np.intp]) -> npt.NDArray[np.int64]:
    ascending = np.sort(labels, axis=1)
    steps: npt.NDArray[np.int64] = (ascending[:, 1:] != ascending[:, :-1]).sum(axis=1)
    return steps + 1


def _hosts_in_several_zones(layout: Layout) -> list[str]:
    pairs = {(node.host, node.zone) for node in layout.nodes if node.host}
    counts = Counter(host for host, _ in pairs)
    return sorted(host for host, count in counts.items() if count > 1)


def _uneven(layout: Layout, bounds: SpreadBounds) -> list[str]:
    """Name the node whose load is furthest from its share, and count the other uneven nodes."""
    slots = layout.assignment.size
    total = sum(node.capacity for node in layout.nodes)
    held = layout.held()[0].tolist()
    asked = [round(slots * node.capacity / total) for node in layout.nodes]
    rough = 0 if layout.placement == BALANCED else _ROUGH_TOLERANCE

    def is_off(count: int, share: int) -> bool:
        return abs(count - share) > max(_TOLERANCE, rough * share)

    off = [number for number, count in enumerate(held) if is_off(count, asked[number])]
    if not off:
        return []
    worst = max(off, key=lambda number: abs(held[number] - asked[number]))
    more = f", and {len(off) - 1} other nodes are also unbalanced" if len(off) > 1 else ""
    fair = fair_shares(layout.nodes, layout.partitions, bounds, held)
    why = "replicas must be on distinct nodes, hosts and zones"
    if any(map(is_off, held, fair, strict=False)):
        why = (
            f"the placement {layout.placement} is inherently uneven"
            if rough
            else "a better placement was not found"
        )
    return [
        f"node {layout.names[worst]} holds {held[worst]} replicas, but its fair share is {asked[worst]}"
        f"{more}: {why}"
    ]
