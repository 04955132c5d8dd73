"""The checkers that detect a dot reused for two events, and a merge that is not a lattice join."""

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
    _, history, ops = with_siblings()
    ops["v3"].dots = ops["v2"].dots
    (violation, *_) = found(history, "D1")
    assert violation.operations == (ops["v2"].number, ops["v3"].number)


def test_dot_with_a_different_value_on_some_node_is_reported() -> None:
    """A copied disk reissues dots. The two writes need not both be acknowledged."""
    _, history, ops = with_siblings()
    wrong = StoredValue(ops["v1"].dots[0], encode_value(9, 9, KEY))
    stored = StoredSet(KEY, (ops["v1"].dots[0],), (wrong,))
    history.add(Recovery("n2", 0.0, "copied", 0.0, [stored]))
    assert found(history, "D1")


@pytest.mark.parametrize("expires_at_ms", [-1, 0, 5000])
def test_tombstone_may_reuse_the_dot_of_an_expired_value(expires_at_ms: int) -> None:
    _, history, ops = with_siblings()
    tombstone = StoredValue(ops["v1"].dots[0], b"", True, expires_at_ms)
    history.add(Recovery("n2", 0.0, "crash", 0.0, [StoredSet(KEY, (ops["v1"].dots[0],), (tombstone,))]))
    assert bool(found(history, "D1")) == (expires_at_ms < 0)


def test_dots_are_taken_from_the_contexts_of_acknowledgements() -> None:
    """Real nodes do not return the dot. It is the newest entry of the context that a write returns."""
    _, history, ops = with_siblings()
    ops["v1"].dots = ops["v2"].dots = ()
    ops["v2"].context = ops["v1"].context
    assert ops["v1"].context
    assert found(history, "D1")


def test_replica_that_lacks_an_observed_version_is_reported() -> None:
    store, history, _ = with_siblings()
    extended = store.sets[KEY].event(actor=7, stamp=2 << 60, payload=b"more", covers=())
    history.add(Recovery("n1", 0.0, "crash", 0.0, [StoredSet.decode(KEY, extended.encoded)]))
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
def test_unacknowledged_version_lost_with_its_only_disk_may_be_missing(fault: Fault) -> None:
    """A fault on another node's disk is no excuse."""
    store, history, _ = with_siblings()
    extended = store.sets[KEY].event(actor=7, stamp=2 << 60, payload=b"more", covers=())
    history.add(Recovery("n1", 0.0, "crash", 0.0, [StoredSet.decode(KEY, extended.encoded)]))
    history.add(fault)
    assert not found(history, "D6")
    history.faults[-1] = replace(fault, nodes=("n2",))
    assert found(history, "D6")


@pytest.mark.parametrize(
    "merge",
    [lambda left, right: left or right, lambda left, right: versions.merge(left, right) if left else b""],
)
def test_merge_that_is_not_a_join_is_reported(merge: Callable[[bytes, bytes], bytes]) -> None:
    """One merge always keeps its first argument, and the other drops data."""
    store, history, _ = with_siblings()
    assert merge_is_a_join(Oracle(history)) == []
    extended = store.sets[KEY].event(actor=7, stamp=2 << 60, payload=b"more", covers=())
    history.add(Recovery("n1", 0.0, "crash", 0.0, [StoredSet.decode(KEY, extended.encoded)]))
    assert merge_is_a_join(Oracle(history), merge)
