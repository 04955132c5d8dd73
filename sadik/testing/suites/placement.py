"""The conformance suite of placements."""

from __future__ import annotations

import json
import os
import subprocess
from collections import Counter
from collections.abc import Iterable
from enum import StrEnum
from typing import ClassVar

import pytest

from sadik.env.imports import PYTHON
from sadik.ids import NodeId
from sadik.members.layout import Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.layout_node import LayoutNode
from sadik.members.placements import Placement
from sadik.members.plan import gains
from sadik.members.staging import first_layout, next_layout
from sadik.testing.suites.rules import checks

_IN_ANOTHER_PROCESS = """
import json, sys
from sadik.members.placements import Placement
from sadik.testing.suites.placement import _sample
print(_sample(Placement(*json.loads(sys.argv[1]))).digest.hex())
"""


class Rule(StrEnum):
    """The rules that a placement must follow."""

    ANY_SHAPE = (
        "A strategy returns valid lists for any number of nodes, partitions and replicas, and leaves no "
        "node empty if there are enough partitions."
    )
    PURE = "The lists depend only on the task, not on the process."
    BALANCE = "Nodes hold and coordinate shares in proportion to their capacities, within `unevenness_max`."
    SPREAD = "Each list has enough nodes to place the replicas on different hosts and in different zones."
    MOVES = "A join or leave moves at most `moves_max` times the replicas of that node."
    REPLACEMENT = (
        "A node that replaces another inherits its partitions, so a strategy hashes `seeds` instead of names."
    )


class PlacementSuite:
    """Tests an installed placement. Each result also passes the checks that a node applies.

    Attributes:
        name: The placement's entry point.
        vnodes: The value of ``--vnodes``.
        unevenness_max: The largest relative deviation of a node from its fair share.
        moves_max: The most replicas that a join or leave may move, as a multiple of that node's replicas.
    """

    name: ClassVar[str]
    vnodes: ClassVar[int | None] = None
    unevenness_max: ClassVar[float] = 0.3
    moves_max: ClassVar[float] = 2.5

    def layout(self, nodes: Iterable[LayoutNode], partitions: int = 512, replicas: int = 3) -> Layout:
        """The first layout of some nodes."""
        return first_layout(nodes, partitions, replicas, Placement.chosen(self.name, self.vnodes))

    @pytest.mark.parametrize(
        ("count", "partitions", "replicas"), [(1, 1, 3), (2, 8, 3), (3, 64, 3), (9, 2, 1), (20, 16, 5)]
    )
    @checks(Rule.ANY_SHAPE)
    def test_clusters_of_any_shape_are_placed(self, count: int, partitions: int, replicas: int) -> None:
        layout = self.layout(_nodes(count), partitions, replicas)
        assert layout.assignment.shape == (partitions, min(count, replicas))

    @checks(Rule.ANY_SHAPE)
    def test_a_cluster_grows_from_one_node_and_shrinks_to_one(self) -> None:
        layout = self.layout(_nodes(1), 64)
        changes = [LayoutChange("join", node.node) for node in _nodes(5)[1:]]
        for change in changes + [LayoutChange("leave", node.node) for node in _nodes(4)]:
            layout = _changed(layout, change)
            assert layout.held()[0].all(), (
                f"a node has no partitions after the {change.action} of {change.node}"
            )

    @checks(Rule.PURE)
    def test_every_process_computes_the_same(self) -> None:
        """Two nodes may compute the same plan, and ``hash`` and set order differ between processes."""
        placement = Placement.chosen(self.name, self.vnodes)
        command = [*PYTHON, "-c", _IN_ANOTHER_PROCESS, json.dumps([placement.name, placement.vnodes])]
        environment = {**os.environ, "PYTHONHASHSEED": "random"}
        other = subprocess.run(command, capture_output=True, text=True, env=environment, check=False)
        assert other.returncode == 0, other.stderr
        assert other.stdout.split()[-1] == _sample(placement).digest.hex()

    @checks(Rule.BALANCE)
    def test_equal_nodes_hold_and_coordinate_equal_shares(self) -> None:
        held, first = self.layout(_nodes(6)).held()
        assert held.tolist() == pytest.approx([held.mean()] * 6, rel=self.unevenness_max)
        assert first.tolist() == pytest.approx([first.mean()] * 6, rel=2 * self.unevenness_max)

    @checks(Rule.BALANCE)
    def test_a_node_of_twice_the_capacity_holds_twice_as_much(self) -> None:
        layout = self.layout(_nodes(12))
        heavier = _changed(layout, *(LayoutChange("weight", node.node, 200) for node in layout.nodes[:4]))
        held = heavier.held()[0]
        assert held[:4].mean() / held[4:].mean() == pytest.approx(2, rel=self.unevenness_max)

    @checks(Rule.BALANCE)
    def test_extreme_capacities_are_placed(self) -> None:
        nodes = [
            LayoutNode(NodeId(f"n{at}"), capacity=capacity)
            for at, capacity in enumerate((1, 1, 1, 100, 10_000))
        ]
        assert self.layout(nodes, 64).held()[0][-1] > 48

    @pytest.mark.parametrize("sizes", [(2, 2, 2), (1, 2, 5), (1, 4), (2, 1, 2, 1)])
    @checks(Rule.SPREAD)
    def test_replicas_are_in_different_zones(self, sizes: tuple[int, ...]) -> None:
        zones = [f"z{zone}" for zone, size in enumerate(sizes) for _ in range(size)]
        layout = self.layout(
            [LayoutNode(NodeId(f"n{at}"), zone=zone_name) for at, zone_name in enumerate(zones)], 64
        )
        for checked in (layout, _changed(layout, LayoutChange("join", NodeId("new"), zone="z0"))):
            assert _distinct(checked, [node.zone for node in checked.nodes]) == {min(len(sizes), 3)}

    @checks(Rule.SPREAD)
    def test_replicas_are_on_different_hosts(self) -> None:
        layout = self.layout([LayoutNode(NodeId(f"n{at}"), host=f"h{at % 4}") for at in range(9)], 64)
        assert _distinct(layout, [node.host for node in layout.nodes]) == {3}

    @checks(Rule.MOVES, Rule.BALANCE)
    def test_a_join_moves_little_more_than_the_share_of_the_new_node(self) -> None:
        layout = self.layout(_nodes(12))
        after = _changed(layout, LayoutChange("join", NodeId("n05-new")))
        moves, share = _moves(layout, after), layout.assignment.size / 13
        assert moves["n05-new"] == pytest.approx(share, rel=self.unevenness_max)
        assert moves.total() <= self.moves_max * moves["n05-new"]

    @checks(Rule.MOVES)
    def test_a_leave_moves_little_more_than_the_share_of_that_node(self) -> None:
        layout = self.layout(_nodes(12))
        after = _changed(layout, LayoutChange("leave", layout.names[5]))
        assert _moves(layout, after).total() <= self.moves_max * layout.held()[0][5]

    @checks(Rule.REPLACEMENT)
    def test_a_node_that_replaces_another_inherits_its_partitions(self) -> None:
        """A placement that hashes names needs ``Task.seeds`` for this."""
        layout = self.layout(_nodes(12))
        moves = _moves(
            layout, _changed(layout, LayoutChange("replace", layout.names[5], other=NodeId("heir")))
        )
        assert moves.total() <= (1 + self.unevenness_max) * moves["heir"]


def _nodes(count: int) -> list[LayoutNode]:
    return [LayoutNode(NodeId(f"n{number:02}")) for number in range(count)]


def _changed(layout: Layout, *changes: LayoutChange) -> Layout:
    return next_layout(layout, changes).settled()


def _sample(placement: Placement) -> Layout:
    return _changed(first_layout(_nodes(7), 64, 3, placement), LayoutChange("join", NodeId("new")))


def _moves(before: Layout, after: Layout) -> Counter[str]:
    """Count the replicas that each node gains in the change from ``before`` to ``after``."""
    return Counter({node: len(gained) for node, gained in gains(before, after, after.replicas).items()})


def _distinct(layout: Layout, labels: list[str]) -> set[int]:
    """Count the distinct labels among each partition's replicas, and return the set of these counts."""
    return {len({labels[number] for number in row}) for row in layout.assignment.tolist()}
