"""Blocking pops: they reply as Redis does, and never deliver an element twice."""

from __future__ import annotations

import pytest

from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.api.typed_replies import blocked_client, compare, lines_of, needs_redis, replies, words
from tests.commands.messages import served
from tests.node.cluster import Cluster, run

LINES = """
rpush l a b c d e f g h|set s text|blpop none l 0|brpop l none 1.5|blpop none 0.01|blpop s 0|blpop l s 0
blpop l -1|blpop l x|blpop l|blmove l m left right 0|blmove none m left right 0.01|blmove l m up down 0
blmove l s left left 0|brpoplpush l m 0|brpoplpush none m 0.01|brpoplpush l m x|lrange m 0 -1
lmpop 2 none l left|lmpop 1 m RIGHT count 9|lmpop 1 m left|lmpop 0 l left|lmpop 2 l left|lmpop 1 l up
lmpop 1 l left count 0|lmpop 1 l left count|lmpop 1 s left|blmpop 0 2 none l right count 5|exists l
blmpop 0.01 1 l left|blmpop x 1 l left|blmpop 0 x l left|zadd z 1 a 2.5 b 3 c 4 d 5 e|bzpopmin none z 0
bzpopmax z 0|bzpopmin none 0.01|bzpopmin s 0|bzpopmin z x|bzmpop 0 2 none z min count 2|bzmpop 0.01 1 none max
bzmpop 0 1 z left|multi|blpop none 0|brpoplpush none m 0|bzpopmin none 0|blmpop 0 1 none left|rpush l x
brpop l 0|exec
"""


@needs_redis
@pytest.mark.parametrize(("nodes", "resp3"), [(1, False), (3, True)])
def test_replies_are_those_of_redis(redis, nodes, resp3):
    compare(redis, lines_of(LINES), nodes, resp3)


def test_blocking_pop_in_a_script_never_blocks():
    script = words("""eval "return redis.call('blpop', 'l', 0)" 1 l""")
    assert list(map(decode, replies([words("rpush l y"), script, script]))) == [1, [b"l", b"y"], None]


@pytest.mark.sampled
@pytest.mark.parametrize("victim", ["n1", "n2"])
@pytest.mark.parametrize("after_ms", range(0, 100, 10))
def test_element_is_delivered_at_most_once_whenever_a_node_dies(victim, after_ms):
    """The client waits at n1, and n2 coordinates the list. A message takes 10 ms."""

    async def scenario():
        async with Cluster(3) as cluster:
            clients, (key,) = {name: cluster.connect(name) for name in cluster.names}, cluster.keys_of(["n2"])
            await clients["n3"].call(b"RPUSH", key, b"job")
            await clients["n3"].call(b"LLEN", key)
            cluster.delay = lambda: 0.01
            clients["n1"].send(b"BLPOP %b 0\r\n" % key)
            await cluster.pass_s(after_ms / 1000 + 0.001)
            cluster.crash(victim)
            got = clients["n1"].replies() if victim == "n1" else await clients["n1"].wait(1)
            is_unknown = not got or b"may have been applied" in got[0]
            await cluster.pass_s(0.1)
            again = decode(await clients["n3"].call(b"BLPOP", key, b"3"))
            if is_unknown:
                assert again in (None, [key, b"job"])
            else:
                assert (decode(got[0]), again) == ([key, b"job"], None)

    run(scenario())


@pytest.mark.parametrize("victim", ["n1", "n2"])
def test_element_that_a_client_has_received_stays_removed(victim):
    """Only the first message of the client's node n1 reaches the coordinator n2. Then one of them dies."""

    async def scenario():
        async with Cluster(3) as cluster:
            clients, (key,) = await served(cluster), cluster.keys_of(["n2"])
            await clients["n3"].call(b"RPUSH", key, b"job", b"next")
            cluster.delay = lambda: 0.01
            clients["n1"].send(command(b"BLPOP", key, b"0"))
            await cluster.pass_s(0.015)
            cluster.network.cut_one_way("n1", "n2")
            assert decode((await clients["n1"].wait(1))[0]) == [key, b"job"]
            cluster.cut("n1", "n3")
            cluster.crash(victim)
            await cluster.pass_s(3)
            if victim == "n2":
                await cluster.heal()
            assert decode(await clients["n3"].call(b"LRANGE", key, b"0", b"-1")) == [b"next"]

    run(scenario())


@pytest.mark.parametrize(
    ("line", "write", "read", "left"),
    [
        ("blpop q 0", "rpush q a b", "lrange q 0 -1", [b"a", b"b"]),
        ("blmpop 0 2 p q right count 2", "rpush q a b c", "lrange q 0 -1", [b"a", b"b", b"c"]),
        ("bzpopmin q 0", "zadd q -inf a 2 b", "zrange q 0 -1 withscores", [b"a", b"-inf", b"b", b"2"]),
    ],
)
def test_disconnect_during_a_pop_loses_no_element(line, write, read, left):
    async def scenario():
        async with Cluster(3) as cluster:
            clients, (coordinator, near, _) = await served(cluster), cluster.preference(b"q")
            client = await blocked_client(cluster, near, line)
            cluster.delay = lambda: 0.01
            clients[coordinator].send(command(*words(write)))
            watches = cluster.node(coordinator).watches
            await cluster.wait_until(lambda: not len(watches), "the client is woken")
            await cluster.pass_s(0.015)
            client.shut_writing()
            await cluster.pass_s(0.5)
            assert not any(b"q" in reply for reply in client.replies())
            assert decode(await cluster.connect(near).call(*words(read))) == left

    run(scenario())
