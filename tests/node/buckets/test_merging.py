"""Concurrent changes of a bucket merge property by property, also with nodes of earlier versions."""

from __future__ import annotations

import random
from itertools import permutations

import msgspec
import pytest
from msgspec.structs import replace

from sadik.errors import InvalidRequest
from sadik.members.metadata import FieldTimestamps
from sadik.node.buckets.bucket import GossipedBucket
from sadik.node.buckets.merging import timestamp_of
from sadik.node.buckets.properties import check_properties
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.storage.memory_engine import MemoryEngine

NAME = b"carts"
TIMESTAMP_MAX = (1 << 64) - 1


def nodes(count=2):
    return [BucketRegistry(MemoryEngine()) for _ in range(count)]


def change(node, timestamp, metadata=None, **values):
    node.set_properties(
        NAME, replace(node.properties(NAME), **values), timestamp, [*values], **metadata or {}
    )


def exchange(*registries):
    """Gossip only between nodes whose digests differ, until all agree. Returns the properties."""
    for _ in range(5):
        for sender, receiver in permutations(registries, 2):
            if sender.digest() != receiver.digest():
                receiver.merge(sender.export())
    assert len({node.digest() for node in registries}) == 1
    assert len({(node.properties(NAME), node.get(NAME).is_removed) for node in registries}) == 1
    return registries[0].properties(NAME)


class EarlierVersion(BucketRegistry):
    """A node before 0.7.0, which keeps the whole record with the greatest rank."""

    def export(self, keys=None):
        return self._without_timestamps(super().export(keys))

    def merge(self, data):
        return super().merge(self._without_timestamps(data))

    def _without_timestamps(self, data):
        return msgspec.msgpack.encode([entry[:-1] for entry in msgspec.msgpack.decode(data)])


def test_changes_of_different_properties_both_hold():
    first, second = nodes()
    change(first, 10, w=3)
    change(second, 20, siblings_max=10)
    assert exchange(first, second) == BucketProperties(w=3, siblings_max=10)


def test_a_stale_node_does_not_bring_back_a_removed_ttl():
    first, stale = nodes()
    change(first, 10, ttl_ms=60_000)
    exchange(first, stale)
    change(first, 20, ttl_ms=None)
    change(stale, 30, requests_per_second=5)
    assert exchange(first, stale) == BucketProperties(requests_per_second=5)


def test_later_change_wins_even_if_it_leaves_the_stale_nodes_value_unchanged():
    first, stale = nodes()
    change(first, 10, ttl_ms=60_000)
    change(stale, 20, ttl_ms=None)
    assert exchange(first, stale) == BucketProperties()


def test_a_backdated_change_loses_to_a_concurrent_one_and_replaces_a_known_one():
    first, second = nodes()
    change(first, 10, updates="spread")
    change(second, 20, ttl_ms=5)
    change(second, 0, updates="one")
    change(second, 0, ttl_ms=6)
    assert exchange(first, second) == BucketProperties(updates="spread", ttl_ms=6)


def test_field_timestamps_survive_a_restart():
    engine, (other,) = MemoryEngine(), nodes(1)
    change(BucketRegistry(engine), 20, w=3)
    change(other, 10, ttl_ms=5)
    assert exchange(BucketRegistry(engine), other) == BucketProperties(w=3, ttl_ms=5)


@pytest.mark.parametrize("is_written_again", [False, True])
def test_a_removal_discards_the_later_changes_of_a_stale_node(is_written_again):
    first, stale, other = nodes(3)
    change(first, 10, w=3)
    exchange(first, stale)
    first.remove(NAME, 20)
    other.merge(first.export())
    if is_written_again:
        first.for_write(NAME)
    change(stale, 30, ttl_ms=5)
    assert exchange(stale, other, first) == BucketProperties()
    assert stale.listed() == [NAME] * is_written_again
    change(stale, 40, r=1)
    assert exchange(stale, other, first) == BucketProperties(r=1)
    assert first.listed() == [NAME]


def test_a_conversion_and_a_resizing_outrank_timestamps_but_keep_other_changes():
    converted, resized, stale = nodes(3)
    change(converted, 10, {"generation": 1}, together=True, partition=3)
    resized.resize(NAME, 5, 7)
    change(stale, 30, tags=True, n=4, ttl_ms=5)
    assert exchange(stale, resized, converted) == BucketProperties(n=5, together=True, partition=3, ttl_ms=5)
    assert (stale.get(NAME).generation, stale.get(NAME).resized) == (1, 7)


def test_strong_consistency_ends_only_with_a_new_incarnation():
    first, second = nodes()
    change(first, 10, consistent=True)
    change(second, 20, tags=True)
    assert exchange(first, second).consistent
    change(first, 0, consistent=False)
    change(second, 30, tags=True)
    assert not exchange(first, second).consistent
    assert second.get(NAME).life == 1


@pytest.mark.parametrize("timestamps", [(10, 20), (20, 10)])
@pytest.mark.parametrize(
    ("kept", "reset"),
    [
        ({"n": 2}, {"w": 3}),
        ({"n": "a=1,b=1"}, {"home": "c"}),
        ({"resolver": "oldest"}, {"lww": True}),
        ({"consistent": True}, {"resolver": "oldest"}),
        ({"consistent": True}, {"evict": True, "r": 1, "updates": "anywhere"}),
    ],
)
def test_conflicts_are_resolved_identically_and_reported_until_the_next_change(kept, reset, timestamps):
    first, second, alone = nodes(3)
    for node in (first, alone):
        change(node, timestamps[0], **kept)
    change(second, timestamps[1], **reset)
    assert exchange(first, second) == alone.properties(NAME)
    assert (
        first.get(NAME).timestamps.overruled == second.get(NAME).timestamps.overruled == tuple(sorted(reset))
    )
    change(first, 30, siblings_max=5)
    assert first.get(NAME).timestamps.overruled == tuple(sorted(reset))
    change(first, 40, **{name: getattr(BucketProperties(), name) for name in reset})
    exchange(first, second)
    assert second.get(NAME).timestamps.overruled == ()


def test_a_reset_property_stays_reset_when_its_conflict_ends():
    first, stale = nodes()
    change(first, 10, lww=True)
    exchange(first, stale)
    # The change was checked before ``lww`` arrived.
    first.set_properties(NAME, BucketProperties(resolver="oldest"), 20, ["resolver"])
    change(first, 30, resolver=None)
    assert exchange(stale, first) == BucketProperties()


@pytest.mark.parametrize("other", [{"w": "local"}, {"together": True, "partition": 0}])
def test_automatic_single_coordinator_is_overruled_without_a_report(other):
    first, second = nodes()
    change(first, 0, updates="one")
    change(second, 10, **other)
    assert exchange(first, second) == BucketProperties(**other)
    assert first.get(NAME).timestamps.overruled == ()


def test_a_property_counts_as_set_even_with_its_default():
    (node,) = nodes(1)
    node.set_properties(NAME, BucketProperties(), 10)
    assert [timestamp_of(node.get(NAME).timestamps, name) for name in ("ttl_ms", "slots")] == [10, 0]
    change(node, 20, tags=True)
    assert timestamp_of(node.get(NAME).timestamps, "slots") == 20


def test_an_earlier_version_accepts_the_result_of_a_merge():
    (first, second), earlier = nodes(), EarlierVersion(MemoryEngine())
    change(first, 10, w=3)
    change(second, 20, r=1)
    earlier.merge(second.export())
    second.merge(first.export())
    assert earlier.merge(second.export())
    assert exchange(earlier, first, second) == BucketProperties(r=1, w=3)


def test_a_record_of_an_earlier_version_wins_or_loses_as_a_whole():
    (current,), earlier = nodes(1), EarlierVersion(MemoryEngine())
    change(current, 10, w=3)
    change(earlier, 5, r=1)
    assert not current.merge(earlier.export())
    change(earlier, 20, ttl_ms=5)
    assert exchange(current, earlier) == BucketProperties(r=1, ttl_ms=5)


def test_a_removal_by_an_earlier_version_is_final():
    (first, stale), earlier = nodes(), EarlierVersion(MemoryEngine())
    earlier.remove(NAME, 10)
    first.merge(earlier.export())
    change(stale, 20, ttl_ms=5)
    assert (exchange(first, stale, earlier), earlier.listed()) == (BucketProperties(), [])


def test_the_greatest_timestamp_can_be_merged():
    (node,) = nodes(1)
    change(node, 10, w=3)
    entry = GossipedBucket(
        NAME, 0, TIMESTAMP_MAX, timestamps=FieldTimestamps(changed={"r": TIMESTAMP_MAX, "unknown": 1})
    )
    assert node.merge(msgspec.msgpack.encode([entry]))
    assert node.get(NAME).timestamps == FieldTimestamps(changed={"r": TIMESTAMP_MAX, "w": 10})
    assert node.get(NAME).stamp == TIMESTAMP_MAX


@pytest.mark.parametrize("seed", range(30))
def test_each_property_ends_with_its_latest_change(seed):
    rng, registries, latest = random.Random(seed), nodes(4), {}
    for timestamp in range(100, 4000, 100):
        name, value = rng.choice(("ttl_ms", "r", "pw")), rng.choice((None, 1, 2, 3))
        change(rng.choice(registries), timestamp, **{name: value})
        latest[name] = value
        rng.choice(registries).merge(rng.choice(registries).export())
    assert exchange(*registries) == BucketProperties(**latest)


@pytest.mark.parametrize("seed", range(60))
def test_mixed_versions_agree_on_valid_properties_after_any_changes(seed):
    rng, registries = random.Random(seed), [*nodes(3), EarlierVersion(MemoryEngine())]
    values = [
        {"n": 1},
        {"n": 4},
        {"w": 3},
        {"w": None},
        {"lww": True},
        {"resolver": "oldest"},
        {"tags": True},
    ]
    values += [
        {"consistent": True},
        {"consistent": False},
        {"evict": True},
        {"updates": "one"},
        {"w": "local"},
    ]
    for mark in range(1, 30):
        node, draw = rng.choice(registries), rng.random()
        if draw < 0.1:
            node.resize(NAME, rng.randint(1, 4), mark)
        elif draw < 0.2 and not node.is_strong(NAME):
            node.remove(NAME, rng.randrange(30))
        elif draw < 0.6:
            try:
                change(node, rng.randrange(30), **rng.choice(values))
            except InvalidRequest:
                continue
        else:
            node.merge(rng.choice(registries).export())
        check_properties(node.properties(NAME))
    exchange(*registries)
