"""The checkers that detect superseded siblings, and values that no client wrote."""

from __future__ import annotations

import pytest

from sadik.sim.clients.values import encode_value
from sadik.sim.history import Seen, StoredSet, StoredValue
from tests.sim.checkers.model_store import KEY, ModelStore, found, held, spoil_sets, with_siblings


def test_value_returned_with_its_successor_is_reported() -> None:
    _, history, ops = with_siblings()
    read = history.operations[-1]
    read.values += (Seen(ops["v1"].value or b""),)
    (violation,) = found(history, "D4")
    assert violation.operations == (read.number, ops["v1"].number)


def test_a_stored_set_with_a_value_that_was_replaced_is_reported() -> None:
    _, history, ops = with_siblings()
    spoil_sets(history, "n1", lambda _: held(ops["v1"], ops["v2"], ops["v3"]))
    assert found(history, "D4")


def test_one_write_as_two_siblings_is_reported_unless_it_was_sent_twice() -> None:
    """Two coordinators applied it (Riak, kv#1046)."""
    _, history, ops = with_siblings()
    read = history.operations[-1]
    read.values += read.values[:1]
    assert found(history, "D4")
    ops["v2"].attempts = ops["v3"].attempts = 2
    assert found(history, "D4") == []


def test_sibling_explosion_is_reported() -> None:
    """It results from interleaved read-modify-write cycles with per-server vector clocks alone."""
    store = ModelStore()
    writes = [store.write()]
    for _ in range(5):
        writes.append(store.write(after=store.read()))
    read = store.read()
    read.values = tuple(Seen(write.value or b"") for write in writes)
    assert found(store.history, "D4")


@pytest.mark.parametrize(
    "value",
    [
        encode_value(8, 8, KEY),
        encode_value(1, 1, b"other"),
        b"rubbish",
        encode_value(1, 1, KEY, 40)[:-1] + b"g",
    ],
)
def test_value_never_written_to_the_key_is_reported(value: bytes) -> None:
    _, history, _ = with_siblings()
    history.operations[-1].values += (Seen(value),)
    assert found(history, "D5")
    _, history, _ = with_siblings()
    spoil_sets(history, "n1", lambda _: StoredSet(KEY, ((1, 5),), (StoredValue((1, 5), value),)))
    assert found(history, "D5")


def test_a_value_that_is_read_before_it_was_written_is_reported() -> None:
    _, history, ops = with_siblings()
    ops["v1"].start_ms = ops["read"].end_ms + 1
    assert found(history, "D5")
