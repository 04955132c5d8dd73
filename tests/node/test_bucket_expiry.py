"""A bucket's TTL applies to every key created in it, whichever node coordinates the write."""

from __future__ import annotations

import msgspec

from tests.node.cluster import BUCKET, Cluster, run


def test_new_keys_of_every_type_get_the_bucket_ttl() -> None:
    """Regression: other nodes coordinate some of the keys, and used to reject such an HSET as malformed."""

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
