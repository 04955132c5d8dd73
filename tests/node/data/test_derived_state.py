"""Merkle trees, observers and repair follow each way in which a store changes."""

from __future__ import annotations

from array import array
from unittest.mock import Mock

import pytest

from sadik.errors import LimitReached
from sadik.kernels import batch as columns
from sadik.kernels import replica, versions
from sadik.node.buckets import registry
from sadik.node.data.observer import WriteObserver
from sadik.node.data.trees import Trees
from tests.node.exchange_sides import BASE_TIMESTAMP, BUCKET, Side, address, name_of, single_value

MIB = 1 << 20


class Removals(WriteObserver):
    def __init__(self):
        super().__init__()
        self.removed, self.forgotten = [], []

    def remove(self, digests):
        self.removed += digests

    def forget_empty(self, digest):
        self.forgotten.append(digest)


@pytest.mark.parametrize("as_elements", [False, True])
def test_removal_reaches_trees_observers_and_listeners(as_elements):
    side, observer, on_removed, changed = Side(), Removals(), Mock(), {}
    empty_roots, digests = side.roots(), [address(1)]
    side.fill([1])
    side.store.set_observer(observer)
    side.store.on_removed.subscribe(on_removed)
    side.store.changes.track(BUCKET, changed)
    if as_elements:
        side.store.remove_elements(3, digests, bytearray(array("Q", side.contents().values())))
    else:
        side.store.remove(side.engine.entries(address(1)))
    assert (side.contents(), side.roots()) == ({}, empty_roots)
    assert observer.removed == list(changed) == digests
    assert observer.forgotten == ([] if as_elements else digests)
    on_removed.assert_called_once_with(digests)


@pytest.mark.parametrize("size", [1, MIB])
def test_a_merge_over_an_unreadable_record_asks_for_its_repair(size):
    """The lost record may have been newer. Large values make the store merge in several parts."""
    side = Side()
    side.fill(range(4), bytes(size))
    side.engine.corrupt = {address(3)}
    side.merge([(address(key), name_of(key), single_value(1, 9)) for key in range(4)])
    assert [side.get(key) for key in range(4)] == 4 * [single_value(1, 9)]
    assert list(side.trees.unreadable) == [address(3)]


def test_comparison_continues_while_its_answer_is_within_the_read_limit():
    side = Side()
    side.fill(range(5), bytes(MIB - len(single_value(1, 1, b""))))
    digests = [address(key) for key in range(5)]
    same = [versions.fingerprint(address(key), side.get(key)) for key in range(3)]
    compared = side.store.compare(5, b"".join(digests), array("Q", [*same, 0, 0]).tobytes())
    assert list(compared.status) == [*3 * [replica.SAME], replica.DIFFERENT, replica.UNREADABLE]
    assert [len(side.store.sets(digests, limit)) for limit in (None, MIB)] == [5, 1]


def test_hybrid_clock_follows_a_timestamp_at_the_limit():
    side = Side()
    limit = side.store.timestamp_limit()
    side.put(1, single_value(1, limit - BASE_TIMESTAMP))
    assert side.store.hybrid.last == limit


def test_a_sealed_bucket_refuses_sets_with_the_digests_of_another_generation():
    side = Side()
    side.buckets.get(BUCKET).is_sealed = True
    statuses = side.merge(
        [(address(1), name_of(1), single_value(1, 1)), (address(9), name_of(2), single_value(1, 1))]
    )
    assert list(statuses) == [replica.MERGED, replica.INVALID]


@pytest.mark.parametrize("count", [5, 600])
def test_trees_add_a_converted_bucket(count):
    side = Side()
    trees, side.trees = side.trees, Trees(3)
    side.build()
    side.fill(range(count))
    side.trees.add_bucket(side.engine, side.buckets.get(BUCKET))
    assert side.trees.are_built == (count == 5)
    side.build()
    assert side.roots() == trees.roots(3, array("I", range(8)))


def test_flushed_spaces_can_be_dropped_before_they_are_subtracted():
    side = Side()
    empty_roots = side.roots()
    side.buckets.retire = lambda space, n: side.trees.retire(side.engine, space, n)
    for bucket in (BUCKET, b"other"):
        side.merge([(address(key, bucket), name_of(key, bucket), single_value(1, 1)) for key in range(300)])
        side.buckets.truncate(bucket, BASE_TIMESTAMP + 1)
    assert side.trees.part_built() == 0
    side.trees.retire_all(side.engine)
    assert (side.get(1), side.get(1, b"other")) == (b"", b"")
    side.build()
    assert (side.trees.part_built(), side.roots()) == (1, empty_roots)


def test_the_limit_of_buckets_applies_to_clients_and_not_to_replicas(monkeypatch):
    side, item = Side(), (address(1, b"new"), name_of(1, b"new"), single_value(1, 1))
    monkeypatch.setattr(registry, "BUCKETS_MAX", 2)
    with pytest.raises(LimitReached):
        side.store.resolve_buckets(columns.Batch.of_sets([item]))
    assert list(side.merge([item])) == [replica.MERGED]


def test_only_writes_record_a_bucket_and_only_caches_record_uses():
    side, on_use, reads = Side(), Mock(), columns.Batch()
    side.buckets.set_properties(b"cache", registry.BucketProperties(evict=True))
    side.buckets.remove(BUCKET, 1)
    side.buckets.on_use.subscribe(on_use)
    for bucket in (b"unknown", BUCKET, b"cache"):
        reads.append(columns.GET, name_of(1, bucket))
    reads.link()
    side.store.resolve_buckets(reads)
    assert side.buckets.listed() == [b"cache", b"two"]
    assert [call.args[0].name for call in on_use.mock_calls] == [b"cache"]
    side.store.resolve_buckets(columns.Batch.of_sets([(address(1), name_of(1), single_value(1, 1))]))
    assert BUCKET in side.buckets.listed()
