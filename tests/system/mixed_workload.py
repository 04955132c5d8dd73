"""Commands of all kinds, sent through every node of a cluster whose nodes run different builds."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import redis

from sadik.client import SyncClient
from tests.system.cluster_harness import Cluster, ClusterNode

LIMITER = "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 600000) return n"
KEYS = 6
"""With this many keys of each type, each node coordinates some."""


def connected(node: ClusterNode, database: int) -> redis.Redis:
    return redis.Redis(node.host, node.resp_port, database, socket_timeout=20)


def use_all_types(client: redis.Redis, tag: str, done: int) -> None:
    """Change the keys with a hash tag. ``done`` is the number of earlier changes."""
    assert client.eval(LIMITER, 1, f"{tag}limit") == done + 1
    assert client.ttl(f"{tag}limit") > 0
    assert client.rpush(f"{tag}list", "x", done) == done + 2
    assert client.lrem(f"{tag}list", 1, "x") == 1
    assert client.lrange(f"{tag}list", 0, -1) == [b"%d" % number for number in range(done + 1)]
    assert client.hset(f"{tag}hash", str(done), "v") == 1
    assert len(client.hgetall(f"{tag}hash")) == done + 1
    assert client.zadd(f"{tag}due", {"job": 1, str(done): 2}) == 2
    assert [client.zrem(f"{tag}due", "job") for _ in range(2)] == [1, 0]
    client.xadd(f"{tag}stream", {"f": done})
    assert client.xlen(f"{tag}stream") == done + 1
    assert client.set(f"{tag}gone", 1)
    assert [client.delete(f"{tag}gone") for _ in range(2)] == [1, 0]
    try:
        count_with_watch(client, tag, done)
    except redis.WatchError:
        # After a restart, the usual leader takes over again within seconds, and a leader change aborts a
        # WATCH.
        assert client.get_connection_kwargs()["db"] == 1
        count_with_watch(client, tag, done)


def count_with_watch(client: redis.Redis, tag: str, done: int) -> None:
    with client.pipeline() as transaction:
        transaction.watch(f"{tag}count")
        transaction.multi()
        transaction.incr(f"{tag}count").sadd(f"{tag}set", done).scard(f"{tag}set")
        assert transaction.execute() == [done + 1, 1, done + 1]


def use_all_nodes(cluster: Cluster, databases: list[int], done: int) -> int:
    """Send all kinds of commands to each node; returns how often the keys have been changed."""
    for number, node in enumerate(cluster.nodes):
        other = cluster.nodes[number - 1]
        for database in databases:
            with connected(node, database) as client, connected(other, database) as worker:
                for tag in (f"{{{key}}}" for key in range(KEYS)):
                    use_all_types(client, tag, done)
                    with ThreadPoolExecutor() as pool:
                        job = pool.submit(worker.brpop, [f"{tag}jobs"], 10)
                        client.lpush(f"{tag}jobs", done)
                        assert job.result() == (f"{tag}jobs".encode(), b"%d" % done)
        with SyncClient([f"{node.host}:{node.resp_port}"]) as native:
            for key in (f"native{key}" for key in range(KEYS)):
                native.put(key, b"%d" % done, context=native.get(key).context)
                assert other.command(b"GET", key.encode()) == b"%d" % done
        for key in range(KEYS):
            path = f"/v1/kv/0/web{done}-{key}"
            assert node.request("PUT", path, body=b"value")[0] < 300
            assert other.request("GET", path)[2] == b"value"
        done += 1
    return done
