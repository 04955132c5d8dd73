"""The table that tracks how recently and how often keys are used, for LRU and LFU."""

from __future__ import annotations

import random

from sadik.features.caches.recency import Recency


def test_later_uses_have_greater_ticks_also_after_the_table_has_grown() -> None:
    rng, recency = random.Random(1), Recency()
    early, late, never = (rng.randbytes(16 * 500) for _ in range(3))
    for digests in (late, early, late + late):
        recency.note(digests)
        recency.tick()
    recency.fit(100_000)
    assert [set(recency.ticks(digests).tolist()) for digests in (never, early, late)] == [{0}, {2}, {3}]


def test_uses_of_its_elements_keep_a_hot_key_tracked_among_many_others() -> None:
    rng, recency = random.Random(2), Recency()
    hot, cold = rng.randbytes(16), rng.randbytes(16)
    recency.note(cold)
    for _ in range(100):
        recency.note(hot[:8] + rng.randbytes(8) + rng.randbytes(16 * 500))
    assert recency.ticks(hot + cold).tolist() == [100, 0]


def test_counts_saturate_and_decay() -> None:
    rng, recency = random.Random(3), Recency()
    hot, never = rng.randbytes(16), rng.randbytes(16)
    for _ in range(300):
        recency.note(hot * 64)
    assert recency.counts(hot + never).tolist() == [255, 0]
    recency.note(hot * 50_000)
    assert recency.counts(hot).tolist() == [128]


def test_a_frequent_key_outlasts_a_scan_only_for_lfu() -> None:
    for keeps_frequent in (True, False):
        rng, recency = random.Random(4), Recency()
        recency.keeps_frequent, hot = keeps_frequent, rng.randbytes(16)
        for digests in [hot * 64] * 3 + [rng.randbytes(16 * 2000) for _ in range(15)]:
            recency.note(digests)
        assert bool(recency.ticks(hot)[0]) == keeps_frequent
