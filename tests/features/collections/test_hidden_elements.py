"""The elements of ended collections are removed page by page, and newer ones revive their key."""

from __future__ import annotations

import pytest

from sadik.features.collections import hidden_elements, revival
from sadik.ids import timestamp_at
from sadik.kernels import typed
from sadik.node.data.items import HashedKey
from sadik.node.data.pages import page_of
from sadik.node.data.trees import Trees
from tests.node.cluster import BUCKET, Cluster, run
from tests.node.garbage_collection.crafted import (
    NOW,
    SKEW,
    Replica,
    count_steps,
    delete,
    expired,
    head,
    set_of,
    string,
    total,
)


@pytest.fixture
def node(monkeypatch):
    for module in (hidden_elements, revival):
        monkeypatch.setattr(module, "_PAGE_KEYS", 2)
    return Replica()


def clear(node, key, confirmed=0):
    node.hidden.add(key, node.bucket, 0, confirmed)
    return count_steps(node.hidden.step, NOW)


@pytest.mark.parametrize(
    ("value", "confirmed", "written", "outcome"),
    [
        (delete(50), 0, 50, "removed"),
        (delete(50), 0, 51, "revived"),
        (string(50), 0, 50, "removed"),
        (string(50), 0, 51, "kept"),
        (head(10, 50), 49, 20, "kept"),
        (head(10, 50), 50, 50 + SKEW, "removed"),
        (head(10, 50), 50, 51 + SKEW, "revived"),
        (expired(10, 50), 0, 50, "removed"),
        (expired(10, 50), 0, 99, "kept"),
    ],
)
def test_an_element_ends_with_a_later_delete_or_confirmed_expiry(node, value, confirmed, written, outcome):
    clear(node, node.plant(value, fields=[string(written)]), confirmed)
    assert (not node.fields(), len(node.shared)) == (outcome == "removed", outcome == "revived")
    assert (node.hidden.removed, node.passed) == (outcome == "removed", [])


def test_only_the_leader_changes_a_strongly_consistent_bucket(node):
    key = node.plant(head(10, 50), fields=[string(20), string(99)])
    node.bucket.is_strong = True
    clear(node, key, NOW)
    clear(node, key)
    assert [entry.value for entry in node.passed] == [set_of(string(20))] * 2
    assert (len(node.fields()), node.shared) == (2, [])


def test_the_elements_of_a_flushed_key_are_left_to_the_full_scan(node):
    key = node.plant(head(30), fields=[string(10)])
    node.bucket.flushed_at = timestamp_at(20)
    clear(node, key)
    assert node.fields()


def test_recent_large_live_collections_are_not_reread_for_the_same_clear_timestamp(node, monkeypatch):
    monkeypatch.setattr(hidden_elements, "_REMEMBERED_MAX", 2)
    a, b, c = (
        node.plant(head(30, flushed_at=20), key=key, fields=[string(40)] * 4) for key in (b"a", b"b", b"c")
    )
    assert [clear(node, key) for key in (a, b, a, b)] == [3, 3, 1, 1]
    node.plant(head(31, flushed_at=21), key=b"a")
    assert [clear(node, key) for key in (a, c, a, b)] == [3, 3, 1, 3]


def test_a_clear_timestamp_that_rises_during_a_pass_applies_to_earlier_pages(node):
    key = node.plant(head(30, flushed_at=20), fields=[string(40)] * 4)
    node.hidden.add(key, node.bucket, 0)
    node.hidden.step(NOW)
    clear(node, node.plant(head(60, flushed_at=50)))
    assert node.fields() == []


def test_a_pass_that_ends_early_does_not_count_as_complete(node, monkeypatch):
    key = node.plant(head(30, flushed_at=20), fields=[string(10)] * 6)
    node.hidden.add(key, node.bucket, 0)
    node.hidden.step(NOW)
    with monkeypatch.context() as patch:
        # The key's record is unreadable for a while.
        patch.setattr(node.hidden, "_cleared_at_of", lambda *arguments: 0)
        count_steps(node.hidden.step, NOW)
    assert node.fields()
    clear(node, key)
    assert node.fields() == []


def test_a_request_during_a_pass_needs_another_pass_with_the_earliest_time(node):
    key = node.plant(string(50), fields=[string(60)] * 2)
    for earliest in (20, 10):
        for since in (earliest + 1, earliest, earliest + 2):
            node.hidden.add(key, node.bucket, since)
        assert [node.hidden.has_finished_keys_ended_by(time) for time in (earliest - 1, earliest)] == [
            True,
            False,
        ]
        node.hidden.step(NOW)
    assert not node.hidden.has_finished_keys_ended_by(10)
    assert (count_steps(node.hidden.step, NOW), node.hidden.has_finished_keys_ended_by(NOW)) == (2, True)


@pytest.mark.parametrize(
    ("limit", "amount"),
    [("_STEP_ELEMENTS", 4), ("_PAGE_BYTES", 2 * len(set_of(delete(50)) + set_of(string(1))))],
)
def test_a_step_is_bounded(node, limit, amount, monkeypatch):
    monkeypatch.setattr(hidden_elements, limit, amount)
    for name in (b"a", b"b", b"c"):
        key = node.plant(delete(50), key=name, fields=[string(1)])
        node.hidden.add(key, node.bucket, 0)
    node.hidden.step(NOW)
    assert len(node.fields()) == 1


@pytest.mark.parametrize(
    ("field", "counted", "steps"), [(string(10), 1, 2), (delete(10), 1, 0), (delete(10), 0, 2)]
)
def test_an_ended_collection_leaves_the_cache_and_is_read_only_if_needed(
    node, field, counted, steps, monkeypatch
):
    monkeypatch.setattr(hidden_elements, "_COUNTED_BUCKETS", counted)
    key = node.plant(delete(50), fields=[field])
    node.load()
    assert (clear(node, key), len(node.store.observer)) == (steps, 0)


@pytest.mark.parametrize(
    ("value", "field", "revives"),
    [
        (delete(50), string(51), True),
        (delete(50), total(51), True),
        (delete(50), string(50), False),
        (delete(50), string(51, 60), False),
        (string(50), string(51), False),
        (head(10, 50), string(99), False),
    ],
)
def test_a_merged_delete_revives_a_key_with_a_newer_live_element(node, value, field, revives):
    node.reviver.on_ended([node.plant(value, fields=[field]).digest])
    assert typed.look(set_of(*node.values()), 0, NOW).kind == typed.HASH * revives
    assert len(node.shared) == revives


@pytest.mark.parametrize(("searched", "revives"), [(4, False), (5, True)])
def test_a_merge_searches_a_limited_number_of_elements(node, searched, revives, monkeypatch):
    monkeypatch.setattr(revival, "_SEARCHED_MAX", searched)
    key = node.plant(delete(50), fields=[string(10)] * 5)
    last = node.elements()[-1]
    node.store.merge_items([(last.digest, last.name, set_of(string(60)))])
    node.reviver.on_ended([key.digest])
    assert len(node.shared) == revives


@pytest.mark.parametrize(
    ("value", "field", "is_strong", "revived"),
    [
        (head(10), string(51), False, 3),
        (head(10), string(51), True, 0),
        (head(10), string(50), False, 0),
        (head(60), string(61), False, 0),
        (delete(60), string(51), False, 0),
    ],
)
def test_a_late_flush_revives_the_keys_whose_elements_it_has_spared(node, value, field, is_strong, revived):
    *_, unreadable = (node.plant(value, key=b"%d" % number, fields=[field]) for number in range(4))
    node.store.engine.unreadable.add(unreadable.digest)
    node.bucket.flushed_at, node.bucket.is_strong = timestamp_at(50), is_strong
    node.reviver.on_bucket(node.bucket.name)
    assert (len(node.shared), node.reviver.step()) == (revived, False)
    # Other changes of the bucket start no search.
    node.bucket.is_strong = False
    node.plant(value, fields=[field])
    node.reviver.on_bucket(node.bucket.name)
    assert len(node.shared) == revived


@pytest.mark.parametrize(
    ("name", "kind"), [(b"key\x02field", typed.HASH), (b"other\x02field", 0), (b"key", 0)]
)
def test_only_its_own_elements_revive_a_key(name, kind):
    assert revival.newer_kind(page_of([(bytes(16), name, set_of(string(60)))]), b"key", 0, NOW) == kind


def test_no_proof_passes_while_an_unreadable_key_has_hidden_elements():
    async def scenario():
        async with Cluster(3, engine="log", exchange_interval_ms=30_000) as cluster:
            await cluster.pass_s(5)
            node = cluster.node("n3")
            now_ms, bucket = node.clock.wall_ms(), node.buckets.for_write(BUCKET)
            key, field = HashedKey.of(bucket, b"k"), HashedKey.of(bucket, b"k", b"%c0" % typed.HASH)
            items = [(key.digest, key.name, set_of(delete(now_ms - 10)._replace(actor=1)))]
            items.append((field.digest, field.name, set_of(string(now_ms - 15)._replace(actor=1))))
            for name in cluster.running:
                cluster.node(name).store.merge_items(items)
            found = node.engine._keydir.find(key.digest)
            cluster.disks["n3"].flip(node.engine._log.segments[found.segment].path, found.offset + 60)
            for _ in range(600):
                if node.collector.has_cleared(now_ms):
                    break
                await cluster.pass_s(0.5)
            assert node.collector.has_cleared(now_ms)
            assert node.engine.get(field.digest) is None

    run(scenario())


def test_an_unreadable_due_key_holds_back_proofs_until_it_is_lost(monkeypatch):
    node = Replica(has_peers=True)
    key = node.plant(head(10, 50), fields=[string(20)], due=50)
    node.collector.end_scan()
    node.store.trees = Trees(0)
    damaged = [key._replace(value=None)]
    monkeypatch.setattr(node.store.engine, "entries", lambda digests, *limit: damaged if digests else [])

    def has_cleared():
        node.collector.has_cleared(NOW)
        count_steps(node.collector.expire)
        return node.collector.has_cleared(NOW)

    assert not has_cleared()
    node.store.trees.unreadable[key.digest] = True
    assert has_cleared()
