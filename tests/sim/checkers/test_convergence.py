"""Replicas at the end, one of them spoiled, and what is left of a cluster."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from sadik.kernels import versions
from sadik.sim.history import Fault, History, Operation, Phase, Root, StoredSet
from tests.sim.checkers.model_store import FIVE, KEY, ModelStore, found, node_of, settled_history, spoil_sets


@pytest.mark.parametrize(
    "change",
    [
        lambda one: None,
        lambda one: StoredSet(KEY, readable=False),
        lambda one: replace(one, values=(one.values[0]._replace(dot=(9, 9)),)),
        lambda one: replace(one, values=(one.values[0]._replace(expires_at_ms=5),)),
        lambda one: replace(one, values=(one.values[0]._replace(tombstone=True),)),
        lambda one: replace(one, values=(one.values[0]._replace(value=b"x"),)),
    ],
)
def test_a_replica_that_holds_something_else_is_reported(change: Any) -> None:
    history = settled_history()
    spoil_sets(history, "n3", change)
    (one,) = found(history, "C1")
    assert one.key == KEY


def test_what_is_merely_known_to_be_obsolete_may_differ() -> None:
    """A node may forget it."""
    history = settled_history()
    spoil_sets(history, "n3", lambda one: replace(one, entries=(*one.entries, (9, 9))))
    assert found(history, "C1") == []


def taken_out(one: StoredSet) -> StoredSet:
    """Without what has a time to live, as collection leaves it."""
    left = [value for value in one.values if value.expires_at_ms < 0]
    return replace(one, values=tuple(left), encoded=versions.encode(one.entries, []) if not left else b"")


@pytest.mark.parametrize(("ttl_ms", "same"), [(100, True), (3_600_000, False)])
def test_what_has_expired_may_differ(ttl_ms: int, same: bool) -> None:
    """Each node takes it out in its own time."""
    store = ModelStore()
    store.write(ttl_ms=ttl_ms)
    history = store.finish()
    spoil_sets(history, "n3", taken_out)
    assert [found(history, name) == [] for name in ("C1", "D6")] == [same, same]


@pytest.mark.parametrize(("mortal_first", "same"), [(True, True), (False, False)])
def test_what_has_expired_may_not_differ_where_it_hides_a_value(mortal_first: bool, same: bool) -> None:
    """GET shows nothing where it is, and the older value where it is not."""
    store = ModelStore()
    for ttl_ms in (100, -1) if mortal_first else (-1, 100):
        store.write(ttl_ms=ttl_ms)
    history = store.finish()
    spoil_sets(history, "n3", taken_out)
    assert (found(history, "C1") == []) is same


def test_only_the_newest_expired_value_hides_the_others() -> None:
    """One node has taken out the second value while the third one still lived."""
    store = ModelStore()
    for ttl_ms in (-1, 100, 200):
        store.write(ttl_ms=ttl_ms)
    history = store.finish()

    def without(position: int) -> Any:
        def change(one: StoredSet) -> StoredSet:
            values = sorted(one.values, key=lambda value: value.dot[::-1])
            return replace(one, values=(*values[:position], *values[position + 1 :]))

        return change

    spoil_sets(history, "n3", without(1))
    assert found(history, "C1") == []
    spoil_sets(history, "n3", without(1))
    assert found(history, "C1")


def test_replicas_are_looked_at_when_the_last_phase_ends() -> None:
    """What expires between the last read and then may be gone at one of them."""
    store = ModelStore()
    write = store.write(ttl_ms=5000)
    history = store.finish()
    spoil_sets(history, "n3", taken_out)
    assert found(history, "C1")
    history.phases[-1].end_ms = write.start_ms + 6000
    assert found(history, "C1") == []


def test_replicas_that_take_too_long_or_for_ever_are_reported() -> None:
    history = settled_history()
    assert history.end
    history.end.equal_ms = history.end.healed_ms + history.setup.converge_within_ms + 1
    assert "took" in found(history, "C1")[0].text
    history.end.equal_ms = -1
    assert "still differed" in found(history, "C1")[0].text


def test_merkle_roots_that_differ_are_reported() -> None:
    history = settled_history()
    node_of(history, "n2").roots = (Root("0", 6, 6),)
    assert found(history, "C1")


def core(outcome: Any = "done", late_ms: float = 0) -> tuple[ModelStore, Operation, Operation]:
    """Two nodes of five are gone for ever; a read and a write of what is left."""
    store = ModelStore(FIVE)
    store.write()
    store.history.add(Fault("crash", store.now_ms, nodes=("n4", "n5")))
    store.history.add(Phase("core", store.now_ms, nodes=("n1", "n2", "n3")))
    store.now_ms += late_ms
    read = store.read(node="n1", outcome=outcome)
    if outcome == "refused":
        return store, read, store.refused(node="n2")
    return store, read, store.write(after=read, node="n2", outcome=outcome)


def test_a_core_that_answers_is_not_reported() -> None:
    store, *_ = core()
    assert found(store.history, "C2") == []


def test_a_core_that_never_answers_is_reported_for_each_key_and_kind() -> None:
    store, *_ = core(outcome="unknown")
    assert len(found(store.history, "C2")) == 2


def test_a_core_that_answers_in_time_may_have_refused_before() -> None:
    store, *_ = core(outcome="refused")
    store.write(after=store.read(node="n1"), node="n1")
    assert found(store.history, "C2") == []


def test_a_core_that_stops_answering_is_reported() -> None:
    store, *_ = core()
    store.now_ms += FIVE.answer_within_ms
    store.read(node="n1", outcome="unknown")
    assert found(store.history, "C2")


def test_a_core_without_what_it_acknowledged_is_reported() -> None:
    store, read, _ = core()
    read.values = ()
    (one,) = found(store.history, "C2")
    assert one.operations == (read.number, 0)
    store.history.operations[0].primaries = ("n4", "n5")
    assert found(store.history, "C2") == []


def test_a_core_that_nobody_asks_is_reported() -> None:
    """The checker would be idle."""
    history = History(FIVE)
    history.add(Phase("core", 0, nodes=("n1",)))
    assert found(history, "C2")


def test_a_root_that_is_not_the_datas_is_reported() -> None:
    history = settled_history()
    node_of(history, "n1").roots = (Root("0", 5, 7),)
    assert found(history, "C3")
    node_of(history, "n1").roots = (Root("0", 5),)
    assert found(history, "C3") == []
