"""Reads, listings, cleanup and eviction find the hints that concern them, also beyond one page."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.errors import LimitReached
from sadik.kernels import digest, typed, versions
from sadik.node.repair.hints.store import RECORD_BYTES
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock
from tests.node.hint_cases import B, C, add_keys, item_of, key_of, name_of, set_of, store_on, take_all


@pytest.fixture
def engine():
    return MemoryEngine()


@pytest.fixture
def store(engine):
    return store_on(engine, HandClock())


def named(name):
    return digest.name_digest(name), name, set_of(1)


def test_the_elements_of_a_key_leave_out_void_and_unreadable_hints(store, engine):
    elements = [named(name_of(1) + b"%c%d" % (typed.SET, number)) for number in range(300)]
    store.add_sets(B, [item_of(1), item_of(2), *elements])
    assert store.elements(key_of(1)) == {key: (name, stored) for key, name, stored in elements}
    store.is_void = lambda owner, name: name == elements[0][1]
    assert store.sets_for([elements[0][0], key_of(1)]) == [b"", set_of(1)]
    store.on_sets_removed.subscribe(on_lost := Mock())
    (hint_digest,) = [
        hint.hint_digest for hint in take_all(store, B, page=256) if hint.name == elements[1][1]
    ]
    engine.put(hint_digest, b"name", b"garbage", engine.entries(hint_digest)[0].space)
    assert len(store.elements(key_of(1))) == 298
    assert (store.sets_for([elements[1][0]]), on_lost.call_count) == ([b""], 2)


def test_only_hints_with_version_sets_are_visible_to_reads(store):
    add_keys(store, C, range(10, 20))
    assert not store.may_have_sets(key_of(10))
    for number in range(5):
        store.add_sets(B, [item_of(number)])
    assert [store.may_have_sets(key_of(number)) for number in (0, 4, 10)] == [True, True, False]
    assert store.partitions(8) == {key_of(number)[0] for number in range(5)}
    assert store.sets_for([key_of(1), key_of(2)], len(set_of(1))) == [set_of(1)]


def test_removing_a_record_discards_only_the_hints_that_rely_on_it(store):
    add_keys(store, B, [1, 3])
    store.add_sets(B, [item_of(2)])
    assert store.indices_of_key_hints(key_of(0) + key_of(1) + key_of(2)) == {B: [1]}
    store.discard_keys([key_of(1), key_of(2)])
    assert [hint.name for hint in store.take(B, b"", 9, 1 << 20, only_sets=True).hints] == [name_of(2)]
    assert [hint.name for hint in take_all(store, B)] == [name_of(3)]


def test_the_sets_of_one_bucket_are_discarded(store):
    other = named(digest.address_name(b"other", b"k"))
    store.add_sets(B, [other, *map(item_of, range(600))])
    store.discard_sets([b"default"])
    assert ([hint.name for hint in take_all(store, B)], store.losses) == ([other[1]], 600)


def test_a_hint_may_fill_the_store_exactly(store):
    item = key_of(1), name_of(1), versions.event(b"", (), 1, 1, payload=bytes(1 << 20))
    store.add_sets(B, [item])
    (hint,) = take_all(store, B)
    size = RECORD_BYTES + len(hint.name) + len(hint.encode())
    store_on(MemoryEngine(), HandClock(), bytes_max=size).add_sets(B, [item])
    with pytest.raises(LimitReached):
        store_on(MemoryEngine(), HandClock(), bytes_max=size - 1).add_sets(B, [item])


def test_a_key_only_hint_that_replaces_a_malformed_one_is_no_element(store, engine):
    key, name, _ = element = named(name_of(1) + b"%cx" % typed.SET)
    store.add_sets(B, [element])
    (hint,) = take_all(store, B)
    engine.put(hint.hint_digest, name, b"garbage", engine.entries(hint.hint_digest)[0].space)
    store.add_key(B, key, name)
    assert store.elements(key_of(1)) == {}
