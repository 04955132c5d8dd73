"""Only the leader expires keys, and they leave no records behind."""

from __future__ import annotations

import pytest

from tests.api.resp_node import OK, bulk
from tests.features.consistent.harness import (
    at_rest,
    call,
    records_at,
    replicas_of,
    strong_cluster,
    until_served,
)
from tests.node.cluster import run


@pytest.mark.parametrize(
    ("write", "read", "nothing"),
    [
        ("SET k v", "GET k", b"$-1\r\n"),
        ("SET k v", "STRLEN k", b":0\r\n"),
        ("INCR k", "GET k", b"$-1\r\n"),
        ("HSET k f v", "HGET k f", b"$-1\r\n"),
        ("SADD k m", "SCARD k", b":0\r\n"),
        ("RPUSH k m", "LPOP k", b"$-1\r\n"),
    ],
)
def test_a_key_that_was_seen_expired_stays_gone_when_clocks_go_back(write, read, nothing):
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            await call(cluster, leader, *write.split())
            assert await call(cluster, leader, "EXPIRE", "k", 600) == b":1\r\n"
            cluster.set_clocks(1)
            assert await call(cluster, second, *read.split()) == nothing
            cluster.crash(leader)
            cluster.set_clocks(0)
            assert await until_served(cluster, second, *read.split()) == nothing

    run(scenario())


def test_a_replica_whose_clock_is_ahead_drops_no_lock():
    async def scenario():
        async with strong_cluster(3) as cluster:
            leader, second, _ = replicas_of(cluster, b"k")
            assert await call(cluster, leader, "SET", "k", "mine", "NX", "EX", 600) == OK
            cluster.running[second].clock.offset_ms = 3_600_000
            await cluster.pass_s(3)
            assert await call(cluster, second, "GETRANGE", "k", 0, -1) == bulk(b"mine")
            assert records_at(cluster, second) == records_at(cluster, leader) != {}

    run(scenario())


def test_a_persisted_key_does_not_expire():
    async def scenario():
        async with strong_cluster(3) as cluster:
            for key, write in (("a", "SET a 1"), ("b", "INCR b"), ("c", "SADD c m")):
                await call(cluster, "n1", *write.split())
                await call(cluster, "n1", "EXPIRE", key, 1)
                await call(cluster, "n1", "PERSIST", key)
            await cluster.pass_s(5)
            assert await call(cluster, "n1", "EXISTS", "a", "b", "c") == b":3\r\n"

    run(scenario())


def test_deleted_expired_emptied_and_replaced_keys_leave_no_records():
    lines = """SET a v | DEL a | SET b v PX 10 | HSET c f v | DEL c | SADD d m | SREM d m | RPUSH e x y
    PEXPIRE e 10 | ZADD f 1 m | SET f v | INCR g | DEL g | HSET h f v g w | HDEL h f"""

    async def scenario():
        async with strong_cluster(3) as cluster:
            for line in lines.replace("\n", "|").split("|"):
                assert not (await call(cluster, "n1", *line.split())).startswith(b"-")
            await cluster.pass_s(2)
            for _ in range(3):
                for instance in cluster.running.values():
                    await cluster.wait_until(lambda node=instance.node: not node.collect())
            await at_rest(cluster)
            # f, h and its field
            assert [len(records_at(cluster, name)) for name in cluster.names] == [3, 3, 3]
            assert await call(cluster, "n2", "HGETALL", "h") == b"*2\r\n" + bulk(b"g") + bulk(b"w")

    run(scenario())


def test_popped_jobs_and_expired_fields_are_removed_without_the_full_scan():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await cluster.pass_s(2)
            for instance in cluster.running.values():
                instance.node.scans.step = lambda: False
            for line in ("RPUSH q a b c", "LPOP q 2", "HSET h f v g w", "PEXPIRE h 10"):
                assert not (await call(cluster, "n1", *line.split())).startswith(b"-")
            await cluster.pass_s(65)
            # q and its last job
            assert [len(records_at(cluster, name)) for name in cluster.names] == [2, 2, 2]

    run(scenario())
