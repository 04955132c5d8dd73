"""A bucket's records and indexes follow its removal, resizing and conversion."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from sadik.node.buckets.bucket import ELEMENTS, Conversion, ConversionPhase, StagedCopy, spare_of
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.buckets.spaces import SkippedSpaces
from sadik.storage.memory_engine import MemoryEngine
from tests.node.exchange_sides import BUCKET, address, name_of, single_value

COPY = Conversion(7, ConversionPhase.COPYING, 0, "n1", False, b"{}", 1)


@pytest.fixture
def engine():
    return MemoryEngine()


@pytest.fixture
def buckets(engine):
    return BucketRegistry(engine)


def fill(engine, space):
    for part in (space, space | ELEMENTS):
        engine.put(address(part), name_of(part), single_value(1, 1), part)
    return space


def count(engine, space):
    return engine.count(space) + engine.count(space | ELEMENTS)


def test_only_a_client_write_recreates_a_removed_bucket(buckets):
    buckets.for_write(spare_of(BUCKET))
    buckets.remove(BUCKET, 5)
    buckets.for_merge(BUCKET)
    assert buckets.listed() == []
    buckets.for_write(BUCKET)
    assert buckets.listed() == [BUCKET]


def test_resizing_resets_only_the_quorums_and_the_home_that_do_not_fit(buckets):
    buckets.set_properties(BUCKET, BucketProperties(n="a=1,b=1,c=1", r=2, w=3, home="a"))
    buckets.resize(BUCKET, "a=1,b=1", 1)
    buckets.resize(BUCKET, 1, 1)
    assert buckets.properties(BUCKET) == BucketProperties(n="a=1,b=1", r=2, home="a")
    buckets.resize(BUCKET, "b=1,c=1", 2)
    assert buckets.distinct_properties() == {BucketProperties(n="b=1,c=1", r=2)}


@pytest.mark.parametrize(
    ("is_prepared", "generation", "left"),
    [(True, 0, (2, 0)), (True, 1, (0, 2)), (False, 1, (0, 0)), (True, 2, (0, 0))],
)
def test_only_a_complete_copy_of_the_next_generation_replaces_a_bucket(
    engine, buckets, is_prepared, generation, left
):
    bucket, on_switch = buckets.for_write(BUCKET), Mock()
    buckets.on_switch.subscribe(on_switch)
    old, new = fill(engine, bucket.space), fill(engine, buckets.next_space())
    buckets.update(bucket, conversion=COPY, staged=StagedCopy(new, COPY.stamp, is_prepared))
    buckets.convert(BUCKET, replace(COPY, phase=ConversionPhase.PREPARED))
    assert SkippedSpaces(buckets).for_copies(3) == [new, new | ELEMENTS]
    assert (bucket.is_sealed, list(buckets.paused)) == (is_prepared, [BUCKET])
    buckets.update(bucket, conversion=replace(COPY, phase=ConversionPhase.OVER), generation=generation)
    assert (count(engine, old), count(engine, new)) == left
    assert (bucket.is_sealed, buckets.slow_path_only, buckets.converting) == (False, {}, {})
    assert on_switch.called == bool(generation)
    other = BucketRegistry(MemoryEngine())
    assert [other.merge(buckets.export()) for _ in range(2)] == [True, False]
    assert (other.get(BUCKET).generation, other.get(BUCKET).conversion) == (generation, bucket.conversion)


def test_each_change_of_consistency_empties_the_bucket(engine, buckets):
    for consistent in (True, False):
        space = fill(engine, buckets.for_write(BUCKET).space)
        buckets.set_properties(BUCKET, BucketProperties(consistent=consistent))
        assert (count(engine, space), buckets.is_strong(BUCKET)) == (0, consistent)
        assert buckets.properties(BUCKET).slots
        assert bool(SkippedSpaces(buckets).for_copies(3)) == consistent
    assert buckets.get(BUCKET).life == 1


@pytest.mark.parametrize(
    ("index", "properties"),
    [
        ("caches", BucketProperties(evict=True, eviction="volatile-lru")),
        ("together", BucketProperties(together=True, partition=0)),
        ("with_one_coordinator", BucketProperties(updates="one")),
        ("slow_path_only", BucketProperties(resolver="union")),
    ],
)
def test_indexes_follow_the_properties(engine, buckets, index, properties):
    on_caches = Mock()
    buckets.on_caches.subscribe(on_caches)
    buckets.set_properties(BUCKET, properties)
    for registry in (buckets, BucketRegistry(engine)):
        assert getattr(registry, index)[BUCKET].properties == properties
    assert buckets.get(BUCKET).is_undecided == (index in ("caches", "slow_path_only"))
    buckets.set_properties(BUCKET, BucketProperties(together=False, eviction="allkeys-lru"))
    assert (getattr(buckets, index), buckets.properties(BUCKET)) == ({}, BucketProperties())
    assert on_caches.call_count == (2 if index == "caches" else 0)


def test_w_local_resets_updates_one(buckets):
    buckets.set_properties(BUCKET, BucketProperties(updates="one"))
    buckets.set_properties(BUCKET, BucketProperties(updates="one", w="local"))
    assert buckets.properties(BUCKET) == BucketProperties(w="local")
    assert not buckets.get(BUCKET).is_undecided
