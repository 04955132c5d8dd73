"""Batches on the data of one node: merged, compared and stored, however much there is."""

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
from tests.node.store import build_trees, put, record_of, separate_store, store_of, written_items


def test_replicas_that_merge_the_same_hold_the_same() -> None:
    """In whatever order, and however often, it comes."""
    parts = written_items(*separate_store(3))
    held = set()
    for order in permutations(parts):
        one = store_of(HandClock())
        for part in (*order, order[0]):
            one.merge_items(part)
        assert set(one.merge_items(order[1])) == {replica.KNOWN}
        assert len(record_of(one, b"k0").siblings()) == 3
        held.add(tuple(one.sets([item[0] for item in parts[0]])))
    assert len(held) == 1


def test_merge_of_more_than_may_be_read_at_once_takes_it_all() -> None:
    here, there = separate_store(2)
    written_items(here, keys=40)
    (sent,) = written_items(there, keys=40)
    here.read_bytes_max = 200
    assert bytes(here.merge_items(sent)) == bytes((replica.MERGED,)) * 40
    here.read_bytes_max = 1 << 20
    assert {len(record_of(here, b"k%d" % number).siblings()) for number in range(40)} == {2}


def test_sets_that_the_disk_refuses_are_not_called_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    """The sender keeps its hints for them."""

    def refuse(*args: object) -> int:
        raise StorageError("full")

    here, there = separate_store(2)
    (sent,) = written_items(there)
    batch = columns.Batch.of_sets(sent, merging=True)
    monkeypatch.setattr(here.engine, "write_batch", refuse)
    with pytest.raises(StorageError, match="full"):
        here.merge(batch)
    assert bytes(batch.status) == bytes((NOT_STORED,)) * 3


def test_comparison_says_same_or_gives_the_set_within_its_limit() -> None:
    one = store_of(HandClock())
    for number in range(4):
        put(one, b"k%d" % number, bytes(600))
    digests = [record_of(one, b"k%d" % number).digest for number in range(4)]
    held = one.sets(digests)
    prints = [versions.fingerprint(key, one) for key, one in zip(digests, held, strict=True)]
    prints[1:] = [1, 1, 1]
    one.read_bytes_max = 1000
    found = one.compare(4, b"".join(digests), b"".join(one.to_bytes(8, "little") for one in prints))
    assert bytes(found.status) == bytes(
        (replica.SAME, replica.DIFFERENT, replica.DIFFERENT, replica.UNREADABLE)
    )
    assert bytes(found.sets) == held[1] + held[2]


def test_loss_of_a_record_draws_a_new_actor() -> None:
    """A dot that was given before the loss must never name another value."""
    engine = FaultyMemory()
    one = store_of(HandClock(), engine=engine)
    put(one, b"k", b"v")
    before = one.actor
    found = record_of(one, b"k")
    assert one.actor == before
    engine.spoil(found.digest)
    assert not record_of(one, b"k").readable
    assert one.actor != before
    assert one.sets([found.digest]) == [None]


@pytest.mark.parametrize(("kind", "known"), [(columns.GET, []), (columns.SET, [b"new"])])
def test_only_writes_make_a_bucket(kind: int, known: list[bytes]) -> None:
    """A read makes no bucket, because reads of random names would fill the table of buckets."""
    one = store_of(HandClock())
    batch = columns.Batch()
    batch.append(kind, digest.address_name(b"new", b"k"), b"")
    batch.link()
    one.resolve_buckets(batch)
    assert one.buckets.names() == known


def test_each_bucket_of_a_batch_counts_in_the_trees_of_its_own_n() -> None:
    here, there = separate_store(2)
    here.trees = Trees(2)
    here.buckets.set_properties(b"two", BucketProperties(n=2))
    build_trees(here.trees, here.engine, here.buckets)
    (sent,) = written_items(there)
    names = [digest.address_name(b"two", b"k%d" % number) for number in range(3)]
    other = [(digest.digest(name), name, one) for name, (_, _, one) in zip(names, sent, strict=True)]
    here.merge_items([sent[0], *other, *sent[1:]])
    built = build_trees(Trees(2), here.engine, here.buckets)
    assert built.replica_counts == here.trees.replica_counts == [2, 3]
    for n, partition in product((2, 3), range(4)):
        assert here.trees.sums(n, partition) == built.sums(n, partition)
