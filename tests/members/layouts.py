"""Nodes, layouts and member records for the tests of members."""

from __future__ import annotations

import msgspec
import numpy as np
from hypothesis import strategies as st

from sadik.ids import NodeId
from sadik.members.assignment import place
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.plan import LayoutPlan, gains
from sadik.members.staging import LayoutState
from sadik.members.state import Member, MemberTable

A, B, C, D = (NodeId(name) for name in ("amber", "birch", "cedar", "dogwood"))


def nodes_of(
    count: int, *, hosts: int = 0, zones: int = 1, capacities: tuple[int, ...] = (100,)
) -> tuple[LayoutNode, ...]:
    """``count`` nodes, assigned round-robin to ``hosts`` (0: one host each), and those to ``zones``."""
    host_numbers = [number % hosts if hosts else number for number in range(count)]
    return tuple(
        LayoutNode(
            NodeId(f"n{number:03}"),
            f"h{host_number}" if hosts else "",
            f"z{host_number % zones}",
            capacities[number % len(capacities)],
        )
        for number, host_number in enumerate(host_numbers)
    )


def layout_of(nodes: tuple[LayoutNode, ...], partitions: int = 64, replicas: int = 3) -> Layout:
    return Layout(1, partitions, replicas, nodes, place(nodes, partitions, replicas))


def changed(layout: Layout, *changes: LayoutChange) -> Layout:
    """The layout after a commit of these changes, once it is settled."""
    state = LayoutState(layout)
    for change in changes:
        state.stage(change)
    return settled(state, state.plan())


def settled(state: LayoutState, plan: LayoutPlan) -> Layout:
    """Commit a plan, and take all steps of its layout."""
    state.committed(plan)
    while not state.layout.is_settled:
        state.advance()
    return state.layout


def distinct(layout: Layout, labels: list[str]) -> list[int]:
    """How many distinct labels each partition's replicas have."""
    return [len({labels[number] for number in row}) for row in layout.assignment.tolist()]


@st.composite
def clusters(draw: st.DrawFn, *, nodes_max: int = 9) -> tuple[LayoutNode, ...]:
    """Nodes with labels and capacities. Each host is in one zone, and some nodes have no host label."""
    count = draw(st.integers(1, nodes_max))
    zone_of_host = draw(st.lists(st.integers(0, 3), min_size=nodes_max, max_size=nodes_max))
    names = draw(st.lists(st.integers(0, 99), min_size=count, max_size=count, unique=True))
    nodes = []
    for name in sorted(names):
        host = draw(st.integers(-1, nodes_max - 1))
        zone = zone_of_host[host] if host >= 0 else draw(st.integers(0, 3))
        capacity = draw(st.sampled_from([1, 50, 100, 100, 300, 1_000_000]))
        label = f"h{host}" if host >= 0 else ""
        nodes.append(LayoutNode(NodeId(f"n{name:02}"), label, f"z{zone}", capacity))
    return tuple(nodes)


def partition_digests(layout: Layout) -> bytes:
    """One digest in each partition, packed, in order."""
    tops = np.arange(layout.partitions, dtype=np.uint64) << np.uint64(64 - layout.partition_bits)
    if layout.partitions == 1:
        tops = np.zeros(1, dtype=np.uint64)
    return b"".join(int(top).to_bytes(8, "big") + b"\xff" * 8 for top in tops)


def hosts_of(layout: Layout) -> list[str]:
    return [node.host or f"\0{node.node}" for node in layout.nodes]


def zones_of(layout: Layout) -> list[str]:
    return [node.zone for node in layout.nodes]


def gained_by(before: Layout, after: Layout) -> dict[NodeId, int]:
    """The number of partitions that each node gains, for the nodes that gain any."""
    return {node: len(partitions) for node, partitions in gains(before, after, after.replicas).items()}


def founded(partitions: int = 16) -> Layout:
    return Layout.founded(LayoutNode(A), partitions)


def join(node: NodeId, **more: object) -> LayoutChange:
    return msgspec.structs.replace(LayoutChange("join", node), **more)


def member(name: str = "amber", **overrides: object) -> Member:
    fields = {"directory": 1, "incarnation": 1, "actor": 7, "host": "h1", "zone": "z1", **overrides}
    return Member(NodeId(name), **fields)  # type: ignore[arg-type]


def removed(table: MemberTable, name: str = "amber", **seen: bool) -> Member:
    return table.remove(NodeId(name), **{"is_up": False, "in_layout": False, **seen}, now_ms=9)
