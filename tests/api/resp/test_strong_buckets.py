"""Commands in strongly consistent buckets: the same replies as a single node, and atomic transactions."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.commands.core.replies import texts_of
from tests.api.resp_node import OK, bulk, command
from tests.features.consistent.harness import (
    UNKNOWN,
    at_rest,
    call,
    leaders_of,
    records_at,
    replicas_of,
    strong_cluster,
)
from tests.node.cluster import Cluster, run

NIL, ABORTED = b"$-1\r\n", b"*-1\r\n"

COMMANDS = """
SET k v | SET k v NX | SET k v XX GET | SET k v EX 9999 | SETNX k v | GET k | GETDEL k | GETSET k v | DEL k k
INCR k | INCRBY k n | INCRBYFLOAT k 0.5 | APPEND k v | STRLEN k | SETRANGE k n v | EXISTS k k | TYPE k
MSET k v k v | MGET k k | EXPIRE k 9999 | PERSIST k | RENAME k k | RENAMENX k k | COPY k k REPLACE
SET k v IFEQ v | DELEX k IFEQ v | SETBIT k n 1 | BITOP OR k k k | PFADD k v | PFMERGE k k | PFCOUNT k k
HSET k v v | HGET k v | HDEL k v | HINCRBY k v n | HSETNX k v v | HGETALL k | HLEN k
SADD k v v | SREM k v | SISMEMBER k v | SMEMBERS k | SCARD k | SMOVE k k v | SUNION k k | SINTERSTORE k k k
SUNIONSTORE k k k | ZADD k n v | ZINCRBY k n v | ZREM k v | ZRANGE k 0 -1 WITHSCORES | ZPOPMIN k | ZSCORE k v
ZUNIONSTORE k 2 k k | ZUNION 2 k k | ZREMRANGEBYSCORE k 0 n | ZRANGESTORE k k 0 -1 | ZMPOP 2 k k MAX
RPUSH k v v | LPUSH k v | LPOP k | RPOP k 2 | LRANGE k 0 -1 | LSET k 0 v | LREM k 1 v | LTRIM k 1 -1 | LLEN k
LMPOP 2 k k LEFT | BLPOP k k 0.001 | SORT k ALPHA | SORT k ALPHA STORE k
"""
UNORDERED = (b"SMEMBERS", b"SUNION", b"HGETALL")


def random_command(rng, keys):
    choices = {"k": keys, "v": ["1", "2", "x"], "n": ["1", "2", "5"]}
    words = rng.choice(COMMANDS.strip().replace("\n", "|").split("|")).split()
    return [rng.choice(choices.get(word, [word])).encode() for word in words]


def comparable(words, reply):
    return sorted(texts_of(reply)) if words[0] in UNORDERED and reply.startswith(b"*") else reply


@pytest.mark.sampled
@pytest.mark.parametrize(
    "keys", [["{t}a", "{t}b", "{t}c"], ["a", "b", "c", "d"]], ids=["one slot", "several"]
)
@pytest.mark.parametrize("count", [1, 3, 5])
def test_commands_at_any_node_get_the_replies_of_a_single_node(count, keys):
    rng = random.Random(f"{count} {keys}")
    commands = [random_command(rng, keys) for _ in range(700)]
    if keys[0] == "a":
        # Moves between partitions are refused (``tests/commands/test_standalone_programs.py``).
        commands = [words for words in commands if words[0] not in (b"RENAME", b"RENAMENX", b"SMOVE")]

    async def replies(start, count):
        async with start(count) as cluster:
            clients = [cluster.connect(name) for name in cluster.names]
            results = [comparable(words, await rng.choice(clients).call(*words)) for words in commands]
            if len(cluster.names) == 3:
                await at_rest(cluster)
                assert records_at(cluster, "n1") == records_at(cluster, "n2") == records_at(cluster, "n3")
            return results

    expected, actual = run(replies(Cluster, 1)), run(replies(strong_cluster, count))
    for number, words in enumerate(commands):
        assert actual[number] == expected[number], (number, words)


def test_a_pipeline_keeps_its_order():
    rng = random.Random(7)
    commands = [random_command(rng, ["{t}a", "{t}b"]) for _ in range(500)]

    async def replies(start, count):
        async with start(count) as cluster:
            client = cluster.connect(cluster.names[-1])
            client.send(b"".join(command(*words) for words in commands))
            return list(map(comparable, commands, await client.wait(len(commands)), strict=False))

    assert run(replies(strong_cluster, 5)) == run(replies(Cluster, 1))


async def transaction(client, *commands):
    assert await client.call(b"MULTI") == OK
    for words in commands:
        assert await client.call(*words.encode().split()) == b"+QUEUED\r\n"
    return await client.call(b"EXEC")


def test_no_client_sees_half_of_a_transaction():
    async def scenario():
        async with strong_cluster(5) as cluster:
            rng = random.Random(1)
            cluster.delay = lambda: rng.random() / 500

            async def write(client):
                for _ in range(10):
                    reply = await transaction(client, "INCR {t}a", "HINCRBY {t}b f 1", "RPUSH {t}c x")
                    assert len(set(reply.split()[1:])) == 1, reply

            async def read(client):
                for _ in range(10):
                    reply = await transaction(client, "INCRBY {t}a 0", "LLEN {t}c")
                    assert len(set(reply.split()[1:])) == 1, reply

            await asyncio.gather(
                *(work(cluster.connect(name)) for name in cluster.names for work in (write, read))
            )
            assert await call(cluster, "n1", "LLEN", "{t}c") == b":50\r\n"

    run(scenario())


@pytest.mark.parametrize(
    ("before", "between"),
    [
        ("SET {t}w 1", "SET {t}w 1"),
        ("SET {t}w 1", "DEL {t}w"),
        ("SET {t}w 1", "EXPIRE {t}w 100"),
        ("INCR {t}w", "INCR {t}w"),
        ("HSET {t}w f 1", "HSET {t}w g 2"),
        ("RPUSH {t}w a b", "LPOP {t}w"),
        ("DEL {t}w", "SADD {t}w m"),
    ],
)
def test_any_write_to_a_watched_key_aborts_the_transaction(before, between):
    async def scenario():
        async with strong_cluster(4) as cluster:
            for name in cluster.names:
                await call(cluster, "n1", "DEL", "{t}w", "{t}x")
                await call(cluster, "n1", *before.split())
                client = cluster.connect(name)
                assert await client.call(b"WATCH", b"{t}w") == OK
                assert await transaction(client, "INCR {t}x") == b"*1\r\n:1\r\n"
                assert await client.call(b"WATCH", b"{t}w") == OK
                await call(cluster, "n2", *between.split())
                assert await transaction(client, "INCR {t}x") == ABORTED
                assert await client.call(b"GET", b"{t}x") == bulk(b"1")

    run(scenario())


def test_a_failing_command_does_not_stop_its_transaction():
    async def scenario():
        async with strong_cluster(3) as cluster:
            reply = await transaction(cluster.connect("n2"), "SET {t}a x", "INCR {t}a", "PING", "GET {t}a")
            assert (
                reply == b"*4\r\n+OK\r\n-ERR value is not an integer or out of range\r\n+PONG\r\n$1\r\nx\r\n"
            )

    run(scenario())


def test_a_transaction_over_several_slots_runs_in_order_unless_it_watches():
    async def scenario():
        async with strong_cluster(3) as cluster:
            client = cluster.connect("n1")
            assert await transaction(client, "SET a 1", "SET b 2") == b"*2\r\n+OK\r\n+OK\r\n"
            await client.call(b"WATCH", b"a")
            assert (await transaction(client, "SET b 3")).startswith(
                b"-CROSSSLOT in a strongly consistent bucket"
            )
            await client.call(b"WATCH", b"a")
            assert b"select is not allowed in a transaction" in await transaction(
                client, "SET a 3", "SELECT 1"
            )
            assert await client.call(b"MGET", b"a", b"b") == b"*2\r\n" + bulk(b"1") + bulk(b"2")

    run(scenario())


def test_a_script_sees_one_partition():
    pytest.importorskip("lupa")
    add = "return redis.call('INCRBY', KEYS[1], redis.call('RPUSH', '{t}list', 'x'))"

    async def scenario():
        async with strong_cluster(4) as cluster:
            replies = await asyncio.gather(
                *(call(cluster, name, "EVAL", add, 1, "{t}sum") for name in cluster.names)
            )
            assert sorted(int(reply[1:]) for reply in replies) == [1, 3, 6, 10]
            for name in cluster.names:
                assert (
                    await call(cluster, name, "EVAL_RO", "return redis.call('LLEN', '{t}list')", 0)
                    == b":4\r\n"
                )
                stray = await call(cluster, name, "EVAL", "return redis.call('GET', 'other')", 1, "{t}sum")
                assert stray.startswith(b"-CROSSSLOT")

    run(scenario())


@pytest.mark.parametrize(
    "words", ["GET k", "STRLEN k", "SET k 2 NX", "SMEMBERS {k}s", "SPOP {k}none", "SET k 3"]
)
def test_leader_that_is_cut_off_refuses_reads_and_writes(words):
    """It has not noticed the network partition yet, and another leader may have taken over."""

    async def scenario():
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SET", "k", "1")
            await call(cluster, "n1", "SADD", "{k}s", "1")
            (leader,) = leaders_of(cluster, b"k")
            cluster.cut(leader)
            reply = await call(cluster, leader, *words.split())
            assert reply.startswith(b"-UNAVAILABLE no majority of the partition")
            assert UNKNOWN in reply or words != "SET k 3"

    run(scenario())


def test_a_read_with_r_1_needs_no_majority():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SET", "k", "old")
            await at_rest(cluster)
            first, _, last = replicas_of(cluster, b"k")
            await cluster.isolate(last)
            assert await call(cluster, first, "SET", "k", "new") == OK
            client = cluster.connect(last)
            assert (await client.call(b"GET", b"k")).startswith(b"-UNAVAILABLE 1 of 2 replicas")
            assert await client.call(b"SADIK.QUORUM", b"R", b"1") == OK
            assert await client.call(b"GET", b"k") == bulk(b"old")
            assert (await client.call(b"SET", b"k", b"x")).endswith(b"nothing was done\r\n")

    run(scenario())


def test_each_job_of_a_queue_is_popped_once():
    async def scenario():
        async with strong_cluster(4) as cluster:
            waiting = [
                asyncio.ensure_future(call(cluster, name, "BLPOP", "q", 5)) for name in cluster.names * 3
            ]
            await cluster.pass_s(0.1)
            for number in range(len(waiting)):
                await call(cluster, cluster.names[number % 4], "RPUSH", "q", number)
            jobs = [int([*texts_of(reply)][1]) for reply in await asyncio.gather(*waiting)]
            assert sorted(jobs) == list(range(len(waiting)))
            assert await call(cluster, "n1", "LPOP", "q") == NIL

    run(scenario())


@pytest.mark.parametrize("start", [Cluster, strong_cluster])
def test_compare_and_set_has_one_winner(start):
    """The old values look like options of SET, and must not be mistaken for them."""

    async def scenario():
        async with start(3) as cluster:
            clients = [cluster.connect(name) for name in cluster.names]
            for old in (b"nx", b"ex", b"get", b"7"):
                await clients[0].call(b"SET", b"k", old)
                calls = (
                    client.call(b"SET", b"k", b"%d" % at, b"IFEQ", old) for at, client in enumerate(clients)
                )
                replies = await asyncio.gather(*calls)
                assert sorted(replies) == [NIL, NIL, b"+OK\r\n"]
                assert await clients[1].call(b"GET", b"k") == b"$1\r\n%d\r\n" % replies.index(b"+OK\r\n")
            assert await clients[0].call(b"HSET", b"h", b"a", b"b") == b":1\r\n"
            assert (await clients[2].call(b"SET", b"h", b"v", b"IFNE", b"w")).startswith(b"-WRONGTYPE")

    run(scenario())
