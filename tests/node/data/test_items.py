"""Records in transit between nodes: names, digests and packets."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, versions
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.data.items import HashedKey, digest_of_name, encode_items, hash_names, key_bytes
from sadik.storage.memory_engine import MemoryEngine

SET = versions.event(b"", [], 7, 9, 0, 0, -1, b"", b"v")


def buckets() -> BucketRegistry:
    """A registry with the default bucket ``plain``, and ``tagged``, which places keys by their hash tags."""
    found = BucketRegistry(MemoryEngine())
    found.set_properties(b"tagged", BucketProperties(tags=True), 1)
    return found


@pytest.mark.parametrize("bucket", [b"plain", b"tagged"])
def test_batch_and_record_compute_the_same_digest_for_a_key(bucket: bytes) -> None:
    """A batch and a record of the same key must find the same data."""
    known = buckets()
    keys = [b"", b"k", b"{a}1", b"{a}2", b"{}x", b"\xff" * 300]
    batch = columns.Batch()
    for key in keys:
        assert batch.append(columns.GET, digest.address_name(bucket, key), b"")
    hash_names(batch, known.placement_rules)
    named = [HashedKey.of(known.get(bucket), key) for key in keys]
    assert [batch.digest(index) for index in range(batch.count)] == [hashed.digest for hashed in named]
    assert [hashed.digest for hashed in named] == [
        digest_of_name(known.get(bucket), hashed.name) for hashed in named
    ]
    assert (named[2].digest[:2] == named[3].digest[:2]) is (bucket == b"tagged")


def test_element_digest_shares_its_first_half_with_its_key() -> None:
    bucket = buckets().get(b"plain")
    key, element = HashedKey.of(bucket, b"k"), HashedKey.of(bucket, b"k", b"\x01member")
    assert element.name == key.name + b"\x01member"
    assert element.digest[:8] == key.digest[:8]
    assert element.digest != key.digest
    assert key_bytes(element.name) == len(key.name) == key_bytes(key.name)


def test_longest_key_has_a_name_and_a_longer_one_is_refused() -> None:
    bucket = buckets().get(b"plain")
    assert key_bytes(HashedKey.of(bucket, b"k" * 65535).name) == 3 + len(b"plain") + 65535
    with pytest.raises(InvalidRequest, match="65535"):
        HashedKey.of(bucket, b"k" * 65536)


def test_items_arrive_as_they_were_sent() -> None:
    named = [HashedKey.of(buckets().get(b"plain"), key) for key in (b"a", b"b")]
    packet = encode_items([(hashed.digest, hashed.name, SET) for hashed in named], 3, b"n3")
    batch, stops, reasons, owners = packets.decode_sets([packet])
    assert (stops, reasons, owners) == ([2], [3], [b"n3"])
    assert [batch.digest(index) for index in range(batch.count)] == [hashed.digest for hashed in named]
    assert bytes(batch.data).count(SET) == 2
