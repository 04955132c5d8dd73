"""The convergence checkers: final replica state, Merkle roots, and the availability of a surviving core."""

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
        lambda stored: None,
        lambda stored: StoredSet(KEY, readable=False),
        lambda stored: replace(stored, values=(stored.values[0]._replace(dot=(9, 9)),)),
        lambda stored: replace(stored, values=(stored.values[0]._replace(expires_at_ms=5),)),
        lambda stored: replace(stored, values=(stored.values[0]._replace(tombstone=True),)),
        lambda stored: replace(stored, values=(stored.values[0]._replace(value=b"x"),)),
    ],
)
def test_divergent_replica_is_reported(change: Any) -> None:
    history = settled_history()
    spoil_sets(history, "n3", change)
    (violation,) = found(history, "C1")
    assert violation.key == KEY


def test_replicas_may_differ_in_obsolete_clock_entries() -> None:
    """A node may prune them."""
    history = settled_history()
    spoil_sets(history, "n3", lambda stored: replace(stored, entries=(*stored.entries, (9, 9))))
    assert found(history, "C1") == []


def without_expiring_values(stored: StoredSet) -> StoredSet:
    """Drop the values that have a TTL, as garbage collection does."""
    left = [value for value in stored.values if value.expires_at_ms < 0]
    return replace(
        stored, values=tuple(left), encoded=versions.encode(stored.entries, []) if not left else b""
    )


@pytest.mark.parametrize(("ttl_ms", "same"), [(100, True), (3_600_000, False)])
def test_replicas_may_differ_in_expired_values(ttl_ms: int, same: bool) -> None:
    """Each node collects them on its own schedule."""
    store = ModelStore()
    store.write(ttl_ms=ttl_ms)
    history = store.finish()
    spoil_sets(history, "n3", without_expiring_values)
    assert [found(history, name) == [] for name in ("C1", "D6")] == [same, same]


@pytest.mark.parametrize(("expiring_first", "same"), [(True, True), (False, False)])
def test_replicas_may_not_differ_in_an_expired_value_that_hides_another(
    expiring_first: bool, same: bool
) -> None:
    """GET would return nothing from a replica with the expired value, and the older value from one
    without."""
    store = ModelStore()
    for ttl_ms in (100, -1) if expiring_first else (-1, 100):
        store.write(ttl_ms=ttl_ms)
    history = store.finish()
    spoil_sets(history, "n3", without_expiring_values)
    assert (found(history, "C1") == []) is same


def test_only_the_newest_expired_value_hides_the_others() -> None:
    """One node collected the second value before the third one expired."""
    store = ModelStore()
    for ttl_ms in (-1, 100, 200):
        store.write(ttl_ms=ttl_ms)
    history = store.finish()

    def without(position: int) -> Any:
        def change(stored: StoredSet) -> StoredSet:
            values = sorted(stored.values, key=lambda value: value.dot[::-1])
            return replace(stored, values=(*values[:position], *values[position + 1 :]))

        return change

    spoil_sets(history, "n3", without(1))
    assert found(history, "C1") == []
    spoil_sets(history, "n3", without(1))
    assert found(history, "C1")


def test_replicas_are_compared_at_the_end_of_the_last_phase() -> None:
    """A value that expires between the last read and that time may be missing from a replica."""
    store = ModelStore()
    write = store.write(ttl_ms=5000)
    history = store.finish()
    spoil_sets(history, "n3", without_expiring_values)
    assert found(history, "C1")
    history.phases[-1].end_ms = write.start_ms + 6000
    assert found(history, "C1") == []


def test_slow_or_missing_convergence_is_reported() -> None:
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
    """Two of five nodes crash permanently. Read and write on the surviving core."""
    store = ModelStore(FIVE)
    store.write()
    store.history.add(Fault("crash", store.now_ms, nodes=("n4", "n5")))
    store.history.add(Phase("core", store.now_ms, nodes=("n1", "n2", "n3")))
    store.now_ms += late_ms
    read = store.read(node="n1", outcome=outcome)
    if outcome == "refused":
        return store, read, store.refused(node="n2")
    return store, read, store.write(after=read, node="n2", outcome=outcome)


def test_available_core_is_not_reported() -> None:
    store, *_ = core()
    assert found(store.history, "C2") == []


def test_a_core_that_never_answers_is_reported_for_each_key_and_kind() -> None:
    store, *_ = core(outcome="unknown")
    assert len(found(store.history, "C2")) == 2


def test_core_may_refuse_requests_if_it_recovers_in_time() -> None:
    store, *_ = core(outcome="refused")
    store.write(after=store.read(node="n1"), node="n1")
    assert found(store.history, "C2") == []


def test_a_core_that_stops_answering_is_reported() -> None:
    store, *_ = core()
    store.now_ms += FIVE.answer_within_ms
    store.read(node="n1", outcome="unknown")
    assert found(store.history, "C2")


def test_core_that_lost_an_acknowledged_write_is_reported() -> None:
    store, read, _ = core()
    read.values = ()
    (violation,) = found(store.history, "C2")
    assert violation.operations == (read.number, 0)
    store.history.operations[0].primaries = ("n4", "n5")
    assert found(store.history, "C2") == []


def test_core_phase_without_requests_is_reported() -> None:
    """Otherwise the check would pass vacuously."""
    history = History(FIVE)
    history.add(Phase("core", 0, nodes=("n1",)))
    assert found(history, "C2")


def test_merkle_root_that_does_not_match_the_data_is_reported() -> None:
    history = settled_history()
    node_of(history, "n1").roots = (Root("0", 5, 7),)
    assert found(history, "C3")
    node_of(history, "n1").roots = (Root("0", 5),)
    assert found(history, "C3") == []
