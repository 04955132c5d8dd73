"""Change feed listeners are notified once of each change that they subscribed to, until they unsubscribe."""

from __future__ import annotations

from functools import partial
from unittest.mock import Mock, call

import pytest

from sadik.kernels import typed
from sadik.node.data.items import half_of
from sadik.sim.nodes.cluster import entries_of
from tests.clocks import NOON, HandClock
from tests.node.exchange_sides import address, name_of, single_value
from tests.node.store import BUCKET, add, put, record_of, store_of


@pytest.fixture
def store():
    return store_of(HandClock())


def item_of(store, *key):
    record = record_of(store, *key)
    return record.digest, record.name, record.encoded


def remove_all(store):
    store.remove(list(entries_of(store.engine)))


def test_each_listener_of_a_key_is_notified_until_it_unsubscribes(store):
    first, second, token = Mock(), Mock(), half_of(record_of(store, b"k").digest)
    for listener in (first, second, first):
        store.changes.listen(token, listener)
    put(store, b"k", b"1")
    put(store, b"other", b"1")
    written = item_of(store, b"k")
    store.changes.unlisten(token, first)
    remove_all(store)
    assert first.mock_calls == [call(*written)]
    assert second.mock_calls == [call(*written), call(*item_of(store, b"k"))]
    store.changes.unlisten(token, second)
    assert not store.changes.has_listeners


@pytest.mark.parametrize("count", [1, 255, 300])
def test_listeners_of_similar_digests_do_not_silence_a_key(store, count):
    listener, token = Mock(), half_of(record_of(store, b"k").digest)
    store.changes.listen(token, listener)
    for change in (store.changes.listen, store.changes.unlisten):
        for number in range(1, count + 1):
            change(token ^ number, listener)
    put(store, b"k", b"1")
    listener.assert_called_once()


def test_bucket_listener_is_notified_of_writes_and_the_removal_of_visible_records(store):
    listener, field = Mock(), bytes((typed.HASH,)) + b"expiring"
    put(store, b"deleted", None)
    add(store, b"h", typed.HASH, {b"lasting": b"1", b"expiring": b"1"})
    store.changes.listen_to_buckets({BUCKET: listener})
    record = record_of(store, b"h", field)
    record.expire_field(NOON + 5, 0)
    store.commit([record])
    store.merge_items([(address(1), name_of(1), single_value(1, 1))])
    listener.assert_called_once_with(BUCKET, [item_of(store, b"h", field)])
    remove_all(store)
    listener.assert_called_with(BUCKET, sorted([item_of(store, b"h"), item_of(store, b"h", field)]))
    store.changes.listen_to_buckets({})
    assert not store.changes.has_listeners


def test_end_listener_is_notified_only_of_expiring_or_evicted_records(store):
    ended = []
    store.changes.listen_to_ends(lambda entry, following: partial(ended.append, entry.name[4:]))
    for key, expires_at_ms in ((b"lasting", -1), (b"expiring", NOON + 5), (b"evicted", -1)):
        store.changes.is_evicting = key == b"evicted"
        put(store, key, b"1", expires_at_ms)
        put(store, key, None)
    put(store, b"kept", b"1", NOON)
    store.changes.notify_expired(record_of(store, b"kept").digest)
    assert ended == [b"expiring", b"evicted", b"kept"]
    store.changes.listen_to_ends(None)
    assert not store.changes.has_listeners


def test_tracking_notes_the_writes_and_removals_of_one_bucket(store):
    changed = {}
    put(store, b"old", b"1")
    store.changes.track(BUCKET, changed)
    put(store, b"new", b"1")
    store.merge_items([(address(1), name_of(1), single_value(1, 1))])
    assert changed == dict([item_of(store, b"new")[:2]])
    remove_all(store)
    assert changed == dict(item_of(store, key)[:2] for key in (b"old", b"new"))
    store.changes.track(BUCKET, None)
    assert not store.changes.has_listeners
