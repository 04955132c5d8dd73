"""Dots that stand for two events, and merges that are no joins."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from sadik.kernels import versions
from sadik.sim.checkers import Oracle
from sadik.sim.checkers.dots import merge_is_a_join
from sadik.sim.clients.values import encode_value
from sadik.sim.history import Fault, Recovery, StoredSet, StoredValue
from tests.sim.checkers.model_store import KEY, found, with_siblings


def test_one_dot_for_two_acknowledged_writes_is_reported() -> None:
    _, history, at = with_siblings()
    at["v3"].dots = at["v2"].dots
    (one, *_) = found(history, "D1")
    assert one.operations == (at["v2"].number, at["v3"].number)


def test_a_dot_that_stands_for_another_value_at_some_node_is_reported() -> None:
    """A copied disk mints dots again; the two need not both be acknowledged."""
    _, history, at = with_siblings()
    wrong = StoredValue(at["v1"].dots[0], encode_value(9, 9, KEY))
    stored = StoredSet(KEY, (at["v1"].dots[0],), (wrong,))
    history.add(Recovery("n2", 0.0, "copied", 0.0, [stored]))
    assert found(history, "D1")


@pytest.mark.parametrize("expires_at_ms", [-1, 0, 5000])
def test_a_tombstone_may_stand_for_what_has_expired(expires_at_ms: int) -> None:
    _, history, at = with_siblings()
    gone = StoredValue(at["v1"].dots[0], b"", True, expires_at_ms)
    history.add(Recovery("n2", 0.0, "crash", 0.0, [StoredSet(KEY, (at["v1"].dots[0],), (gone,))]))
    assert bool(found(history, "D1")) == (expires_at_ms < 0)


def test_dots_are_taken_from_the_contexts_of_acknowledgements() -> None:
    """Real nodes tell no dot: the newest entry of the context that a write gives is its own."""
    _, history, at = with_siblings()
    at["v1"].dots = at["v2"].dots = ()
    at["v2"].context = at["v1"].context
    assert at["v1"].context
    assert found(history, "D1")


def test_a_replica_with_less_than_all_that_was_seen_is_reported() -> None:
    store, history, _ = with_siblings()
    more = store.sets[KEY].event(actor=7, stamp=2 << 60, payload=b"more", covers=())
    history.add(Recovery("n1", 0.0, "crash", 0.0, [StoredSet.decode(KEY, more.encoded)]))
    assert found(history, "D6")


@pytest.mark.parametrize(
    "fault",
    [
        Fault("power_cut", 1.0, nodes=("n1",)),
        Fault("flip", 1.0, 2.0, nodes=("n1",)),
        Fault("wiped", 1.0, 1.0, nodes=("n1",)),
    ],
    ids=lambda fault: fault.kind,
)
def test_what_one_disk_had_and_lost_need_not_be_there_at_the_end(fault: Fault) -> None:
    """Where nobody acknowledged it. The loss of another disk is no excuse."""
    store, history, _ = with_siblings()
    more = store.sets[KEY].event(actor=7, stamp=2 << 60, payload=b"more", covers=())
    history.add(Recovery("n1", 0.0, "crash", 0.0, [StoredSet.decode(KEY, more.encoded)]))
    history.add(fault)
    assert not found(history, "D6")
    history.faults[-1] = replace(fault, nodes=("n2",))
    assert found(history, "D6")


@pytest.mark.parametrize(
    "merge", [lambda one, other: one or other, lambda one, other: versions.merge(one, other) if one else b""]
)
def test_a_merge_that_is_no_join_is_reported(merge: Callable[[bytes, bytes], bytes]) -> None:
    """One that keeps the first, and one that loses."""
    store, history, _ = with_siblings()
    assert merge_is_a_join(Oracle(history)) == []
    more = store.sets[KEY].event(actor=7, stamp=2 << 60, payload=b"more", covers=())
    history.add(Recovery("n1", 0.0, "crash", 0.0, [StoredSet.decode(KEY, more.encoded)]))
    assert merge_is_a_join(Oracle(history), merge)
