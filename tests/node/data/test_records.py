"""``Record``, a key as commands see it: the next command sees a change, and a refused one changes nothing."""

from __future__ import annotations

import struct

import pytest

from sadik.errors import CorruptRecord, LimitReached, SadikError, WrongType
from sadik.kernels import typed, versions
from sadik.node.data import counters, records
from sadik.node.data.amounts import UNIT
from sadik.node.data.dot_source import draw_actor
from sadik.node.data.records import Record, reject_collection
from sadik.sim.runtime.outside import SeededEntropy
from tests.clocks import NOON, HandClock
from tests.node.store import BUCKET, add, put, record_of, store_of


@pytest.fixture
def record() -> Record:
    """The record of a key that has never been written."""
    return record_of(store_of(HandClock()), b"k")


def state_of(record):
    return record.encoded, record.changed, record.readable


def test_change_is_seen_before_it_is_stored(record: Record) -> None:
    """Two commands of one round share the record."""
    assert (record.exists, record.payload, record.value, record.siblings()) == (False, b"", None, [])
    record.put(b"one", NOON + 5, metadata=b"m")
    assert (record.exists, record.payload, record.expires_at_ms, record.changed) == (
        True,
        b"one",
        NOON + 5,
        True,
    )
    record.expire(-1)
    assert (record.payload, record.expires_at_ms, record.siblings()[0].metadata) == (b"one", -1, b"m")
    record.delete()
    assert (record.exists, record.payload) == (False, b"")


def test_failed_command_leaves_the_record_as_it_was(record: Record) -> None:
    record.put(b"one")
    state = state_of(record)
    record.add(UNIT)
    record.delete()
    record.restore(state[0])
    assert (record.payload, state_of(record)) == (b"one", state)


def test_write_replaces_what_its_context_has_seen_and_no_more(record: Record) -> None:
    """A client that did not read the second value must not remove it."""
    record.put(b"one")
    seen = record.context()
    record.put(b"two", covers=[])
    assert [value.payload for value in record.siblings()] == [b"two", b"one"]
    record.put(b"three", covers=seen)
    assert [value.payload for value in record.siblings()] == [b"three", b"two"]
    record.delete(covers=record.context())
    assert not record.exists


@pytest.mark.parametrize(
    "read",
    [
        lambda record: record.value,
        lambda record: record.exists,
        lambda record: record.siblings(),
        lambda record: record.context(),
        lambda record: record.add(1),
    ],
)
def test_unreadable_record_is_an_error_and_never_an_absent_key(record: Record, read) -> None:
    record.readable = False
    with pytest.raises(CorruptRecord):
        read(record)
    assert not record.changed
    reject_collection(record)
    record.put(b"blind")
    assert record.payload == b"blind"


def test_counter_adds_to_its_base_value(record: Record) -> None:
    record.put(b"40")
    record.add(3 * UNIT)
    record.add(-UNIT)
    assert record.payload == b"42"
    record.expire(NOON + 5)
    assert (record.payload, record.expires_at_ms) == (b"42", NOON + 5)
    record.put(b"7")
    assert (record.payload, len(versions.decode(record.encoded)[1])) == (b"7", 1)


def test_counter_with_too_many_series_is_refused_until_it_is_set(record: Record, monkeypatch) -> None:
    """Each run of a node adds a total of its own, and these must not grow a record without limit."""
    monkeypatch.setattr(counters, "SERIES_MAX", 2)
    monkeypatch.setattr(records, "_FEW_TOTALS_BYTES", 0)
    for seed in (1, 2):
        record.dot_source.actor = draw_actor(SeededEntropy(seed))
        record.add(UNIT)
    before = state_of(record)
    record.dot_source.actor = draw_actor(SeededEntropy(3))
    with pytest.raises(LimitReached, match="rewrite it with SET"):
        record.add(UNIT)
    assert state_of(record) == before
    record.put(record.payload)
    record.add(UNIT)
    assert record.payload == b"3"


def test_operation_on_the_wrong_type_is_refused_and_changes_nothing() -> None:
    store = store_of(HandClock())
    put(store, b"value", b"v")
    add(store, b"hash", typed.HASH, {b"field": b"v"})
    value, collection = record_of(store, b"value"), record_of(store, b"hash")
    for refused in (
        lambda: value.open(typed.SET),
        lambda: collection.open(typed.SET),
        lambda: collection.value,
        lambda: collection.add(UNIT),
        lambda: reject_collection(collection),
    ):
        with pytest.raises(WrongType):
            refused()
    assert not value.changed
    assert not collection.changed


def test_emptied_collection_can_become_any_type() -> None:
    """As in Redis, where a key is deleted with its last element."""
    store = store_of(HandClock())
    add(store, b"k", typed.SET, {b"member": b""})
    element = record_of(store, b"k", bytes((typed.SET,)) + b"member")
    owner = element.parent
    assert owner is not None
    owner.expire(NOON + 5)
    element.delete()
    store.commit([element])
    assert not owner.exists
    owner.forget_expiry()
    assert owner.expires_at_ms == -1
    owner.add(UNIT)
    assert (owner.kind, owner.payload) == (0, b"1")
    store.commit([owner])
    assert record_of(store, b"k").payload == b"1"


def test_elements_of_another_kind_are_hidden() -> None:
    """A hash that replaced a set has none of its members."""
    store = store_of(HandClock())
    add(store, b"k", typed.SET, {b"member": b""})
    put(store, b"k", None)
    add(store, b"k", typed.HASH, {b"field": b"v"})
    assert not record_of(store, b"k", bytes((typed.SET,)) + b"member").exists
    assert record_of(store, b"k", bytes((typed.HASH,)) + b"field").payload == b"v"


def test_score_of_an_element_adds_up_as_a_number() -> None:
    store = store_of(HandClock())
    add(store, b"k", typed.SORTED, {b"ann": struct.pack("<d", 1.5)})
    ann = record_of(store, b"k", bytes((typed.SORTED,)) + b"ann")
    ann.add(UNIT)
    assert struct.unpack("<d", ann.payload) == (2.5,)


def test_key_of_a_clock_that_was_ahead_can_be_written() -> None:
    """The write continues from the key's own timestamps. A context that claims such ones for another key is
    refused."""
    wall = HandClock()
    wall.now_ms += 3_600_000
    ahead = store_of(wall)
    put(ahead, b"k", b"of tomorrow")
    wall.now_ms = NOON
    late = store_of(wall, engine=ahead.engine)
    record = record_of(late, b"k")
    before = versions.timestamp_max(record.encoded)
    record.put(b"of today")
    assert (record.payload, versions.timestamp_max(record.encoded)) == (b"of today", before + 1)
    other = record_of(late, b"other")
    with pytest.raises(SadikError, match="clock"):
        other.put(b"v", covers=[(7, before)])
    assert not other.changed
    assert other.bucket == BUCKET
