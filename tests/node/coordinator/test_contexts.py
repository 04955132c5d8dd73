"""A context carries what its reader has seen across flushes, purges and network partitions."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.causality.context import decode_whole
from sadik.errors import InvalidContext
from sadik.node.buckets.facts import Conversion, ConversionPhase
from sadik.node.coordinator.contexts import Contexts
from sadik.node.data.census import Census, marked_foreign
from tests.node.coordinator.scripted_peers import Scripted
from tests.node.store import BUCKET, put, record_of

KEY = bytes(32)


def contexts_of(node, absent=(), forgotten=0, purged=0):
    proofs = Mock(forgotten=Mock(stamp=forgotten), purged_here=purged)
    return Contexts(node.batches, node.store, KEY, Mock(proofs=proofs, absent=lambda: absent))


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
    seen = [(actor, stamp + ahead) for actor, stamp in record.context()]
    assert list(contexts.decode(contexts.encode(record, seen), record)) == (
        marked_foreign(seen) if is_marked else seen
    )


def test_the_context_of_a_missing_key_covers_the_tombstones_that_may_have_been_purged():
    node = Scripted()
    record, contexts = record_of(node.store, b"k"), contexts_of(node, forgotten=11, purged=21)
    assert contexts_of(node).encode(record) == b""
    assert decode_whole(contexts.encode(record), record.digest, KEY)[1] == 20
    node.store.census = Census()
    node.store.census.pin(record.digest)
    assert decode_whole(contexts.encode(record), record.digest, KEY)[1] == 10


def test_a_context_does_not_outlive_a_conversion_that_has_rewritten_the_values():
    node = Scripted()
    put(node.store, b"k", b"v")
    contexts, bucket, record = contexts_of(node), node.store.bucket(BUCKET), record_of(node.store, b"k")
    old = contexts.encode(record)
    for has_spare, bucket.floor in ((False, 7), (True, 6)):
        bucket.conversion = Conversion(7, ConversionPhase.OVER, 0, "n1", has_spare, b"{}")
        assert contexts.decode(old, record)
    bucket.floor = record.floor = 7
    assert contexts.decode(contexts.encode(record), record)
    with pytest.raises(InvalidContext, match="conversion"):
        contexts.decode(old, record)
