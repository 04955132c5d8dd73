"""Assigns partitions to nodes for the placement ``balanced``. Every node computes the same assignment.

This is Dynamo's third strategy (6.2), extended by replicas, hosts, zones and capacities. It moves little
data. ``placements/balanced.py`` and ``placements/copysets.py`` call it. ``AssignmentTable`` has a row for
each of the Q partitions and a slot for each replica, and is filled in four steps:

1. Replicas stay where the old layout has them, as far as hosts and zones allow (``keep``, ``prune``).
2. A replica without a node goes to the node that is furthest below its share (``fill``, ``shares.py``).
3. Nodes above their share give replicas to nodes below it (``relieve``). Where a node cannot give one
   directly, it gives one through others, along the shortest chain in which each node can give a replica to
   the next (``exchange``). Such a chain is an augmenting path of a flow. Garage solves the whole assignment
   as one flow; the result here is nearly as good, and takes a fraction of the time.
4. The replicas of each partition are ordered, so that each node is the first replica, the second replica and
   so on in its share of the partitions (``put_in_order``).

Ties are broken by hashes of partition and node, so that all nodes give and take alike.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.ids import NodeId
from sadik.members.layout_node import LayoutNode
from sadik.members.preference import scores_of
from sadik.members.shares import SpreadBounds, fair_shares

Matrix = npt.NDArray[np.int64]
Mask = npt.NDArray[np.bool_]

FREE: Final = -1
_NEVER: Final = 1 << 62


def place(
    nodes: Sequence[LayoutNode],
    partitions: int,
    replicas: int,
    *,
    before: tuple[Sequence[NodeId], npt.NDArray[np.uint16]] | None = None,
) -> npt.NDArray[np.uint16]:
    """Return each partition's nodes as indices of ``nodes``.

    The result is uint16, shape (partitions, min(replicas, len(nodes))). A partition's replicas are on
    distinct nodes, and spread as evenly as possible over hosts, then over zones. Within these limits each
    node holds its share by capacity, and is the first replica in its share, give or take two.

    Args:
        nodes: Sorted by name, at least one.
        before: Names of the nodes of the layout that is changed, and its assignment in numbers of those
            names.
    Cost: at 1024 partitions 0.2 s, at worst 0.7 s; at 16384 partitions and 100 nodes 2 to 5 s.
    """
    names, rows = before or ((), np.empty((partitions, 0), dtype=np.uint16))
    return place_from(nodes, renumbered(names, rows, nodes), min(replicas, len(nodes)))


def renumbered(
    names: Sequence[NodeId], assignment: npt.NDArray[np.uint16], nodes: Sequence[LayoutNode]
) -> Matrix:
    """Translate an assignment from indices of ``names`` to those of ``nodes``; ``FREE`` for absent nodes."""
    numbers = {node.node: number for number, node in enumerate(nodes)}
    return np.array([numbers.get(name, FREE) for name in names], dtype=np.int64)[assignment]


def place_from(nodes: Sequence[LayoutNode], kept: Matrix, width: int) -> npt.NDArray[np.uint16]:
    """Assign partitions like ``place``, starting from the result of ``renumbered``. Needs ``width`` nodes."""
    partitions = len(kept)
    table = AssignmentTable(nodes, partitions, width)
    table.keep(kept)
    table.due = np.array(fair_shares(nodes, partitions, table.bounds, table.load.tolist()), dtype=np.int64)
    table.prune()
    table.fill()
    table.relieve()
    table.exchange()
    put_in_order(table.rows, table.scores, table.shuffled, len(nodes))
    return table.rows.astype(np.uint16)


class AssignmentTable:
    """The working table of partitions and their replicas, while an assignment is computed.

    Attributes:
        rows: Node of each replica or ``FREE``, shape (Q, width); its order is kept.
        holds: True where a node has a replica of a partition, shape (Q, nodes).
        hosts, zones: Replicas of a partition in each group, shapes (Q, hosts) and (Q, zones).
        load, due: The number of replicas that each node has, and should have.
        scores: A pseudo-random number for each partition and node, uint64.
        salt: A pseudo-random number for each partition that depends on the set of nodes, uint64.
        shuffled: The partitions in the order of their salt, so that successive changes pick different ones.
    """

    def __init__(self, nodes: Sequence[LayoutNode], partitions: int, width: int) -> None:
        self.names = [node.node for node in nodes]
        self.bounds = SpreadBounds.of(nodes, width)
        self.scores = scores_of(self.names, partitions)
        seed = ",".join(f"{node.node}={node.capacity}" for node in nodes)
        self.salt = scores_of([seed], partitions)[:, 0]
        self.shuffled: list[int] = np.argsort(self.salt, kind="stable").tolist()
        self.rows: Matrix = np.full((partitions, width), FREE, dtype=np.int64)
        self.holds: Mask = np.zeros((partitions, len(nodes)), dtype=np.bool_)
        self.hosts: Matrix = np.zeros((partitions, len(self.bounds.host_low)), dtype=np.int64)
        self.zones: Matrix = np.zeros((partitions, len(self.bounds.zone_low)), dtype=np.int64)
        self.load: Matrix = np.zeros(len(nodes), dtype=np.int64)
        self.due: Matrix = np.zeros(len(nodes), dtype=np.int64)

    def keep(self, kept: Matrix) -> None:
        """Start from an old assignment, which may have unassigned replicas or another width."""
        width = self.rows.shape[1]
        if kept.shape[1] > width:
            # There are now fewer nodes than replicas. The remaining ones fit once the free slots go last.
            kept = np.take_along_axis(kept, np.argsort(kept == FREE, axis=1, kind="stable"), axis=1)[
                :, :width
            ]
        self.rows[:, : kept.shape[1]] = kept
        partitions, slots = np.nonzero(self.rows != FREE)
        held = self.rows[partitions, slots]
        self.holds[partitions, held] = True
        np.add.at(self.hosts, (partitions, self.bounds.host_of[held]), 1)
        np.add.at(self.zones, (partitions, self.bounds.zone_of[held]), 1)
        self.load = np.bincount(held, minlength=len(self.names))

    def put(self, partition: int, slot: int, node: int) -> None:
        """Assign one replica of a partition to a node, or to ``FREE``."""
        old = int(self.rows[partition, slot])
        self.rows[partition, slot] = node
        for changed, step in ((old, -1), (node, 1)):
            if changed != FREE:
                self.holds[partition, changed] = step > 0
                self.hosts[partition, self.bounds.host_of[changed]] += step
                self.zones[partition, self.bounds.zone_of[changed]] += step
                self.load[changed] += step

    def ranks_for(self, partition: int) -> Matrix:
        """Return each node's rank for the next replica of a partition. The lowest rank is preferred.

        The rank is the filled fraction of the node's share, plus a random fraction of one replica. Without
        the random part, nodes with equal shares would always meet in the same partitions.
        """
        chance = (self.scores[partition] >> np.uint64(40)).astype(np.int64)
        fullness = ((self.load << 24) + chance) // np.maximum(self.due, 1)
        return np.asarray(np.where(self.due > 0, fullness, _NEVER), np.int64)

    def prune(self) -> None:
        """Unassign the replicas that violate the bounds of hosts or zones."""
        for partition in np.nonzero(self._excess(slice(None)))[0].tolist():
            while (excess := self._excess_of(partition)) > 0:
                ranks = self.ranks_for(partition)
                slots = [slot for slot, node in enumerate(self.rows[partition].tolist()) if node != FREE]
                # Among equally good choices, remove the node that is furthest above its share.
                slots.sort(key=lambda slot: -int(ranks[self.rows[partition, slot]]))
                left = {slot: self._excess_without(partition, slot) for slot in slots}
                best = min(slots, key=left.__getitem__)
                assert left[best] < excess, "the spread bounds must be satisfiable"
                self.put(partition, best, FREE)

    def _excess(self, partitions: slice) -> Matrix:
        """Estimate for each partition how many replicas must go to meet the host and zone bounds."""
        bounds = self.bounds
        zones = self.zones[partitions]
        _, lacking = bounds.lacking(self.hosts[partitions])
        needed = np.maximum(lacking, bounds.zone_low - zones).sum(axis=1)
        free = (self.rows[partitions] == FREE).sum(axis=1)
        excess: Matrix = np.maximum(needed - free, 0)
        excess += np.maximum(self.hosts[partitions] - bounds.host_high, 0).sum(axis=1)
        excess += np.maximum(zones + lacking - bounds.zone_high, 0).sum(axis=1)
        return excess

    def _excess_of(self, partition: int) -> int:
        return int(self._excess(slice(partition, partition + 1))[0])

    def _excess_without(self, partition: int, slot: int) -> int:
        node = int(self.rows[partition, slot])
        self.put(partition, slot, FREE)
        excess = self._excess_of(partition)
        self.put(partition, slot, node)
        return excess

    def fill(self) -> None:
        """Assign every unassigned replica to the allowed node that is furthest below its share."""
        open_rows = (self.rows == FREE).any(axis=1)
        for partition in self.shuffled:
            if not open_rows[partition]:
                continue
            slots = np.nonzero(self.rows[partition] == FREE)[0]
            # Fill the slots in a pseudo-random order too.
            for slot in np.roll(slots, int(self.salt[partition]) % len(slots)).tolist():
                self.put(partition, slot, self._next(partition, self._addable(partition)))

    def _next(self, partition: int, allowed: Mask) -> int:
        """The allowed node that is furthest below its share."""
        nodes = np.nonzero(allowed)[0]
        return int(nodes[self.ranks_for(partition)[nodes].argmin()])

    def _addable(self, partition: int) -> Mask:
        """Return the nodes that may take a free slot of a partition, so that the rest can be filled."""
        free = int((self.rows[partition] == FREE).sum())
        addable = self.bounds.addable(self.hosts[partition], self.zones[partition], free)
        allowed: Mask = addable & ~self.holds[partition]
        return allowed

    def swappable(self, partitions: npt.NDArray[np.intp], node: int) -> Mask:
        """Nodes that may take over ``node``'s replicas: shape (partitions, nodes)."""
        bounds = self.bounds
        host, zone = bounds.host_of[node], bounds.zone_of[node]
        hosts, zones = self.hosts[partitions], self.zones[partitions]
        host_ok = (hosts < bounds.host_high) & (hosts[:, host] > bounds.host_low[host])[:, None]
        zone_ok = (zones < bounds.zone_high) & (zones[:, zone] > bounds.zone_low[zone])[:, None]
        host_ok[:, host] = True
        zone_ok[:, zone] = True
        allowed: Mask = host_ok[:, bounds.host_of] & zone_ok[:, bounds.zone_of] & ~self.holds[partitions]
        return allowed

    def relieve(self) -> None:
        """Move replicas from nodes above their share straight to nodes below, while there are such moves."""
        moved = True
        while moved and (self.load > self.due).any():
            moved = False
            for partition in self.shuffled:
                row = self.rows[partition]
                above = np.nonzero(self.load[row] > self.due[row])[0]
                if not len(above):
                    continue
                below = self.load < self.due
                furthest = np.argsort(-self.ranks_for(partition)[row[above]], kind="stable")
                for slot in above[furthest].tolist():
                    allowed = below & self.swappable(np.array([partition]), int(row[slot]))[0]
                    if allowed.any():
                        self.put(partition, slot, self._next(partition, allowed))
                        moved = True
                        break

    def exchange(self) -> None:
        """Even out the remaining loads along chains of nodes, each of which gives one replica to the next."""

        def takers(node: int) -> Mask:
            allowed = self.swappable(np.nonzero(self.holds[:, node])[0], node)
            found: Mask = np.count_nonzero(allowed, axis=0) > 0
            return found

        # Each transfer in a chain was possible by itself. If one blocks another, the rest of the chain waits
        # for the next search. The iteration limit only keeps two such chains from undoing each other forever.
        for _ in range(2 * int(np.maximum(self.load - self.due, 0).sum()) + len(self.names)):
            chain = shortest_chain(self.load > self.due, self.load < self.due, takers)
            for giver, taker in reversed(list(pairwise(chain))):
                held = np.nonzero(self.holds[:, giver])[0]
                held = held[self.swappable(held, giver)[:, taker]]
                if not len(held):
                    break
                partition = int(held[self.scores[held, taker].argmin()])
                self.put(partition, self.rows[partition].tolist().index(giver), taker)
            if not chain:
                break


def shortest_chain(sources: Mask, sinks: Mask, takers: Callable[[int], Mask]) -> list[int]:
    """Find a shortest path from a source to a sink along ``takers``; empty if there is none."""
    came_from: dict[int, int] = dict.fromkeys(np.nonzero(sources)[0].tolist(), FREE)
    queue = list(came_from)
    for node in queue:
        for taker in np.nonzero(takers(node))[0].tolist():
            if taker in came_from:
                continue
            came_from[taker] = node
            queue.append(taker)
            if sinks[taker]:
                chain = [taker]
                while (giver := came_from[chain[-1]]) != FREE:
                    chain.append(giver)
                return chain[::-1]
    return []


def put_in_order(rows: Matrix, scores: npt.NDArray[np.uint64], shuffled: Sequence[int], nodes: int) -> None:
    """Order each row so that every node has its share of each column, give or take one.

    The columns are filled one by one. A node is due an equal part of its remaining replicas in each column.
    Such a choice exists, because it is a flow with a fractional solution. Balanced columns stay unchanged.
    """
    width = rows.shape[1]
    for column in range(width - 1):
        rest = rows[:, column:]
        left = np.bincount(rest.reshape(-1), minlength=nodes)
        low, high = left // (width - column), -(-left // (width - column))
        counts = np.bincount(rest[:, 0], minlength=nodes)
        _shift_straight(rest, counts, low, high, shuffled)

        def takers(node: int, rest: Matrix = rest) -> Mask:
            return np.bincount(rest[rest[:, 0] == node, 1:].reshape(-1), minlength=nodes) > 0

        while True:
            above, below = counts > high, counts < low
            if not above.any() and not below.any():
                break
            chain = shortest_chain(
                above if above.any() else counts > low,
                below if below.any() else counts < high,
                takers,
            )
            # The nodes above and those below may be in groups that share no partition.
            chain = chain or shortest_chain(above, counts < high, takers)
            assert chain, "an even assignment must exist"
            for giver, taker in pairwise(chain):
                held = np.nonzero((rest[:, 0] == giver) & (rest[:, 1:] == taker).any(axis=1))[0]
                partition = int(held[scores[held, taker].argmin()])
                _swap(rest, counts, partition, taker)


def _shift_straight(rest: Matrix, counts: Matrix, low: Matrix, high: Matrix, shuffled: Sequence[int]) -> None:
    """Balance the first column as far as single swaps within a row can."""
    for partition in shuffled:
        first, *others = rest[partition].tolist()
        if counts[first] <= low[first]:
            continue
        limit = high if counts[first] > high[first] else low
        taker = min(others, key=lambda node: counts[node] - low[node])
        if counts[taker] < limit[taker]:
            _swap(rest, counts, partition, taker)


def _swap(rest: Matrix, counts: Matrix, partition: int, taker: int) -> None:
    row = rest[partition].tolist()
    column = row.index(taker)
    counts[row[0]] -= 1
    counts[taker] += 1
    rest[partition, 0], rest[partition, column] = taker, row[0]
