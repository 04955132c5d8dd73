"""Scripts under conditions that only a cluster has: no quorum, slow links, keys on other nodes."""

from __future__ import annotations

import pytest

from tests.api.resp_node import OK, bulk
from tests.node.cluster import Cluster, run

pytest.importorskip("lupa.lua51")


@pytest.mark.parametrize("keys", [(b"1", b"k"), (b"0",)], ids=["named", "not named"])
def test_script_whose_keys_cannot_be_read_is_refused_with_the_reason(keys: tuple[bytes, ...]) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            first = cluster.preference(b"k")[0]
            client = cluster.connect(first)
            cluster.cut(first)
            reply = await client.call(b"EVAL", b"return redis.call('get', 'k')", *keys)
            assert reply.startswith(b"-UNAVAILABLE 1 of 2 replicas ")
            assert b"may have been applied" not in reply

    run(scenario())


def test_script_deletes_listed_keys_without_reading_each() -> None:
    """A round trip for each key would exceed the script's time limit."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"MSET", *(b"%d" % (number // 2) for number in range(200))) == OK
            cluster.delay = lambda: 0.01
            script = b"for _, key in ipairs(redis.call('keys', '*')) do redis.call('del', key) end return 1"
            assert await client.call(b"EVAL", script, b"0") == b":1\r\n"
            assert await client.call(b"KEYS", b"*") == b"*0\r\n"

    run(scenario())


def test_command_that_fails_half_way_in_a_script_has_no_effect() -> None:
    """SMOVE adds the member to the target, but may not change the source, which has another coordinator."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            (target,) = cluster.keys_of(["n1"])
            source = next(key for key in cluster.keys_of([], 50) if "n1" not in cluster.preference(key)[:3])
            client = cluster.connect("n1")
            assert await client.call(b"SADD", source, b"m") == b":1\r\n"
            script = b"return type(redis.pcall('smove', ARGV[1], KEYS[1], 'm'))"
            assert await client.call(b"EVAL", script, b"1", target, source) == bulk(b"table")
            assert await client.call(b"SISMEMBER", source, b"m") == b":1\r\n"
            assert await client.call(b"SISMEMBER", target, b"m") == b":0\r\n"

    run(scenario())
