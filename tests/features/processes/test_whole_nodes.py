"""Documents of processes, folded into those of their nodes."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.features.processes import whole_nodes


def member(name: str, state: str = "alive", since_ms: int = 1) -> dict[str, Any]:
    return {"node": name, "state": state, "in_layout": True, "since_ms": since_ms, "peer": f"at {name}"}


def test_a_node_of_one_process_stays_as_it_is() -> None:
    """Also after its further processes have left, or after it has left itself."""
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
def test_state_of_a_node(states: tuple[str, ...], whole: str) -> None:
    first, second, tenth = (
        member(*pair) for pair in zip(("a", "a~2", "a~10"), states, (1, 7, 3), strict=True)
    )
    found = whole_nodes.members([first, member("ab"), tenth, second])
    assert found == [{**member("a", whole, 7), "processes": [first, second, tenth]}, member("ab")]
    assert whole_nodes.processes(found) == [first, second, tenth, member("ab")]


def test_hints_wait_for_nodes() -> None:
    def kept(*owners: tuple[str, int]) -> dict[str, Any]:
        shares = [{"owner": name, "hints": 2, "bytes": 10, "oldest_ms": ms} for name, ms in owners]
        return {"owners": shares, "stored": 5, "delivered": 1, "expired": 0, "dropped": 0, "bytes": 20}

    found = whole_nodes.hints([kept(("b", 9), ("c", 4)), kept(("b~2", 3))])
    assert found["owners"] == [
        {"owner": "b", "hints": 4, "bytes": 20, "oldest_ms": 3},
        {"owner": "c", "hints": 2, "bytes": 10, "oldest_ms": 4},
    ]
    assert (found["stored"], found["delivered"]) == (10, 2)


def test_a_node_is_as_well_as_its_worst_process() -> None:
    well = {"keys": 2, "live_members": 3, "in_layout": True, "writable": True, "ready": True, "trouble": ""}
    ill = {**well, "node": "a~2", "live_members": 1, "writable": False, "trouble": "disk"}
    found = whole_nodes.status([ill, {**well, "node": "a"}])
    assert found == {**ill, "node": "a", "keys": 4, "processes": 2}
    done = {"running": False, "peer": "", "keys_repaired": 1, "errors": [], "complete": True}
    going = {**done, "running": True, "peer": "b~2", "errors": ["b~2: late"], "complete": False}
    assert whole_nodes.repair([done, going]) == {**going, "peer": "b", "keys_repaired": 2}
    part = {"node": "a", "up": True, "keys": 1, "error": ""}
    stuck = {"node": "a~2", "up": False, "keys": 2, "error": "waits"}
    assert whole_nodes.moves([part, stuck]) == [{**stuck, "node": "a", "keys": 3}]
