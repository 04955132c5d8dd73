"""Set commands: replies compared with Redis, and members that several nodes write concurrently."""

from __future__ import annotations

import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.api.resp_harness import Redis, decode
from tests.api.resp_node import command
from tests.api.typed_replies import beside_redis, expected, flat, needs_redis, replies
from tests.node.cluster import Cluster, run

LINES = """
sadd s a b a ''|sadd s a c|sismember s a|sismember s x|sismember s ''|sismember none a|smismember s a x b
smismember none a b|srem s a a x|srem s a|srem none a|sadd s|srem s|type s|exists s|srem s b c ''|exists s
type s|set t text|sadd t a|srem t a|sismember t a|smismember t a b|hset h a 1|sadd h a|sismember h a
sadd s a|hget s a|get s|append s x|incr s|mget s t|expire s 100|ttl s|srem s a|sadd s b|ttl s|multi
sadd m a b|srem m a|exec|sadd x a b c d|sadd y c d e|sadd z d|smembers x|scard x|smembers none|scard none
smembers h|scard h|smembers|scard|sinter x y|sinter x y z|sinter x none|sinter x|sinter none h
sunion x y z none|sunion none|sdiff x y|sdiff x none y z|sdiff none x|sinter x h|sunion x h|sdiff x h|sinter
sinterstore r x y|smembers r|sunionstore r x y|smembers r|sdiffstore r x y|smembers r|sdiffstore r x x
exists r|sinterstore t x y|smembers t|set t text|sinterstore r t x|sunionstore x x y|smembers x|expire x 100
sunionstore x x y|ttl x|sinterstore r|sinterstore r none|sinterstore r x none|sintercard 2 x y
sintercard 2 x y limit 1|sintercard 2 x y limit 0|sintercard 0 x|sintercard 3 x y|sintercard a x
sintercard 1 x limit -1|sintercard 1 x limit a|sintercard 1 x y|sintercard 1 x limit|sintercard 1 t
sintercard -1 x|srandmember none|srandmember none 2|srandmember x 99|srandmember x 0|srandmember x a
srandmember x 1 2|srandmember t|spop none|spop none 2|spop x 0|spop x -1|spop x a|spop x 1 2|spop t|spop z
exists z|spop x 99|exists x|spop x|spop x 1|smove y q e|smembers q|smove y q e|smove y y c|smove y y nope
smove none t a|smove y t c|smove t y c|smove y none2 c|sscan y 0|sscan y 0 match d*|sscan none 0|sscan t 0
sscan y a|sscan y 0 count 0|sscan y 0 x|multi|smembers y|spop y|exec
"""


@needs_redis
@pytest.mark.parametrize("resp3", [False, True])
def test_replies_are_those_of_redis(redis: Redis, resp3: bool) -> None:
    for line, ours, theirs in beside_redis(redis, LINES, resp3=resp3):
        assert ours == theirs, line


KEYS = st.sampled_from([b"a", b"b", b"c"])
MEMBERS = st.sampled_from([b"", b"1", b"2", b"-7", b"word", b"\xff\r\n"])
SHAPES = {
    **dict.fromkeys([b"SADD", b"SREM", b"SMISMEMBER"], "km*"),
    **dict.fromkeys([b"SINTER", b"SUNION", b"SDIFF"], "kk*"),
    **dict.fromkeys([b"SINTERSTORE", b"SUNIONSTORE", b"SDIFFSTORE", b"DEL", b"EXISTS"], "kk*"),
    **dict.fromkeys([b"SMEMBERS", b"SCARD", b"TYPE", b"INCR", b"PERSIST", b"TTL"], "k"),
    **dict.fromkeys([b"SISMEMBER", b"SET", b"HSETNX"], "km"),
    **dict.fromkeys([b"RENAMENX", b"RENAME", b"COPY"], "kk"),
    b"SMOVE": "kkm",
    b"HSET": "kmm",
    b"EXPIRE": "kt",
}


@st.composite
def commands(draw: st.DrawFn) -> list[bytes]:
    """Generate a set command, or one that changes the type of a key."""
    name = draw(st.sampled_from([*SHAPES, b"SADD", b"SADD", b"SADD", b"SREM"]))
    shape = SHAPES[name].replace("*", SHAPES[name][-2:-1] * draw(st.integers(0, 3)))
    kinds = {"k": KEYS, "m": MEMBERS, "t": st.just(b"10000")}
    return [name, *(draw(kinds[letter]) for letter in shape)]


@needs_redis
@settings(max_examples=40, deadline=None, suppress_health_check=list(HealthCheck))
@given(sequence=st.lists(commands(), min_size=1, max_size=40), nodes=st.sampled_from([1, 1, 4]))
def test_generated_sequences_get_the_replies_of_redis(
    redis: Redis, sequence: list[list[bytes]], nodes: int
) -> None:
    theirs = expected(redis, sequence)
    for index, ours in enumerate(replies(sequence, nodes)):
        assert flat(ours) == flat(theirs[index]), sequence[: index + 1]


def test_no_member_is_popped_twice_and_none_is_left():
    """Many clients at all nodes pop single members and batches."""

    async def scenario():
        async with Cluster(5) as cluster:
            names = {b"%d" % number for number in range(400)}
            await cluster.connect("n1").call(b"SADD", b"s", *names)
            delays = random.Random(5)
            cluster.delay = lambda: delays.choice([0.0001, 0.001, 0.005])
            clients = [cluster.connect(name) for name in cluster.names * 4]
            for client in clients:
                client.send(command(b"SPOP", b"s") * 11 + command(b"SPOP", b"s", b"11"))
            await cluster.wait_until(lambda: all(len(client.replies()) == 12 for client in clients))
            popped = []
            for client in clients:
                *single, several = map(decode, client.replies())
                popped += [name for name in single if name is not None] + several
            assert len(popped) == len(set(popped)) == 400
            assert set(popped) == names
            assert await cluster.connect("n5").call(b"EXISTS", b"s") == b":0\r\n"

    run(scenario())


def test_only_one_of_concurrent_smoves_of_a_member_succeeds():
    async def scenario():
        async with Cluster(3) as cluster:
            await cluster.connect("n1").call(b"SADD", b"waiting", *[b"%d" % number for number in range(50)])
            clients = [cluster.connect(name) for name in cluster.names]
            for number in range(50):
                for client, target in zip(clients, (b"a", b"b", b"c"), strict=True):
                    client.send(command(b"SMOVE", b"waiting", target, b"%d" % number))
            await cluster.wait_until(lambda: all(len(client.replies()) == 50 for client in clients))
            moved = [decode(await clients[0].call(b"SMEMBERS", target)) for target in (b"a", b"b", b"c")]
            assert sorted(name for names in moved for name in names) == sorted(
                b"%d" % number for number in range(50)
            )
            assert sum(reply == b":1\r\n" for client in clients for reply in client.replies()) == 50

    run(scenario())


def test_add_wins_over_a_concurrent_remove():
    """Each side of a network partition serves its own clients, and both converge afterwards."""

    async def scenario():
        async with Cluster(3) as cluster:
            left, right = cluster.connect("n1"), cluster.connect("n3")
            await left.call(b"SADD", b"s", b"both", b"removed", b"kept")
            await cluster.wait_until(cluster.equal)
            await cluster.isolate("n3")
            assert await left.call(b"SREM", b"s", b"both", b"removed") == b":2\r\n"
            await right.call(b"SADIK.QUORUM", b"R", b"1", b"W", b"1")
            assert await right.call(b"SADD", b"s", b"both") == b":0\r\n"
            await cluster.heal()
            await cluster.wait_until(cluster.equal)
            for client in (left, right):
                assert sorted(decode(await client.call(b"SMEMBERS", b"s"))) == [b"both", b"kept"]

    run(scenario())


def test_members_have_up_to_65535_bytes():
    longest = b"m" * 65_535
    sent = [[b"SADD", b"s", longest], [b"SISMEMBER", b"s", longest], [b"SADD", b"s", longest + b"m"]]
    sent += [[b"SCARD", b"s"], [b"SREM", b"s", b"", longest]]
    added, found, refused, count, removed = replies(sent)
    assert (added, found, count, removed) == (b":1\r\n",) * 4
    assert refused == b"-ERR an element must be at most 65535 bytes\r\n"


@pytest.mark.parametrize(
    "words", [("SADD",), ("SISMEMBER",), ("HSET", "v"), ("HSETNX", "v"), ("HINCRBY", "1")]
)
def test_a_key_and_an_element_that_are_too_long_together_are_refused(words):
    key, name = b"k" * 300, b"m" * 65_535
    refused, other = replies([[words[0].encode(), key, name, *map(str.encode, words[1:])], [b"EXISTS", key]])
    assert refused.startswith(b"-LIMIT ")
    assert b"at most 65789 bytes together" in refused
    assert other == b":0\r\n"
