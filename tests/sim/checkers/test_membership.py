"""The membership checkers: members, failure suspicions, actors and layouts, one corruption at a time."""

from __future__ import annotations

import pytest

from sadik.sim.checkers import judge
from sadik.sim.history import (
    Fault,
    LayoutChange,
    MemberSeen,
    Owners,
    Placement,
    Recovery,
    Removed,
    Run,
    Suspicion,
)
from tests.sim.checkers.model_store import (
    KEY,
    LATER_MS,
    NODES,
    WALL_MS,
    found,
    held,
    invariants,
    node_of,
    settled_history,
    spoil_sets,
    with_siblings,
)


def test_missing_or_late_layout_agreement_is_reported() -> None:
    history = settled_history()
    node_of(history, "n2").layout_digest = "other"
    assert found(history, "M1")
    for agreed_ms in (-1, 1e15):
        history = settled_history()
        assert history.end
        history.end.agreed_ms = agreed_ms
        assert found(history, "M1")


@pytest.mark.parametrize(
    "primaries", [("n1", "n2"), ("n1", "n2", "n2"), ("n1", "n2", "n9"), ("n1", "n2", "n3", "n4")]
)
def test_a_partition_without_its_primaries_is_reported(primaries: tuple[str, ...]) -> None:
    history = settled_history()
    assert history.end
    history.end.partitions = [Owners(b"7", primaries)]
    assert found(history, "M1")


def test_false_suspicions_beyond_the_allowed_number_are_reported() -> None:
    history = settled_history()
    history.add(Suspicion("n1", "n2", LATER_MS, LATER_MS + 10))
    assert found(history, "M2")
    history.setup.false_suspicions_max = 1
    assert found(history, "M2") == []
    history.setup.false_suspicions_max = 0
    history.suspicions[0].end_ms = LATER_MS
    assert found(history, "M2") == []
    history.suspicions[0].end_ms = LATER_MS + 10
    history.add(Fault("slow", LATER_MS - 500, LATER_MS - 400, ("n3",), ("n2",)))
    assert found(history, "M2") == []


def test_links_may_drop_while_a_wiped_node_rejoins() -> None:
    """Found by seed default/5014179: a network partition delayed the rejoin of a node with an empty disk."""
    history = settled_history()
    history.add(Suspicion("n1", "n2", LATER_MS, LATER_MS + 10))
    history.recoveries = [Recovery("n2", LATER_MS + 9, "wiped", LATER_MS - 2000, [])]
    assert found(history, "M2") == []
    history.recoveries[0].at_ms = LATER_MS + 11
    assert found(history, "M2")
    history.recoveries = [Recovery("n2", LATER_MS + 9, "crash", LATER_MS - 2000, [])]
    assert found(history, "M2")


def test_simultaneously_opened_links_may_both_drop_and_reconnect() -> None:
    """Found by seed flapping/9000510, after a network partition had healed."""
    history = settled_history()
    history.add(Suspicion("n1", "n2", LATER_MS - 4000, LATER_MS - 5))
    history.add(again := Suspicion("n1", "n2", LATER_MS, LATER_MS + 16))
    history.add(Fault("split", LATER_MS - 4500, LATER_MS - 2500, ("n1",), ("n2",)))
    assert found(history, "M2") == []
    again.end_ms = LATER_MS + 500
    assert found(history, "M2"), "it would have reconnected at once"
    again.start_ms, again.end_ms = LATER_MS + 100, LATER_MS + 116
    assert found(history, "M2"), "it had been up for a while"


def test_undetected_crash_is_reported() -> None:
    history = settled_history()
    down = Fault("crash", WALL_MS - 5000, WALL_MS - 1000, nodes=("n3",))
    history.add(down)
    history.runs = []
    assert len(found(history, "M2")) == 2
    for observer in ("n1", "n2"):
        history.add(Suspicion(observer, "n3", down.start_ms + 500, down.end_ms))
    assert found(history, "M2") == []
    history.suspicions[0].end_ms = down.start_ms + 600
    assert len(found(history, "M2")) == 1


def test_scheduled_crash_counts_only_once_the_node_has_stopped() -> None:
    history = settled_history()
    planned = Fault("crash", WALL_MS - 5000, WALL_MS - 1000, nodes=("n3",))
    history.add(planned)
    wall_ms = WALL_MS - 9000
    history.runs = [Run("n1", wall_ms), Run("n2", wall_ms), Run("n3", wall_ms, planned.start_ms)]
    assert len(found(history, "M2")) == 2
    history.runs[2].end_ms = planned.start_ms + 10
    assert found(history, "M2") == []


def test_restart_ends_a_pause() -> None:
    history = settled_history()
    history.add(stopped := Fault("pause", WALL_MS - 5000, WALL_MS - 1000, nodes=("n3",)))
    wall_ms = WALL_MS - 9000
    history.runs = [Run("n1", wall_ms), Run("n2", wall_ms), Run("n3", wall_ms)]
    assert len(found(history, "M2")) == 2
    history.runs[2].end_ms = stopped.start_ms + 400
    assert len(found(history, "M2")) == 2
    history.runs.append(Run("n3", stopped.start_ms + 500))
    assert found(history, "M2") == []


def test_slow_link_excuses_a_suspicion_long_after_the_fault() -> None:
    history = settled_history()
    history.add(Fault("slow", WALL_MS - 9000, WALL_MS - 8000, ("n1",), ("n2",)))
    history.add(Suspicion("n2", "n1", LATER_MS, LATER_MS + 10))
    history.add(Fault("pause", WALL_MS - 5000, WALL_MS - 1000, nodes=("n1",)))
    history.add(Suspicion("n3", "n1", WALL_MS - 4500, WALL_MS - 1000))
    assert found(history, "M2") == []


def test_decreasing_incarnation_is_reported_unless_a_disk_was_replaced() -> None:
    history = settled_history()
    history.add(MemberSeen("n1", "n2", 10, 5))
    history.add(MemberSeen("n1", "n2", 20, 5))
    assert found(history, "M3") == []
    history.add(MemberSeen("n1", "n2", 30, 4))
    assert found(history, "M3")
    history.add(Fault("restored", 25, 25, nodes=("n1",)))
    assert found(history, "M3") == []


@pytest.mark.parametrize(("node", "excused"), [("n1", True), ("n2", False)])
def test_power_cut_may_lose_what_a_node_learned_about_its_peers(node: str, excused: bool) -> None:
    history = settled_history()
    history.add(MemberSeen("n1", "n2", 10, 5))
    history.add(Fault("power_cut", 15, 15, nodes=(node,)))
    history.add(MemberSeen("n1", "n2", 20, 4))
    assert (found(history, "M3") == []) is excused


def test_removed_node_that_is_still_a_member_is_reported() -> None:
    history = settled_history()
    history.add(Removed("n3", 0))
    (violation, _) = found(history, "M3")
    assert "n1" in violation.text
    for node in ("n1", "n2"):
        node_of(history, node).members = ("n1", "n2")
    assert found(history, "M3") == []
    history.add(MemberSeen("n1", "n3", history.setup.agree_within_ms + 1, 1))
    assert found(history, "M3")


def test_actor_shared_by_two_runs_and_overlapping_runs_are_reported() -> None:
    history = settled_history()
    history.runs[1].actors = history.runs[0].actors
    assert found(history, "M4")
    history = settled_history()
    history.add(Run("n1", WALL_MS, actors=(77,)))
    assert found(history, "M4")
    history.runs[-1].member = False
    assert found(history, "M4") == []
    history.runs[-1].member, history.runs[0].end_ms = True, WALL_MS - 1
    assert found(history, "M4") == []


def test_unfinished_rebalancing_and_lost_layout_change_are_reported() -> None:
    history = settled_history()
    node_of(history, "n2").settled = False
    (violation,) = found(history, "M5")
    assert violation.text == "rebalancing to layout version 2 has not finished on n2"
    history = settled_history()
    history.add(change := LayoutChange("join", ("n4",), WALL_MS, by="n3", outcome="done", version=2))
    assert found(history, "M5") == []
    change.version = 3
    assert len(found(history, "M5")) == len(NODES)


def test_only_the_primaries_of_a_key_are_checked_for_its_values() -> None:
    """A node that is no primary must hold nothing of the key, whatever it held under an earlier layout."""
    _, history, ops = with_siblings()
    assert history.end
    history.end.owners = [Owners(KEY, ("n1", "n2"))]
    history.end.placements = [
        Placement(0, 1, [Owners(KEY, ("n2", "n3"))]),
        Placement(1, -1, history.end.owners),
    ]
    spoil_sets(history, "n3", lambda _: held(ops["v1"]))
    assert invariants(judge(history)) == ["M6"]
    spoil_sets(history, "n3", lambda _: None)
    assert judge(history) == []
