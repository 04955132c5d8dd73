"""No layout plan or bucket property may leave a bucket without replicas."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import Cluster, run

ZONES = ("ams", "ams", "nyc")
LEAVE = {"action": "leave", "node": "n3"}


def test_a_site_leaves_only_after_its_buckets_have_moved():
    async def scenario():
        async with Cluster(3, zones=ZONES) as nodes:
            coordinator, administration = nodes.node("n1"), nodes.node("n1").administration
            await coordinator.bucket_changes.set_properties(b"orders", BucketProperties(n="nyc=1"))
            await nodes.pass_s(0.1)
            assert (await nodes.set("n3", b"k", b"paid", bucket=b"orders")).ok
            plan = await administration.stage(LEAVE)
            assert plan["refusal"].startswith("bucket orders (n=nyc=1) would have no replicas")
            assert (await administration.plan(names_buckets=False))["refusal"].startswith("a bucket would")
            for force in (False, True):
                with pytest.raises(InvalidRequest, match="bucket orders"):
                    await administration.commit(plan["version"], force=force)
            await coordinator.bucket_changes.set_properties(b"orders", BucketProperties(n="ams=1,nyc=1"))
            await nodes.wait_until(nodes.is_settled)
            await administration.commit(plan["version"] + 1, force=False)
            await nodes.wait_until(nodes.is_settled)
            assert (await nodes.get("n1", b"k", bucket=b"orders")).value == b"paid"

    run(scenario())


def test_force_gives_up_the_bucket_of_a_dead_site():
    async def scenario():
        async with Cluster(3, zones=ZONES) as nodes:
            node = nodes.node("n1")
            await node.bucket_changes.set_properties(b"orders", BucketProperties(n="nyc=1"))
            await nodes.kill("n3")
            version = (await node.administration.stage(LEAVE))["version"]
            with pytest.raises(InvalidRequest, match="bucket orders"):
                await node.administration.commit(version, force=False)
            assert (await node.administration.commit(version, force=True))["version"] == version

    run(scenario())


@pytest.mark.parametrize("action", ["join", "leave"])
def test_no_bucket_is_placed_only_in_a_site_that_joins_or_leaves(action):
    async def scenario():
        async with Cluster(3, zones=ZONES, spares=int(action == "join")) as nodes:
            node = nodes.node("n1")
            plan = await node.administration.stage(LEAVE | {"action": action})
            await node.administration.commit(plan["version"], force=False)
            with pytest.raises(InvalidRequest, match="bucket 'new' would have no replicas"):
                await node.bucket_changes.set_properties(b"new", BucketProperties(n="nyc=1"))

    run(scenario())
