"""The checkers of deletes, expiry and flushes detect resurrected values and wrong expiry times."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.sim.checkers import judge
from sadik.sim.history import Fault, History, Operation, Phase, Seen, Setup, StoredSet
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


def deleted() -> tuple[History, Operation, Operation]:
    store = ModelStore()
    first = store.write()
    delete = store.delete(after=store.read())
    history = store.finish()
    assert judge(history) == []
    return history, first, delete


def test_deleted_value_in_the_final_state_is_reported() -> None:
    history, first, delete = deleted()
    spoil_sets(history, "n3", lambda _: held(first))
    (violation,) = found(history, "T1")
    assert violation.operations == (first.number, delete.number)


def test_deleted_value_read_in_the_final_phase_is_reported() -> None:
    """Before that phase, a stale read may return it."""
    store = ModelStore()
    first = store.write()
    delete = store.delete(after=first)
    stale = store.read()
    stale.values = (Seen(first.value or b""),)
    history = store.finish()
    assert found(history, "T1") == []
    history.add(Phase("final", stale.start_ms))
    (violation,) = found(history, "T1")
    assert violation.operations == (first.number, delete.number, stale.number)


def test_resurrected_value_that_a_blind_delete_covered_is_reported() -> None:
    store = ModelStore()
    first = store.write()
    store.blind_delete()
    history = store.finish()
    spoil_sets(history, "n3", lambda _: held(first))
    assert found(history, "T1")


def test_value_may_survive_a_delete_concurrent_with_an_expire() -> None:
    """Setting the expiry rewrites the value under a new dot."""
    history, first, delete = deleted()
    spoil_sets(history, "n3", lambda _: held(first))
    expire = replace(delete, number=99, kind="expire", covered=None, context_given=b"", dots=(), seq=99)
    history.operations.append(expire)
    assert found(history, "T1") == []


def expiring_write(ttl_ms: float = 1000.0, skew_ms: float = 0.0) -> tuple[ModelStore, Operation, Operation]:
    store = ModelStore(Setup(nodes=NODES, skew_ms=skew_ms))
    write = store.write(ttl_ms=ttl_ms)
    read = store.read()
    assert judge(store.history) == []
    return store, write, read


def shift_expiry(read: Operation, by_ms: int) -> None:
    read.values = tuple(value._replace(expires_at_ms=value.expires_at_ms + by_ms) for value in read.values)


@pytest.mark.parametrize("by_ms", [-100, 100])
def test_expiry_other_than_the_requested_one_is_reported(by_ms: int) -> None:
    store, _, read = expiring_write()
    shift_expiry(read, by_ms)
    assert found(store.history, "T4")
    store, _, read = expiring_write(skew_ms=100)
    shift_expiry(read, by_ms)
    assert found(store.history, "T4") == []


def test_an_expiry_that_changes_is_reported() -> None:
    store, _, _ = expiring_write(skew_ms=100)
    shift_expiry(store.read(), 50)
    assert found(store.history, "T4")


def test_value_that_lost_or_gained_an_expiry_is_reported() -> None:
    store, _, read = expiring_write()
    read.values = tuple(value._replace(expires_at_ms=-1) for value in read.values)
    assert found(store.history, "T4")
    store = ModelStore()
    store.write()
    read = store.read()
    read.values = tuple(value._replace(expires_at_ms=2 << 40) for value in read.values)
    assert found(store.history, "T4")


@pytest.mark.parametrize(("skew_ms", "wrong"), [(0.0, True), (100.0, False)])
def test_value_read_after_its_expiry_is_reported(skew_ms: float, wrong: bool) -> None:
    """The checker uses the expiry that the read returns, or the requested TTL if it returns none."""
    for returns_expiry in (True, False):
        store, _, read = expiring_write(skew_ms=skew_ms)
        store.now_ms += 1000
        late = store.read()
        assert late.values == ()
        late.values = read.values if returns_expiry else (Seen(read.values[0].value),)
        late.newest_only = not returns_expiry
        assert bool(found(store.history, "T4")) is wrong


def flushed() -> tuple[ModelStore, Operation, Operation]:
    store = ModelStore()
    before = store.write()
    store.flush()
    read = store.read()
    store.write(client=2)
    return store, before, read


def test_a_value_that_outlives_a_flush_is_reported() -> None:
    """Immediately if there is no fault, and otherwise once the cluster has settled."""
    store, before, read = flushed()
    history = store.finish()
    assert judge(history) == []
    read.values = (Seen(before.value or b""),)
    assert found(history, "T5")[0].operations == (before.number,)
    history.add(Fault("split", before.start_ms, read.end_ms, ("n1",), ("n2",)))
    assert found(history, "T5") == []
    spoil_sets(history, "n3", lambda _: held(before))
    assert found(history, "T5")


def test_flush_that_was_refused_or_wiped_with_its_node_need_not_hide_values() -> None:
    for refused in (True, False):
        store, before, read = flushed()
        read.values = (Seen(before.value or b""),)
        (flush,) = store.history.flushes
        assert found(store.history, "T5")
        if refused:
            flush.outcome = "refused"
        else:
            store.history.add(Fault("wiped", flush.end_ms + 1, flush.end_ms + 1, (flush.node,)))
        assert found(store.history, "T5") == []


def test_write_on_a_fast_clock_may_survive_a_flush_that_its_node_missed() -> None:
    for skew_ms, reported in ((0, True), (100, False)):
        store = ModelStore(Setup(nodes=NODES, skew_ms=skew_ms))
        before = store.write()
        store.history.add(Fault("split", before.start_ms, before.end_ms + 500, ("n1",), ("n2",)))
        store.flush()
        store.blind()
        history = store.finish()
        spoil_sets(history, "n3", lambda _, before=before: held(before))
        assert bool(found(history, "T5")) is reported


def test_flush_does_not_excuse_the_loss_of_a_later_write() -> None:
    store, _, _ = flushed()
    history = store.finish()
    everywhere(history, StoredSet(KEY))
    assert "D2" in invariants(judge(history))


def test_flush_of_unknown_outcome_excuses_only_values_that_nodes_may_have_hidden() -> None:
    for is_hidden in (True, False):
        store, _, _ = flushed()
        (flush,) = store.history.flushes
        flush.outcome = "unknown"
        history = store.finish()
        assert history.end is not None
        history.end.flushed_ms = store.now_ms if is_hidden else flush.start_ms
        everywhere(history, StoredSet(KEY))
        assert ("D2" in invariants(judge(history))) is not is_hidden


def test_stored_expiry_that_no_client_requested_is_reported() -> None:
    _, history, _ = with_siblings()
    spoil_sets(
        history, "n1", lambda stored: replace(stored, values=(stored.values[0]._replace(expires_at_ms=5),))
    )
    assert found(history, "T4")


def test_collecting_the_newest_value_before_its_live_siblings_is_reported() -> None:
    """An expired value hides its older siblings, so it must not be collected while they are live."""
    _, history, ops = with_siblings()
    assert found(history, "T6") == []
    oldest = min((ops["v2"].dots[0], ops["v3"].dots[0]), key=lambda dot: dot[1])
    spoil_sets(
        history,
        "n2",
        lambda stored: replace(stored, values=tuple(v for v in stored.values if v.dot == oldest)),
    )
    assert found(history, "T6")
