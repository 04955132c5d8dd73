"""Commands that change lists: replies compared with Redis, and lists that several nodes write."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.commands.handlers.datatypes import list_writes
from sadik.comms.messages import Kind
from sadik.errors import StorageFull
from tests.api.resp_harness import decode
from tests.api.resp_node import OK, bulk, command
from tests.api.typed_replies import compare, lines_of, needs_redis, replies, words
from tests.commands.messages import counted
from tests.node.cluster import Cluster, run

LINES = """
rpush l a b c|lpush l y z|lrange l 0 -1|type l|lpushx none a|rpushx none a|exists none|lpushx l ''|rpushx l d
lpush l|lpop l|rpop l|lpop l 2|rpop l 0|lpop l -1|lpop l x|lpop l 1 2|rpop l 9|exists l|type l|lpop l|lpop l 2
lpop l 0|set s text|lpush s a|rpushx s a|lpop s|lrem s 0 a|ltrim s 0 1|lset s 0 a|linsert s before a b
sadd t a|rpush t a|srem t a|rpush t a|type t|sadd t b|get t|incr t|hget t a|zcard t|mget t s|set t 1|get t
rpush m a b a c a|linsert m before a x|linsert m AFTER c y|linsert m after a z|linsert m before no x
linsert none before a b|linsert m beside a b|lrange m 0 -1|lset m 0 first|lset m -1 last|lset m 8 x
lset m -9 x|lset m x x|lset none 0 x|lrem m 1 a|lrem m -1 a|lrem m 0 no|lrem m x a|lrem none 0 a
lrange m 0 -1|ltrim m 1 -2|lrange m 0 -1|ltrim m 0 99|ltrim m x 1|ltrim none 0 1|ltrim m 5 1|exists m
rpush a 1 2 3|lmove a b left right|lmove a b RIGHT LEFT|rpoplpush a b|exists a|rpoplpush a b|rpoplpush b b
lmove b b left left|lmove b b left right|lmove b s left left|lmove s b left left|lmove a s left left
lmove b a up down|lrange b 0 -1|expire b 100|rpush b x|ttl b|ltrim b 1 0|rpush b y|ttl b|expire b 100
rpoplpush b b|ttl b|rename b c|lrange c 0 -1|ttl c|copy c d|lpush d z|lrange d 0 -1|del c d|lpush d new
lrange d 0 -1|object encoding d|multi|rpush q 1 2|lpop q|llen q|del q|rpush q 3|expire q 50|rpop q|ttl q|exec
"""


@needs_redis
@pytest.mark.parametrize(("nodes", "resp3"), [(1, False), (3, True)])
def test_replies_are_those_of_redis(redis, nodes, resp3):
    compare(redis, lines_of(LINES), nodes, resp3)


FORMS = (
    *(
        "lpush K V",
        "rpush K V V V V V V V",
        "lpush K V V V V V",
        "rpushx K V",
        "lpop K",
        "rpop K C",
        "lpop K C",
    ),
    *(
        "linsert K before V V",
        "linsert K after V V",
        "lset K I V",
        "lrem K I V",
        "ltrim K I I",
        "ltrim K 1 -2",
    ),
    *("lmove K K E E", "rpoplpush K K", "lrange K 0 -1", "lrange K I I", "lindex K I", "lpos K V count 0"),
    *("del K", "exists K", "expire K 900", "ttl K", "lmpop 2 K K E count 2", "rename K K", "setnx K V"),
)
WORDS = {
    "K": "ab",
    "V": "xyz",
    "E": ("left", "right"),
    "C": "0127",
    "I": ("0", "1", "4", "9", "-1", "-2", "-8"),
}


@needs_redis
@pytest.mark.parametrize("way", ["pipeline", "transaction", "script"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_random_commands_get_the_replies_of_redis(redis, monkeypatch, nodes, way):
    """Parts have three elements here, so many commands run in several parts."""
    monkeypatch.setattr(list_writes, "PART_ELEMENTS", 3)
    rng, lines = random.Random(f"{nodes} {way}"), []
    for _ in range(25):
        block = [
            " ".join(rng.choice(WORDS.get(word, [word])) for word in rng.choice(FORMS).split())
            for _ in range(6)
        ]
        if way == "script":
            calls = (f"redis.pcall({', '.join(map(repr, line.split()))})" for line in block)
            block = [f'eval "return {{{", ".join(calls)}}}" 2 a b']
        lines += ["multi", *block, "exec"] if way == "transaction" else block
    compare(redis, lines, nodes)


@pytest.mark.parametrize("nodes", [1, 4])
def test_long_commands_run_in_parts(nodes):
    values = [b"%d" % (number % 2) for number in range(3000)]
    commands = [[b"RPUSH", b"l", *values], *map(words, ["lrem l -700 1", "ltrim l 600 -601", "lpop l 2000"])]
    kept = values[:1600] + [b"0"] * 700
    assert list(map(decode, replies(commands, nodes))) == [3000, 700, b"OK", kept[600:-600]]


def test_clients_at_all_nodes_get_each_element_once_and_in_the_order_of_its_pusher():
    async def scenario():
        async with Cluster(5) as cluster:
            rng, clients = random.Random(1), [cluster.connect(name) for name in cluster.names * 2]
            cluster.delay = lambda: rng.uniform(0.0001, 0.002)

            async def push(number):
                clients[number].send(
                    b"".join(command(b"LPUSH", b"q", b"%d %d" % (number, i)) for i in range(40))
                )
                return await clients[number].wait(40)

            async def pop(client):
                client.send(command(b"RPOP", b"q") * 50)
                return [
                    tuple(map(int, decode(reply).split()))
                    for reply in await client.wait(50)
                    if reply[1:2] != b"-"
                ]

            lengths = await asyncio.gather(*map(push, range(5)))
            assert sorted(decode(reply) for batch in lengths for reply in batch) == list(range(1, 201))
            popped = await asyncio.gather(*map(pop, clients[5:]))
            assert sorted(pair for batch in popped for pair in batch) == [
                (number, i) for number in range(5) for i in range(40)
            ]
            for batch in popped:
                assert sorted(batch, key=lambda pair: pair[0]) == sorted(batch)

    run(scenario())


def test_a_pipeline_of_pops_is_one_message_and_one_commit():
    async def scenario():
        async with Cluster(3) as cluster:
            clients, (key,) = [cluster.connect(name) for name in cluster.names], cluster.keys_of(["n2"])
            await clients[0].call(b"RPUSH", key, *[b"v"] * 30)
            await clients[0].call(b"RPOP", key)
            found = counted(cluster)
            clients[2].send(command(b"RPOP", key) * 16)
            assert await clients[2].wait(16) == [bulk(b"v")] * 16
            assert (found[Kind.CALLS], found[Kind.NEWS], found[Kind.SETS]) == (1, 0, 2)

    run(scenario())


def test_a_coordinator_that_has_missed_pushes_and_pops_learns_of_them_first():
    async def scenario():
        async with Cluster(3) as cluster:
            clients, (key,) = {name: cluster.connect(name) for name in cluster.names}, cluster.keys_of(["n1"])
            await clients["n1"].call(b"RPUSH", key, b"a", b"b")
            await clients["n1"].call(b"LLEN", key)
            stop_dropping = cluster.deafen("n1")
            async with cluster.demoting("n1"):
                assert await clients["n2"].call(b"LPOP", key) == bulk(b"a")
                assert await clients["n2"].call(b"RPUSH", key, b"c") == b":2\r\n"
            stop_dropping()
            assert decode(await clients["n1"].call(b"LPOP", key, b"9")) == [b"b", b"c"]

    run(scenario())


def test_refused_commit_leaves_the_list_unchanged():
    async def scenario():
        async with Cluster(1) as cluster:
            client, engine = cluster.connect("n1"), cluster.engines["n1"]
            await client.call(b"RPUSH", b"l", b"a", b"b")

            def refuse(*arguments):
                raise StorageFull("the disk is full")

            engine.write_batch = refuse
            client.send(
                b"".join(command(*words(line)) for line in ["rpush l c", "lset l 0 x", "ltrim l 1 1"])
            )
            assert [reply[:4] for reply in (await client.wait(4))[1:]] == [b"-OOM"] * 3
            del engine.write_batch
            assert decode(await client.call(b"LRANGE", b"l", b"0", b"-1")) == [b"a", b"b"]

    run(scenario())


def test_a_move_needs_both_lists_on_the_same_nodes():
    async def scenario():
        async with Cluster(5) as cluster:
            client, (source,), (other,) = (
                cluster.connect("n1"),
                cluster.keys_of(["n1"]),
                cluster.keys_of(["n2"]),
            )
            await client.call(b"RPUSH", source, b"a")
            assert (await client.call(b"RPOPLPUSH", source, other)).startswith(b"-CROSSSLOT")
            assert await client.call(b"RPOPLPUSH", source, source) == bulk(b"a")

    run(scenario())


def test_a_list_grows_beyond_the_cache_of_collections():
    async def scenario():
        async with Cluster(1) as cluster:
            client = cluster.connect("n1")
            cluster.node("n1").collections.cache._bytes_max = 100_000
            pushed = [await client.call(b"RPUSH", b"l", b"v" * 10_000) for _ in range(19)]
            assert pushed[5] == b":6\r\n"
            assert pushed[-1] == b":19\r\n"
            assert await client.call(b"LTRIM", b"l", b"1", b"0") == OK
            assert await client.call(b"RPUSH", b"l", b"v") == b":1\r\n"

    run(scenario())
