"""The checkers that detect lost acknowledged writes, and refused writes that took effect."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.sim.checkers import judge
from sadik.sim.history import Fault, Seen, StoredSet
from tests.sim.checkers.model_store import (
    KEY,
    NODES,
    ModelStore,
    everywhere,
    found,
    held,
    invariants,
    spoil_sets,
    with_siblings,
)


def test_an_acknowledged_write_that_no_replica_has_is_lost() -> None:
    _, history, ops = with_siblings()
    everywhere(history, held(ops["v3"]))
    assert {violation.operations[0] for violation in found(history, "D2")} == {
        ops["v1"].number,
        ops["v2"].number,
    } - {
        ops["v1"].number  # v3 supersedes it
    }


def test_write_missing_from_one_replica_is_reported_for_that_replica() -> None:
    """Each primary must have the write, or the next failure may lose it."""
    _, history, ops = with_siblings()
    spoil_sets(history, "n2", lambda _: held(ops["v3"]))
    (violation,) = found(history, "D2")
    assert "n2 at the end" in violation.text
    assert violation.operations == (ops["v2"].number,)


def test_write_missing_from_a_final_read_is_lost() -> None:
    """So a harness of real processes need not inspect the nodes' storage."""
    _, history, _ = with_siblings()
    history.end = None
    assert judge(history) == []
    read = history.operations[-1]
    read.values = read.values[:1]
    assert found(history, "D2")


def test_key_missing_from_all_nodes_is_lost() -> None:
    _, history, _ = with_siblings()
    for node in NODES:
        spoil_sets(history, node, lambda _: None)
    assert found(history, "D2")


def test_write_of_unknown_outcome_and_the_value_it_covers_may_not_both_be_missing() -> None:
    """The write may not have happened. But if it replaced the older value, it must be present."""
    store = ModelStore()
    first = store.write()
    second = store.write(after=first)
    second.outcome, second.context = "unknown", b""
    history = store.finish()
    assert judge(history) == []
    everywhere(history, held(first))
    assert found(history, "D2") == []
    everywhere(history, StoredSet(KEY))
    (violation, *_) = found(history, "D2")
    assert violation.operations[0] == first.number


def test_deleted_or_expired_value_is_not_lost() -> None:
    store = ModelStore()
    store.delete(after=store.write())
    store.write(b"mortal", ttl_ms=50.0)
    assert found(store.finish(), "D2") == []


def test_value_missing_before_its_expiry_is_lost() -> None:
    store = ModelStore()
    store.write(ttl_ms=1e7)
    history = store.finish()
    everywhere(history, StoredSet(KEY))
    assert found(history, "D2")


@pytest.mark.parametrize(
    ("faults", "excused"),
    [
        ([Fault("wiped", 2e12, nodes=("n1",))], False),
        ([Fault("wiped", 2e12, nodes=("n1", "n2"))], True),
        ([Fault("wiped", 0, 1, nodes=("n1", "n2"))], False),
        ([Fault("wiped", 2e12, nodes=("n1", "n3"))], False),
        ([Fault("restored", 2e12, nodes=("n1", "n2"), detail="0")], True),
        ([Fault("restored", 2e12, nodes=("n1", "n2"), detail="1900000000000")], False),
        ([Fault("power_cut", 2e12, 2e12 + 1, nodes=NODES)], False),
        ([Fault("power_cut", 2e12, nodes=NODES)], True),
    ],
)
def test_loss_is_excused_only_if_all_acknowledging_nodes_lost_their_data(
    faults: list[Fault], excused: bool
) -> None:
    """v2 was acknowledged by n1 and n2."""
    _, history, ops = with_siblings()
    everywhere(history, held(ops["v3"]))
    for fault in faults:
        history.add(fault)
    assert (found(history, "D2") == []) is excused


@pytest.mark.parametrize(("later_ms", "excused"), [(500, True), (1099, True), (1200, False)])
def test_power_cut_may_lose_only_writes_within_the_sync_interval(later_ms: float, excused: bool) -> None:
    _, history, ops = with_siblings()
    history.setup = replace(history.setup, durability="interval")
    everywhere(history, held(ops["v3"]))
    cut_ms = ops["v2"].end_ms + later_ms
    history.add(Fault("power_cut", cut_ms, cut_ms + 10, nodes=NODES))
    assert (found(history, "D2") == []) is excused


def test_replicas_that_never_converged_are_checked_as_a_union() -> None:
    """C1 reports the divergence. A write that any replica holds is not lost."""
    _, history, ops = with_siblings()
    assert history.end
    history.end.equal_ms = -1
    spoil_sets(history, "n2", lambda _: held(ops["v3"]))
    assert found(history, "D2") == []
    assert found(history, "C1")


@pytest.mark.parametrize(("stale", "wrong"), [(False, []), (True, ["D2", "Q1"])])
def test_update_that_replaces_a_value_newer_than_its_base_is_reported(stale: bool, wrong: list[str]) -> None:
    """APPEND to the value before the last acknowledged one, with the context of both."""
    store = ModelStore()
    old = store.blind()
    store.blind()
    store.update(**({"base": old.value} if stale else {}))
    assert invariants(judge(store.finish())) == wrong


def test_update_may_replace_the_siblings_of_its_base() -> None:
    """GET returns the newest sibling, and APPEND extends that one."""
    store = ModelStore()
    store.write()
    store.write(client=2)
    store.update()
    assert judge(store.finish()) == []


def test_a_refused_write_that_is_read_or_held_is_reported() -> None:
    store = ModelStore()
    first = store.write()
    refused = store.refused()
    read = store.read()
    history = store.finish()
    assert judge(history) == []
    read.values += (Seen(refused.value or b""),)
    (violation,) = found(history, "D3")
    assert violation.operations == (refused.number, read.number)
    read.values = read.values[:1]
    refused.dots = ((3, 77),)
    spoil_sets(history, "n1", lambda _: held(first, refused))
    assert "n1 at the end" in found(history, "D3")[0].text


def test_a_write_that_an_older_delete_erased_is_reported() -> None:
    """The doomstone: a tombstone that is handed off late."""
    store = ModelStore()
    first = store.write()
    delete = store.delete(after=first)
    rewrite = store.write(client=2)
    history = store.finish()
    assert judge(history) == []
    everywhere(history, held(delete))
    assert "T2" in invariants(judge(history))
    (violation, *_) = found(history, "T2")
    assert violation.operations == (rewrite.number, delete.number)
