"""The collector handles each deadline in bounded steps, and asks other replicas before removing elements."""

from __future__ import annotations

import pytest

from sadik.errors import StorageError
from sadik.node.buckets.properties import BucketProperties
from sadik.node.data.pruning import expired_string
from sadik.node.garbage_collection import collector
from sadik.node.garbage_collection.collector import GRACE_MS
from tests.node.garbage_collection.crafted import (
    NOW,
    Replica,
    count_steps,
    delete,
    ephemeral,
    expired,
    head,
    set_of,
    string,
)
from tests.node.store import BUCKET, EVERYTHING, scans_of


def expire(node, after=0):
    node.clock.pass_ms(after)
    count_steps(node.collector.expire)


def swept(**options):
    node = Replica(**options)
    scans_of(node.collector).step()
    assert not node.collector.has_cleared(NOW)
    expire(node)
    assert node.collector.has_cleared(NOW)
    return node


def plant_many(node, count, value, **options):
    for number in range(count):
        node.plant(value, key=b"%d" % number, due=50, **options)


@pytest.mark.parametrize(
    ("values", "left", "count", "due"),
    [
        ([ephemeral(10, NOW)], [], 1, -1),
        ([ephemeral(10, NOW + 1)], [ephemeral(10, NOW + 1)], 0, NOW + 1),
        ([string(10, NOW)], [expired_string(string(10, NOW))], 1, -1),
        ([string(10, 0)], [expired_string(string(10, 0))], 1, -1),
        ([head(10, NOW)], [expired(10, NOW)], 1, -1),
        ([head(10), delete(20)], [delete(20)], 0, -1),
    ],
)
def test_a_key_without_elements_expires_unconfirmed(values, left, count, due):
    node = Replica(has_peers=True)
    node.plant(*values, due=50)
    expire(node)
    assert (node.values(), node.collector.expired, node.store.deadlines.first) == (left, count, due)
    assert (node.collector.collected, node.confirmation_requests, node.passed) == (not left, [], [])


def test_concurrent_writes_to_a_last_write_wins_bucket_leave_a_tombstone():
    node = Replica()
    node.plant(ephemeral(10, 50), ephemeral(20, 50), due=50)
    node.bucket.properties = BucketProperties(lww=True)
    expire(node)
    assert node.values() == [expired_string(ephemeral(20, 50))]


def test_a_deadline_from_before_a_flush_is_dropped():
    node = Replica()
    node.plant(string(10, 50), due=50)
    node.bucket.space += 1
    expire(node)
    assert node.values() == [string(10, 50)]


@pytest.mark.parametrize(("expiry", "events"), [(NOW, 1), (NOW + 1, 0), (-1, 0)])
def test_an_expired_value_that_must_hide_a_sibling_is_still_reported(expiry, events):
    node, ended = Replica(), []
    node.plant(string(10), string(20, expiry), due=50)
    node.store.changes.listen_to_buckets({BUCKET: lambda name, items: ended.extend(items)})
    expire(node)
    assert (len(node.values()), len(ended)) == (2, events)


@pytest.mark.parametrize(("horizon", "payloads"), [(0, [b""]), (EVERYTHING, [])])
def test_in_a_cluster_a_tombstone_stays_while_an_update_can_be_backdated_before_it(horizon, payloads):
    node = Replica(reach_ms=100)
    node.plant(ephemeral(NOW - 10, NOW), due=NOW)
    node.store.horizon = horizon
    for after, left in ((0, payloads), (189, payloads), (1, [])):
        expire(node, after)
        assert [value.payload for value in node.values()] == left
    assert node.collector.expired == 1


@pytest.mark.parametrize(("expiry", "due"), [(2000, 8000), (5000, 6000), (5001, 5001), (-1, -1)])
def test_the_leader_is_reminded_of_an_expiry_with_backoff(expiry, due):
    node = Replica(has_peers=True)
    key = node.plant(head(10, expiry), due=50)
    node.bucket.is_strong = True
    expire(node, 4000)
    assert (node.passed, node.entries(), node.store.deadlines.first) == ([key], [key], due)


def test_a_failed_write_keeps_its_deadline(monkeypatch):
    def refuse(digests):
        raise StorageError("the disk fails")

    node = Replica()
    plant_many(node, 2, ephemeral(10, 50))
    monkeypatch.setattr(node.store.engine, "remove_many", refuse)
    with pytest.raises(StorageError):
        expire(node)
    assert (len(node.store.deadlines), node.store.deadlines.first) == (2, 50)


# Confirmations.


@pytest.mark.parametrize("has_peers", [False, True])
def test_elements_are_removed_after_one_confirmation_and_hold_up_proofs_until_then(has_peers):
    node = swept(has_peers=has_peers)
    key = node.plant(head(10, 50), fields=[string(20)], due=50)

    def check_waiting():
        assert [node.collector.has_cleared(time) for time in (49, 50)] == [True, False]
        assert node.fields()

    check_waiting()
    if has_peers:
        expire(node)
        node.schedule(key, 60)
        expire(node)
        check_waiting()
        ((digests, done),) = node.confirmation_requests
        assert (node.values(), node.store.deadlines.first) == ([head(10, 50)], NOW + GRACE_MS)
        done(digests, [])
        check_waiting()
    expire(node)
    assert (node.values(), node.fields(), node.collector.has_cleared(NOW)) == ([expired(10, 50)], [], True)


@pytest.mark.parametrize("has_peers", [False, True])
def test_a_confirmed_expiry_revives_a_key_with_a_later_element(has_peers):
    node = Replica(has_peers=has_peers)
    node.plant(head(10, 50), fields=[string(60)], due=50)
    expire(node)
    for digests, done in node.confirmation_requests:
        done(digests, [])
    expire(node)
    assert len(node.values()) == 2


def test_failed_confirmations_hold_up_proofs_until_all_are_repeated(monkeypatch):
    node = swept(has_peers=True)
    plant_many(node, 2, head(10, 50), fields=[string(20)])
    expire(node)
    digests, done = node.confirmation_requests.pop()
    done([], digests)
    monkeypatch.setattr(collector, "_PAGE_KEYS", 1)
    monkeypatch.setattr(collector, "_EXPIRE_PAGES", 1)
    for after, asked in ((4999 + GRACE_MS, 0), (1, 1), (0, 2)):
        assert not node.collector.has_cleared(NOW)
        node.clock.pass_ms(after)
        node.collector.expire()
        assert (len(node.confirmation_requests), len(node.fields())) == (asked, 2)
    for digests, done in node.confirmation_requests:
        done(digests, [])
    expire(node)
    assert (node.fields(), node.collector.has_cleared(NOW)) == ([], True)


def test_a_deadline_of_zero_or_an_unfinished_first_scan_holds_up_proofs():
    node = swept()
    node.plant(string(10), due=0)
    assert not node.collector.has_cleared(NOW)
    expire(node)
    node.collector.restart_first_scan()
    assert not node.collector.has_cleared(NOW)


# Limits.


@pytest.mark.parametrize("limit", ["_ASKED_MAX", "_EXPIRED_MAX"])
def test_a_backlog_pauses_the_search_for_expired_keys(limit, monkeypatch):
    monkeypatch.setattr(f"sadik.features.collections.collector.{limit}", 2)
    monkeypatch.setattr(collector, "_PAGE_KEYS", 1)
    monkeypatch.setattr("sadik.features.collections.hidden_elements._PAGE_KEYS", 1)
    node = Replica(has_peers=limit == "_ASKED_MAX")
    plant_many(node, 3, head(10, 50), fields=[string(20)] * 20)
    node.collector.expire()
    assert len(node.store.deadlines) == 1


def test_a_page_of_large_values_leaves_the_other_deadlines_for_later(monkeypatch):
    monkeypatch.setattr(collector, "_PAGE_BYTES", 2 * len(set_of(ephemeral(10, 50))))
    monkeypatch.setattr(collector, "_EXPIRE_PAGES", 1)
    node = Replica()
    plant_many(node, 5, ephemeral(10, 50))
    node.collector.expire()
    assert len(node.entries()) == len(node.store.deadlines) == 3


def test_a_step_takes_longer_after_a_longer_wait(monkeypatch):
    monkeypatch.setattr(collector, "_PAGE_KEYS", 1)
    node = Replica()
    plant_many(node, 20, ephemeral(10, 50))
    node.store.changes.listen_to_buckets({BUCKET: lambda name, items: node.clock.pass_ms(2)})
    for wait, removed in ((100, 2), (0, 4), (16, 8), (100, 16)):
        node.clock.pass_ms(wait)
        assert (node.collector.expire(), node.collector.collected) == (True, removed)
