"""The collection cache: it mirrors the local replica, is updated by each write, and has a byte limit."""

from __future__ import annotations

import gc
import random
import weakref
from typing import Any

import pytest

from sadik.errors import LimitReached
from sadik.features.collections import collection_cache
from sadik.features.collections.collection_cache import CollectionCache
from sadik.kernels import typed
from sadik.node.data.items import HashedKey
from sadik.node.data.store import Store
from sadik.node.data.trees import Trees
from sadik.storage.engine import Entry
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock
from tests.node.store import BUCKET, add, put, record_of, store_of


def hashed_key(store: Store, key: bytes) -> HashedKey:
    return HashedKey.of(store.buckets.get(BUCKET), key)


def read(store: Store, key: bytes, kind: int = typed.HASH) -> CollectionCache:
    """Load a collection into the cache."""
    for _ in store.observer.read(hashed_key(store, key), kind, 0):
        pass
    return store.observer


def count_of(store: Store, key: bytes, kind: int = typed.HASH) -> int | None:
    """The number of elements in the cache, or None on a cache miss."""
    entry = store.observer.current(hashed_key(store, key), kind, store.clock.wall_ms())
    return None if entry is None else len(entry.collection)


def test_cache_matches_the_engine_after_any_writes() -> None:
    """A cached collection that missed one write would stay wrong until the node stops."""
    rng = random.Random(1)
    store = store_of(HandClock())
    model = {b"%d" % number for number in range(20)}
    add(store, b"k", typed.HASH, dict.fromkeys(model, b"v"))
    read(store, b"k")
    for _ in range(60):
        field = b"%d" % rng.randrange(40)
        if rng.random() < 0.5:
            add(store, b"k", typed.HASH, {field: b"new"})
            model.add(field)
        else:
            element = record_of(store, b"k", bytes((typed.HASH,)) + field)
            element.delete()
            store.commit([element])
            model.discard(field)
        assert count_of(store, b"k") == len(model)


def test_key_of_another_type_is_a_cache_miss() -> None:
    store = store_of(HandClock())
    add(store, b"k", typed.HASH, {b"a": b"1"})
    read(store, b"k")
    assert count_of(store, b"k", typed.SET) is None
    put(store, b"k", b"text")
    assert count_of(store, b"k") is None


def test_collection_larger_than_the_cache_can_be_read() -> None:
    store = store_of(HandClock(), collections_bytes_max=20_000)
    add(store, b"small", typed.HASH, {b"a": b"1"})
    read(store, b"small")
    add(store, b"big", typed.HASH, {b"%d" % number: bytes(200) for number in range(200)})
    assert read(store, b"big").get(hashed_key(store, b"big").digest).collection.values() == [bytes(200)] * 200
    assert count_of(store, b"big") == 200


def test_least_recently_used_collections_are_evicted() -> None:
    store = store_of(HandClock(), collections_bytes_max=20_000)
    for number in range(8):
        add(store, b"k%d" % number, typed.HASH, {b"a": bytes(4000)})
        read(store, b"k%d" % number)
        assert count_of(store, b"k0") == 1
        assert store.observer.bytes_used <= 20_000
    assert count_of(store, b"k1") is None
    assert 1 < len(store.observer) < 8


def test_a_new_collection_stays_although_all_others_were_used_again() -> None:
    store = store_of(HandClock(), collections_bytes_max=20_000)
    for number in range(8):
        for older in range(number):
            count_of(store, b"k%d" % older)
        add(store, b"k%d" % number, typed.HASH, {b"a": bytes(4000)})
        read(store, b"k%d" % number)
        assert count_of(store, b"k%d" % number) == 1
        assert store.observer.bytes_used <= 20_000


class CorruptEngine(MemoryEngine):
    """An engine with one unreadable record."""

    spoilt = b""

    def scan(self, *args: Any, **options: Any) -> list[Entry]:
        found = super().scan(*args, **options)
        return [entry._replace(value=None) if entry.digest == self.spoilt else entry for entry in found]


def test_collection_with_an_unreadable_element_is_not_cached_as_complete() -> None:
    """Its count would be wrong, and the loss would go unreported."""
    engine = CorruptEngine()
    store = store_of(HandClock(), engine=engine)
    store.trees = Trees(0)
    add(store, b"k", typed.HASH, {b"a": b"1", b"b": b"2"})
    engine.spoilt = record_of(store, b"k", bytes((typed.HASH,)) + b"a").digest
    *_, (last, _) = store.observer.read(hashed_key(store, b"k"), typed.HASH, 0)
    assert not last.is_whole
    assert count_of(store, b"k") is None
    assert set(store.trees.unreadable) == {engine.spoilt}


def test_element_removed_from_the_replica_leaves_the_cache() -> None:
    store = store_of(HandClock())
    add(store, b"k", typed.HASH, {b"a": b"1", b"b": b"2"})
    read(store, b"k")
    store.observer.remove([record_of(store, b"k", bytes((typed.HASH,)) + b"a").digest])
    assert count_of(store, b"k") == 1


def test_a_collection_does_not_keep_its_node_alive() -> None:
    store = store_of(HandClock())
    add(store, b"k", typed.HASH, {b"a": b"1"})
    cache = weakref.ref(read(store, b"k"))
    del store
    gc.collect()
    assert cache() is None


def begin_load(store: Store) -> Any:
    """Store a hash of several pages, and load only the first ones."""
    add(store, b"k", typed.HASH, {b"%d" % number: b"v" for number in range(2500)})
    steps = store.observer.read(hashed_key(store, b"k"), typed.HASH, 0)
    next(steps)
    return steps


def test_a_load_that_spans_a_clear_is_not_cached() -> None:
    """Its first pages may have records that were removed."""
    store = store_of(HandClock())
    steps = begin_load(store)
    store.observer.clear()
    *_, (collection, _) = steps
    assert not collection.is_whole
    assert count_of(store, b"k") is None


def test_an_abandoned_load_frees_its_memory() -> None:
    store = store_of(HandClock())
    begin_load(store).close()
    assert store.observer.large_bytes_now() == 0


def test_a_replaced_load_that_fails_does_not_evict_its_successor() -> None:
    store = store_of(HandClock(), collections_bytes_max=20_000)
    steps = begin_load(store)
    read(store, b"k")
    store.memory.is_overfull = True
    with pytest.raises(LimitReached):
        next(steps)
    assert count_of(store, b"k") == 2500


def test_failed_loads_do_not_accumulate(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collection_cache, "_FAILED_MAX", 2)
    engine = CorruptEngine()
    store = store_of(HandClock(), engine=engine)
    failed = {}
    for key in (b"a", b"b", b"c"):
        add(store, key, typed.HASH, {b"spoilt": b"1"})
        engine.spoilt = record_of(store, key, bytes((typed.HASH,)) + b"spoilt").digest
        *_, (failed[key], _) = store.observer.read(hashed_key(store, key), typed.HASH, 0)

    def are_updated(field: bytes) -> list[bool]:
        for key in failed:
            add(store, key, typed.HASH, {field: b"1"})
        return [field in collection for collection in failed.values()]

    assert are_updated(b"first") == [False, True, True]
    store.observer.shed(1, evicts_unused=False)
    assert are_updated(b"second") == [False, False, False]
