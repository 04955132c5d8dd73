"""The layout: the nodes that hold each partition. All placement of keys follows from it.

A layout has a version, and gossip spreads it to all nodes. Only an operator changes it. A node that is down
stays in the layout until a commit removes it (``staging.py``). During rebalancing, both the committed layout
and the previous one (``before``) are in force, and the layout takes three steps:

    COPYING     reads ask the old replicas; writes need a quorum of the old and of the new replicas
    SWITCHED    all new replicas have all data, and reads ask them; writes still need both quorums
    SETTLED     only the new layout is in force

Connected nodes are never more than one step apart, so every read quorum intersects every write quorum. A step
needs no vote, because it follows from the previous step and the nodes' reports (``rebalancing_reports.py``).
A layout's *mark* is a number that identifies and orders its version and step.

A layout lists each process of a multi-process node as a separate *holder* of partitions. ``Layout.by_node``
is the layout of whole nodes, which operators change and placements compute.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import Any, Final

import msgspec
import numpy as np
import numpy.typing as npt

from sadik.decoding import DECODE_ERRORS
from sadik.errors import InvalidRequest, LimitReached, ProtocolError
from sadik.hashing.digest import BLAKE3
from sadik.ids import NodeId, node_of, process_name
from sadik.members.copies import Copies, Order, sites_of
from sadik.members.layout_node import LayoutNode, check_node
from sadik.members.placements.choice import BALANCED, Placement
from sadik.members.preference import preference_order
from sadik.members.processes import counts_of, to_nodes, to_processes

NODES_MAX: Final = 256
"""The most nodes of a layout.

Every node keeps all preference lists, which take 8 MiB at 16384 partitions. Dynamo 6.6 names a similar limit.
"""
PARTITIONS_MAX: Final = 1 << 16
REPLICAS_DEFAULT: Final = 3
REPLICAS_MAX: Final = 16

COPYING, SWITCHED, SETTLED = range(3)
"""Steps of a layout."""
STEP_NAMES: Final = ("copying", "switching", "settled")
"""The names of the steps in JSON documents."""

STEP_DESCRIPTIONS: Final = (
    "copying data to new replicas",
    "switching reads to new replicas",
    "rebalancing complete",
)
"""A description of each step, for the log."""

_FORMAT: Final = 1
_FORMAT_MOVING: Final = 2
"""The format of a layout that is not settled, which has further fields."""
_FORMAT_PLACED: Final = 3
"""The format of a layout with another placement than the default, which has all fields."""


class ResizedBucket(msgspec.Struct, frozen=True, array_like=True):
    """A bucket whose N changes with a layout: its keys had ``before`` replicas, and get ``after``."""

    bucket: bytes
    before: Copies
    after: Copies


class _StoredLayout(msgspec.Struct, frozen=True, array_like=True):
    format: int
    version: int
    partitions: int
    replicas: int
    nodes: tuple[LayoutNode, ...]
    assignment: bytes


class _StoredMovingLayout(_StoredLayout, frozen=True, array_like=True):
    step: int = SETTLED
    before: bytes = b""
    resized: tuple[ResizedBucket, ...] = ()
    is_revert: bool = False


class _StoredPlacedLayout(_StoredMovingLayout, frozen=True, array_like=True):
    placement: Placement = BALANCED
    seeds: tuple[tuple[NodeId, str], ...] = ()


@dataclass(frozen=True, eq=False)
class Layout:
    """One immutable version of the map from partitions to nodes.

    Attributes:
        version: 0 for a node that has not received a layout yet, 1 for a cluster just founded.
        partitions: Q, a power of two, fixed when the cluster is founded.
        replicas: The number of nodes that each partition is assigned to, if there are enough nodes.
        nodes: Sorted by name; a node's index here is its number.
        assignment: Node numbers, uint16, shape (Q, ``width``), read-only; the nodes of a row are distinct,
            and the first one coordinates when all are up.
        before: The previous, settled layout, which is also in force; None once this one is settled.
        step: COPYING, SWITCHED or SETTLED.
        resized: The buckets whose N changes; empty once this layout is settled.
        is_revert: This layout reverts ``before``, whose data was still being copied.
        placement: The strategy that has computed the assignment, and computes the next one.
        seeds: The nodes whose placement seed (``Task.seeds``) is not their name, sorted, each with its seed.
    Raises:
        InvalidRequest: One of these conditions is violated, or a limit of this module is exceeded.
    """

    version: int
    partitions: int
    replicas: int
    nodes: tuple[LayoutNode, ...]
    assignment: npt.NDArray[np.uint16]
    before: Layout | None = None
    step: int = SETTLED
    resized: tuple[ResizedBucket, ...] = ()
    is_revert: bool = False
    placement: Placement = BALANCED
    seeds: tuple[tuple[NodeId, str], ...] = ()

    def __post_init__(self) -> None:
        _check_shape(self)
        _check_placement(self)
        _check_step(self)
        for node in self.nodes:
            check_node(node)
        _check_processes(self)
        rows = np.ascontiguousarray(self.assignment)
        if rows is self.assignment and rows.flags.writeable:
            rows = rows.copy()
        rows.flags.writeable = False
        object.__setattr__(self, "assignment", rows)

    @classmethod
    def empty(cls, partitions: int, replicas: int = REPLICAS_DEFAULT, *, version: int = 0) -> Layout:
        """Layout without nodes.

        Version 0: a node has not heard of its cluster's layout yet. Version 1: the cluster was founded to
        wait for its first commit, so that no data is there before it.
        """
        return cls(version, partitions, replicas, (), np.empty((partitions, 0), dtype=np.uint16))

    @classmethod
    def founded(cls, node: LayoutNode, partitions: int, replicas: int = REPLICAS_DEFAULT) -> Layout:
        """First layout of a cluster: version 1, the founder alone."""
        return cls(1, partitions, replicas, (node,), np.zeros((partitions, 1), dtype=np.uint16))

    @classmethod
    @lru_cache(maxsize=8)  # Decoded twice at startup, and by each node in a shared process.
    def decode(cls, data: bytes) -> Layout:
        """Decode a layout from ``encoded`` bytes.

        Raises:
            ProtocolError: Bytes that ``encoded`` never gives.
        """
        try:
            stored = msgspec.msgpack.decode(data, type=_StoredPlacedLayout)
            if not _FORMAT <= stored.format <= _FORMAT_PLACED:
                raise ProtocolError(
                    f"unsupported layout format {stored.format}, expected {_FORMAT} to {_FORMAT_PLACED}"
                )
            width = _width(stored.replicas, stored.nodes)
            flat = np.frombuffer(stored.assignment, dtype="<u2").astype(np.uint16)
            layout = cls(
                stored.version,
                stored.partitions,
                stored.replicas,
                stored.nodes,
                flat.reshape(stored.partitions, width),
                cls.decode(stored.before) if stored.before else None,
                stored.step,
                stored.resized,
                stored.is_revert,
                stored.placement,
                stored.seeds,
            )
        except (*DECODE_ERRORS, ValueError) as error:
            raise ProtocolError(f"invalid layout: {error}") from None
        if layout.encoded != data:
            raise ProtocolError("invalid layout: its encoding is not canonical")
        return layout

    @cached_property
    def encoded(self) -> bytes:
        """MessagePack, identical for equal layouts everywhere."""
        fields = (self.version, self.partitions, self.replicas, self.nodes)
        flat = self.assignment.astype("<u2").tobytes()
        moving = (self.step, self.before.encoded if self.before else b"", self.resized, self.is_revert)
        if self.placement != BALANCED:
            placed = (self.placement, self.seeds)
            return msgspec.msgpack.encode(
                _StoredPlacedLayout(_FORMAT_PLACED, *fields, flat, *moving, *placed)
            )
        if self.before is None:
            return msgspec.msgpack.encode(_StoredLayout(_FORMAT, *fields, flat))
        return msgspec.msgpack.encode(_StoredMovingLayout(_FORMAT_MOVING, *fields, flat, *moving))

    @cached_property
    def target(self) -> bytes:
        """The digest of this version once it is settled. It is the same in all steps."""
        if self.before is None:
            return self.digest
        return self.settled().digest

    def settled(self) -> Layout:
        """This version after its data has moved."""
        return replace(self, step=SETTLED, before=None, resized=(), is_revert=False)

    @cached_property
    def mark(self) -> int:
        """A uint64 that orders layouts by version, step and digest. The layout with the greatest wins.

        A layout that reverts another one ranks between that layout's COPYING and SWITCHED. After the switch
        it is too late to revert, because the old replicas may lack writes.
        """
        if self.is_revert and self.before is not None:
            steps = 4 * self.before.version + 1
        else:
            steps = 4 * self.version + (0, 2, 3)[self.step]
        return steps << 24 | int.from_bytes(self.digest[:3], "big")

    @property
    def is_settled(self) -> bool:
        """Whether no rebalancing is in progress, so that only this layout is in force."""
        return self.before is None

    @property
    def reading(self) -> Layout:
        """The layout whose replicas reads ask."""
        return self.before if self.before is not None and self.step == COPYING else self

    @property
    def all_nodes(self) -> tuple[NodeId, ...]:
        """The nodes of this layout and of ``before``, sorted."""
        return self.names if self.before is None else tuple(sorted({*self.names, *self.before.names}))

    def advanced(self) -> Layout:
        """The next step of a layout that is not settled."""
        assert self.before is not None, "cannot advance a layout whose rebalancing is complete"
        step = self.step + 1
        return self.settled() if step == SETTLED else replace(self, step=step)

    def reverted(self) -> Layout:
        """Return a new version that restores the previous layout.

        Every write has reached the old replicas as well, so reads can ask them at once.
        """
        assert self.before is not None, (
            "a layout whose rebalancing is complete can be changed only by a commit"
        )
        return replace(
            self.before,
            version=self.version + 1,
            step=SWITCHED,
            before=self.settled(),
            resized=tuple(
                ResizedBucket(resized.bucket, resized.after, resized.before) for resized in self.resized
            ),
            is_revert=True,
        )

    @cached_property
    def digest(self) -> bytes:
        """Digest of 16 bytes that names this layout."""
        return BLAKE3.digest(self.encoded)

    @cached_property
    def names(self) -> tuple[NodeId, ...]:
        return tuple(node.node for node in self.nodes)

    @cached_property
    def processes(self) -> dict[NodeId, int]:
        """The number of processes of each node."""
        return counts_of(self.names)

    @cached_property
    def by_node(self) -> Layout:
        """This layout with each node as one holder, whatever its number of processes."""
        before = None if self.before is None else self.before.by_node
        if len(self.processes) == len(self.nodes) and before is self.before:
            return self
        nodes = tuple(node for node in self.nodes if node.node in self.processes)
        return replace(self, nodes=nodes, assignment=to_nodes(self.assignment, self.names), before=before)

    def with_processes(self, counts: Mapping[NodeId, int]) -> Layout:
        """This settled layout with other numbers of processes for some of its nodes."""
        whole, counts = self.by_node, {**self.processes, **counts}
        processes = [
            msgspec.structs.replace(node, node=process_name(node.node, number))
            for node in whole.nodes
            for number in range(1, counts[node.node] + 1)
        ]
        if len(processes) == len(whole.nodes):
            return whole
        processes.sort(key=lambda process: process.node)
        rows = to_processes(whole.assignment, [process.node for process in processes])
        return replace(whole, nodes=tuple(processes), assignment=rows)

    @cached_property
    def zones(self) -> dict[NodeId, str]:
        """The zone of each node of this layout and of ``before``."""
        before = () if self.before is None else self.before.nodes
        return {node.node: node.zone for node in (*before, *self.nodes)}

    @cached_property
    def _numbers(self) -> dict[NodeId, int]:
        return {name: number for number, name in enumerate(self.names)}

    @cached_property
    def order(self) -> npt.NDArray[np.uint16]:
        """The preference list of each partition: the primaries, then the fallbacks.

        uint16, shape (Q, number of nodes), read-only. A list has one process of each node.

        Cost: made once for all steps; at 1024 partitions 1 ms for 5 nodes, 30 ms for 100.
        """
        return _order_of(self.nodes, self.assignment.shape, self.assignment.tobytes())

    @property
    def width(self) -> int:
        """Replicas that each partition has: ``replicas``, or the number of nodes if that is less."""
        return int(self.assignment.shape[1])

    @property
    def partition_bits(self) -> int:
        return self.partitions.bit_length() - 1

    @property
    def majority(self) -> int:
        """Number of nodes that must agree to a commit; 0 for a layout without nodes."""
        return len(self.processes) // 2 + 1 if self.nodes else 0

    def number_of(self, node: NodeId) -> int:
        """Number of a node, -1 for one that is not in the layout."""
        return self._numbers.get(node, -1)

    def seeds_of(self, nodes: Iterable[LayoutNode]) -> tuple[str, ...]:
        """The placement seed (``Task.seeds``) of each given node."""
        inherited = dict(self.seeds)
        return tuple(inherited.get(node.node, node.node) for node in nodes)

    def held(self) -> npt.NDArray[np.int64]:
        """Count each node's partitions: all, and those where it is first. int64, shape (2, len(nodes))."""
        columns = (self.assignment.reshape(-1), self.assignment[:, :1].reshape(-1))
        return np.stack([np.bincount(column, minlength=len(self.nodes)) for column in columns])

    def as_document(self) -> dict[str, Any]:
        """JSON document for clients and people, read by ``from_document``.

        ``share`` is a node's part of all replicas.
        """
        counts = self.held().tolist()
        slots = max(self.assignment.size, 1)
        return {
            "version": self.version,
            "step": STEP_NAMES[self.step],
            "partitions": self.partitions,
            "replicas": self.replicas,
            **self.placement.as_document(),
            "nodes": [
                {
                    "node": node.node,
                    "host": node.host,
                    "zone": node.zone,
                    "capacity": node.capacity,
                    "partitions": any_,
                    "first": first,
                    "share": any_ / slots,
                }
                for node, any_, first in zip(self.nodes, *counts, strict=True)
            ],
            "assignment": base64.b64encode(self.assignment.astype("<u2").tobytes()).decode(),
            "width": self.width,
        }

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> Layout:
        """Layout of a document that ``as_document`` has made, without seeds; further fields are ignored.

        Raises:
            ProtocolError: Not such a document.
        """
        try:
            nodes = tuple(
                LayoutNode(NodeId(item["node"]), item["host"], item["zone"], item["capacity"])
                for item in document["nodes"]
            )
            flat = np.frombuffer(base64.b64decode(document["assignment"]), dtype="<u2").astype(np.uint16)
            rows = flat.reshape(document["partitions"], _width(document["replicas"], nodes))
            placement = Placement(document.get("placement", BALANCED.name), document.get("vnodes", 0))
            fields = (document["version"], document["partitions"], document["replicas"], nodes, rows)
            return cls(*fields, placement=placement)
        except (KeyError, TypeError, ValueError) as error:
            raise ProtocolError(f"invalid layout document: {error}") from None

    def __eq__(self, other: object) -> bool:
        return self.encoded == other.encoded if isinstance(other, Layout) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.encoded)


def owners_of(layout: Layout, copies: Copies) -> Order:
    """Each partition's replicas: shape (Q, replicas)."""
    if isinstance(copies, int):
        # Avoid `Layout.order` if possible, because it takes seconds for a large layout.
        return (layout.assignment if copies <= layout.width else layout.order)[:, :copies]
    order, count = order_by_site(layout, copies)
    return order[:, :count]


@lru_cache(maxsize=64)
def order_by_site(layout: Layout, copies: str) -> tuple[Order, int]:
    """Return preference lists that begin with the replicas of all sites, and the number of replicas.

    The first nodes of a site in each list are its replicas. Over all partitions each node gets an even part.
    If a site has fewer nodes than copies, each of its nodes has one.
    """
    zones = np.array([node.zone for node in layout.nodes])[layout.order]
    is_owner = np.zeros(zones.shape, dtype=np.bool_)
    for site, count in sites_of(copies).items():
        is_inside = zones == site
        is_owner |= is_inside & (np.cumsum(is_inside, axis=1) <= count)
    order = np.take_along_axis(layout.order, np.argsort(~is_owner, axis=1, kind="stable"), axis=1)
    order.flags.writeable = False
    return order, int(is_owner[:1].sum())


def too_many(names: Sequence[NodeId]) -> str:
    """The refusal of a layout with more than ``NODES_MAX`` holders."""
    what = "nodes" if len(counts_of(names)) == len(names) else "processes"
    return f"too many {what} in the layout: {len(names)} (limit {NODES_MAX})"


@lru_cache(maxsize=8)
def _order_of(
    nodes: tuple[LayoutNode, ...], shape: tuple[int, ...], assignment: bytes
) -> npt.NDArray[np.uint16]:
    names, rows = [node.node for node in nodes], np.frombuffer(assignment, np.uint16).reshape(shape)
    whole = [node for node in nodes if node_of(node.node) == node.node]
    if len(whole) == len(nodes):
        order = preference_order(nodes, rows)
    else:
        order = to_processes(preference_order(whole, to_nodes(rows, names)), names)
    order.flags.writeable = False
    return order


def _width(replicas: int, nodes: Iterable[LayoutNode]) -> int:
    return min(replicas, len({node_of(node.node) for node in nodes}))


def _check_processes(layout: Layout) -> None:
    counts, names = layout.processes, layout.names
    if all(name in counts for name in names):
        return
    if {*names} != {process_name(node, at + 1) for node, count in counts.items() for at in range(count)}:
        raise InvalidRequest("invalid layout: a node's processes are not numbered consecutively from 1")
    if (to_processes(to_nodes(layout.assignment, names), names) != layout.assignment).any():
        raise InvalidRequest("a partition is assigned to the wrong process of a node")


def _check_shape(layout: Layout) -> None:
    partitions, count = layout.partitions, len(layout.nodes)
    if not 1 <= partitions <= PARTITIONS_MAX or partitions & (partitions - 1):
        raise InvalidRequest(f"partitions must be a power of two up to {PARTITIONS_MAX}, not {partitions}")
    if not 1 <= layout.replicas <= REPLICAS_MAX:
        raise InvalidRequest(f"replicas must be 1 to {REPLICAS_MAX}, not {layout.replicas}")
    if not 0 <= layout.version < 1 << 32:
        raise InvalidRequest(f"version must be 0 to 2**32 - 1, not {layout.version}")
    if count > NODES_MAX:
        raise LimitReached(too_many(layout.names))
    if any(node.node >= other.node for node, other in zip(layout.nodes, layout.nodes[1:], strict=False)):
        raise InvalidRequest("invalid layout: the nodes are not sorted and unique")
    rows = layout.assignment
    if rows.dtype != np.uint16 or rows.shape != (partitions, _width(layout.replicas, layout.nodes)):
        raise InvalidRequest(
            f"invalid assignment for {partitions} partitions: type {rows.dtype}, shape {rows.shape}"
        )
    ascending = np.sort(rows, axis=1)
    if rows.size and (int(rows.max()) >= count or (ascending[:, 1:] == ascending[:, :-1]).any()):
        raise InvalidRequest("a partition is assigned to a node twice, or to an unknown node")


def _check_placement(layout: Layout) -> None:
    layout.placement.check()
    if not layout.seeds:
        return
    inherited = dict(layout.seeds)
    if layout.placement == BALANCED or not inherited.keys() <= layout.processes.keys():
        raise InvalidRequest(
            "invalid layout: placement seeds are set for an unknown node or for the balanced strategy"
        )
    seeds = {inherited.get(node, node) for node in layout.processes}
    if len(seeds) < len(layout.processes) or not all(0 < len(seed) <= 80 for seed in seeds):
        raise InvalidRequest(
            "invalid layout: expected a unique placement seed of 1 to 80 characters for each node"
        )


def _check_step(layout: Layout) -> None:
    before = layout.before
    if (before is None) != (layout.step == SETTLED) or not COPYING <= layout.step <= SETTLED:
        raise InvalidRequest(
            f"invalid layout: step {layout.step} {'without' if before is None else 'with'} a previous layout"
        )
    if layout.is_revert and layout.step != SWITCHED:
        raise InvalidRequest(f"invalid layout: a revert cannot be in step {layout.step}")
    if before is not None and (
        before.before is not None
        or before.version >= layout.version
        or before.partitions != layout.partitions
    ):
        raise InvalidRequest(
            "invalid previous layout: expected an older, fully rebalanced layout with the same number of "
            "partitions"
        )
