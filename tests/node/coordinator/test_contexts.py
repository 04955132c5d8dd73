"""A context carries what its reader has seen across flushes, purges and network partitions."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.causality.context import decode_whole
from sadik.errors import InvalidContext
from sadik.ids import timestamp_at
from sadik.members.proof_record import ProofRecord
from sadik.node.buckets.bucket import Conversion, ConversionPhase
from sadik.node.buckets.properties import BucketProperties
from sadik.node.coordinator.contexts import Contexts
from sadik.node.data.census import Census, marked_foreign
from sadik.node.data.purges import Purges
from tests.node.coordinator.scripted_peers import Scripted
from tests.node.store import BUCKET, put, record_of

KEY = bytes(32)


def contexts_of(node, absent=(), forgotten=0, purged=0):
    proofs = Mock(forgotten=Mock(stamp=timestamp_at(forgotten)), purged_here=timestamp_at(purged), horizon=0)
    return Contexts(node.batches, node.store, KEY, Mock(absent=lambda: absent), Purges(node.store, proofs))


@pytest.mark.parametrize(
    ("consistent", "absent", "ahead", "is_marked"),
    [
        (False, ["n001"], 1, True),
        (False, ["n001"], 0, False),
        (False, [], 1, False),
        (True, ["n001"], 1, False),
    ],
)
def test_unknown_versions_may_be_those_of_an_absent_member(consistent, absent, ahead, is_marked):
    node = Scripted(consistent=consistent)
    put(node.store, b"k", b"v")
    contexts, record = contexts_of(node, absent), record_of(node.store, b"k")
    seen = [(actor, timestamp + ahead) for actor, timestamp in record.context()]
    assert list(contexts.decode(contexts.encode(record, seen), record)) == (
        marked_foreign(seen) if is_marked else seen
    )


def test_the_context_of_a_missing_key_covers_the_tombstones_that_may_have_been_purged():
    node = Scripted()
    record, contexts = record_of(node.store, b"k"), contexts_of(node, forgotten=11, purged=21)
    assert contexts_of(node).encode(record) == b""
    assert decode_whole(contexts.encode(record), record.digest, KEY)[1] == timestamp_at(21) - 1
    node.store.census = Census()
    node.store.census.pin(record.digest)
    assert decode_whole(contexts.encode(record), record.digest, KEY)[1] == timestamp_at(11) - 1
    node.store.census.purged_before = timestamp_at(15)
    assert decode_whole(contexts.encode(record), record.digest, KEY)[1] == timestamp_at(15) - 1


def test_an_eviction_explains_no_version_that_is_newer_than_the_record():
    node = Scripted()
    purges = Purges(node.store, ProofRecord({}, Mock(), is_founder=True))
    purges.retentions.append({BUCKET: timestamp_at(50) + 1}.copy)
    bucket, other = node.store.bucket(BUCKET), node.store.bucket(b"other")
    assert purges.key_cutoff(bucket, b"", b"", []) == timestamp_at(51)
    assert purges.key_cutoff(
        bucket, b"", b"", [(1, timestamp_at(10)), (2, timestamp_at(30) + 5)]
    ) == timestamp_at(30)
    assert purges.key_cutoff(bucket, b"", b"", [(1, timestamp_at(70))]) == timestamp_at(51)
    # A node that has joined later knows only the eviction timestamp that covers all caches.
    node.store.backdating.evicted = timestamp_at(60)
    assert purges.key_cutoff(other, b"", b"", []) == 0
    node.store.buckets.set_properties(b"other", BucketProperties(evict=True))
    other = node.store.bucket(b"other")
    assert purges.key_cutoff(other, b"", b"", []) == timestamp_at(60)


def test_a_context_does_not_outlive_a_conversion_that_has_rewritten_the_values():
    node = Scripted()
    put(node.store, b"k", b"v")
    contexts, bucket, record = contexts_of(node), node.store.bucket(BUCKET), record_of(node.store, b"k")
    old = contexts.encode(record)
    for has_spare, bucket.flushed_at in ((False, 7), (True, 6)):
        bucket.conversion = Conversion(7, ConversionPhase.OVER, 0, "n1", has_spare, b"{}")
        assert contexts.decode(old, record)
    bucket.flushed_at = record.flushed_at = 7
    assert contexts.decode(contexts.encode(record), record)
    with pytest.raises(InvalidContext, match="conversion"):
        contexts.decode(old, record)
