"""A sweep purges exactly the proven tombstones, and runs only when it is due."""

from __future__ import annotations

import pytest

from sadik.ids import timestamp_at
from sadik.node.garbage_collection import sweeping
from sadik.node.garbage_collection.sweep_filter import select_candidates
from sadik.node.ranges import LAST_DIGEST
from tests.node.garbage_collection.crafted import (
    HOUR,
    NOW,
    Replica,
    count_steps,
    delete,
    expired,
    head,
    string,
)
from tests.node.store import BUCKET


def sweep(node, proven=None, after=0):
    node.clock.pass_ms(after)
    if proven is not None:
        node.store.proven = timestamp_at(proven)
    return count_steps(node.sweeper.step, NOW)


def test_each_new_proof_purges_the_tombstones_below_it(monkeypatch):
    monkeypatch.setattr(sweeping, "_PAGE_KEYS", 2)
    node = Replica()
    node.plant(delete(50), fields=[delete(50)] * 3)
    node.plant(expired(10, 50), key=b"expired")
    assert ([sweep(node, proven) for proven in (0, 50, 50, 0)], len(node.entries())) == ([0, 3, 0, 0], 5)
    assert (sweep(node, 51), node.sweeper.removed, node.entries()) == (3, 5, [])


def test_a_tombstone_stays_until_its_elements_are_removed():
    node = Replica()
    node.plant(delete(50), fields=[string(10)])
    node.plant(delete(50), key=b"bare")
    sweep(node, 99)
    assert (node.values(), node.values(b"bare"), len(node.hidden)) == ([delete(50)], [], 1)


def test_unproven_tombstones_are_checked_for_elements_only_on_request():
    node = Replica()
    node.plant(delete(50), fields=[string(10)])
    now = node.clock.wall_ms()
    assert (sweep(node, 20), len(node.hidden), node.sweeper.has_swept(now)) == (1, 0, False)
    assert (sweep(node), len(node.hidden), node.sweeper.has_swept(now)) == (1, 1, True)
    node.clock.offset_ms = -1
    assert not node.sweeper.has_swept(NOW)


def test_strongly_consistent_buckets_are_swept_every_minute_by_their_leader():
    node = Replica()
    key = node.plant(delete(50))
    assert not sweep(node, after=60_000)
    node.bucket.is_strong = True
    assert [sweep(node, after=after) for after in (59_999, 1)] == [0, 1]
    assert node.passed == node.entries() == [key]


def test_after_a_long_sweep_only_a_request_starts_another_within_two_minutes(monkeypatch):
    monkeypatch.setattr(sweeping, "_LONG_SWEEP", 1)
    node = Replica()
    node.plant(delete(50))
    assert [sweep(node, 1), sweep(node, 2, 119_999), sweep(node, 2, 1)] == [1, 0, 1]
    node.sweeper.has_swept(NOW)
    assert sweep(node)


def test_a_wasteful_sweep_is_followed_by_a_rest():
    node = Replica()
    scan = node.store.engine.scan_packed
    node.store.engine.scan_packed = lambda *bounds, dead: node.clock.pass_ms(10) or scan(*bounds, dead=dead)
    assert [sweep(node, 1), sweep(node, 2, 199), sweep(node, 2, 1)] == [1, 0, 1]


@pytest.mark.parametrize(("proven", "used"), [(10 + HOUR, 0), (11 + HOUR, 11 + HOUR)])
def test_purging_an_element_counts_as_a_use_of_a_long_lived_collection(proven, used):
    node = Replica()
    key = node.plant(head(10), fields=[delete(50)])
    sweep(node, proven)
    assert node.sweeper.last_used(key.digest) == timestamp_at(used)


def test_the_filter_selects_proven_records_and_keys_with_elements():
    node = Replica()
    hiding, old = node.plant(delete(50), fields=[delete(50)]), node.plant(delete(49), key=b"old")
    node.plant(delete(50), key=b"bare")
    engine = node.store.engine
    page = engine.scan_packed(b"", LAST_DIGEST, 99, 1 << 20, dead=True)
    arguments = page, engine, node.store.buckets, timestamp_at(50)
    assert select_candidates(*arguments, set(), set()) == old.digest
    assert select_candidates(*arguments, set(), {BUCKET}) == b"".join(sorted([hiding.digest, old.digest]))
    assert select_candidates(*arguments, {BUCKET}, set()) == page.digests
