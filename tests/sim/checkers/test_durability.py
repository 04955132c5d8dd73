"""The checkers of crash recovery: data that a node has lost or invented when it reopens its disk."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Literal

import pytest

from sadik.sim.checkers import judge
from sadik.sim.clients.values import encode_value
from sadik.sim.history import (
    End,
    Fault,
    FaultKind,
    History,
    Operation,
    Owners,
    Placement,
    Recovery,
    Setup,
    StoredSet,
    StoredValue,
)
from tests.sim.checkers.model_store import KEY, ModelStore, found

Durability = Literal["always", "interval", "never", "memory"]


def describe_recovery(
    durability: Durability = "always", cause: FaultKind = "power_cut", later_ms: float = 100
) -> tuple[History, Operation, Recovery]:
    """n1 acknowledges a write, goes down ``later_ms`` later, and recovers all its data."""
    store = ModelStore(Setup(durability=durability))
    write = store.write()
    since_ms = write.end_ms + later_ms
    stored = StoredSet.decode(KEY, store.sets[KEY].encoded)
    recovery = Recovery("n1", since_ms + 10, cause, since_ms, [stored])
    store.history.add(recovery)
    assert judge(store.history) == []
    return store.history, write, recovery


@pytest.mark.parametrize(
    ("durability", "cause", "later_ms", "wrong"),
    [
        ("always", "power_cut", 0, True),
        ("always", "crash", 0, True),
        ("interval", "power_cut", 1000, False),
        ("interval", "power_cut", 1100, True),
        ("interval", "crash", 0, True),
        ("never", "power_cut", 1e6, False),
        ("never", "crash", 0, True),
        ("memory", "crash", 0, False),
        ("always", "wiped", 0, False),
    ],
)
def test_loss_that_the_durability_mode_forbids_is_reported(
    durability: Durability, cause: FaultKind, later_ms: float, wrong: bool
) -> None:
    history, write, recovery = describe_recovery(durability, cause, later_ms)
    recovery.sets = []
    assert [violation.operations for violation in found(history, "S1")] == [(write.number,)] * wrong


@pytest.mark.parametrize(
    "change",
    [
        lambda write: StoredSet(KEY, write.dots),
        lambda write: StoredSet(KEY, (), (StoredValue((9, 9), write.value),)),
    ],
)
def test_write_is_not_lost_if_its_dot_or_its_value_is_recovered(change: Any) -> None:
    """A later write may have superseded it."""
    history, write, recovery = describe_recovery()
    recovery.sets = [change(write)]
    assert found(history, "S1") == []


def test_an_older_version_and_an_unreadable_record_are_losses() -> None:
    for stored in (StoredSet(KEY, ((1, 1),)), StoredSet(KEY, readable=False)):
        history, _, recovery = describe_recovery()
        recovery.sets = [stored]
        assert found(history, "S1")


def test_node_may_lack_a_write_that_it_did_not_acknowledge_or_lost_to_a_disk_fault() -> None:
    history, write, recovery = describe_recovery()
    recovery.sets = []
    assert found(history, "S1")
    write.primaries = ("n2", "n3")
    assert found(history, "S1") == []
    write.primaries = ("n1", "n2")
    for reason in (
        Fault("wiped", write.end_ms + 1, nodes=("n1",)),
        Fault("flip", write.end_ms + 1, nodes=("n1",)),
    ):
        history, _, recovery = describe_recovery()
        recovery.sets = []
        history.add(reason)
        assert found(history, "S1") == []


def test_node_may_lack_a_key_of_which_it_is_no_longer_a_primary() -> None:
    """n1 may have handed the key off: it is no primary in a layout that is active when it reopens its
    disk."""
    for owners, is_required in (("n1", "n2", "n4"), True), (("n2", "n3", "n4"), False):
        history, write, recovery = describe_recovery()
        recovery.sets = []
        placements = [
            Placement(0, write.end_ms + 1, [Owners(KEY, ("n1", "n2", "n3"))]),
            Placement(write.end_ms + 1, -1, [Owners(KEY, owners)]),
        ]
        history.add(End(recovery.at_ms, owners=[Owners(KEY, owners)], placements=placements))
        assert bool(found(history, "S1")) is is_required


def test_loss_excused_by_an_earlier_power_cut_stays_excused_at_the_next() -> None:
    history, write, recovery = describe_recovery("interval", later_ms=500)
    recovery.sets = []
    assert found(history, "S1") == []
    history.add(replace(recovery, at_ms=recovery.at_ms + 1e5, since_ms=recovery.since_ms + 1e5))
    assert found(history, "S1") == []
    assert write.outcome == "done"


@pytest.mark.parametrize(
    "stored",
    [
        StoredSet(b""),
        StoredSet(KEY),
        StoredSet(KEY, ((1, 1),), (StoredValue((1, 1), b"torn"),)),
        StoredSet(KEY, ((1, 1),), (StoredValue((1, 1), encode_value(7, 7, KEY)),)),
    ],
)
def test_recovery_that_invents_data_is_reported(stored: StoredSet) -> None:
    history, _, recovery = describe_recovery()
    recovery.sets.append(stored)
    assert found(history, "S2")


def test_a_derived_file_that_changes_an_answer_is_reported() -> None:
    history, _, recovery = describe_recovery(cause="derived")
    recovery.before = list(recovery.sets)
    assert found(history, "S3") == []
    recovery.sets = [replace(recovery.sets[0], entries=())]
    assert found(history, "S3")
    recovery.sets = []
    assert found(history, "S3")
    # Recovery may treat corruption at the end of a log as a torn write.
    recovery.before = [replace(stored, readable=False, entries=(), values=()) for stored in recovery.before]
    assert found(history, "S3") == []
