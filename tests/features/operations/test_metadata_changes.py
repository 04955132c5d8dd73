"""Changes to buckets, users and settings through different nodes affect only the fields that they name."""

from __future__ import annotations

import asyncio

import msgspec
import pytest
from msgspec.structs import replace

from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.routes import user_routes
from sadik.api.overview.buckets import conflict_findings
from sadik.comms.messages import encode
from sadik.errors import InvalidRequest, LimitReached
from sadik.features.access.users import Account
from sadik.features.backups.config_restore import ConfigRestorer
from sadik.features.cluster_settings import SharedSettings
from sadik.members.metadata import FieldTimestamps
from sadik.node.buckets.bucket import Conversion, ConversionPhase, GossipedBucket
from sadik.node.buckets.merging import timestamp_of
from sadik.node.buckets.registry import BucketProperties
from tests.api.login_parts import logins
from tests.api.resp_node import OK
from tests.features.consistent.harness import call
from tests.node.cluster import BUCKET, Cluster, run

EVENTS = "notify-keyspace-events"
UINT64_MAX = (1 << 64) - 1


def change(cluster, node, bucket=BUCKET, *, only_unset=False, **changes):
    return cluster.node(node).bucket_changes.change(bucket, changes, only_unset=only_unset)


def properties(cluster, bucket=BUCKET):
    (agreed,) = {cluster.node(name).buckets.properties(bucket) for name in cluster.names}
    return agreed


def change_user(cluster, node, action, **fields):
    order = msgspec.convert({"action": action, "name": "ann", **fields}, user_routes.UserOrder)
    return user_routes.apply_order(logins(b"secret", node=cluster.node(node)), order)


def account(cluster):
    (agreed,) = {cluster.node(name).users.account("ann") for name in cluster.names}
    return agreed


def stop_gossip(cluster):
    """Stop periodic gossip, so that a change spreads only by the messages that it sends itself."""
    for name in cluster.names:
        cluster.node(name).members._running = False
        cluster.node(name).members._begin_round = lambda: None


def test_each_change_has_reached_all_nodes_when_it_returns():
    async def scenario():
        async with Cluster(6) as cluster:
            stop_gossip(cluster)
            await change(cluster, "n1", w=3)
            await change(cluster, "n6", siblings_max=10)
            assert properties(cluster) == BucketProperties(w=3, siblings_max=10)
            await cluster.node("n2").bucket_changes.set_properties(BUCKET, BucketProperties(r=1))
            assert properties(cluster) == BucketProperties(r=1)
            await change_user(cluster, "n3", "add", read=["a"])
            await change_user(cluster, "n4", "set", write=["b"])
            assert (account(cluster).read, account(cluster).write) == ((b"a",), (b"b",))
            await cluster.node("n5").settings.change(EVENTS, "Ex")
            assert {cluster.node(name).settings.get(EVENTS) for name in cluster.names} == {"Ex"}

    run(scenario())


@pytest.mark.parametrize(
    "gossiped",
    [
        {"stamp": UINT64_MAX},
        {"timestamps": FieldTimestamps(UINT64_MAX)},
        {"generation": UINT64_MAX},
        {"conversion": Conversion(UINT64_MAX, ConversionPhase.OVER, 0, "n2", False, b"{}")},
    ],
    ids="".join,
)
def test_a_change_past_the_greatest_number_is_refused_and_gossip_goes_on(gossiped):
    async def scenario():
        async with Cluster(3) as cluster:
            node = cluster.node("n1")
            entry = replace(GossipedBucket(BUCKET, 0, 1), **gossiped)
            node.buckets.merge(msgspec.msgpack.encode([entry]))
            await cluster.pass_s(2)
            await cluster.set("n1", b"key", b"value")
            if gossiped.keys() & {"generation", "conversion"}:
                request = node.conversions.run(BUCKET, BucketProperties(together=True))
            else:
                request = change(cluster, "n1", w=3)
            with pytest.raises(LimitReached, match="greatest value"):
                await request
            await change(cluster, "n1", b"other", w=3)
            assert properties(cluster, b"other") == BucketProperties(w=3)

    run(scenario())


def test_a_removal_that_would_pass_the_greatest_timestamp_keeps_the_bucket():
    async def scenario():
        async with Cluster(3) as cluster:
            await cluster.set("n1", b"key", b"value")
            cluster.node("n1").buckets.merge(msgspec.msgpack.encode([GossipedBucket(BUCKET, 0, UINT64_MAX)]))
            with pytest.raises(LimitReached, match="greatest value"):
                await cluster.node("n1").conversions.run(BUCKET, None)
            assert await call(cluster, "n2", "GET", "key") == b"$5\r\nvalue\r\n"

    run(scenario())


def test_a_setting_with_the_greatest_timestamp_refuses_a_change():
    async def scenario():
        async with Cluster(3) as cluster:
            settings = cluster.node("n1").settings
            settings.merge(encode(SharedSettings({EVENTS: (UINT64_MAX, "Ex")})))
            with pytest.raises(LimitReached, match="greatest value"):
                await settings.change(EVENTS, "")
            assert settings.get(EVENTS) == "Ex"

    run(scenario())


def test_a_change_first_fetches_the_metadata_of_the_other_nodes():
    async def scenario():
        async with Cluster(3) as cluster:
            stop_gossip(cluster)
            cluster.node("n1").buckets.set_properties(b"new", BucketProperties(lww=True))
            cluster.node("n1").buckets.set_properties(b"unused", BucketProperties(lww=True))
            cluster.node("n1").users.put(Account("ann", 1))
            with pytest.raises(InvalidRequest, match="resolver cannot be combined with lww"):
                await change(cluster, "n2", b"new", resolver="oldest")
            with pytest.raises(ProblemError, match="already"):
                await change_user(cluster, "n2", "add")
            assert await cluster.node("n2").bucket_changes.remove(b"unused")

    run(scenario())


def test_both_sides_of_a_network_partition_keep_their_changes():
    async def scenario():
        async with Cluster(3) as cluster:
            await change(cluster, "n1", ttl_ms=60_000, bytes_max=1000, evict=True)
            await cluster.isolate("n3")
            await change(cluster, "n1", ttl_ms=None)
            assert (
                await call(cluster, "n1", "CONFIG", "SET", "maxmemory-policy", "noeviction", EVENTS, "Ex")
                == OK
            )
            await cluster.pass_s(1)
            assert b"5000" in await call(
                cluster, "n3", "SADIK.BUCKET", "SET", '{"requests_per_second": 5000}'
            )
            assert await call(cluster, "n3", "CONFIG", "SET", "maxmemory", "2000", EVENTS, "") == OK
            await cluster.heal()
            await cluster.pass_s(1)
            assert properties(cluster) == BucketProperties(requests_per_second=5000, bytes_max=2000)
            assert cluster.node("n1").settings.get(EVENTS) == ""

    run(scenario())


@pytest.mark.parametrize("has_keys", [False, True])
def test_a_conversion_keeps_a_change_that_reaches_its_driver_late(has_keys):
    async def scenario():
        async with Cluster(3) as cluster:
            if has_keys:
                await cluster.set("n1", b"k", b"v")
            converting = asyncio.ensure_future(change(cluster, "n1", tags=True, r=1))
            while not cluster.node("n1").buckets.get(BUCKET).is_converting:
                await cluster.turns(1)
            buckets = cluster.node("n2").buckets
            buckets.set_properties(BUCKET, replace(buckets.properties(BUCKET), ttl_ms=60_000), 5, ["ttl_ms"])
            await converting
            assert properties(cluster) == BucketProperties(tags=True, r=1, ttl_ms=60_000)

    run(scenario())


def test_a_removed_bucket_stays_removed_after_a_change_at_a_cut_off_node():
    async def scenario():
        async with Cluster(3) as cluster:
            await change(cluster, "n1", b"old", w=3)
            await cluster.isolate("n3")
            assert await cluster.node("n1").bucket_changes.remove(b"old")
            await cluster.pass_s(1)
            await change(cluster, "n3", b"old", ttl_ms=5)
            await cluster.heal()
            await cluster.pass_s(1)
            assert properties(cluster, b"old") == BucketProperties()
            assert b"old" not in cluster.node("n3").buckets.listed()

    run(scenario())


def test_the_doctor_reports_conflicting_changes_until_the_property_is_set_again():
    async def scenario():
        async with Cluster(3) as cluster:
            await change_user(cluster, "n1", "add")
            await cluster.isolate("n3")
            await change(cluster, "n1", lww=True)
            await change(cluster, "n3", resolver="oldest")
            await change_user(cluster, "n1", "set", read=["a"] * 200)
            await change_user(cluster, "n3", "set", admin=["b"] * 200)
            await cluster.heal()
            await cluster.pass_s(1)
            (_, bucket, _), (_, users, remedy) = conflict_findings(cluster.node("n2"))
            assert bucket.startswith("Bucket 0 had lww reset to the default,")
            assert users.startswith("1 user has lost permissions,")
            assert "ann" not in users + remedy
            await change(cluster, "n1", lww=False)
            await change_user(cluster, "n3", "set", admin=[])
            assert [*conflict_findings(cluster.node("n2"))] == []

    run(scenario())


def test_a_restored_property_loses_to_any_change():
    async def scenario():
        async with Cluster(3) as cluster:
            await change(cluster, "n1", evict=False, consistent=False)
            assert not timestamp_of(cluster.node("n1").buckets.get(BUCKET).timestamps, "consistent")
            await change(cluster, "n1", b"old", w=3)
            await cluster.node("n1").bucket_changes.remove(b"old")
            await change(cluster, "n2", b"old", only_unset=True, w=3)
            assert b"old" not in cluster.node("n2").buckets.listed()
            await cluster.isolate("n3")
            await change(cluster, "n1", ttl_ms=None)
            await cluster.pass_s(1)
            await change(cluster, "n3", only_unset=True, evict=True, ttl_ms=5, w=3)
            await cluster.heal()
            await cluster.pass_s(1)
            assert properties(cluster) == BucketProperties(w=3)

    run(scenario())


def test_a_user_stays_removed_after_a_change_at_a_cut_off_node():
    async def scenario():
        async with Cluster(3) as cluster:
            await change_user(cluster, "n1", "add", read=["pay"])
            await cluster.isolate("n3")
            await change_user(cluster, "n1", "remove")
            await cluster.pass_s(1)
            await change_user(cluster, "n3", "set", requests_per_second=100)
            await cluster.heal()
            await cluster.pass_s(1)
            assert account(cluster) is None

    run(scenario())


def test_a_removal_during_the_hashing_of_a_password_refuses_the_change():
    async def scenario():
        async with Cluster(1) as cluster:
            await change_user(cluster, "n1", "add", read=["pay"])
            slow = logins(b"secret", node=cluster.node("n1"))

            async def hash_password(password):
                await change_user(cluster, "n1", "remove")
                return b"hash"

            slow.hash_password = hash_password
            with pytest.raises(ProblemError, match="does not exist"):
                await user_routes.apply_order(slow, user_routes.UserOrder("set", "ann", new_password=True))
            assert account(cluster) is None

    run(scenario())


def test_a_restore_sees_the_users_of_other_nodes_and_sends_them_its_settings():
    async def scenario():
        async with Cluster(2) as source:
            await change_user(source, "n1", "add")
            await source.node("n1").settings.change(EVENTS, "Ex")
            tables = source.node("n1").users.export(), source.node("n1").settings.export()
        async with Cluster(2) as cluster:
            stop_gossip(cluster)
            cluster.node("n1").users.put(Account("bob", 1))
            node = cluster.node("n2")
            restored = await ConfigRestorer(node, node.users, node.settings, has_secret=True).restore(
                *tables, None
            )
            assert (restored["obstacle"], cluster.node("n1").settings.get(EVENTS)) == ("own users", "Ex")

    run(scenario())
