"""Hash commands: replies compared with Redis, and fields that several nodes write concurrently."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.api.resp_harness import Redis, decode
from tests.api.typed_replies import beside_redis, expected, flat, needs_redis, replies, words
from tests.node.cluster import Cluster, run

LINES = """
hincrbyfloat p f -inf|hincrbyfloat p f nan|exists p
hset p a 1|hincrbyfloat p f 0.5|hdel p a f|hset p a 1|hincrbyfloat p f 0.5|hset p a 1 f 2 g 3|hmget p a f x
hset h a 1 b 2 a 3|hget h a|hget h x|hget none a|hmget h a x b a|hmget none a b|hexists h a|hexists h x
hstrlen h b|hstrlen h x|hstrlen none a|hset h a 1|hset h a 1 b|hset h|hmset h c 3 d ''|hmset h c
hmset h c 1 d|hget h d|hsetnx h a 9|hget h a|hsetnx h new 9|hget h new|hsetnx n2 f v|hget n2 f
hsetnx n2 f v w|hdel h a x a|hdel h b c d new|hdel h a|exists h|type h|hdel none a|hdel h|hincrby h n 5
hincrby h n -7|hget h n|hincrby h n x|hincrby h n 1.5|hincrby h n ''|hset h t text|hincrby h t 1
hincrby h n 9223372036854775807|hincrby h n 1|hincrby h n 9223372036854775807|hset h e ''|hincrby h e 1
hincrbyfloat h f 10.5|hincrbyfloat h f 0.1|hincrbyfloat h f -10.6|hincrbyfloat h f x|hincrbyfloat h t 1
hset h f 5.0e3|hincrbyfloat h f 2.0e2|hincrbyfloat h g 3|hincrby h g 1|hincrbyfloat h e 1|set s text
hset s a 1|hmset s a 1|hsetnx s a 1|hget s a|hmget s a|hexists s a|hstrlen s a|hdel s a|hincrby s a 1
hincrbyfloat s a 1|hincrby s a x|hset s a|get s|get h|strlen h|append h x|incr h|getrange h 0 1
setrange h 0 x|getset h x|getdel h|getex h|mget h s|setbit h 1 1|getbit h 1|bitcount h|type h|hget h n
expire h 100|ttl h|hset h more 1|ttl h|persist h|ttl h|expire h 100|hdel h a b c d e f g n t more|exists h
ttl h|hset h a 1|ttl h|set h string|get h|hget h a|del h|hset h b 1|hmget h a b|del h h|exists h|multi
hset m a 1|hget m a|hincrby m a 1|hdel m a|exists m|exec|hset w a 1 b 2 c 3|hgetall w|hkeys w|hvals w|hlen w
hgetall none|hkeys none|hvals none|hlen none|hgetall|hgetall w x|hgetall s|hkeys s|hvals s|hlen s|hscan s 0
hrandfield s|hrandfield s 1|hrandfield none|hrandfield none 3|hrandfield none -3 withvalues|hrandfield w 9
hrandfield w 9 WITHVALUES|hrandfield w 0|hrandfield w 1 x|hrandfield w x|hrandfield w 1 withvalues x
hrandfield w -9223372036854775808|hrandfield w -9223372036854775807 withvalues|hscan w 0|hscan w 0 match a*
hscan w 0 match x count 100|hscan none 0|hscan w x|hscan w 0 count 0|hscan w 0 count|hscan w 0 foo 1
hscan none 0 foo 1|hscan none x|hdel w a b c|hgetall w|hlen w|hset w a 1|hgetall w|multi
hgetall w|hlen w|hincrby w a 1|hgetall w|exec
"""


@needs_redis
@pytest.mark.parametrize("resp3", [False, True])
def test_replies_are_those_of_redis(redis: Redis, resp3: bool) -> None:
    for line, ours, theirs in beside_redis(redis, LINES, resp3=resp3):
        assert ours == theirs, line


FIELDS = st.sampled_from([b"", b"a", b"b", b"field 3", b"\xff\r\n"])
VALUES = st.sampled_from([b"", b"0", b"17", b"-3", b"1.25", b"word", b"\x00" * 40])


@st.composite
def commands(draw: st.DrawFn) -> list[bytes]:
    """A command on one of two keys."""
    name, shape = draw(
        st.sampled_from(
            [
                *[(b"HSET", "fv*"), (b"HMSET", "fv*"), (b"HSETNX", "fv"), (b"HDEL", "f*"), (b"HMGET", "f*")],
                *[(b"HINCRBY", "fv"), (b"HINCRBYFLOAT", "fv"), (b"HEXISTS", "f"), (b"HSTRLEN", "f")],
                *[(b"DEL", ""), (b"SET", "v"), (b"TYPE", ""), (b"EXISTS", "")],
            ]
        )
    )
    rounds = draw(st.integers(1, 4)) if shape.endswith("*") else 1
    drawn = [draw(FIELDS if letter == "f" else VALUES) for letter in shape.rstrip("*") * rounds]
    return [name, draw(st.sampled_from([b"h", b"k"])), *drawn]


@needs_redis
@settings(max_examples=40, deadline=None, suppress_health_check=list(HealthCheck))
@given(sequence=st.lists(commands(), min_size=1, max_size=40))
def test_generated_sequences_get_the_replies_of_redis(redis: Redis, sequence: list[list[bytes]]) -> None:
    for index, (ours, theirs) in enumerate(zip(replies(sequence), expected(redis, sequence), strict=True)):
        assert flat(ours) == flat(theirs), sequence[: index + 1]


def test_commands_that_later_versions_of_redis_have() -> None:
    sent = """
    hset h a 1 b 2|hgetdel h fields 2 a x|hgetdel h fields 1 a b|hgetdel h fields 0 a|hgetdel h field 1 a
    hscan h 0 novalues|hgetdel h fields 1 b|exists h
    """
    commands = [words(line) for line in sent.strip().replace("\n", "|").split("|")]
    assert replies(commands) == [
        b":2\r\n",
        b"*2\r\n$1\r\n1\r\n$-1\r\n",
        b"-ERR The `numfields` parameter must match the number of arguments\r\n",
        b"-ERR Number of fields must be a positive integer\r\n",
        b"-ERR Mandatory argument FIELDS is missing or not at the right position\r\n",
        b"*2\r\n$1\r\n0\r\n*1\r\n$1\r\nb\r\n",
        b"*1\r\n$1\r\n2\r\n",
        b":0\r\n",
    ]


def test_increments_of_a_field_on_both_sides_of_a_network_partition_add_up() -> None:
    """For a second field with two values, all nodes return the newer one."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            clients = [cluster.connect(name) for name in cluster.names]
            await clients[0].call(b"HSET", b"h", b"n", b"10", b"text", b"old")
            await cluster.wait_until(cluster.equal)
            await cluster.isolate("n3")
            assert await clients[0].call(b"HINCRBY", b"h", b"n", b"5") == b":15\r\n"
            # The minority side accepts writes with W=1.
            await clients[2].call(b"SADIK.QUORUM", b"R", b"1", b"W", b"1")
            assert await clients[2].call(b"HINCRBY", b"h", b"n", b"7") == b":17\r\n"
            await clients[0].call(b"HSET", b"h", b"text", b"new")
            await cluster.heal()
            await cluster.wait_until(cluster.equal)
            for client in clients:
                assert decode(await client.call(b"HMGET", b"h", b"n", b"text")) == [b"22", b"new"]
                assert decode(await client.call(b"HLEN", b"h")) == 2

    run(scenario())
