"""The core removes expired values without any feature."""

from __future__ import annotations

import pytest

from sadik.node.buckets.properties import BucketProperties
from tests.network import in_virtual_time
from tests.node.cluster import BUCKET, core_cluster, payloads


@pytest.mark.deep
@in_virtual_time
async def test_expired_values_are_removed_from_every_replica():
    async with core_cluster(3) as cluster:
        node = cluster.node("n1")
        await node.put(b"kept", b"lasting", w=3)
        node.buckets.set_properties(BUCKET, BucketProperties(ttl_ms=2000))
        await node.put(b"session", b"expiring", w=3)
        assert all(cluster.holds(name, b"session") for name in cluster.names)
        await cluster.pass_s(10)
        for name in cluster.names:
            assert cluster.node(name).collector.expired == 1
            assert b"expiring" not in cluster.holds(name, b"session")
            assert payloads(cluster.holds(name, b"kept")) == [b"lasting"]
