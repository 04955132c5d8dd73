"""COPY, RENAME and RENAMENX: what is preserved, and what happens to concurrent writes."""

from __future__ import annotations

import asyncio

import pytest

from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_harness import decode
from tests.api.resp_node import NIL, OK, bulk, command, running
from tests.api.typed_replies import expected, flat, needs_redis, replies
from tests.api.typed_replies import words as words_of
from tests.node.cluster import Cluster, run

NO_KEY = b"-ERR no such key\r\n"


@pytest.mark.parametrize("ttl_ms", [None, 5000])
@pytest.mark.parametrize("name", [b"COPY", b"RENAME", b"RENAMENX"])
def test_all_siblings_are_copied_with_expiry_and_metadata(name, ttl_ms):
    """This also holds in a bucket with a default TTL, which applies only to new values."""

    async def scenario():
        async with running() as world:
            client = world.connect()
            await client.call(b"SADIK.PUT", b"old", b"", b"first", b"TTL_MS", b"500000")
            await client.call(b"SADIK.PUT", b"old", b"", b"second")
            record = world.record(b"old")
            record.put(b"typed", 1_900_000_000_000, metadata=b"type", covers=())
            world.store(record)
            before = [value[-3:] for value in world.record(b"old").siblings()]
            assert [payload for _, _, payload in before] == [b"typed", b"second", b"first"]
            assert before[0] == (1_900_000_000_000, b"type", b"typed")
            await world.node.bucket_changes.set_properties(b"0", BucketProperties(ttl_ms=ttl_ms))
            assert await client.call(name, b"old", b"new") == (OK if name == b"RENAME" else b":1\r\n")
            assert [value[-3:] for value in world.record(b"new").siblings()] == before
            assert await client.call(b"EXISTS", b"old") == (b":1\r\n" if name == b"COPY" else b":0\r\n")
            assert bool(world.record(b"old").siblings()) == (name == b"COPY")

    asyncio.run(scenario())


def test_existing_missing_and_identical_key_names():
    async def scenario():
        async with running() as world:
            client = world.connect()
            await client.call(b"MSET", b"a", b"1", b"b", b"2")
            for words, reply in [
                ("RENAMENX a b", b":0\r\n"),
                ("COPY a b", b":0\r\n"),
                ("SADIK.COPY a b NX", NIL),
                ("MGET a b", b"*2\r\n" + bulk(b"1") + bulk(b"2")),
                ("RENAME a a", OK),
                ("RENAMENX a a", b":0\r\n"),
                ("RENAME none none", NO_KEY),
                ("RENAME none b", NO_KEY),
                ("RENAMENX none b", NO_KEY),
                ("COPY none b REPLACE", b":0\r\n"),
                ("COPY a a", b"-ERR source and destination objects are the same\r\n"),
                ("COPY a b DB 1", b":1\r\n"),
                ("COPY a b DB 0 replace", b":1\r\n"),
                ("GET b", bulk(b"1")),
                ("SET a 3", OK),
                ("RENAME a b", OK),
                ("MGET a b", b"*2\r\n" + NIL + bulk(b"3")),
            ]:
                assert await client.call(*words.encode().split()) == reply, words

    asyncio.run(scenario())


def test_rename_within_exec_keeps_its_order():
    async def scenario():
        async with running() as world:
            client = world.connect()
            for words in ("MULTI", "SET a 1", "RENAME a b", "GET b", "GET a"):
                await client.call(*words.encode().split())
            assert await client.call(b"EXEC") == b"*4\r\n" + OK + OK + bulk(b"1") + NIL
            assert await client.call(b"GET", b"b") == bulk(b"1")

    asyncio.run(scenario())


def test_concurrent_write_to_the_old_name_survives():
    """The delete covers what was copied, and nothing else."""

    async def scenario():
        async with running() as world:
            client = world.connect()
            await client.call(b"SET", b"old", b"v")
            copied = await client.call(b"SADIK.COPY", b"old", b"new")
            await client.call(b"SET", b"old", b"later")
            await client.call(b"SADIK.DEL", b"old", copied.split(b"\r\n")[1])
            assert await client.call(b"SADIK.GET", b"old") != b"*2\r\n$0\r\n\r\n*0\r\n"
            siblings = world.record(b"old").siblings()
            assert [value.payload for value in siblings] == [b"later"]

    asyncio.run(scenario())


LINES = """
hset h a 1 b 2|hincrby h n 4|expire h 1000|copy h g|hgetall g|ttl g|copy h g|copy g g|hset g a 9|hget h a
rename h x|hgetall x|ttl x|exists h|type h|renamenx x g|renamenx x z|hgetall z|rename z z|renamenx z z
sadd s a b|rename s z|smembers z|ttl z|zadd zs 1.5 a 2 b -inf c|copy zs z2|zmscore z2 a b c|rename zs z
zscore z c|type z|set str 1|rename str z|get z|copy z g|copy z g replace|get g|hget g a|copy z2 g replace
zscore g a|sadd e a|srem e a|copy e g replace|rename e g|type g|copy none g replace|multi|sadd m a
rename m n|smembers n|exec|sadd t a|set t 1 nx|setnx t 1|set t 1 xx get|set t 1 xx|get t|sadd t a|sadd u a
getset u 1|getdel u|getex u|mget u t|object encoding u|touch u none|unlink u|exists u|incr c|copy c d|incr d
get c|rename c d|get d|sort u
"""


@needs_redis
def test_all_types_are_copied_as_redis_copies_them(redis):
    commands = [words_of(line) for line in LINES.strip().replace("\n", "|").split("|")][:-1]
    for sent, ours, theirs in zip(commands, replies(commands), expected(redis, commands), strict=True):
        assert flat(ours) == flat(theirs), sent


def test_a_collection_that_changes_while_it_is_renamed_loses_nothing():
    """Each member ends up under the new name or the old one, whichever nodes hold the keys."""

    async def scenario():
        async with Cluster(5) as cluster:
            adding, renaming = cluster.connect("n1"), cluster.connect("n4")
            sent = 0
            for turn in range(20):
                if turn == 5:
                    renaming.send(command(b"RENAME", b"old", b"new"))
                for _ in range(3):
                    adding.send(command(b"SADD", b"old", b"%d" % sent))
                    sent += 1
                await cluster.turns(7)
            await cluster.wait_until(lambda: len(adding.replies()) == sent and len(renaming.replies()) == 1)
            left, moved = [decode(await adding.call(b"SMEMBERS", key)) for key in (b"old", b"new")]
            assert {*left, *moved} == {b"%d" % number for number in range(sent)}
            assert len(moved) >= 15

    run(scenario())


def test_a_large_collection_is_copied_in_parts():
    async def scenario():
        async with Cluster(3) as cluster:
            client = cluster.connect("n2")
            names = [b"%d" % number for number in range(3000)]
            await client.call(b"SADD", b"old", *names)
            assert await client.call(b"RENAME", b"old", b"new") == OK
            assert await client.call(b"EXISTS", b"old") == b":0\r\n"
            assert set(decode(await cluster.connect("n1").call(b"SMEMBERS", b"new"))) == set(names)

    run(scenario())
