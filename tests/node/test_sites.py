"""Replication factors and quorums per site. A site is a zone of nodes."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest, QuorumMissed
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import RequestOptions
from tests.api.resp_node import OK
from tests.node.cluster import BUCKET, Cluster, run
from tests.node.store import record_of

ZONES = ("ams", "ams", "ams", "fra", "fra", "nyc")
AMS, REMOTE = ("n1", "n2", "n3"), ("n4", "n5", "n6")
KEYS = [b"key-%d" % number for number in range(60)]


def sites_holding(cluster: Cluster, key: bytes) -> list[str]:
    """The site of each node that holds a key."""
    return sorted(ZONES[cluster.names.index(name)] for name in cluster.names if cluster.holds(name, key))


async def cut_off(cluster: Cluster) -> None:
    for name in AMS:
        await cluster.isolate(name, *REMOTE)


def test_bucket_sets_the_number_of_replicas_per_site() -> None:
    """Existing data is rebalanced, as for any change of N, also on the change back to a single number."""

    async def scenario() -> None:
        async with Cluster(6, zones=ZONES) as cluster:
            for key in KEYS:
                assert (await cluster.set("n4", key, b"v")).ok
            coordinator = cluster.node("n1")
            for n, sites in (
                ("ams=2,fra=1", ["ams", "ams", "fra"]),
                ("nyc=1", ["nyc"]),
                (3, ["ams", "fra", "nyc"]),
            ):
                await coordinator.bucket_changes.set_properties(BUCKET, BucketProperties(n=n))
                await cluster.wait_until(
                    lambda sites=sites: all(sites_holding(cluster, key) == sites for key in KEYS), 60
                )
                for key in KEYS:
                    assert (await cluster.get("n6", key)).value == b"v"
                await cluster.wait_until(cluster.is_settled, 60)
                for key in KEYS[:10]:
                    replicas = (await coordinator.keyspace.explain(BUCKET, key)).replicas
                    primaries = {replica.node for replica in replicas if replica.role == "primary"}
                    assert primaries == {name for name in cluster.names if cluster.holds(name, key)}
                    assert {replica.role for replica in replicas} <= {"primary", "fallback"}
            with pytest.raises(InvalidRequest, match="unknown zone 'rom'; known zones: ams, fra, nyc"):
                await coordinator.bucket_changes.set_properties(BUCKET, BucketProperties(n="rom=1"))

    run(scenario())


def test_isolated_site_keeps_serving_with_local_quorums() -> None:
    """Both sides accept writes. After the network heals, all replicas have both sides' writes."""

    async def scenario() -> None:
        async with Cluster(6, zones=ZONES) as cluster:
            properties = BucketProperties(n="ams=2,fra=2,nyc=1", r="local", w="local")
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, properties)
            await cluster.wait_until(
                lambda: all(
                    cluster.node(name).buckets.get(BUCKET).properties == properties for name in cluster.names
                )
            )
            await cut_off(cluster)
            for name in ("n1", "n4"):
                for key in KEYS:
                    assert (await cluster.set(name, name.encode() + key, b"v")).ok
                    assert (await cluster.get(name, name.encode() + key)).value == b"v"
            for name in ("n2", "n5"):
                with pytest.raises(
                    QuorumMissed, match=r"replicas in site .* can be reached; nothing was done"
                ):
                    await cluster.plain(name).write(
                        BUCKET, b"k", b"v", context=None, metadata=b"", options=RequestOptions(w="each")
                    )
            await cluster.heal()
            await cluster.wait_until(cluster.equal, 60)
            for key in KEYS:
                assert (await cluster.get("n1", b"n4" + key)).value == b"v"
                assert (await cluster.get("n6", b"n1" + key)).value == b"v"

    run(scenario())


def test_a_connection_chooses_its_quorums() -> None:
    """They also apply if another node coordinates the command."""

    async def scenario() -> None:
        async with Cluster(6, zones=ZONES) as cluster:
            client = cluster.connect("n1")
            assert await client.call(b"SADIK.QUORUM", b"w", b"each", b"R", b"Local") == OK
            for key in KEYS:
                assert await client.call(b"SET", key, b"v") == OK
            await cut_off(cluster)
            for key in KEYS:
                assert await client.call(b"GET", key) == b"$1\r\nv\r\n"
                assert (await client.call(b"SET", key, b"w")).startswith(
                    b"-UNAVAILABLE 0 of 1 replicas in site"
                )
            assert await client.call(b"SADIK.QUORUM") == OK
            assert await client.call(b"SET", KEYS[0], b"w") == OK
            assert (await client.call(b"SADIK.QUORUM", b"w", b"near")).startswith(
                b"-ERR option w must be a positive whole number, local or each"
            )

    run(scenario())


def test_reads_use_remote_replicas_only_if_local_ones_are_silent() -> None:
    """The local replicas suffice for a quorum."""

    async def scenario() -> None:
        async with Cluster(6, zones=ZONES) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n="ams=3,fra=2"))
            for key in KEYS:
                assert (await cluster.set("n1", key, b"v")).ok
            await cluster.wait_until(
                lambda: all(sites_holding(cluster, key) == ["ams"] * 3 + ["fra"] * 2 for key in KEYS), 60
            )
            read = {name: cluster.node(name).instruments.reads_served.value for name in REMOTE}
            for key in KEYS:
                assert (await cluster.get("n1", key)).value == b"v"
            assert {name: cluster.node(name).instruments.reads_served.value for name in REMOTE} == read
            for name in ("n2", "n3"):
                cluster.cut(name, "n1")
            for key in KEYS:
                assert (await cluster.get("n1", key)).value == b"v"
            assert sum(cluster.node(name).instruments.reads_served.value for name in REMOTE) > sum(
                read.values()
            )

    run(scenario())


def test_a_read_prefers_a_remote_primary_to_a_local_fallback() -> None:
    """Only the quorums of primaries intersect."""

    async def scenario() -> None:
        async with Cluster(6, zones=ZONES) as nodes:
            keys = [key for key in KEYS if {*nodes.preference(key)[:3]} == {"n1", "n4", "n6"}]
            await nodes.isolate("n1", "n6")
            await nodes.pass_s(1)
            for key in keys:
                for name in ("n4", "n6"):
                    record = record_of(nodes.node(name).store, key)
                    record.put(b"v")
                    nodes.node(name).store.commit([record])
            assert {(await nodes.get("n1", key)).value for key in keys} == {b"v"}

    run(scenario())
