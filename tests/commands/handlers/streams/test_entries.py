"""Streams: replies compared with Redis, and blocking reads."""

from __future__ import annotations

import pytest

from sadik.comms.messages import Kind
from tests.api.resp_harness import decode
from tests.api.typed_replies import blocked_client, compare, lines_of, needs_redis, replies, words
from tests.commands.messages import counted, served
from tests.commands.nodes import serving
from tests.node.cluster import Cluster, run

LINES = """
xadd s 1-1 a 1|xadd s 1-* b 2 c ''|xadd s 2 a 3|xadd s 2-0 a 4|xadd s 1-* a 4|xadd s 5-* a 5|xadd s 0-0 a 1
xadd n 0-* a 1|xadd s x a 1|xadd s 9-9 a|xadd s 9-9 a 1 b|xadd s 1-2-* a 1|xadd none nomkstream * a 1|type s
set t text|xadd t * a 1|xlen t|xrange t - +|xtrim t maxlen 1|xdel t 1|xlen s|xlen none|rpush s a|get s
xrange s - +|xrange s 1 1|xrange s (1-1 2|xrange s - (2-0 count 1|xrange s 5 1|xrange s - + count 0
xrange s - + count -1|xrange s x +|xrange s - + x|xrange s - (0-0|xrange none - + count 0|xrevrange s + -
xrevrange s 2 1 count 2|xread streams s 0|xread count 1 streams s none n 1-1 0 0|xread streams s $
xread streams s 5-0|xread block 10 streams s $|xread block 0 streams s 2|xread streams t 0|xread streams s x
xread block -1 streams s 0|xread block x streams s 0|xread count x streams s 0|xread x streams s 0
xdel s 1-2 7-7 1-2|xdel s x|xdel none 1|xdel s 5-0|xadd s 5-0 a 1|xadd s 5-* a 1|xtrim s maxlen 2|xlen s
xtrim s minid = 5|xtrim s maxlen -1|xtrim s maxlen 1 limit 1|xtrim s limit 0|xtrim s maxlen 1 minid 1
xtrim s x 1|xtrim none maxlen 0|expire s 100|xtrim s maxlen 0|exists s|xlen s|ttl s|xrange s - +
xadd s 5-1 a 1|xadd s maxlen 1 6-1 a 1|xadd s maxlen = 0 7-1 a 1|xlen s|xadd s minid 8 8-1 a 1|rename s r
xrange r - +|xadd r 18446744073709551615-18446744073709551615 a 1|xadd r * a 1|del r|xadd r 1-1 a 1|multi
xadd r maxlen 1 2-1 a 2|xread block 0 streams r $|xrange r - +|exec|command getkeys xread streams a b 0 0
eval "return redis.call('xadd', 'r', 'maxlen', 1, '3-*', 'f', 'v')" 1 r|xrange r - +
eval "return redis.pcall('xread', 'block', 0, 'streams', 'r', 0).err ~= nil" 1 r
"""


@needs_redis
@pytest.mark.parametrize(("nodes", "resp3"), [(1, False), (4, True)])
def test_replies_are_those_of_redis(redis, nodes, resp3):
    compare(redis, lines_of(LINES), nodes, resp3)


def test_ids_rise_and_a_long_trim_runs_in_parts():
    last = ["xtrim s maxlen ~ 0 limit 600", "xadd s maxlen 2 * f v", "xlen s"]
    *ids, trimmed, newest, left = map(decode, replies([words("xadd s * f v")] * 1300 + [*map(words, last)]))
    numbers = [tuple(map(int, entry_id.split(b"-"))) for entry_id in [*ids, newest]]
    assert (numbers, trimmed, left) == (sorted(set(numbers)), 600, 2)


@pytest.mark.parametrize("value", [b"*2\r\n$1\r\nf\r\n", b"+OK\r\n", b"$x", b"*1\r\n$1\r\nf\r\n"])
def test_an_import_writes_no_value_that_would_break_a_reply(value):
    (reply,) = replies([[b"SADIK.XPLACE", b"s", b"\1" * 20, value]])
    assert reply == b"-ERR invalid element position or value\r\n"


def test_all_readers_that_wait_get_a_new_entry():
    async def scenario():
        async with Cluster(5) as cluster:
            writer = (await served(cluster))["n1"]
            await writer.call(*words("xadd s 1-1 f old"))
            readers = [
                await blocked_client(cluster, name, "xread block 0 streams other s $ $")
                for name in cluster.names * 2
            ]
            found = counted(cluster)
            await cluster.pass_s(1)
            assert not found[Kind.WAKE]
            await writer.call(*words("xadd s 2-1 f new"))
            for reader in readers:
                assert decode((await reader.wait(1))[0]) == [[b"s", [[b"2-1", [b"f", b"new"]]]]]

    run(scenario())


@pytest.mark.parametrize("bucket", ["plain", "exact"])
def test_a_long_trim_spares_or_releases_the_entries_of_groups(bucket):
    async def scenario():
        async with serving(3, bucket) as nodes:
            call = nodes.caller("n2")
            await call.pipeline([["XADD", "s", f"{number}-1", "f", "v"] for number in range(1, 2001)])
            await call("XGROUP", "CREATE", "s", "g", 0)
            await call("XREADGROUP", "GROUP", "g", "c", "COUNT", 1800, "STREAMS", "s", ">")
            assert await call("XACK", "s", "g", *(f"{number}-1" for number in range(601, 1801))) == 1200
            assert await call("XTRIM", "s", "MAXLEN", "~", 0, "LIMIT", 700, "ACKED") == 700
            assert await call("XADD", "s", "ACKED", "MAXLEN", 0, "3000-1", "f", "v") == "3000-1"
            assert (await call("XLEN", "s"), (await call("XPENDING", "s", "g"))[0]) == (801, 600)
            assert await call("XTRIM", "s", "MINID", 591, "DELREF") == 590
            assert (await call("XLEN", "s"), (await call("XPENDING", "s", "g"))[0]) == (211, 10)

    run(scenario())
