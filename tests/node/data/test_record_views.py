"""Each accessor of a record sees the latest change, whichever is called first."""

from __future__ import annotations

import pytest

from sadik.errors import CorruptRecord, LimitReached, WrongType
from sadik.kernels import typed, versions
from sadik.node.coordinator import writes
from sadik.node.data import field_heads
from sadik.node.data.amounts import UNIT
from sadik.node.data.dot_source import STRONG_ACTOR
from tests.clocks import NOON, HandClock
from tests.node.cluster import FaultyMemory
from tests.node.store import BUCKET, add, put, record_of, store_of

END_MS = NOON + 100
FIELD = bytes((typed.HASH,)) + b"f"


@pytest.fixture
def store():
    """A store with a string, a counter and a hash, which all expire."""
    store = store_of(HandClock())
    put(store, b"string", b"5")
    add(store, b"hash", typed.HASH, {b"f": b"1"})
    change(store, [b"counter"], "add", 7 * UNIT)
    for key in (b"string", b"counter", b"hash"):
        change(store, [key], "expire", END_MS)
    return store


def change(store, address, method, *arguments):
    record = record_of(store, *address)
    getattr(record, method)(*arguments)
    store.commit(filter(None, (record.parent, record)))
    return record_of(store, *address)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("kind", [0, 0, typed.HASH, 0]),
        ("integer_sum", [None, 7, None, 0]),
        ("exists", [True, True, True, False]),
        ("expires_at_ms", [END_MS, END_MS, END_MS, -1]),
    ],
)
def test_accessor_is_correct_as_the_first_call_on_a_record(store, name, expected):
    assert [
        getattr(record_of(store, key), name) for key in (b"string", b"counter", b"hash", b"none")
    ] == expected


def test_a_counter_has_one_sibling_and_a_hash_is_no_counter(store):
    assert [value.payload for value in record_of(store, b"counter").siblings()] == [b"7"]
    assert change(store, [b"counter"], "add", UNIT // 2).integer_sum is None
    with pytest.raises(WrongType):
        record_of(store, b"hash").add(UNIT)
    change(store, [b"hash", FIELD], "delete")
    assert change(store, [b"hash"], "add", UNIT).integer_sum == 1


@pytest.mark.parametrize(
    ("key", "expires_at_ms"), [(b"string", END_MS), (b"counter", END_MS), (b"none", NOON + 9)]
)
def test_a_rewrite_keeps_the_expiry_of_an_existing_value(store, key, expires_at_ms):
    record = change(store, [key], "rewrite", b"new", NOON + 9)
    assert (record.payload, record.expires_at_ms) == (b"new", expires_at_ms)


def test_an_emptied_collection_loses_its_expiry(store):
    assert change(store, [b"hash"], "forget_expiry").expires_at_ms == END_MS
    flushed_at = versions.timestamp_max(record_of(store, b"hash", FIELD).encoded)
    emptied = change(store, [b"hash"], "end_elements", flushed_at)
    assert (emptied.kind, emptied.exists, emptied.expires_at_ms) == (typed.HASH, False, END_MS)
    assert change(store, [b"hash"], "end_elements", flushed_at).encoded == emptied.encoded
    assert change(store, [b"hash"], "forget_expiry").expires_at_ms == -1


def test_a_hash_whose_fields_have_expired_begins_again_without_its_expiry(store):
    written = versions.timestamp_max(record_of(store, b"hash", FIELD).encoded)
    for expires_at_ms in (NOON + 9, NOON + 5):
        field = change(store, [b"hash", FIELD], "expire_field", expires_at_ms, 0)
        assert (field.element, field.payload, field.expires_at_ms) == (FIELD, b"1", expires_at_ms)
        assert [*map(field_heads.began_at, versions.decode(field.encoded)[1])] == [written]
    marked = change(store, [b"hash"], "expect_field_expiry").encoded
    assert change(store, [b"hash"], "expect_field_expiry").encoded == marked
    assert change(store, [b"hash"], "open", typed.HASH).expires_at_ms == END_MS
    store.clock.pass_ms(5)
    assert change(store, [b"hash"], "open", typed.HASH).expires_at_ms == -1


@pytest.mark.parametrize(
    ("address", "write"),
    [
        ([b"counter"], ("add", UNIT)),
        ([b"hash", FIELD], ("put", b"2")),
        ([b"hash", FIELD], ("add", UNIT)),
        ([b"hash", FIELD], ("expire_field", -1, 0)),
    ],
)
def test_expiry_hides_a_write_to_which_a_fast_clock_gave_a_later_timestamp(store, address, write):
    store.hybrid.advance(END_MS << 16)
    assert change(store, address, *write).exists
    store.clock.pass_ms(100)
    change(store, address[:1], "open", typed.HASH)
    assert not record_of(store, *address).exists


def test_a_delete_with_an_old_context_spares_the_value_of_a_strongly_consistent_key(store):
    store.actor = STRONG_ACTOR
    old = change(store, [b"k"], "put", b"1").context()
    change(store, [b"k"], "put", b"2")
    assert change(store, [b"k"], "delete", old).payload == b"2"
    record = change(store, [b"k"], "put", b"3", -1, b"", old)
    assert [value.payload for value in record.siblings()] == [b"3"]
    assert not change(store, [b"k"], "delete", record.context()).exists


def test_an_unreadable_record_has_no_context():
    store = store_of(HandClock(), engine=FaultyMemory())
    put(store, b"k", b"v")
    digest, wanted = record_of(store, b"k").digest, [(store.bucket(BUCKET), b"k")]
    store.engine.spoil(digest)
    with pytest.raises(CorruptRecord):
        store.records(wanted)[BUCKET, b"k"].context()


def test_a_version_set_may_reach_its_limits(store):
    stored = change(store, [b"string"], "put", b"sibling", -1, b"", ()).encoded
    writes.check_version_set(stored, len(stored), 2)
    for limits in ((len(stored) - 1, 2), (len(stored), 1)):
        with pytest.raises(LimitReached):
            writes.check_version_set(stored, *limits)
