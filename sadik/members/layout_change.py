"""One change of the layout, such as a join, and the nodes that remain after some changes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Literal

import msgspec

from sadik.errors import InvalidRequest, LimitReached
from sadik.ids import PROCESSES_MAX, NodeId, node_of
from sadik.members.layout import NODES_MAX, Layout
from sadik.members.layout_node import CAPACITY_DEFAULT, LayoutNode, check_node
from sadik.members.placements import Placement

Action = Literal["join", "leave", "weight", "replace", "placement", "revert"]
NO_NODE: Final = NodeId("")


class LayoutChange(msgspec.Struct, frozen=True, array_like=True):
    """One staged change.

    Attributes:
        node: The node to change; empty for a change of the placement.
        capacity: New capacity of a node that joins or whose weight changes; 0 for the default, or for the
            capacity of the replaced node.
        host, zone: Labels of the node that comes in (join, replace).
        other: The node that takes the place of ``node`` (replace).
        stamp: A logical timestamp, greater than those of all changes that the staging node knew of. Of
            several changes to one node, the one with the greatest timestamp wins.
        processes: Number of processes of the node that comes in (join, replace).
        placement: The placement of the next layout (placement).
    """

    action: Action
    node: NodeId
    capacity: int = 0
    host: str = ""
    zone: str = ""
    other: NodeId = NodeId("")
    stamp: int = 0
    processes: int = 1
    placement: Placement | None = None

    @classmethod
    def of_placement(cls, placement: Placement) -> LayoutChange:
        """The change to another placement."""
        return cls("placement", NO_NODE, placement=placement)

    @property
    def packed(self) -> tuple[object, ...]:
        """The fields for messages and files.

        Nodes of older versions compare these bytes with their own, so the defaults of the last two are left
        out.
        """
        fields = msgspec.structs.astuple(self)
        if self.placement is not None:
            return fields
        return fields[:-2] if self.processes == 1 else fields[:-1]

    def as_document(self) -> dict[str, Any]:
        """JSON document with ``action``, ``node`` and the fields that the action has."""
        fields = {"capacity": self.capacity, "host": self.host, "zone": self.zone, "with": self.other}
        if self.placement is not None:
            fields |= self.placement.as_document()
        return {
            "action": self.action,
            "node": self.node,
            **{name: value for name, value in fields.items() if value},
        }


def changed_nodes(layout: Layout, changes: Iterable[LayoutChange]) -> tuple[LayoutNode, ...]:
    """Whole nodes of the layout after ``changes``.

    There is at most one change for each node, and the order of changes does not matter.

    Raises:
        InvalidRequest: A change that does not fit the layout, or two that contradict each other.
    """
    nodes = {node.node: node for node in layout.by_node.nodes}
    processes = dict(layout.processes)
    coming: dict[NodeId, LayoutNode] = {}
    for change in sorted(changes, key=lambda change: change.node):
        _check_change(change)
        if change.action == "placement":
            continue
        processes |= joining_processes(change)
        known = change.node in layout.names
        if (change.action == "join") == known:
            raise InvalidRequest(f"node {change.node} is {'already' if known else 'not'} in the layout")
        match change.action:
            case "leave":
                del nodes[change.node]
            case "weight":
                nodes[change.node] = msgspec.structs.replace(nodes[change.node], capacity=change.capacity)
            case "join":
                _add(layout, coming, change, change.node, change.capacity or CAPACITY_DEFAULT)
            case "replace":
                old = nodes.pop(change.node)
                _add(layout, coming, change, change.other, change.capacity or old.capacity)
    after = tuple(sorted([*nodes.values(), *coming.values()], key=lambda node: node.node))
    for node in after:
        check_node(node)
    if not after:
        raise InvalidRequest("cannot remove the last node of the cluster")
    if len(after) > NODES_MAX:
        raise LimitReached(f"too many nodes in the layout: {len(after)} (limit {NODES_MAX})")
    if (total := sum(processes[node.node] for node in after)) > NODES_MAX:
        raise LimitReached(f"too many processes in the layout: {total} (limit {NODES_MAX})")
    return after


def changed_placement(layout: Layout, changes: Iterable[LayoutChange]) -> Placement:
    """The placement after ``changes``."""
    return next((change.placement for change in changes if change.placement is not None), layout.placement)


def joining_processes(change: LayoutChange) -> dict[NodeId, int]:
    """The node that a change brings in, with its number of processes; empty for other changes."""
    if change.action not in ("join", "replace"):
        return {}
    return {change.node if change.action == "join" else change.other: change.processes}


def _check_change(change: LayoutChange) -> None:
    if change.placement is not None:
        change.placement.check()
    is_placement = change.action == "placement"
    if is_placement != (change.placement is not None) or (is_placement and change.node):
        raise InvalidRequest("invalid layout change: expected either a node or a placement strategy")
    for name in (change.node, change.other):
        if node_of(name) != name:
            raise InvalidRequest(f"{name} is a process of node {node_of(name)}: specify the node instead")
    if not 1 <= change.processes <= PROCESSES_MAX:
        raise InvalidRequest(f"a node must have 1 to {PROCESSES_MAX} processes, not {change.processes}")


def _add(
    layout: Layout, coming: dict[NodeId, LayoutNode], change: LayoutChange, name: NodeId, capacity: int
) -> None:
    if name in layout.names:
        raise InvalidRequest(f"cannot replace {change.node}: node {name} is already in the layout")
    if name in coming:
        raise InvalidRequest(f"node {name} cannot be added twice ({change.action} {change.node})")
    coming[name] = LayoutNode(name, change.host, change.zone, capacity)
