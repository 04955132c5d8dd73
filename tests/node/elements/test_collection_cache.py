"""Collections in memory: what a node has, kept up by each write, within a limit of bytes."""

from __future__ import annotations

import gc
import random
import weakref
from typing import Any

from sadik.kernels import typed
from sadik.node.data.items import HashedKey
from sadik.node.data.vnode import Vnodes
from sadik.node.elements.collection_cache import CollectionCache
from sadik.node.repair.trees import Trees
from sadik.storage.engine import Entry
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock
from tests.node.vnodes import BUCKET, add, put, record_of, vnodes_of


def named(vnodes: Vnodes, key: bytes) -> HashedKey:
    return HashedKey.of(vnodes.buckets.get(BUCKET), key)


def read(vnodes: Vnodes, key: bytes, kind: int = typed.HASH) -> CollectionCache:
    """Take a collection into memory."""
    for _ in vnodes.collection_cache.read(named(vnodes, key), kind, 0):
        pass
    return vnodes.collection_cache


def count_of(vnodes: Vnodes, key: bytes, kind: int = typed.HASH) -> int | None:
    """Elements as memory has them; None where the disk must be asked."""
    kept = vnodes.collection_cache.current(named(vnodes, key), kind, vnodes.clock.wall_ms())
    return None if kept is None else len(kept.collection)


def test_memory_says_what_the_disk_does_after_any_writes() -> None:
    """A collection that misses one write would be wrong until the node ends."""
    rng = random.Random(1)
    vnodes = vnodes_of(HandClock())
    model = {b"%d" % number for number in range(20)}
    add(vnodes, b"k", typed.HASH, dict.fromkeys(model, b"v"))
    read(vnodes, b"k")
    for _ in range(60):
        field = b"%d" % rng.randrange(40)
        if rng.random() < 0.5:
            add(vnodes, b"k", typed.HASH, {field: b"new"})
            model.add(field)
        else:
            element = record_of(vnodes, b"k", bytes((typed.HASH,)) + field)
            element.delete()
            vnodes.commit([element])
            model.discard(field)
        assert count_of(vnodes, b"k") == len(model)


def test_what_became_another_type_is_not_shown() -> None:
    vnodes = vnodes_of(HandClock())
    add(vnodes, b"k", typed.HASH, {b"a": b"1"})
    read(vnodes, b"k")
    assert count_of(vnodes, b"k", typed.SET) is None
    put(vnodes, b"k", b"text")
    assert count_of(vnodes, b"k") is None


def test_one_that_is_larger_than_the_cache_is_read() -> None:
    vnodes = vnodes_of(HandClock(), collections_bytes_max=20_000)
    add(vnodes, b"small", typed.HASH, {b"a": b"1"})
    read(vnodes, b"small")
    add(vnodes, b"big", typed.HASH, {b"%d" % number: bytes(200) for number in range(200)})
    assert read(vnodes, b"big").get(named(vnodes, b"big").digest).collection.values() == [bytes(200)] * 200
    assert count_of(vnodes, b"big") == 200


def test_those_asked_for_longest_ago_make_room() -> None:
    vnodes = vnodes_of(HandClock(), collections_bytes_max=20_000)
    for number in range(8):
        add(vnodes, b"k%d" % number, typed.HASH, {b"a": bytes(4000)})
        read(vnodes, b"k%d" % number)
        assert count_of(vnodes, b"k0") == 1
        assert vnodes.collection_cache.bytes_used <= 20_000
    assert count_of(vnodes, b"k1") is None
    assert 1 < len(vnodes.collection_cache) < 8


def test_a_new_collection_stays_although_all_others_were_asked_for_again() -> None:
    vnodes = vnodes_of(HandClock(), collections_bytes_max=20_000)
    for number in range(8):
        for older in range(number):
            count_of(vnodes, b"k%d" % older)
        add(vnodes, b"k%d" % number, typed.HASH, {b"a": bytes(4000)})
        read(vnodes, b"k%d" % number)
        assert count_of(vnodes, b"k%d" % number) == 1
        assert vnodes.collection_cache.bytes_used <= 20_000


class Spoilt(MemoryEngine):
    """Has a record that cannot be read."""

    spoilt = b""

    def scan(self, *args: Any, **options: Any) -> list[Entry]:
        found = super().scan(*args, **options)
        return [entry._replace(value=None) if entry.digest == self.spoilt else entry for entry in found]


def test_collection_with_an_unreadable_element_is_not_taken_for_whole() -> None:
    """Its count would be wrong, and nobody would hear of the loss."""
    engine = Spoilt()
    vnodes = vnodes_of(HandClock(), engine=engine)
    vnodes.trees = Trees(0)
    add(vnodes, b"k", typed.HASH, {b"a": b"1", b"b": b"2"})
    engine.spoilt = record_of(vnodes, b"k", bytes((typed.HASH,)) + b"a").digest
    *_, (last, _) = vnodes.collection_cache.read(named(vnodes, b"k"), typed.HASH, 0)
    assert not last.is_whole
    assert count_of(vnodes, b"k") is None
    assert set(vnodes.trees.unreadable) == {engine.spoilt}


def test_element_that_is_given_back_is_gone_from_memory() -> None:
    vnodes = vnodes_of(HandClock())
    add(vnodes, b"k", typed.HASH, {b"a": b"1", b"b": b"2"})
    read(vnodes, b"k")
    vnodes.collection_cache.remove([record_of(vnodes, b"k", bytes((typed.HASH,)) + b"a").digest])
    assert count_of(vnodes, b"k") == 1


def test_a_collection_does_not_keep_its_node_alive() -> None:
    vnodes = vnodes_of(HandClock())
    add(vnodes, b"k", typed.HASH, {b"a": b"1"})
    cache = weakref.ref(read(vnodes, b"k"))
    del vnodes
    gc.collect()
    assert cache() is None
