"""WATCH: EXEC fails after any change of a watched key, and transactions on one key exclude each other."""

from __future__ import annotations

import asyncio
import random

import pytest

from tests.api.resp_harness import decode
from tests.api.resp_node import OK, command
from tests.api.typed_replies import compare, lines_of, needs_redis, words
from tests.commands.messages import served
from tests.commands.nodes import serving
from tests.node.cluster import Cluster, run

LINES = """
watch|watch a b a|multi|set a 1|exec|watch a|set a 1|multi|set a 2|exec|get a|multi|get a|exec|watch a|incr a
unwatch|multi|get a|exec|watch a|incr a|multi|discard|multi|get a|exec|watch a|multi|watch b|unwatch|exec
watch a|incr a|watch a|multi|exec|watch a|select 1|set a 5|multi|get a|exec|select 0|watch a|incr a|reset
multi|get a|exec
"""


@needs_redis
@pytest.mark.parametrize("resp3", [False, True])
def test_replies_are_those_of_redis(redis, resp3):
    compare(redis, lines_of(LINES), 3, resp3)


@pytest.mark.parametrize(
    ("before", "change"),
    [
        *(("ping", "set k 1"), ("set k 1", "del k"), ("set k 1", "expire k 90"), ("incr k", "incr k")),
        *(("hset k f 1", "hset k f 2"), ("sadd k a b", "srem k a"), ("rpush k a b", "lpop k")),
        *(("zadd k 1 a", "zincrby k 1 a"), ("set k 1", "flushdb"), ("set k 1 px 500", "ping")),
    ],
)
def test_exec_fails_after_a_change_through_another_node_and_only_then(before, change):
    async def scenario():
        async with Cluster(5) as cluster:
            clients, order = await served(cluster), cluster.preference(b"k")
            client, other = clients[order[4]], clients[order[1]]
            await other.call(*words(before))
            outcomes = []
            for line, wait_s in (("get other", 0.01), (change, 0.6)):
                assert await client.call(b"WATCH", b"k") == OK
                await other.call(*words(line))
                await cluster.pass_s(wait_s)
                outcomes.append([await client.call(word) for word in (b"MULTI", b"PING", b"EXEC")][-1])
            assert outcomes == [b"*1\r\n+PONG\r\n", b"*-1\r\n"]

    run(scenario())


def test_clients_at_all_nodes_lose_no_increment_that_they_make_by_get_and_set():
    async def scenario():
        async with Cluster(3) as cluster:
            rng, first = random.Random(2), (await served(cluster))["n1"]
            cluster.delay = lambda: rng.uniform(0.0001, 0.002)

            async def count(client):
                done = 0
                while done < 6:
                    await client.call(b"WATCH", b"n")
                    number = int(decode(await client.call(b"GET", b"n")) or 0)
                    before = len(client.replies())
                    client.send(
                        command(b"MULTI") + command(b"SET", b"n", b"%d" % (number + 1)) + command(b"EXEC")
                    )
                    done += (await client.wait(before + 3))[-1] != b"*-1\r\n"

            await asyncio.gather(*(count(cluster.connect(name)) for name in cluster.names * 2))
            assert decode(await first.call(b"GET", b"n")) == b"36"

    run(scenario())


@pytest.mark.parametrize("entry", ["n2", "n3"])
def test_exec_is_atomic_at_a_node_that_has_started_while_a_member_is_down(entry):
    async def scenario():
        async with serving(4, "plain") as nodes:
            await nodes.kill("n1")
            await nodes.kill(entry)
            await nodes.restart(entry)
            nodes.delay = lambda: 0.01
            program, administrator = nodes.caller(entry), nodes.caller("n4")
            for step, key in enumerate(nodes.keys_of(["n2"], 24)):
                await administrator("SET", key, "old")
                await program("WATCH", key)
                await program.send(["MULTI"], ["SET", key, "stale"], ["EXEC"])
                await nodes.pass_s(0.005 * step)
                await administrator("SET", key, "new")
                await program.take(3)
                assert await administrator("GET", key) == "new"

    run(scenario())
