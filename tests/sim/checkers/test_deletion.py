"""What is gone and rises again, and times that are not kept: one thing spoiled, and the checker sees it."""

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


def test_a_deleted_value_that_is_there_at_the_end_is_reported() -> None:
    history, first, delete = deleted()
    spoil_sets(history, "n3", lambda _: held(first))
    (one,) = found(history, "T1")
    assert one.operations == (first.number, delete.number)


def test_a_deleted_value_that_is_read_once_all_is_quiet_is_reported() -> None:
    """Before that a stale read may show it."""
    store = ModelStore()
    first = store.write()
    delete = store.delete(after=first)
    stale = store.read()
    stale.values = (Seen(first.value or b""),)
    history = store.finish()
    assert found(history, "T1") == []
    history.add(Phase("final", stale.start_ms))
    (one,) = found(history, "T1")
    assert one.operations == (first.number, delete.number, stale.number)


def test_a_value_that_a_blind_delete_is_known_to_have_covered_does_not_rise() -> None:
    store = ModelStore()
    first = store.write()
    store.blind_delete()
    history = store.finish()
    spoil_sets(history, "n3", lambda _: held(first))
    assert found(history, "T1")


def test_a_value_whose_expiry_was_set_anew_beside_the_delete_may_be_there() -> None:
    """It was written again, under another dot."""
    history, first, delete = deleted()
    spoil_sets(history, "n3", lambda _: held(first))
    again = replace(delete, number=99, kind="expire", covered=None, context_given=b"", dots=(), seq=99)
    history.operations.append(again)
    assert found(history, "T1") == []


def mortal(ttl_ms: float = 1000.0, skew_ms: float = 0.0) -> tuple[ModelStore, Operation, Operation]:
    store = ModelStore(Setup(nodes=NODES, skew_ms=skew_ms))
    write = store.write(ttl_ms=ttl_ms)
    read = store.read()
    assert judge(store.history) == []
    return store, write, read


def spoil_expiry(read: Operation, by_ms: int) -> None:
    read.values = tuple(value._replace(expires_at_ms=value.expires_at_ms + by_ms) for value in read.values)


@pytest.mark.parametrize("by_ms", [-100, 100])
def test_an_expiry_other_than_asked_for_is_reported(by_ms: int) -> None:
    store, _, read = mortal()
    spoil_expiry(read, by_ms)
    assert found(store.history, "T4")
    store, _, read = mortal(skew_ms=100)
    spoil_expiry(read, by_ms)
    assert found(store.history, "T4") == []


def test_an_expiry_that_changes_is_reported() -> None:
    store, _, _ = mortal(skew_ms=100)
    spoil_expiry(store.read(), 50)
    assert found(store.history, "T4")


def test_a_value_that_lost_its_expiry_or_got_one_is_reported() -> None:
    store, _, read = mortal()
    read.values = tuple(value._replace(expires_at_ms=-1) for value in read.values)
    assert found(store.history, "T4")
    store = ModelStore()
    store.write()
    read = store.read()
    read.values = tuple(value._replace(expires_at_ms=2 << 40) for value in read.values)
    assert found(store.history, "T4")


@pytest.mark.parametrize(("skew_ms", "wrong"), [(0.0, True), (100.0, False)])
def test_a_value_shown_after_its_time_is_reported(skew_ms: float, wrong: bool) -> None:
    """Told by what the read says of it, and by what was asked for where nothing is said."""
    for told in (True, False):
        store, _, read = mortal(skew_ms=skew_ms)
        store.now_ms += 1000
        late = store.read()
        assert late.values == ()
        late.values = read.values if told else (Seen(read.values[0].value),)
        late.newest_only = not told
        assert bool(found(store.history, "T4")) is wrong


def flushed() -> tuple[ModelStore, Operation, Operation]:
    store = ModelStore()
    before = store.write()
    store.flush()
    read = store.read()
    store.write(client=2)
    return store, before, read


def test_a_value_that_outlives_a_flush_is_reported() -> None:
    """While something is wrong, once all is quiet; else at once."""
    store, before, read = flushed()
    history = store.finish()
    assert judge(history) == []
    read.values = (Seen(before.value or b""),)
    assert found(history, "T5")[0].operations == (before.number,)
    history.add(Fault("split", before.start_ms, read.end_ms, ("n1",), ("n2",)))
    assert found(history, "T5") == []
    spoil_sets(history, "n3", lambda _: held(before))
    assert found(history, "T5")


def test_a_flush_that_was_refused_or_lost_with_its_node_hides_nothing_for_sure() -> None:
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


def test_a_clock_that_is_ahead_may_save_a_write_from_a_flush_it_has_not_heard_of() -> None:
    for skew_ms, reported in ((0, True), (100, False)):
        store = ModelStore(Setup(nodes=NODES, skew_ms=skew_ms))
        before = store.write()
        store.history.add(Fault("split", before.start_ms, before.end_ms + 500, ("n1",), ("n2",)))
        store.flush()
        store.blind()
        history = store.finish()
        spoil_sets(history, "n3", lambda _, before=before: held(before))
        assert bool(found(history, "T5")) is reported


def test_a_flush_does_not_excuse_the_loss_of_what_came_after_it() -> None:
    store, _, _ = flushed()
    history = store.finish()
    everywhere(history, StoredSet(KEY))
    assert "D2" in invariants(judge(history))


def test_a_flush_of_unknown_outcome_excuses_what_nodes_may_have_hidden_and_no_more() -> None:
    for is_hidden in (True, False):
        store, _, _ = flushed()
        (flush,) = store.history.flushes
        flush.outcome = "unknown"
        history = store.finish()
        assert history.end is not None
        history.end.flushed_ms = store.now_ms if is_hidden else flush.start_ms
        everywhere(history, StoredSet(KEY))
        assert ("D2" in invariants(judge(history))) is not is_hidden


def test_an_expiry_that_a_node_holds_and_nobody_asked_for_is_reported() -> None:
    _, history, _ = with_siblings()
    spoil_sets(history, "n1", lambda one: replace(one, values=(one.values[0]._replace(expires_at_ms=5),)))
    assert found(history, "T4")


def test_a_newest_event_that_was_taken_from_above_living_values_is_reported() -> None:
    """An expired value hides its older siblings, and was collected all the same."""
    _, history, at = with_siblings()
    assert found(history, "T6") == []
    oldest = min((at["v2"].dots[0], at["v3"].dots[0]), key=lambda dot: dot[1])
    spoil_sets(
        history, "n2", lambda one: replace(one, values=tuple(v for v in one.values if v.dot == oldest))
    )
    assert found(history, "T6")
