"""Per-process status documents are aggregated into per-node documents."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.features.processes import whole_nodes


def member(name: str, state: str = "alive", since_ms: int = 1) -> dict[str, Any]:
    return {"node": name, "state": state, "in_layout": True, "since_ms": since_ms, "peer": f"at {name}"}


def test_the_entry_of_a_single_process_node_is_unchanged() -> None:
    """This also holds after its extra processes have left, or after the node itself has left."""
    entries = [member("a"), member("a~2", "left"), member("b", "left"), member("b~2", "left")]
    assert whole_nodes.members(entries) == [member("a"), member("b", "left")]


@pytest.mark.parametrize(
    ("states", "whole"),
    [
        (("alive", "alive", "alive"), "alive"),
        (("alive", "dead", "alive"), "suspect"),
        (("dead", "alive", "alive"), "suspect"),
        (("dead", "dead", "dead"), "dead"),
    ],
)
def test_a_node_is_suspect_if_only_some_of_its_processes_are_dead(
    states: tuple[str, ...], whole: str
) -> None:
    first, second, tenth = (
        member(*pair) for pair in zip(("a", "a~2", "a~10"), states, (1, 7, 3), strict=True)
    )
    nodes = whole_nodes.members([first, member("ab"), tenth, second])
    assert nodes == [{**member("a", whole, 7), "processes": [first, second, tenth]}, member("ab")]
    assert whole_nodes.processes(nodes) == [first, second, tenth, member("ab")]


def test_hints_are_summed_by_target_node() -> None:
    def hint_report(*owners: tuple[str, int]) -> dict[str, Any]:
        shares = [{"owner": name, "hints": 2, "bytes": 10, "oldest_ms": ms} for name, ms in owners]
        return {"owners": shares, "stored": 5, "delivered": 1, "expired": 0, "dropped": 0, "bytes": 20}

    summed = whole_nodes.hints([hint_report(("b", 9), ("c", 4)), hint_report(("b~2", 3))])
    assert summed["owners"] == [
        {"owner": "b", "hints": 4, "bytes": 20, "oldest_ms": 3},
        {"owner": "c", "hints": 2, "bytes": 10, "oldest_ms": 4},
    ]
    assert (summed["stored"], summed["delivered"]) == (10, 2)


def test_a_node_is_as_healthy_as_its_worst_process() -> None:
    healthy = {
        "keys": 2,
        "live_members": 3,
        "in_layout": True,
        "writable": True,
        "ready": True,
        "trouble": "",
    }
    unhealthy = {**healthy, "node": "a~2", "live_members": 1, "writable": False, "trouble": "disk"}
    status = whole_nodes.status([unhealthy, {**healthy, "node": "a"}])
    assert status == {**unhealthy, "node": "a", "keys": 4, "processes": 2}
    done = {"running": False, "peer": "", "keys_repaired": 1, "errors": [], "complete": True}
    running = {**done, "running": True, "peer": "b~2", "errors": ["b~2: late"], "complete": False}
    assert whole_nodes.repair([done, running]) == {**running, "peer": "b", "keys_repaired": 2}
    part = {"node": "a", "up": True, "keys": 1, "error": ""}
    stuck = {"node": "a~2", "up": False, "keys": 2, "error": "waits"}
    assert whole_nodes.moves([part, stuck]) == [{**stuck, "node": "a", "keys": 3}]
