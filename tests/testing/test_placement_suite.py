"""The built-in placements and the example pass the conformance suite, and wrong placements fail it."""

from __future__ import annotations

from pathlib import Path

import pytest

from sadik.errors import InvalidRequest
from sadik.testing import PlacementSuite
from tests.installed import installed

EXAMPLE = (Path(__file__).parents[2] / "docs/example/sadik_example/placement.py").read_text()


class TestBalanced(PlacementSuite):
    name = "balanced"
    unevenness_max = 0.01
    moves_max = 1


class TestTokens(PlacementSuite):
    name = "tokens"
    moves_max = 1


class TestCopysets(PlacementSuite):
    name = "copysets"


def guest(directory: Path, source: str):
    (directory / f"{directory.name}.py").write_text(source)
    return installed(directory, {"sadik.placements": {"guest": f"{directory.name}:place"}})


class TestRendezvous(PlacementSuite):
    name = "guest"
    moves_max = 1

    @pytest.fixture(autouse=True)
    def example(self, tmp_path):
        with guest(tmp_path, EXAMPLE):
            yield


@pytest.mark.parametrize(
    ("right", "wrong", "claim"),
    [
        (" / node.capacity", "", "a_node_of_twice_the_capacity_holds_twice_as_much"),
        ("{partition} {seed}", "{seed}", "equal_nodes_hold_and_coordinate_equal_shares"),
        ("{seed}", "{seed} {len(task.nodes)}", "a_join_moves_little_more_than_the_share_of_the_new_node"),
        ("{seed}", "{task.seeds.index(seed)}", "a_leave_moves_little_more_than_the_share_of_that_node"),
        ("{seed}", "{node.node}", "a_node_that_replaces_another_inherits_its_partitions"),
        ("{seed}", "{hash(seed)}", "every_process_computes_the_same"),
        ("__getitem__)", "__getitem__)[:3]", "replicas_are_on_different_hosts"),
        (
            "range(len(times))",
            "range(max(3, len(times)))",
            "a_cluster_grows_from_one_node_and_shrinks_to_one",
        ),
    ],
)
def test_the_suite_catches_a_wrong_placement(right, wrong, claim, tmp_path):
    assert EXAMPLE.count(right) == 1
    with guest(tmp_path, EXAMPLE.replace(right, wrong)), pytest.raises((AssertionError, InvalidRequest)):
        getattr(TestRendezvous(), f"test_{claim}")()
