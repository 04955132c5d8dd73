"""The scan of all keys prunes what has no deadline, and leaves unconfirmed expiries alone."""

from __future__ import annotations

from array import array

import pytest

from sadik.ids import timestamp_at
from sadik.kernels import versions
from sadik.node.garbage_collection import collector
from tests.node.garbage_collection.crafted import (
    HOUR,
    NOW,
    Replica,
    count_steps,
    delete,
    ephemeral,
    expired,
    head,
    string,
    total,
    values_of,
)
from tests.node.store import BUCKET, EVERYTHING, built_trees, scans_of


def scan(node):
    count_steps(scans_of(node.collector).step)


@pytest.mark.parametrize(
    ("value", "field", "has_peers", "stays", "is_scheduled"),
    [
        (head(10), string(20), True, True, False),
        (head(10), total(20), True, True, False),
        (head(10, 50), string(50), False, False, False),
        (head(10, 50), string(20, HOUR), True, True, True),
        (head(10, 50), delete(20), True, True, True),
        (head(10, 50, flushed_at=5), string(5), True, False, True),
        (expired(10, 50), string(20), True, False, False),
        (delete(50), string(50), True, False, False),
        (delete(50), string(51), True, True, True),
        (delete(50), delete(51), True, True, False),
    ],
)
def test_element_is_removed_at_once_only_if_it_is_certainly_hidden(
    value, field, has_peers, stays, is_scheduled
):
    node = Replica(has_peers=has_peers)
    key = node.plant(value, fields=[field])
    scan(node)
    assert (node.fields(), node.store.deadlines.take(NOW, 9)) == ([field] * stays, key.digest * is_scheduled)
    assert node.values() == [value if has_peers else expired(10, 50)]


def test_an_expired_field_loses_its_value():
    node = Replica(has_peers=True)
    node.plant(head(10), fields=[string(20, 50)])
    scan(node)
    assert [field.flags for field in node.fields()] == [versions.TOMBSTONE]
    assert (node.collector.expired, node.collector.reduced) == (0, 1)


def test_a_scan_counts_keys_with_ttls_or_siblings_and_only_the_first_finds_deadlines():
    node = Replica()
    node.plant(head(10, NOW + 1), fields=[string(20, HOUR)])
    node.plant(head(10, NOW + 1), fields=[string(30, HOUR)])
    node.plant(string(10, NOW), key=b"expired")
    node.plant(string(10), delete(20), key=b"one value")
    node.plant(string(10), string(20), key=b"two values")
    node.plant(string(10), string(20), string(30, HOUR), key=b"three values")
    assert count_steps(scans_of(node.collector).step_first) == 1
    assert (node.collector.expiring, node.collector.sibling_keys) == ({BUCKET: 2}, 2)
    assert (node.collector.siblings_max, len(node.store.deadlines)) == (3, 3)
    assert not scans_of(node.collector).step_first()
    scan(node)
    assert len(node.store.deadlines) == 3


@pytest.mark.parametrize(("count", "left"), [(2, 2), (3, 0)])
def test_too_many_obsolete_deadlines_are_dropped(count, left, monkeypatch):
    monkeypatch.setattr(collector, "_OBSOLETE_MAX", 2)
    node = Replica()
    for _ in range(count):
        node.plant(string(10), due=HOUR)
    scan(node)
    assert len(node.store.deadlines) == left


@pytest.mark.parametrize("is_flushed", [False, True])
def test_records_of_strongly_consistent_buckets_and_retired_spaces_are_not_pruned(is_flushed):
    node = Replica()
    key = node.plant(string(10, 50))
    node.bucket.is_strong = True
    node.bucket.space += is_flushed
    scan(node)
    assert (node.entries(), node.passed) == ([key], [] if is_flushed else [key])


@pytest.mark.parametrize(
    ("values", "fields", "proven", "left"),
    [
        ([delete(50)], [], 50, 1),
        ([delete(50)], [], 51, 0),
        ([delete(50)], [string(10)], 51, 1),
        ([string(10, 50)], [], 50, 1),
        ([string(10, 50)], [], 51, 0),
        ([head(10), head(20)], [string(30)], 0, 1),
        ([head(10), head(20)], [string(30)], 99, 1),
    ],
)
def test_proven_tombstone_is_purged_unless_it_hides_elements(values, fields, proven, left):
    node = Replica()
    node.plant(*values, fields=fields)
    node.store.proven = timestamp_at(proven)
    scan(node)
    assert len(node.values()) == left


def test_a_proof_purges_the_tombstone_of_an_element_beside_a_recent_value():
    node = Replica()
    for field in (delete(20), string(30)):
        node.plant(head(10), fields=[field])
    node.store.proven = timestamp_at(40)
    scan(node)
    assert node.fields() == [string(30)]


def test_replicas_can_be_compared_by_age_alone():
    node = Replica(horizon_ms=100)
    key = node.plant(delete(50))
    for by_age, left in ((False, [delete(50)]), (True, [])):
        assert values_of(node.collector.without_purgeable(key.name, key.value, by_age)) == left


@pytest.mark.parametrize(
    ("value", "fields", "horizon", "stays"),
    [
        (head(899), [], timestamp_at(NOW), False),
        (head(900), [], timestamp_at(NOW), True),
        (head(949), [], EVERYTHING, False),
        (head(950), [], EVERYTHING, True),
        (head(10), [string(20)], EVERYTHING, True),
        (total(10), [], EVERYTHING, True),
    ],
)
def test_empty_collection_is_removed_at_the_horizon_or_by_a_proof_on_a_single_node(
    value, fields, horizon, stays
):
    node = Replica(horizon_ms=100)
    node.plant(value, fields=fields)
    node.store.horizon, node.store.proven = horizon, timestamp_at(950)
    scan(node)
    assert node.values() == [value] * stays


@pytest.mark.parametrize("field", [delete(20), ephemeral(20, 50)])
def test_an_old_collection_stays_if_it_was_emptied_recently(field):
    node = Replica()
    node.plant(head(10), fields=[field])
    node.clock.pass_ms(3 * HOUR)
    node.store.horizon = node.store.proven = timestamp_at(3 * HOUR)
    if field.payload:
        node.schedule(node.elements()[0], 50)
        node.collector.expire()
    for _ in range(2):
        scan(node)
    assert (node.values(), node.fields()) == ([head(10)], [])


def test_pruning_updates_the_merkle_trees():
    node = Replica()
    node.plant(head(10), head(20))
    store, partitions = node.store, array("I", [0])
    store.trees = built_trees(store.engine, store)
    scan(node)
    assert store.trees.roots(3, partitions) == built_trees(store.engine, store).roots(3, partitions)
