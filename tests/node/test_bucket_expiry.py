"""A bucket's time to live holds for all that begins in it, at whichever node it is written."""

from __future__ import annotations

import msgspec

from tests.node.cluster import BUCKET, Cluster, run


def test_whatever_begins_in_a_bucket_expires() -> None:
    """Keys are coordinated by other nodes, too, which took a HSET for malformed."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            client = cluster.connect("n1")
            for name in cluster.names:
                buckets = cluster.node(name).buckets
                properties = msgspec.structs.replace(buckets.get(BUCKET).properties, ttl_ms=60_000)
                buckets.set_properties(BUCKET, properties)
            for number in range(6):
                for words in (b"SET 1", b"INCR", b"INCRBYFLOAT 1", b"HSET f 1", b"SADD m", b"ZADD 1 m"):
                    name, *rest = words.split()
                    key = b"%b-%d" % (name, number)
                    assert not (await client.call(name, key, *rest)).startswith(b"-"), key
                    assert await client.call(b"TTL", key) == b":60\r\n", key

    run(scenario())
