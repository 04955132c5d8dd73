"""The view: one layout and the nodes that are up, as one node sees them.

``membership.py`` makes the views. A request takes the current one, and uses it until it ends. (The views that
nodes exchange in ``node/takeover`` are something else.)

A view is immutable, and a new one is made whenever the layout or a link changes. That must be cheap. So the
layout caches all that depends on it alone, and ``targets`` are computed on first use and shared by equal
views.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import compress
from typing import Final

import numpy as np
import numpy.typing as npt

from sadik.ids import NodeId, node_of
from sadik.kernels.buffers import Buffer
from sadik.members.copies import COPIES_MAX, Copies, Order
from sadik.members.layout import COPYING, Layout, order_by_site

NO_NODE: Final = 0xFFFF
"""Marks the absence of a node in arrays of node numbers."""


@dataclass(frozen=True, slots=True, weakref_slot=True, eq=False)
class Targets:
    """The replicas of each partition, for one N. All arrays are read-only.

    ``node/quorums/selection.py`` chooses among them.

    Attributes:
        n: Replicas of a key, at most the nodes of the layout.
        order: The preference lists: the primaries, and then the possible fallbacks.
        primaries: uint16, shape (Q, n): the nodes that should hold a key.
        live_primaries: uint8, shape (Q,): how many primaries are up.
        everywhere: Every node of the layout is a primary of every key.
        nodes, up, me, sites: As in ``View``.
        also: During rebalancing, the second set of replicas in which writes need a quorum; None if both sets
            are the same.
    """

    n: int
    order: Order
    primaries: npt.NDArray[np.uint16]
    live_primaries: npt.NDArray[np.uint8]
    everywhere: bool
    nodes: Sequence[NodeId]
    up: tuple[bool, ...]
    me: int
    sites: tuple[int, ...]
    also: Targets | None = None

    def primaries_among(self, numbers: Sequence[int]) -> npt.NDArray[np.int64]:
        """Return, for each partition, how many of its primaries are among the nodes with these numbers."""
        counts: npt.NDArray[np.int64] = np.isin(self.primaries, numbers).sum(axis=1)
        return counts


class View:
    """One layout and the nodes that are up.

    Attributes:
        number: Grows with every view that this node makes.
        nodes: Names of the nodes by number. While data moves, they are those of the old and of the new
            layout.
        me: This node's number, -1 when it is not in the layout.
        up: Whether each node can be reached, by number. This node itself always can.
        down: The names of the nodes that cannot be reached.
        alone: Whether the layout has this node and no other.
        has_one_node: Whether all holders are processes of one node, so that no key has a second replica.
        live_node_count: The number of nodes that are up. The processes of one node count once.
        holds_alone: Whether this process is the only replica of its keys, and no data moves.
        holders: Numbers of the nodes that reads may ask.
        partition_bits: log2 of the number of partitions.
        order: Preference lists of all nodes that reads may ask. They are those of ``Layout.order``, with the
            numbers of this view.
        sites: The site of each node, as a number: 0 is this node's own site, 1 the nearest one, and so on. A
            site is a zone. All nodes without a zone are one site.
        site_names: Names of the sites by these numbers.
    """

    __slots__ = (
        "_resized",
        "_shift",
        "_targets",
        "alone",
        "down",
        "has_one_node",
        "holders",
        "holds_alone",
        "layout",
        "live_node_count",
        "me",
        "nodes",
        "number",
        "order",
        "partition_bits",
        "site_names",
        "sites",
        "up",
    )

    def __init__(
        self,
        number: int,
        layout: Layout,
        me: NodeId,
        up: Collection[NodeId],
        nearest: Sequence[str] = (),
    ) -> None:
        """Number the nodes of a layout.

        Args:
            up: Names of the nodes with a live link. Names that are not in the layout are ignored.
            nearest: Sites by distance, this node's own first. All other sites follow by name.

        Cost: O(nodes); the first view of a layout also makes its ``order``.
        """
        self.number = number
        self.layout = layout
        self.nodes = layout.all_nodes
        self.me = self.nodes.index(me) if me in self.nodes else -1
        self.up = tuple([name == me or name in up for name in self.nodes])
        self.down = frozenset(self.nodes).difference(compress(self.nodes, self.up))
        self.alone = self.nodes == (me,)
        self.has_one_node = len({*map(node_of, self.nodes)}) == 1
        self.live_node_count = len({*map(node_of, compress(self.nodes, self.up))})
        self.holds_alone = self.alone or (self.has_one_node and self.me >= 0 and layout.is_settled)
        self.holders = [at for at, name in enumerate(self.nodes) if layout.reading.number_of(name) >= 0]
        self.partition_bits = layout.partition_bits
        self.order, _ = orders_of(layout)
        zones = layout.zones
        own = [zones[me]] if me in zones else []
        self.site_names = tuple(dict.fromkeys([*(nearest or own), *sorted({*zones.values()})]))
        site_numbers = {site: number for number, site in enumerate(self.site_names)}
        self.sites = tuple([site_numbers[zones[name]] for name in self.nodes])
        self._shift = np.uint16(16 - self.partition_bits)
        self._targets: dict[tuple[Copies, Copies], Targets] = {}
        # By bucket: the N for reads, and the second N that writes must satisfy, too.
        is_copying = layout.step == COPYING
        self._resized = {
            resized.bucket: (resized.before, resized.after) if is_copying else (resized.after, resized.before)
            for resized in layout.resized
        }

    def partition_of(self, digest: bytes | bytearray) -> int:
        """Partition of a key's digest: its top bits."""
        return int.from_bytes(digest[:2], "big") >> (16 - self.partition_bits)

    def partitions_of(self, count: int, digests: Buffer) -> npt.NDArray[np.uint16]:
        """Return the partitions of ``count`` packed digests, as a new uint16 array.

        Args:
            digests: At least ``16 * count`` bytes.
        Raises:
            ValueError: ``digests`` is too short.
        Cost: 2 us, and 2 ns a digest.
        """
        words: npt.NDArray[np.uint16] = np.frombuffer(memoryview(digests), dtype=">u2", count=8 * count)
        return words[::8] >> self._shift

    def effective_n(self, copies: Copies) -> int:
        """The number of a key's replicas, limited by the number of nodes."""
        return order_by(self.layout, copies)[1]

    def preference(self, partition: int, count: int, copies: Copies = COPIES_MAX) -> tuple[NodeId, ...]:
        """First ``count`` nodes of a partition, up or not; fewer when there are not so many."""
        order, _ = order_by(self.layout, copies)
        return tuple([self.nodes[number] for number in order[partition, :count].tolist()])

    def targets(self, copies: Copies, bucket: bytes = b"") -> Targets:
        """Return the targets of a bucket with this number of copies. The result is cached.

        Args:
            bucket: The bucket's name, which matters only while its N changes.
        Cost: 1 ms the first time for 1024 partitions and 5 nodes.
        """
        most = len(self.nodes)
        reads, writes = self._resized.get(bucket, (copies, copies))
        wanted = (
            min(reads, most) if isinstance(reads, int) else reads,
            min(writes, most) if isinstance(writes, int) else writes,
        )
        targets = self._targets.get(wanted)
        if targets is None:
            targets = self._targets[wanted] = _make_targets(
                self.layout, self.up, self.me, self.sites, *wanted
            )
        return targets

    def owners(self, partition: int, copies: Copies, bucket: bytes = b"") -> tuple[NodeId, ...]:
        """The primaries of a partition in a bucket. While data moves, they are those of both layouts."""
        targets = self.targets(copies, bucket)
        numbers = targets.primaries[partition].tolist()
        if targets.also is not None:
            numbers += targets.also.primaries[partition].tolist()
        return tuple([self.nodes[number] for number in dict.fromkeys(numbers)])


@lru_cache(maxsize=8)  # A view is made whenever a node comes or goes.
def orders_of(layout: Layout) -> tuple[Order, Order | None]:
    """Return the preference lists for reads, and the second lists for writes while data moves.

    Both hold indices of ``Layout.everybody``.

    Cost: once for a layout; 30 ms for 1024 partitions and 100 nodes, 2 s for 16384 and 200.
    """
    if layout.before is None:
        return layout.order, None
    numbers = {name: number for number, name in enumerate(layout.all_nodes)}
    orders = {}
    for side in (layout, layout.before):
        orders[side] = np.array([numbers[name] for name in side.names], dtype=np.uint16)[side.order]
        orders[side].flags.writeable = False
    first = orders.pop(layout.reading)
    return first, orders.popitem()[1]


@lru_cache(maxsize=32)
def _order_by_site(layout: Layout, copies: str, *, then: bool) -> tuple[Order, int]:
    sides = (
        layout.reading,
        *(other for other in (layout.before, layout) if other not in (None, layout.reading)),
    )
    side = sides[then and layout.before is not None]
    assert side is not None
    order, count = order_by_site(side, copies)
    numbers = {name: number for number, name in enumerate(layout.all_nodes)}
    renumbered = np.array([numbers[name] for name in side.names], dtype=np.uint16)[order]
    renumbered.flags.writeable = False
    return renumbered, count


def order_by(layout: Layout, copies: Copies, *, then: bool = False) -> tuple[Order, int]:
    """Return the preference lists for some copies, as indices of all nodes, and the number of primaries.

    Args:
        then: Return the second lists, which only writes use while data moves.
    """
    if not isinstance(copies, int):
        return _order_by_site(layout, copies, then=then)
    first, second = orders_of(layout)
    order = second if then and second is not None else first
    return order, min(copies, order.shape[1])


@lru_cache(maxsize=64)  # A node that comes back, or a link that flaps, repeats an earlier view.
def _make_targets(
    layout: Layout, up: tuple[bool, ...], me: int, sites: tuple[int, ...], copies: Copies, also: Copies
) -> Targets:
    targets = _targets_of(*order_by(layout, copies), layout.all_nodes, up, me, sites)
    if layout.before is None:
        return targets
    second = _targets_of(*order_by(layout, also, then=True), layout.all_nodes, up, me, sites)
    if targets.n == second.n and _have_same_replicas(layout, copies, also):
        return targets
    return replace(targets, also=second)


@lru_cache(maxsize=32)
def _have_same_replicas(layout: Layout, copies: Copies, also: Copies) -> bool:
    """Whether the old and the new layout give each partition the same replicas."""
    (order, n), (other, _) = order_by(layout, copies), order_by(layout, also, then=True)
    return bool((np.sort(order[:, :n]) == np.sort(other[:, :n])).all())


def _targets_of(
    order: Order, n: int, nodes: Sequence[NodeId], up: tuple[bool, ...], me: int, sites: tuple[int, ...]
) -> Targets:
    primaries = np.ascontiguousarray(order[:, :n])
    live_primaries = np.array(up, dtype=np.bool_)[primaries].sum(axis=1, dtype=np.uint8)
    primaries.flags.writeable = live_primaries.flags.writeable = False
    return Targets(n, order, primaries, live_primaries, 0 < n == len(up), nodes, up, me, sites)
