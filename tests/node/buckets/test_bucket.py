"""The phases of a conversion, and the limits on gossiped bucket metadata."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sadik.errors import InvalidRequest
from sadik.node.buckets.bucket import Bucket, Conversion, GossipedBucket, check_gossiped, compared_metadata
from sadik.node.buckets.bucket import ConversionPhase as Phase
from sadik.node.buckets.properties import LIMIT_MAX, BucketProperties, has_several_coordinators

EMPTY = Conversion(1, Phase.COPYING, 0, "n1", False, b"{}")
COPY = replace(EMPTY, generation=1)
WAITING = "PAUSED PREPARED FILLING SWITCHED"


def bucket_in(conversion):
    bucket = Bucket(b"b", 1, 0, BucketProperties(), True, None)
    bucket.conversion = conversion
    return bucket


def phases(conversion, condition):
    return " ".join(phase.name for phase in Phase if condition(replace(conversion, phase=phase)))


@pytest.mark.parametrize(
    ("conversion", "writes", "reads", "in_spare"),
    [
        (EMPTY, WAITING, "FILLING", ""),
        (COPY, WAITING, WAITING, ""),
        (replace(EMPTY, has_spare=True), WAITING, "FILLING", "FILLING"),
        (replace(EMPTY, has_spare=True, target=b""), WAITING, "FILLING", ""),
        (replace(COPY, has_spare=True), *2 * [f"COPYING {WAITING}"], "COPYING PAUSED PREPARED FILLING"),
    ],
)
def test_clients_wait_only_in_some_phases(conversion, writes, reads, in_spare):
    assert phases(conversion, lambda step: bucket_in(step).stops_writes) == writes
    assert phases(conversion, lambda step: bucket_in(step).stops_reads) == reads
    assert phases(conversion, lambda step: step.cancelled().phase != Phase.OVER) == in_spare


def test_the_driver_and_switched_nodes_may_be_ahead():
    assert phases(EMPTY, lambda step: step.is_ahead_at("n1")) == "FILLING"
    assert phases(COPY, lambda step: step.is_ahead_at("n2")) == "SWITCHED"


def test_only_a_finished_conversion_leaves_no_trace_in_the_summary():
    untouched = compared_metadata(bucket_in(None))
    assert phases(COPY, lambda step: compared_metadata(bucket_in(step)) == untouched) == "OVER"


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        ("name", [b"a", bytes(255)], [b"", bytes(256)]),
        ("flushed_at", [0, (1 << 64) - 1], [-1, 1 << 64]),
        ("conversion", [EMPTY, replace(EMPTY, target=b"")], [replace(EMPTY, target=b'{"n": 0}')]),
        ("r", [1, 3], [0, 4]),
        ("pw", [0, 3], [-1, 4]),
        ("ttl_ms", [1, 1 << 48], [0, (1 << 48) + 1]),
        ("siblings_max", [1, 64], [0, 65]),
        ("bytes_max", [None, 1, LIMIT_MAX], [0, LIMIT_MAX + 1]),
        ("partition", [0, 65535], [-1, 65536]),
        ("resolver", ["a", "a" * 255], ["", "a" * 256]),
        ("home", ["a", "c"], ["d", "a,b"]),
    ],
)
def test_gossiped_metadata_is_accepted_up_to_its_limits(field, valid, invalid):
    def gossiped(value):
        if field in GossipedBucket.__struct_fields__:
            return replace(GossipedBucket(b"b", 0, 0), **{field: value})
        return GossipedBucket(b"b", 0, 0, BucketProperties(n="a=1,b=1,c=1", **{field: value}))

    for value in valid:
        check_gossiped(gossiped(value))
    for value in invalid:
        with pytest.raises(InvalidRequest):
            check_gossiped(gossiped(value))


@pytest.mark.parametrize(
    ("properties", "expected"),
    [
        ({}, False),
        ({"w": "local"}, True),
        ({"w": "local", "home": "a"}, False),
        ({"updates": "anywhere", "evict": True}, True),
        ({"updates": "anywhere", "eviction": "volatile-lru"}, True),
        ({"updates": "anywhere", "eviction": "volatile-lru", "evict": True}, False),
    ],
)
def test_a_home_or_a_volatile_policy_gives_keys_one_coordinator(properties, expected):
    assert has_several_coordinators(BucketProperties(**properties)) == expected
