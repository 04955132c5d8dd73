"""Siblings that replace each other, and values that nobody wrote."""

from __future__ import annotations

import pytest

from sadik.sim.clients.values import encode_value
from sadik.sim.history import Seen, StoredSet, StoredValue
from tests.sim.checkers.model_store import KEY, ModelStore, found, held, spoil_sets, with_siblings


def test_a_value_beside_one_that_replaced_it_is_reported() -> None:
    _, history, at = with_siblings()
    read = history.operations[-1]
    read.values += (Seen(at["v1"].value or b""),)
    (one,) = found(history, "D4")
    assert one.operations == (read.number, at["v1"].number)


def test_a_stored_set_with_a_value_that_was_replaced_is_reported() -> None:
    _, history, at = with_siblings()
    spoil_sets(history, "n1", lambda _: held(at["v1"], at["v2"], at["v3"]))
    assert found(history, "D4")


def test_one_write_as_two_siblings_is_reported_unless_it_was_sent_twice() -> None:
    """Two coordinators did it (Riak, kv#1046)."""
    _, history, at = with_siblings()
    read = history.operations[-1]
    read.values += read.values[:1]
    assert found(history, "D4")
    at["v2"].attempts = at["v3"].attempts = 2
    assert found(history, "D4") == []


def test_siblings_that_pile_up_under_two_writers_are_reported() -> None:
    """Interleaved read-modify-write with clocks of servers alone."""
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
def test_a_value_that_nobody_wrote_there_is_reported(value: bytes) -> None:
    _, history, _ = with_siblings()
    history.operations[-1].values += (Seen(value),)
    assert found(history, "D5")
    _, history, _ = with_siblings()
    spoil_sets(history, "n1", lambda _: StoredSet(KEY, ((1, 5),), (StoredValue((1, 5), value),)))
    assert found(history, "D5")


def test_a_value_that_is_read_before_it_was_written_is_reported() -> None:
    _, history, at = with_siblings()
    at["v1"].start_ms = at["read"].end_ms + 1
    assert found(history, "D5")
