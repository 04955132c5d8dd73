"""What nodes answer after their disks failed them."""

from __future__ import annotations

import pytest

from sadik.sim.checkers import judge
from sadik.sim.history import (
    Fault,
    FaultKind,
    History,
    Mended,
    Operation,
    Run,
    Seen,
    Setup,
    StoredSet,
    StoredValue,
)
from tests.sim.checkers.model_store import KEY, ModelStore, found, spoil_sets


def test_rot_that_is_served_held_or_left_is_reported() -> None:
    store = ModelStore()
    write = store.write()
    history = store.finish()
    corrupt = (write.value or b"")[:-1] + b"~"
    assert judge(history) == []
    history.operations[-1].values = (Seen(corrupt),)
    assert found(history, "S4")
    history.operations[-1].values = (Seen(write.value or b""),)
    spoil_sets(history, "n2", lambda _: StoredSet(KEY, write.dots, (StoredValue(write.dots[0], corrupt),)))
    assert found(history, "S4")
    spoil_sets(history, "n2", lambda _: StoredSet(KEY, readable=False))
    (one,) = found(history, "S4")
    assert "not repaired" in one.text


@pytest.mark.parametrize(
    ("kind", "nodes", "wrong"),
    [
        ("eio", ("n1",), True),
        ("flip", ("n1",), True),
        ("eio", ("n1", "n2"), False),
        ("split", ("n1",), False),
    ],
)
def test_an_error_that_is_taken_for_absence_is_reported(
    kind: FaultKind, nodes: tuple[str, ...], wrong: bool
) -> None:
    store = ModelStore()
    write = store.write()
    read = store.read()
    store.history.add(Fault(kind, write.start_ms, read.end_ms, nodes))
    assert found(store.history, "S5") == []
    read.values, read.context = (), b""
    assert bool(found(store.history, "S5")) is wrong


def test_what_was_put_into_the_place_of_a_rotten_record_is_not_laid_to_the_error() -> None:
    """The first request has n1 repaired from a replica that did not have the write either."""
    store = ModelStore()
    write = store.write()
    first = store.read()
    read = store.read()
    store.history.add(Fault("flip", write.end_ms, read.end_ms, ("n1",)))
    read.values, read.context = (), b""
    assert found(store.history, "S5") == []
    first.end_ms = write.end_ms - 1
    assert found(store.history, "S5")


@pytest.mark.parametrize(
    ("node", "key", "late_ms", "wrong"),
    [
        *[("n1", KEY, 0, False), ("n2", KEY, 0, True), ("n1", b"other", 0, True)],
        *[("n1", KEY, 1000, True), ("n1", KEY, -8, True)],
    ],
)
def test_a_hint_may_take_the_place_of_a_rotten_record_before_anybody_asks(
    node: str, key: bytes, late_ms: float, wrong: bool
) -> None:
    """Found by a seed (rot/9000221): it came from a replica that did not have the write either. What did so
    before the write was acknowledged may be the write itself.
    """
    store = ModelStore()
    write = store.write()
    read = store.read()
    store.history.add(Fault("flip", write.end_ms, read.end_ms, ("n1",)))
    read.values, read.context = (), b""
    store.history.add(Mended(node, key, read.start_ms + late_ms))
    assert bool(found(store.history, "S5")) is wrong


def acknowledged(kind: FaultKind, nodes: tuple[str, ...], detail: str = "") -> tuple[History, Operation]:
    """A write by n1 and n2 amid a fault of some disks."""
    store = ModelStore()
    write = store.write()
    store.history.add(Fault(kind, write.start_ms - 1, write.end_ms + 1, nodes, detail=detail))
    return store.history, write


@pytest.mark.parametrize(("invariant", "kind", "detail"), [("S6", "sync_failed", ""), ("S7", "full", "0")])
def test_an_acknowledgement_by_a_disk_that_cannot_is_reported(
    invariant: str, kind: FaultKind, detail: str
) -> None:
    history, write = acknowledged(kind, ("n1",), detail)
    assert found(history, invariant)
    write.primaries = ("n2", "n3")
    assert found(history, invariant) == []
    write.primaries, write.fallbacks = ("n2",), ("n1",)
    assert found(history, invariant)
    write.outcome = "refused"
    assert found(history, invariant) == []


def test_an_acknowledgement_is_laid_to_the_engine_that_made_it() -> None:
    """Primaries store in the data's engine, fallbacks in that of the hints."""
    history, write = acknowledged("sync_failed", ("n1",), "hints")
    assert found(history, "S6") == []
    write.primaries, write.fallbacks = ("n2",), ("n1",)
    assert found(history, "S6")


@pytest.mark.parametrize(("nodes", "wrong"), [(("n1",), False), (("n1", "n3"), True)])
def test_an_acknowledgement_that_too_few_nodes_can_have_made_is_reported(
    nodes: tuple[str, ...], wrong: bool
) -> None:
    """Where it names nobody."""
    cases: list[tuple[str, FaultKind, str]] = [("S6", "sync_failed", ""), ("S7", "full", "0")]
    for invariant, kind, detail in cases:
        history, write = acknowledged(kind, nodes, detail)
        write.primaries = ()
        assert bool(found(history, invariant)) is wrong


@pytest.mark.parametrize(("detail", "wrong"), [("data", True), ("hints", False)])
def test_primaries_store_in_the_engine_of_the_data_alone(detail: str, wrong: bool) -> None:
    """Where the acknowledgement names nobody, and where the key lies is known."""
    store = ModelStore()
    write = store.write()
    write.primaries = ()
    fault = Fault("sync_failed", write.start_ms - 1, write.end_ms + 1, ("n1", "n3"), detail=detail)
    store.history.add(fault)
    history = store.finish()
    assert bool(found(history, "S6")) is wrong


@pytest.mark.parametrize(("kind", "wrong"), [("sync_failed", False), ("full", True)])
def test_a_node_that_was_started_again_has_its_engine_opened_anew(kind: FaultKind, wrong: bool) -> None:
    """By the end of another fault; a full disk stays full."""
    history, write = acknowledged(kind, ("n1", "n3"), "" if kind == "sync_failed" else "0")
    write.primaries = ()
    invariant = "S6" if kind == "sync_failed" else "S7"
    assert found(history, invariant)
    history.add(Run("n3", write.start_ms - 0.5))
    assert bool(found(history, invariant)) is wrong


@pytest.mark.parametrize(("ended_ms", "wrong"), [(-2, True), (1, False)])
def test_a_crash_that_came_later_took_nobody_out_of_reach(ended_ms: float, wrong: bool) -> None:
    """n1 cannot store, and n3 is down, unless it died later, in the middle of an operation on its disk."""
    history, write = acknowledged("sync_failed", ("n1",))
    write.primaries = ()
    history.add(Fault("crash", write.start_ms - 3, write.end_ms + 5, ("n3",)))
    history.add(Run("n3", write.start_ms - 9, write.start_ms + ended_ms))
    assert bool(found(history, "S6")) is wrong


def test_a_full_disk_with_room_for_a_little_may_acknowledge() -> None:
    """What it acknowledges and does not keep is lost (S1, D2)."""
    history, _ = acknowledged("full", ("n1",), "100")
    assert found(history, "S7") == []


def test_a_write_that_was_under_way_when_the_sync_failed_may_be_acknowledged() -> None:
    history, write = acknowledged("sync_failed", ("n1",))
    history.faults[0].start_ms = write.start_ms + 1
    assert found(history, "S6") == []


def test_a_full_disk_that_stops_reads_or_goes_on_when_there_is_room_is_reported() -> None:
    store = ModelStore()
    read = store.read(outcome="refused", reason="OOM the disk is full")
    store.history.add(Fault("full", read.start_ms - 1, read.end_ms + 1, ("n1",)))
    assert found(store.history, "S7")
    read.outcome = "done"
    write = store.refused(reason="StorageFull")
    assert found(store.history, "S7") == []
    write.start_ms += store.history.setup.answer_within_ms + 10
    assert found(store.history, "S7")
    store.history.faults.clear()
    assert found(store.history, "S7")


def test_a_node_alone_with_a_full_disk_refuses_plainly() -> None:
    store = ModelStore(Setup(nodes=("n1",)))
    write = store.refused(reason="OOM")
    store.history.add(Fault("full", write.start_ms - 1, write.end_ms + 1, ("n1",)))
    assert found(store.history, "S7") == []
    write.outcome = "unknown"
    assert found(store.history, "S7")
