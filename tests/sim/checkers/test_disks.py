"""The checkers of how nodes respond after disk faults."""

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


def test_corruption_that_is_served_stored_or_not_repaired_is_reported() -> None:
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
    (violation,) = found(history, "S4")
    assert "not repaired" in violation.text


@pytest.mark.parametrize(
    ("kind", "nodes", "wrong"),
    [
        ("eio", ("n1",), True),
        ("flip", ("n1",), True),
        ("eio", ("n1", "n2"), False),
        ("split", ("n1",), False),
    ],
)
def test_read_error_treated_as_a_missing_key_is_reported(
    kind: FaultKind, nodes: tuple[str, ...], wrong: bool
) -> None:
    store = ModelStore()
    write = store.write()
    read = store.read()
    store.history.add(Fault(kind, write.start_ms, read.end_ms, nodes))
    assert found(store.history, "S5") == []
    read.values, read.context = (), b""
    assert bool(found(store.history, "S5")) is wrong


def test_corrupt_record_replaced_by_read_repair_excuses_an_empty_read() -> None:
    """The first read repairs n1 from a replica that also lacks the write."""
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
def test_hint_may_replace_a_corrupt_record_before_any_read(
    node: str, key: bytes, late_ms: float, wrong: bool
) -> None:
    """Found by seed rot/9000221: the hint came from a replica that also lacked the write.

    A replacement before the write was acknowledged is no excuse, because it may be the write itself.
    """
    store = ModelStore()
    write = store.write()
    read = store.read()
    store.history.add(Fault("flip", write.end_ms, read.end_ms, ("n1",)))
    read.values, read.context = (), b""
    store.history.add(Mended(node, key, read.start_ms + late_ms))
    assert bool(found(store.history, "S5")) is wrong


def acknowledged(kind: FaultKind, nodes: tuple[str, ...], detail: str = "") -> tuple[History, Operation]:
    """A write that n1 and n2 acknowledge during a disk fault on ``nodes``."""
    store = ModelStore()
    write = store.write()
    store.history.add(Fault(kind, write.start_ms - 1, write.end_ms + 1, nodes, detail=detail))
    return store.history, write


@pytest.mark.parametrize(("invariant", "kind", "detail"), [("S6", "sync_failed", ""), ("S7", "full", "0")])
def test_acknowledgement_by_a_failed_or_full_disk_is_reported(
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


def test_acknowledgement_is_attributed_to_the_engine_that_stored_the_write() -> None:
    """Primaries write to the data engine, and fallbacks to the hint engine."""
    history, write = acknowledged("sync_failed", ("n1",), "hints")
    assert found(history, "S6") == []
    write.primaries, write.fallbacks = ("n2",), ("n1",)
    assert found(history, "S6")


@pytest.mark.parametrize(("nodes", "wrong"), [(("n1",), False), (("n1", "n3"), True)])
def test_acknowledgement_with_too_few_healthy_disks_is_reported(nodes: tuple[str, ...], wrong: bool) -> None:
    """The acknowledgement does not name its replicas."""
    cases: list[tuple[str, FaultKind, str]] = [("S6", "sync_failed", ""), ("S7", "full", "0")]
    for invariant, kind, detail in cases:
        history, write = acknowledged(kind, nodes, detail)
        write.primaries = ()
        assert bool(found(history, invariant)) is wrong


@pytest.mark.parametrize(("detail", "wrong"), [("data", True), ("hints", False)])
def test_primaries_depend_only_on_the_data_engine(detail: str, wrong: bool) -> None:
    """The acknowledgement does not name its replicas, but the key's primaries are known."""
    store = ModelStore()
    write = store.write()
    write.primaries = ()
    fault = Fault("sync_failed", write.start_ms - 1, write.end_ms + 1, ("n1", "n3"), detail=detail)
    store.history.add(fault)
    history = store.finish()
    assert bool(found(history, "S6")) is wrong


@pytest.mark.parametrize(("kind", "wrong"), [("sync_failed", False), ("full", True)])
def test_restart_clears_a_failed_sync_but_not_a_full_disk(kind: FaultKind, wrong: bool) -> None:
    """The end of another fault restarts the node, which reopens its engine."""
    history, write = acknowledged(kind, ("n1", "n3"), "" if kind == "sync_failed" else "0")
    write.primaries = ()
    invariant = "S6" if kind == "sync_failed" else "S7"
    assert found(history, invariant)
    history.add(Run("n3", write.start_ms - 0.5))
    assert bool(found(history, invariant)) is wrong


@pytest.mark.parametrize(("ended_ms", "wrong"), [(-2, True), (1, False)])
def test_node_is_reachable_until_its_delayed_crash_takes_effect(ended_ms: float, wrong: bool) -> None:
    """n1 cannot store and n3 is down, unless n3 only crashed later, in the middle of a disk operation."""
    history, write = acknowledged("sync_failed", ("n1",))
    write.primaries = ()
    history.add(Fault("crash", write.start_ms - 3, write.end_ms + 5, ("n3",)))
    history.add(Run("n3", write.start_ms - 9, write.start_ms + ended_ms))
    assert bool(found(history, "S6")) is wrong


def test_nearly_full_disk_may_acknowledge() -> None:
    """If the acknowledged write does not persist, S1 and D2 report the loss."""
    history, _ = acknowledged("full", ("n1",), "100")
    assert found(history, "S7") == []


def test_write_in_flight_when_the_sync_failed_may_be_acknowledged() -> None:
    history, write = acknowledged("sync_failed", ("n1",))
    history.faults[0].start_ms = write.start_ms + 1
    assert found(history, "S6") == []


def test_disk_full_error_on_a_read_or_after_space_is_freed_is_reported() -> None:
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


def test_single_node_with_a_full_disk_must_refuse_definitely() -> None:
    store = ModelStore(Setup(nodes=("n1",)))
    write = store.refused(reason="OOM")
    store.history.add(Fault("full", write.start_ms - 1, write.end_ms + 1, ("n1",)))
    assert found(store.history, "S7") == []
    write.outcome = "unknown"
    assert found(store.history, "S7")
