"""The choice of keys to evict."""

from __future__ import annotations

import pytest

from tests.features.caches.harness import LocalCache

ALL = 1 << 20
POLICIES = ["allkeys-lru", "volatile-lru"]


@pytest.mark.parametrize("policy", POLICIES)
def test_the_hand_picks_the_wanted_bytes_from_the_oldest_quarter(policy):
    cache = LocalCache(policy)
    assert cache.victims() == []
    cache.put(*range(9), ttl_ms=99)
    size = cache.choose().size
    assert [cache.victims(wanted) for wanted in (size, size + 1, ALL)] == [["0"], ["0", "1"], ["0", "1", "2"]]


@pytest.mark.parametrize(("order", "taken"), [("lru", "b"), ("lfu", "c"), ("ttl", "d"), ("random", "abcd")])
def test_each_policy_has_its_order(order, taken):
    cache = LocalCache(f"volatile-{order}")
    cache.put(*"abc", ttl_ms=99)
    cache.put("d", ttl_ms=9)
    for key in "bbcaadd":
        cache.recency.note(cache.record(key).digest)
        cache.recency.tick()
    assert {cache.victims()[0] for _ in range(30)} == {*taken}


def test_a_volatile_sample_spans_pages_and_omits_keys_deleted_meanwhile():
    cache = LocalCache("volatile-lru")
    cache.put(*range(600))
    cache.put(*"abcdefghijkl", ttl_ms=99)
    for key in "abcd":
        assert (cache.victims(purges=False), cache.victims(purges=False)) == ([], [])
        assert next(filter(None, (cache.victims(purges=False) for _ in range(4)))) == [key]
        assert not cache.hand.is_sampling
        cache.put(key, value=None)
    assert any(cache.victims(purges=False) == [] and cache.hand.is_sampling for _ in range(4))
    cache.put(*"efghijkl", value=None)
    assert not any(cache.victims(purges=False) for _ in range(8))


def test_one_page_of_keys_with_a_ttl_is_a_sample():
    cache = LocalCache("volatile-lru")
    cache.put(*range(100), ttl_ms=99)
    assert all(cache.victims() for _ in range(10))


def test_a_volatile_policy_skips_permanent_and_nominated_keys():
    cache = LocalCache("volatile-lru")
    cache.hset("h", [1])
    cache.put("p")
    cache.put(*"ab", ttl_ms=99)
    assert (cache.victims(), cache.victims(nominated="a"), cache.victims(nominated="ab")) == (
        ["a"],
        ["b"],
        [],
    )


@pytest.mark.parametrize("policy", POLICIES)
def test_tombstones_are_evicted_first_if_they_can_be_purged(policy):
    cache = LocalCache(policy)
    cache.put(*"abcd", ttl_ms=99)
    cache.put(*"xy", value=None)
    assert sorted(cache.victims()) == sorted(cache.victims(ALL)) == ["x", "y"]
    assert (cache.victims(leaving="xy"), cache.hand.tombstone_fraction) == (["a"], 0)
    assert cache.victims(purges=False) == ["a"]
    assert cache.hand.tombstone_fraction == pytest.approx(1 / 3 / 8, rel=0.1)


@pytest.mark.parametrize("policy", POLICIES)
def test_flushed_records_need_no_tombstone(policy):
    cache = LocalCache(policy)
    cache.put(*"ab")
    cache.bucket.flushed_at = cache.record("a").value.stamp
    choice = cache.choose(ALL)
    assert ([entry.digest for entry in choice.flushed], choice.victims) == ([cache.record("a").digest], [])


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("has_tombstone", [True, False])
def test_only_allkeys_evicts_elements_without_a_live_key(policy, has_tombstone):
    cache = LocalCache(policy)
    cache.hset("h", range(3))
    cache.put("h", value=None)
    if not has_tombstone:
        cache.store.engine.remove(cache.record("h").digest)
    assert cache.victims(purges=False) == ["h"] * (policy == "allkeys-lru")


@pytest.mark.parametrize(("fields", "keys"), [(7, 2), (8, 1)])
def test_a_collection_that_is_too_large_to_measure_ends_the_choice(monkeypatch, fields, keys):
    monkeypatch.setattr("sadik.features.caches.clock_hand._MEASURED_ELEMENTS_MAX", 8)
    cache = LocalCache()
    cache.hset("h", range(fields))
    cache.put(*range(7))
    choice = cache.choose(ALL)
    assert (len(choice.victims), choice.records, choice.size == ALL) == (keys, keys + fields, keys == 1)
    assert choice.with_elements == {cache.record("h").digest}


@pytest.mark.parametrize("together", [True, False])
def test_the_hand_jumps_only_if_another_hand_has_evicted_a_key_of_its_page(together):
    hand = LocalCache(together=together).hand
    hand._page_start, hand._page_end = first, last = b"a" * 16, b"aa" + b"b" * 14
    hand.jump_if_overlapping([first, b"c" * 16])
    assert hand._page_end == last
    hand.jump_if_overlapping([last])
    assert hand._page_end != last
    assert hand._page_end.startswith(b"aa") == together


@pytest.mark.parametrize("page_bytes", [200, ALL])
def test_pages_cover_the_bucket_in_a_circle(monkeypatch, page_bytes):
    monkeypatch.setattr("sadik.features.caches.clock_hand._PAGE_BYTES", page_bytes)
    cache = LocalCache()
    cache.put(*range(20))
    seen = [entry.digest for _ in range(20) for entry in cache.hand._next_page(7)]
    assert (len({*seen[:20]}), seen[:20]) == (20, seen[20:40])
