"""What a node has lost or made up when it opens its disk again."""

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
    """n1 acknowledged a write, and went down ``later_ms`` after; it has everything still."""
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
def test_a_loss_against_the_modes_promise_is_reported(
    durability: Durability, cause: FaultKind, later_ms: float, wrong: bool
) -> None:
    history, write, recovery = describe_recovery(durability, cause, later_ms)
    recovery.sets = []
    assert [one.operations for one in found(history, "S1")] == [(write.number,)] * wrong


@pytest.mark.parametrize(
    "change",
    [
        lambda write: StoredSet(KEY, write.dots),
        lambda write: StoredSet(KEY, (), (StoredValue((9, 9), write.value),)),
    ],
)
def test_what_is_known_or_shown_is_not_lost(change: Any) -> None:
    """It may have been replaced since."""
    history, write, recovery = describe_recovery()
    recovery.sets = [change(write)]
    assert found(history, "S1") == []


def test_an_older_version_and_an_unreadable_record_are_losses() -> None:
    for stored in (StoredSet(KEY, ((1, 1),)), StoredSet(KEY, readable=False)):
        history, _, recovery = describe_recovery()
        recovery.sets = [stored]
        assert found(history, "S1")


def test_nothing_is_owed_of_what_was_not_acknowledged_there_or_is_gone_for_a_reason() -> None:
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


def test_nothing_is_owed_of_a_key_that_others_hold_by_now() -> None:
    """n1 may have given the key back: by a layout that counts when its disk is opened it is no primary."""
    for owners, owed in (("n1", "n2", "n4"), True), (("n2", "n3", "n4"), False):
        history, write, recovery = describe_recovery()
        recovery.sets = []
        placements = [
            Placement(0, write.end_ms + 1, [Owners(KEY, ("n1", "n2", "n3"))]),
            Placement(write.end_ms + 1, -1, [Owners(KEY, owners)]),
        ]
        history.add(End(recovery.at_ms, owners=[Owners(KEY, owners)], placements=placements))
        assert bool(found(history, "S1")) is owed


def test_what_an_earlier_power_cut_may_have_taken_is_not_owed_at_the_next() -> None:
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
def test_a_recovery_that_makes_things_up_is_reported(stored: StoredSet) -> None:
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
    # Rot at the end of a log may be a torn write to whoever opens it.
    recovery.before = [replace(one, readable=False, entries=(), values=()) for one in recovery.before]
    assert found(history, "S3") == []
