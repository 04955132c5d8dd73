"""The tombstones of evictions on one replica."""

from __future__ import annotations

import pytest

from sadik.features.caches.tombstones import EvictionTombstones, tombstone_of
from sadik.ids import stamp_ms
from sadik.kernels import versions
from sadik.metrics.instruments import CounterChild
from sadik.node.buckets.registry import ELEMENTS
from tests.features.caches.harness import LocalCache


def delete_keys(cache: LocalCache):
    items = cache.tombstones.make(cache.bucket, cache.choose())
    assert cache.tombstones.store(cache.bucket, items) == items == cache.tombstones.store(cache.bucket, items)
    cache.tombstones.add_lot("n1", 1, cache.bucket, items)
    return items


@pytest.mark.parametrize(("kind", "age_ms"), [("text", 2000), ("12", 0), ("head", 0), ("elements", 0)])
def test_a_tombstone_is_backdated_only_if_its_key_cannot_have_parts(kind, age_ms):
    cache = LocalCache()
    if kind in ("head", "elements"):
        cache.hset("k", [1] * (kind == "elements"))
    if kind != "head":
        cache.put("k", value=kind.encode())
    cache.clock.now_ms += 5000
    ((_, _, dead),) = delete_keys(cache)
    assert cache.clock.now_ms - stamp_ms(versions.timestamp_max(dead)) == age_ms
    assert cache.tombstones.evicted_by_bucket == {cache.bucket.name: 1}


@pytest.mark.parametrize("is_counter", [True, False])
def test_only_the_tombstone_of_a_key_with_parts_reaches_its_elapsed_expiry(is_counter):
    cache = LocalCache()
    cache.put("k", value=b"1", ttl_ms=50)
    record, now_ms = cache.record("k"), cache.clock.now_ms
    if is_counter:
        record.add(1)
    dead = tombstone_of(record.encoded, 0, 0, now_ms + 99)
    assert stamp_ms(versions.timestamp_max(dead)) == now_ms + 50 * is_counter


@pytest.mark.parametrize(
    "meanwhile", ["", "write", "delete", "sibling", "older delete", "give up", "conversion"]
)
def test_a_purge_removes_only_a_key_with_nothing_but_its_tombstone(meanwhile):
    cache = LocalCache()
    cache.put("k")
    ((digest, name, dead),) = delete_keys(cache)
    if meanwhile in ("write", "delete"):
        cache.put("k", value=b"new" if meanwhile == "write" else None)
    elif meanwhile in ("sibling", "older delete"):
        flags = 0 if meanwhile == "sibling" else versions.TOMBSTONE
        cache.store.merge_items([(digest, name, versions.replace(b"", 7, 5, flags, 0, -1, b"", b""))])
    elif meanwhile == "give up":
        cache.tombstones.untrack("n1", 1)
    cache.bucket.is_strong = meanwhile == "conversion"
    cache.tombstones.purge("n1", 1)
    assert (not cache.store.engine.get(digest)) == (meanwhile in ("", "older delete"))
    assert (cache.tombstones.awaiting_purge, cache.tombstones.awaiting_purge_bytes.total()) == (set(), 0)
    if not meanwhile:
        restarted = EvictionTombstones(cache.store, CounterChild())
        assert restarted.purged_below[cache.bucket.name] > versions.timestamp_max(dead)


def test_element_removal_works_in_pages_and_spares_newer_elements(monkeypatch):
    monkeypatch.setattr("sadik.features.caches.tombstones._PAGE_KEYS", 4)
    cache = LocalCache()
    cache.hset("k", range(7))
    items = delete_keys(cache)
    cache.tombstones.purge("n1", 1)
    assert cache.record("k").encoded == items[0][2]
    cache.hset("k", [7])
    assert len(list(cache.tombstones.remove_elements(cache.bucket, items))) == 2
    assert cache.store.engine.count(cache.bucket.space | ELEMENTS) == 1


@pytest.mark.parametrize(
    ("seconds", "all_of_them", "stays"), [(30, False, True), (31, False, False), (0, True, False)]
)
def test_pending_tombstones_count_once_until_they_are_overdue(seconds, all_of_them, stays):
    cache = LocalCache()
    cache.put("k")
    cache.clock.monotonic_ns = lambda: 0
    items, tombstones = delete_keys(cache), cache.tombstones
    size = tombstones.awaiting_purge_bytes.total()
    for node in ("n1", "n2"):
        tombstones.add_lot(node, 1, cache.bucket, items)
    assert tombstones.awaiting_purge_bytes.total() == size > 0
    cache.clock.monotonic_ns = lambda: seconds * 10**9
    if all_of_them:
        tombstones.untrack_all()
    else:
        tombstones.untrack_overdue()
    assert (len(tombstones.awaiting_purge), tombstones.awaiting_purge_bytes.total()) == (stays, size * stays)


@pytest.mark.parametrize("is_hash", [True, False])
@pytest.mark.parametrize("is_rewritten", [True, False])
def test_revoking_restores_a_record_unless_it_was_written_since(is_hash, is_rewritten):
    cache, gaps = LocalCache(), []
    cache.store.on_gap, actor = gaps.append, cache.store.actor
    cache.hset("k", [1]) if is_hash else cache.put("k")
    old, items = cache.record("k"), delete_keys(cache)
    cache.put(*"k" * is_rewritten)
    cache.tombstones.revoke(items, {old.digest: old.encoded})
    assert (cache.record("k").encoded == old.encoded) != is_rewritten
    assert bool(gaps) == (cache.store.actor != actor) == (is_hash and not is_rewritten)


def test_revoking_keeps_a_concurrent_increment():
    cache = LocalCache()
    record = cache.record("k")
    record.add(1)
    cache.store.commit([record])
    before, items = record.encoded, delete_keys(cache)
    record.add(2)
    cache.store.merge_items([(record.digest, record.name, record.encoded)])
    cache.tombstones.revoke(items, {record.digest: before})
    assert cache.record("k").encoded == record.encoded


def test_the_purge_timestamp_stays_strictly_above_each_purged_tombstone():
    cache = LocalCache()
    cache.put("k")
    ((_, _, dead),) = delete_keys(cache)
    timestamp = cache.tombstones.purged_below[cache.bucket.name] = versions.timestamp_max(dead)
    cache.tombstones.purge("n1", 1)
    assert cache.tombstones.purged_below[cache.bucket.name] > timestamp
