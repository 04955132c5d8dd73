"""HyperLogLog commands: replies and stored values that are compatible with Redis, and siblings."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_harness import REDIS_SERVER, Harness, Redis, decode
from tests.node.cluster import Cluster, run

KEYS = st.sampled_from([b"a", b"b", b"c", b"d"])
NO_HYPERLOGLOG = b"-WRONGTYPE Key is not a valid HyperLogLog string value.\r\n"


def members(first, count):
    return [b"%d" % number for number in range(first, first + count)]


COMMANDS = st.one_of(
    st.builds(
        lambda key, first, count: (b"PFADD", key, *members(first, count)), KEYS, *[st.integers(0, 50)] * 2
    ),
    st.builds(lambda key, first: (b"pfadd", key, *members(first, 4000)), KEYS, st.integers(0, 9000)),
    st.builds(lambda keys: (b"PFCOUNT", *keys), st.lists(KEYS, max_size=3)),
    st.builds(lambda keys: (b"PFMERGE", *keys), st.lists(KEYS, max_size=3)),
    st.tuples(st.just(b"SET"), KEYS, st.sampled_from([b"x", b"HYLL"])),
    st.tuples(st.just(b"DEL"), KEYS),
    st.tuples(st.sampled_from([b"TYPE", b"TTL"]), KEYS),
    st.tuples(st.just(b"PERSIST"), KEYS),
)


@pytest.mark.deep
@pytest.mark.skipif(REDIS_SERVER is None, reason="redis-server is not installed")
@settings(max_examples=300, suppress_health_check=list(HealthCheck))
@given(sequence=st.lists(COMMANDS, min_size=1, max_size=20))
def test_replies_and_values_are_those_of_redis(redis_port, sequence):
    """Each server continues counting from a value that the other has stored."""
    redis = Redis(redis_port)
    with Harness() as sadik:
        try:
            redis("FLUSHALL")
            expected = redis.pipeline(sequence)
            for index, command in enumerate(sequence):
                assert sadik(*command) == expected[index], sequence[: index + 1]
            for key in (b"a", b"b", b"c", b"d"):
                ours, theirs = decode(sadik("GET", key)), decode(redis("GET", key))
                if ours is None:
                    assert theirs is None
                    continue
                count = sadik("PFCOUNT", key)
                sadik("SET", "copy", theirs)
                redis("SET", "copy", ours)
                assert sadik("PFCOUNT", "copy") == redis("PFCOUNT", "copy") == count
                assert sadik("PFADD", "copy", "new", *range(500)) == redis(
                    "PFADD", "copy", "new", *range(500)
                )
                assert sadik("PFCOUNT", "copy") == redis("PFCOUNT", "copy")
        finally:
            redis.close()


def test_siblings_are_counted_together(sadik):
    """Two nodes have added concurrently. An older sibling that is not a HyperLogLog is ignored."""
    sadik("PFADD", "first", "a", "b")
    sadik("PFADD", "second", "b", "c")
    record = sadik.record(b"k")
    for payload in (b"older", decode(sadik("GET", "first")), decode(sadik("GET", "second"))):
        record.put(payload, 1_900_000_000_000, covers=())
    sadik.store(record)
    assert sadik("PFCOUNT", "k") == b":3\r\n"
    assert sadik("PFADD", "k", "a") == b":0\r\n"
    assert sadik("PFADD", "k", "d") == b":1\r\n"
    (value,) = sadik.record(b"k").siblings()
    assert value.expires_at_ms == 1_900_000_000_000
    assert sadik("PFCOUNT", "k") == b":4\r\n"


def test_other_values_are_refused(sadik):
    sadik("SET", "text", "x")
    sadik("SET", "damaged", b"HYLL\1" + bytes(11) + b"\x7f\xfe")
    for command in ("PFADD text a", "PFCOUNT text", "PFMERGE new text", "PFMERGE text new"):
        assert sadik(*command.split()) == NO_HYPERLOGLOG
    assert sadik("PFADD", "damaged", "a") == b"-INVALIDOBJ Corrupted HLL object detected\r\n"
    assert sadik("EXISTS", "new") == b":0\r\n"


def test_value_size_limit_applies():
    with Harness(value_bytes_max=1000) as sadik:
        assert sadik("PFADD", "k", *range(9000)).startswith(b"-LIMIT a value of 12304 bytes is longer")
        assert sadik("PFADD", "k", "a") == b":1\r\n"


def test_both_sides_of_a_network_partition_are_counted() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(n=3, r=1, w=1))
            here, there = cluster.connect("n1"), cluster.connect("n3")
            assert await here.call(b"PFADD", b"k", b"a") == b":1\r\n"
            await cluster.settle()
            await cluster.isolate("n3")
            assert await here.call(b"PFADD", b"k", b"b", b"c") == b":1\r\n"
            assert await there.call(b"PFADD", b"k", b"c", b"d") == b":1\r\n"
            await cluster.settle()
            for client in (here, there):
                assert await client.call(b"PFCOUNT", b"k") == b":4\r\n"

    run(scenario())
