"""The quorum checkers: which reads and acknowledgements the quorums allow."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.sim.checkers import Oracle, StaleReadCounts, judge, staleness
from sadik.sim.history import Fault, FaultKind, Flush, History, Operation, Owners, Placement, Setup, Suspicion
from tests.sim.checkers.model_store import FIVE, KEY, ModelStore, found


def stale(setup: Setup | None = None, **fields: Any) -> tuple[ModelStore, Operation, Operation]:
    """A read that misses a previously acknowledged write."""
    store = ModelStore(setup)
    write = store.write(**{name: fields[name] for name in ("w", "pw") if name in fields})
    read = store.read(**{name: fields[name] for name in ("r", "pr") if name in fields})
    assert found(store.history, "Q1") == []
    read.values, read.context = (), b""
    return store, write, read


def test_a_stale_read_by_strict_quorums_is_reported() -> None:
    store, write, read = stale()
    (violation,) = found(store.history, "Q1")
    assert violation.operations == (read.number, write.number)
    assert staleness(Oracle(store.history)).stale == 0


@pytest.mark.parametrize(
    ("setup", "fields", "strict"),
    [
        (None, {"r": 1}, False),
        (None, {"r": 1, "w": 3}, True),
        (None, {"w": 1}, False),
        (FIVE, {}, True),
        (FIVE, {"pr": 2, "pw": 2}, True),
        (FIVE, {"pr": 1, "pw": 2, "r": 1}, False),
    ],
)
def test_quorums_that_need_not_overlap_allow_stale_reads(
    setup: Setup | None, fields: Any, strict: bool
) -> None:
    store, _, _ = stale(setup, **fields)
    assert bool(found(store.history, "Q1")) is strict
    assert staleness(Oracle(store.history)) == StaleReadCounts(int(not strict), int(not strict))


@pytest.mark.parametrize(
    ("kind", "setup", "fields", "strict"),
    [
        ("split", None, {}, True),
        ("split", FIVE, {}, False),
        ("split", FIVE, {"pr": 2, "pw": 2}, True),
        ("crash", FIVE, {"pr": 2, "pw": 2}, True),
        ("wiped", FIVE, {"pr": 2, "pw": 2}, False),
        ("restored", None, {}, False),
        ("power_cut", None, {}, True),
        ("power_cut", Setup(durability="interval"), {}, False),
        ("crash", Setup(durability="memory"), {}, False),
        ("eio", None, {}, True),
    ],
)
def test_faults_relax_only_the_quorums_that_they_affect(
    kind: FaultKind, setup: Setup | None, fields: Any, strict: bool
) -> None:
    """Fallbacks acknowledge for unreachable primaries, unless PW requires primaries or there is no
    fallback."""
    store, write, read = stale(setup, **fields)
    store.history.add(Fault(kind, write.start_ms, read.end_ms, ("n1",), ("n2",)))
    assert bool(found(store.history, "Q1")) is strict


def test_quorums_overlap_during_layout_changes() -> None:
    """The write reached its quorum in both active layouts, and the read asked the replicas of one."""
    store, write, read = stale(FIVE, pr=2, pw=2)
    history = store.finish()
    assert history.end
    before, after = ("n1", "n2", "n3"), ("n3", "n4", "n5")
    history.end.placements = [
        Placement(0, read.start_ms, [Owners(KEY, before)]),
        Placement(write.start_ms, -1, [Owners(KEY, after)]),
    ]
    assert found(history, "Q1")


@pytest.mark.parametrize(("counted_ms", "strict"), [(-1, True), (1, False)])
def test_suspected_node_also_makes_quorums_sloppy(counted_ms: int, strict: bool) -> None:
    """The node counts as down until its gossip arrives over the new link, which was up before the write."""
    store, write, _ = stale(FIVE)
    linked_ms = write.start_ms - 10
    store.history.add(Suspicion("n1", "n2", linked_ms - 10, linked_ms, write.start_ms + counted_ms))
    assert bool(found(store.history, "Q1")) is strict


def test_a_read_that_shows_what_replaced_the_write_is_not_stale() -> None:
    store = ModelStore()
    store.write(after=store.write())
    store.read()
    store.blind()
    store.read()
    assert found(store.history, "Q1") == []


def test_newest_only_read_is_stale_if_its_value_was_replaced() -> None:
    """Such a read does not reveal the other siblings."""
    store = ModelStore()
    first = store.read(newest_only=True)
    store.write()
    early = store.read(newest_only=True)
    store.write(client=2)
    assert len(store.read(newest_only=True).values) == 2
    store.history.operations[-1].values = early.values
    assert found(store.history, "Q1") == []
    store.write(after=store.read())
    late = store.read(newest_only=True)
    late.values = early.values
    assert [violation.operations[0] for violation in found(store.history, "Q1")] == [late.number]
    late.values = first.values
    assert late.number in {violation.operations[0] for violation in found(store.history, "Q1")}


def test_newest_only_read_may_be_empty_after_a_newer_concurrent_delete() -> None:
    """GET returns nothing if the newest sibling is a tombstone. SADIK.GET would return the live sibling."""
    store = ModelStore()
    first = store.write()
    store.write(client=2)
    store.delete(after=first)
    late = store.read(newest_only=True)
    late.values = ()
    assert found(store.history, "Q1") == []
    late.newest_only = False
    assert found(store.history, "Q1")


def test_newest_only_read_may_be_empty_after_a_newer_sibling_expired() -> None:
    """The expiry acts like a delete at that time."""
    store = ModelStore()
    store.write()
    expiring = store.write(client=2, ttl_ms=5)
    late = store.read(newest_only=True)
    late.values = ()
    late.start_ms, late.end_ms = expiring.end_ms + 10, expiring.end_ms + 12
    assert found(store.history, "Q1") == []
    expiring.ttl_ms = 1000
    assert found(store.history, "Q1")


def strict_write(**fields: Any) -> tuple[History, Operation]:
    store = ModelStore(FIVE)
    write = store.write(pw=2, node="n4", **fields)
    history = store.finish()
    assert judge(history) == []
    return history, write


def test_fallbacks_that_count_as_primaries_are_reported() -> None:
    history, write = strict_write()
    write.primaries, write.fallbacks = ("n1",), ("n4",)
    assert found(history, "Q3")
    write.primaries, write.fallbacks = ("n1", "n4"), ()
    assert found(history, "Q3")


@pytest.mark.parametrize(
    ("fields", "own", "hinting", "wrong"),
    [
        ({}, ("n1", "n2"), (), False),
        ({}, ("n1",), ("n4",), False),
        ({}, ("n1",), (), True),
        ({"w": 3}, ("n1", "n2"), (), True),
        ({"pw": 3}, ("n1", "n2"), ("n4",), False),
        ({"w": 1}, ("n1",), (), False),
        ({"told_ms": -1}, (), (), False),
    ],
)
def test_an_acknowledgement_by_fewer_nodes_than_w_is_reported(
    fields: Any, own: tuple[str, ...], hinting: tuple[str, ...], wrong: bool
) -> None:
    """This holds regardless of what the coordinator counted."""
    store = ModelStore(FIVE)
    write = store.write(**fields)
    write.primaries, write.fallbacks = own, hinting
    assert bool(found(store.finish(), "Q4")) is wrong


def test_write_hidden_by_a_flush_need_not_be_stored() -> None:
    store = ModelStore(FIVE)
    write = store.write()
    write.primaries = ()
    store.history.add(Flush(9, "n1", write.start_ms, write.end_ms, "done"))
    assert found(store.finish(), "Q4") == []
