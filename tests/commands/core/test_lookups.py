"""``keyspace_hits`` and ``keyspace_misses`` count what a real Redis counts, and no internal work."""

from __future__ import annotations

import re
from contextlib import closing

import pytest

from tests.api.resp_harness import SERVERS, Redis, running_redis
from tests.commands.nodes import Nodes, done, serving
from tests.commands.walk import forms_in
from tests.node.cluster import run

STREAM = "XADD @a 1 f v ; XGROUP CREATE @a g 0"
READS_AND_WRITES = {
    "SET @a 1": """
        GET @a | MGET @a @b @a | STRLEN @a | GETRANGE @a 0 1 | GETSET @a 2 | GETDEL @a | GETEX @a EX 900
        SET @a 2 | SET @a 2 NX | SET @a 2 get | SET @a GET XX | SET @a 2 IFEQ 1 | INCR @a
        APPEND @a 1 | DELEX @a IFEQ 1 | GETBIT @a 1 | SETBIT @a 1 1 | BITCOUNT @a | BITPOS @a 1 | LCS @a @b
        BITOP OR @c @a @b | BITFIELD @a GET u8 0 | BITFIELD @a SET u8 0 1 | BITFIELD_RO @a GET u8 0
        HGET @a f | LLEN @a | SMEMBERS @a | MSETNX @a 1 @b 1
    """,
    "HSET @a f 1 g 2": """
        HGET @a f | HGET @a x | HMGET @a x f g | HEXISTS @a x | HSTRLEN @a x | HGETALL @a | HKEYS @a | HLEN @a
        HRANDFIELD @a | HSCAN @a 0 | HSETNX @a f 1 | HDEL @a f | HTTL @a FIELDS 1 x | HGETEX @a FIELDS 1 f
        HGETDEL @a FIELDS 1 f | HEXPIRE @a 900 FIELDS 1 f | GET @a | MGET @a @b | GETDEL @a | SISMEMBER @a f
        EXISTS @a @b | TOUCH @a | TYPE @a | TTL @a | DUMP @a | OBJECT ENCODING @a | MEMORY USAGE @a | DEL @a
        COPY @a @b | RENAME @a @b | RENAME @a @a | EXPIRE @a 900 | PERSIST @a | DELEX @a
    """,
    "SADD @a 1 2": """
        SISMEMBER @a x | SMISMEMBER @a x 1 2 | SCARD @a | SRANDMEMBER @a | SPOP @a | SMOVE @a @b 1
        SINTER @a @b | SUNION @a @b | SDIFF @a @b | SINTERCARD 2 @a @b | SINTERSTORE @c @a @b
        SUNIONSTORE @a @a @b | SDIFFSTORE @c @a @b | SORT @a | SORT_RO @a | SORT @a STORE @b
    """,
    "GEOADD @a 1 1 m 2 2 n": """
        ZSCORE @a x | ZMSCORE @a m x | ZRANK @a x | ZRANGE @a 0 -1 | ZCOUNT @a 0 1 | ZRANGESTORE @b @a 0 1
        ZUNION 2 @a @b | ZINTER 2 @a @b | ZDIFF 2 @a @b | ZINTERCARD 2 @a @b | ZUNIONSTORE @c 2 @a @b
        ZINTERSTORE @c 2 @a @b WEIGHTS 1 2 | ZDIFFSTORE @c 2 @a @b | ZPOPMIN @a | BZPOPMIN @b @a 0.01
        ZREMRANGEBYRANK @a 0 0 | GEOPOS @a x | GEODIST @a m n | GEORADIUS @a 1 1 9 km STORE @b
        GEORADIUSBYMEMBER @a m 9 km | GEOSEARCH @a FROMMEMBER m BYRADIUS 1 m
        GEOSEARCHSTORE @b @a FROMMEMBER m BYRADIUS 1 m
    """,
    "RPUSH @a 1 2": """
        LRANGE @a 5 6 | LINDEX @a 9 | LPOS @a x | LPOP @a | BLPOP @b @a 0.01 | LMOVE @a @b LEFT LEFT
        BRPOPLPUSH @a @b 0.01 | LTRIM @a 0 0 | LREM @a 0 1
    """,
    STREAM: """
        XLEN @a | XRANGE @a 5 + | XREAD STREAMS @a @b 0 0 | XREAD BLOCK 1 STREAMS @a 0 | XINFO STREAM @a
        XINFO GROUPS @a | XPENDING @a g | XREADGROUP GROUP g c STREAMS @a > | XACK @a g 1 | XCLAIM @a g c 0 1
        XAUTOCLAIM @a g c 0 0 | XACKDEL @a g IDS 1 1 | XDELEX @a IDS 1 1 | XDEL @a 1 | XTRIM @a MAXLEN 0
        XGROUP SETID @a g 0
    """,
    "PFADD @a x": "PFCOUNT @a | PFCOUNT @a @b | PFMERGE @b @a | PFADD @a y",
}
"""Commands, grouped by the command that creates their key. Each runs with and without that key."""

DIFFERENCES = {
    # Redis counts each stream twice.
    (STREAM, "XREAD STREAMS @a @b 0 0"): (1, 1),
    ("PING", "XREAD STREAMS @a @b 0 0"): (0, 2),
    (STREAM, "XREAD BLOCK 1 STREAMS @a 0"): (1, 0),
    (STREAM, "XREADGROUP GROUP g c STREAMS @a >"): (1, 0),
    # Redis counts the hits of a comparison, but not its misses.
    ("PING", "SET @a 2 IFEQ 1"): (0, 1),
}


def lookups(nodes: Nodes) -> tuple[int, int]:
    instruments = [nodes.server(name).instruments for name in nodes.names]
    return sum(node.hits.value for node in instruments), sum(node.misses.value for node in instruments)


@pytest.fixture(scope="module")
def counted_by_redis(tmp_path_factory):
    if SERVERS.get("redis-8") is None:
        pytest.skip("Redis 8 is not installed")
    counted = {}
    directory = str(tmp_path_factory.mktemp("redis"))
    with running_redis(directory, SERVERS["redis-8"]) as port, closing(Redis(port)) as redis:
        for creation, forms in READS_AND_WRITES.items():
            for form in forms_in(forms):
                for before in creation, "PING":
                    for line in "FLUSHALL", *before.split(";"), "CONFIG RESETSTAT", form:
                        redis(*line.split())
                    counts = re.findall(rb"keyspace_(?:hits|misses):(\d+)", redis("INFO", "stats"))
                    counted[before, form] = tuple(map(int, counts))
    return counted | DIFFERENCES


@pytest.mark.deep
@pytest.mark.parametrize(
    ("count", "bucket", "way"),
    [
        (1, "plain", "alone"),
        (5, "plain", "alone"),
        (3, "exact", "alone"),
        (3, "plain", "multi"),
        (3, "plain", "eval"),
    ],
)
def test_commands_count_the_lookups_of_redis(counted_by_redis, count, bucket, way):
    async def scenario():
        wrong = []
        async with serving(count, bucket) as nodes:
            caller = nodes.caller("n1")
            for number, ((before, form), expected) in enumerate(counted_by_redis.items()):
                if way != "alone" and "BLOCK" in form:
                    continue
                # Keys without a tag have several coordinators.
                prefix = str(number) if count == 5 else f"{{{number}}}"
                await done(caller, [line.split() for line in before.replace("@", prefix).split(";")])
                hits, misses = lookups(nodes)
                await caller.run(way, [form.replace("@", prefix).split()], [prefix + key for key in "abc"])
                found = lookups(nodes)[0] - hits, lookups(nodes)[1] - misses
                if found != expected:
                    wrong.append(f"{before}; {form}: {found}, not {expected}")
        assert not wrong, "\n".join(wrong)

    run(scenario())


def test_a_read_of_elements_is_one_lookup_of_their_key():
    async def scenario():
        async with serving(1, "plain") as nodes:
            caller = nodes.caller("n1")
            await caller("HSET", "cart", "milk", 1)
            reads = [["HGET", "cart", "x"], ["HMGET", "cart", "x", "y"], ["SMISMEMBER", "none", "x", "y"]]
            await done(caller, reads)
            assert lookups(nodes) == (2, 1)
            # The fast path leaves TYPE of a hash to its handler.
            await done(caller, [["TYPE", "cart"], *reads])
            assert lookups(nodes) == (5, 2)

    run(scenario())


@pytest.mark.deep
def test_internal_reads_count_nothing():
    async def scenario():
        async with serving(5, "plain") as nodes:
            caller, keys = nodes.caller("n1"), [b"k%d" % number for number in range(8)]
            await done(caller, [["RPUSH", key, *range(3000)] for key in keys])
            await done(caller, [["SCAN", 0, "COUNT", 10_000, "TYPE", "list"], ["WATCH", *keys], ["UNWATCH"]])
            await done(caller, [["LTRIM", keys[0], -1, -1], ["MOVE", keys[1], 1], ["RENAME", keys[2], "new"]])
            # The dashboard and exports read like this.
            await nodes.server("n1").run(b"0", [[b"LLEN", key] for key in keys])
            assert lookups(nodes) == (0, 0)

    run(scenario())
