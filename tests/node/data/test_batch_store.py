"""Batches of any size on one node's store: merging, comparing and storing."""

from __future__ import annotations

from itertools import permutations, product

import pytest

from sadik.errors import StorageError
from sadik.kernels import batch as columns
from sadik.kernels import digest, replica, versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.batch_store import NOT_STORED
from sadik.node.data.trees import Trees
from tests.clocks import HandClock
from tests.node.cluster import FaultyMemory
from tests.node.store import build_trees, put, record_of, separate_stores, store_of, written_items


def test_replicas_that_merge_the_same_writes_converge() -> None:
    """The order and repetition of the merges do not matter."""
    parts = written_items(*separate_stores(3))
    held = set()
    for order in permutations(parts):
        store = store_of(HandClock())
        for part in (*order, order[0]):
            store.merge_items(part)
        assert set(store.merge_items(order[1])) == {replica.KNOWN}
        assert len(record_of(store, b"k0").siblings()) == 3
        held.add(tuple(store.sets([item[0] for item in parts[0]])))
    assert len(held) == 1


def test_merge_beyond_the_read_limit_merges_everything() -> None:
    local, remote = separate_stores(2)
    written_items(local, keys=40)
    (sent,) = written_items(remote, keys=40)
    local.read_bytes_max = 200
    assert bytes(local.merge_items(sent)) == bytes((replica.MERGED,)) * 40
    local.read_bytes_max = 1 << 20
    assert {len(record_of(local, b"k%d" % number).siblings()) for number in range(40)} == {2}


def test_sets_that_the_disk_refuses_are_not_reported_as_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    """The sender keeps its hints for them."""

    def refuse(*args: object) -> int:
        raise StorageError("full")

    local, remote = separate_stores(2)
    (sent,) = written_items(remote)
    batch = columns.Batch.of_sets(sent, merging=True)
    monkeypatch.setattr(local.engine, "write_batch", refuse)
    with pytest.raises(StorageError, match="full"):
        local.merge(batch)
    assert bytes(batch.status) == bytes((NOT_STORED,)) * 3


def test_comparison_says_same_or_gives_the_set_within_its_limit() -> None:
    store = store_of(HandClock())
    for number in range(4):
        put(store, b"k%d" % number, bytes(600))
    digests = [record_of(store, b"k%d" % number).digest for number in range(4)]
    held = store.sets(digests)
    fingerprints = [versions.fingerprint(key, encoded) for key, encoded in zip(digests, held, strict=True)]
    fingerprints[1:] = [1, 1, 1]
    store.read_bytes_max = 1000
    found = store.compare(
        4, b"".join(digests), b"".join(fingerprint.to_bytes(8, "little") for fingerprint in fingerprints)
    )
    assert bytes(found.status) == bytes(
        (replica.SAME, replica.DIFFERENT, replica.DIFFERENT, replica.UNREADABLE)
    )
    assert bytes(found.sets) == held[1] + held[2]


def test_loss_of_a_record_draws_a_new_actor() -> None:
    """A dot that was issued before the loss must never identify another value."""
    engine = FaultyMemory()
    store = store_of(HandClock(), engine=engine)
    put(store, b"k", b"v")
    before = store.actor
    found = record_of(store, b"k")
    assert store.actor == before
    engine.spoil(found.digest)
    assert not record_of(store, b"k").readable
    assert store.actor != before
    assert store.sets([found.digest]) == [None]


@pytest.mark.parametrize(("kind", "known"), [(columns.GET, []), (columns.SET, [b"new"])])
def test_only_writes_create_a_bucket(kind: int, known: list[bytes]) -> None:
    """Otherwise reads of random names would fill the table of buckets."""
    store = store_of(HandClock())
    batch = columns.Batch()
    batch.append(kind, digest.address_name(b"new", b"k"), b"")
    batch.link()
    store.resolve_buckets(batch)
    assert store.buckets.names() == known


def test_each_bucket_of_a_batch_counts_in_the_trees_of_its_own_n() -> None:
    local, remote = separate_stores(2)
    local.trees = Trees(2)
    local.buckets.set_properties(b"two", BucketProperties(n=2))
    build_trees(local.trees, local.engine, local.buckets)
    (sent,) = written_items(remote)
    names = [digest.address_name(b"two", b"k%d" % number) for number in range(3)]
    other = [(digest.digest(name), name, encoded) for name, (_, _, encoded) in zip(names, sent, strict=True)]
    local.merge_items([sent[0], *other, *sent[1:]])
    built = build_trees(Trees(2), local.engine, local.buckets)
    assert built.replica_counts == local.trees.replica_counts == [2, 3]
    for n, partition in product((2, 3), range(4)):
        assert local.trees.sums(n, partition) == built.sums(n, partition)
