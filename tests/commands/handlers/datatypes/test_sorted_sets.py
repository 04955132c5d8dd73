"""Sorted set commands: replies compared with Redis, and scores that two nodes write concurrently."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_harness import Redis, decode
from tests.api.typed_replies import (
    compare,
    expected,
    lines_of,
    needs_redis,
    replies,
    sorted_set_commands,
)
from tests.node.cluster import Cluster, run

LINES = """
zadd p 0 b|zincrby p 0 a|zrem p b a|zadd z 1 a 2 b 3 a|zscore z a|zscore z x|zscore none a|zmscore z b x a
zmscore none a b|zadd z|zadd z 1|zadd z 1 a 2|zadd z x a|zadd z 5 c x d|zscore z c|zadd z nx|zadd z nx 1
zadd z nx 9 a 9 n|zadd z xx 8 a 9 m|zadd z ch 8 a 7 b 6 k|zadd z ch 8 a|zadd z xx ch 1 a 1 m
zadd z gt 0 a 9 b 1 g|zadd z gt ch 0 a 10 b|zadd z lt ch 0 a 10 b|zadd z nx xx 1 a|zadd z nx gt 1 a
zadd z gt lt 1 a|zadd z nx lt 1 a|zadd z xx gt 1 a|zadd z incr 1 a 2 b|zadd z incr 1.5 a|zadd z incr x a
zadd z nx incr 1 a|zadd z xx incr 1 new|zadd z nx incr 4 q|zadd z gt incr -1 a|zadd z lt incr -1 a
zadd z ch incr 1 a|zadd z incr|zadd z foo 1 a|zadd none xx 1 a|exists none|zadd none xx incr 1 a
zadd none xx x a|zincrby z 0.25 a|zincrby z -8 a|zincrby z 1 fresh|zscore z a|zincrby z x a|zincrby z nan a
zincrby z '' a|zincrby z ' 1' a|zincrby z 1e3 a|zincrby z .5 a|zincrby z +5. a|zincrby z 1e400 a
zincrby z inf a|zincrby z -inf a|zscore z a|zincrby z -Infinity x|zincrby z 7 x|zscore z x|zadd z 1e22 e
zincrby z 1e22 e|zincrby z -2e22 e|zincrby z 3 e|zadd z 9007199254740993 big|zscore z big|zadd z -0 zero
zscore z zero|zadd z 17179869184.5 half|zscore z half|zadd z 1e20 far|zscore z far|zadd z 1_0 a|zadd z nan a
zadd z +inf a -INF b|zmscore z a b|zrem z a x a|zrem none a|zrem z|type z|exists z
zrem z b c n k g q fresh x e big zero half far|exists z|type z|set t text|zadd t 1 a|zadd t x a
zincrby t 1 a|zincrby t x a|zrem t a|zscore t a|zmscore t a|sadd s a|zadd s 1 a|zscore s a|zadd z 1 a
hget z a|sadd z a|get z|incr z|expire z 100|ttl z|zrem z a|zadd z 1 b|ttl z|zscore z a|del z|zadd z 1 c
zmscore z b c|multi|zadd m 1 a|zincrby m 1 a|zrem m a|zadd m 1 a 2|exec
"""


@needs_redis
@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_redis(redis: Redis, protocol: int) -> None:
    compare(redis, lines_of(LINES), resp3=protocol == 3)


@needs_redis
@settings(max_examples=40, deadline=None, suppress_health_check=list(HealthCheck))
@given(sequence=st.lists(sorted_set_commands(), min_size=1, max_size=40))
def test_generated_sequences_get_the_replies_of_redis(redis: Redis, sequence: list[list[bytes]]) -> None:
    for index, (ours, theirs) in enumerate(zip(replies(sequence), expected(redis, sequence), strict=True)):
        assert ours == theirs, sequence[: index + 1]


def test_writes_on_both_sides_of_a_network_partition_are_merged() -> None:
    """Increments add up, the newer of two scores wins, and an add survives a remove that has not seen it."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"0", BucketProperties(n=3, r=1, w=1))
            here, there = cluster.connect("n1"), cluster.connect("n3")
            assert await here.call(b"ZADD", b"z", b"10", b"sum", b"1", b"newer", b"1", b"kept") == b":3\r\n"
            await cluster.settle()
            await cluster.isolate("n3")
            for client, amount in ((here, b"0.5"), (there, b"2"), (here, b"1"), (there, b"-4.25")):
                assert not (await client.call(b"ZINCRBY", b"z", amount, b"sum")).startswith(b"-")
            assert await there.call(b"ZADD", b"z", b"2", b"newer") == b":0\r\n"
            await cluster.pass_s(0.1)
            assert await here.call(b"ZADD", b"z", b"3", b"newer") == b":0\r\n"
            assert await there.call(b"ZADD", b"z", b"1", b"kept") == b":0\r\n"
            assert await here.call(b"ZREM", b"z", b"kept") == b":1\r\n"
            await cluster.settle()
            for client in (here, there):
                reply = await client.call(b"ZMSCORE", b"z", b"sum", b"newer", b"kept")
                assert decode(reply) == [b"9.25", b"3", b"1"]

    run(scenario())


def test_long_zadd_is_split_between_its_pairs() -> None:
    """An invalid score at its end is detected before any part is written."""
    pairs = [word for number in range(3000) for word in (b"%d" % number, b"m%d" % number)]
    members = [b"m0", b"m1023", b"m1024", b"m2999"]
    found = replies(
        [
            [b"ZADD", b"z", *pairs, b"x", b"m"],
            [b"EXISTS", b"z"],
            [b"ZADD", b"z", b"XX", b"CH", *pairs],
            [b"ZADD", b"z", b"NX", b"CH", *pairs],
            [b"ZMSCORE", b"z", *members],
            [b"ZREM", b"z", *pairs[1::2]],
        ]
    )
    assert found[0] == b"-ERR value is not a valid float\r\n"
    assert [decode(reply) for reply in found[1:]] == [0, 0, 3000, [name[1:] for name in members], 3000]
