"""Buckets with hash tags: keys with the same tag are in one partition, on every access path."""

from __future__ import annotations

import pytest

from sadik.errors import Unavailable
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import RequestOptions
from tests.api.resp_node import OK, bulk
from tests.commands.messages import served
from tests.node.cluster import Cluster, run

TAGS = BucketProperties(tags=True)
KEYS = [b"{user:7}:%d" % number for number in range(40)]


def group(cluster: Cluster, key: bytes) -> int:
    return cluster.commit_group("n1", key)


def test_keys_with_one_tag_are_in_one_partition() -> None:
    """As in Redis Cluster, the first pair of braces counts, and empty or unclosed ones do not."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"0", TAGS)
            assert {group(cluster, key) for key in [*KEYS, b"user:7", b"x{user:7}{y}"]} == {
                group(cluster, b"user:7")
            }
            for key in (b"{}user:7", b"{user:7", b"}user:7{"):
                others = [key + b"%d" % number for number in range(20)]
                assert len({group(cluster, other) for other in others}) > 1

    run(scenario())


def test_every_node_finds_what_another_one_wrote() -> None:
    """Through blind writes, updates and listings, also at a node that was isolated and then repaired."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            clients = {name: cluster.connect(name) for name in cluster.names}
            await cluster.node("n2").bucket_changes.set_properties(b"0", TAGS)
            await cluster.isolate("n3")
            for number, key in enumerate(KEYS):
                client = clients[("n1", "n2", "n4", "n5")[number % 4]]
                assert await client.call(b"SET", key, b"%d" % number) == OK
                assert await client.call(b"APPEND", key, b"!") == b":%d\r\n" % len(b"%d!" % number)
            await cluster.settle()
            for name, client in clients.items():
                for number, key in enumerate(KEYS):
                    assert await client.call(b"GET", key) == bulk(b"%d!" % number), name
                listed = await client.call(b"KEYS", b"*")
                assert all(bulk(key) in listed for key in KEYS)
                assert (await client.call(b"SCAN", b"0", b"COUNT", b"10")).count(b"user") < 20
            outcome = await cluster.plain("n3").read(b"0", KEYS[3], RequestOptions())
            assert [value.payload for value in outcome.siblings] == [b"3!"]

    run(scenario())


def test_elements_are_placed_with_their_key() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"0", TAGS)
            for number, name in enumerate(cluster.names):
                assert await cluster.connect(name).call(b"HSET", KEYS[0], b"%d" % number, b"v") == b":1\r\n"
            for name in cluster.names:
                client = cluster.connect(name)
                assert [await client.call(b"HGET", KEYS[0], b"%d" % number) for number in range(5)] == [
                    bulk(b"v")
                ] * 5

    run(scenario())


def test_script_changes_keys_with_one_tag() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            client = cluster.connect("n1")
            await cluster.node("n1").bucket_changes.set_properties(b"0", TAGS)
            script = b"for _, key in ipairs(KEYS) do redis.call('set', key, 'v') end return #KEYS"
            assert await client.call(b"EVAL", script, b"40", *KEYS) == b":40\r\n"
            assert await cluster.connect("n2").call(b"EXISTS", *KEYS) == b":40\r\n"

    pytest.importorskip("lupa.lua51")
    run(scenario())


def test_tags_change_in_a_bucket_with_keys() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, coordinator = (await served(cluster))["n1"], cluster.node("n1")
            await client.call(b"SET", b"{t}k", b"v")
            for properties in (TAGS, BucketProperties(), BucketProperties(tags=True, w=3)):
                await coordinator.bucket_changes.set_properties(b"0", properties)
                assert {cluster.node(name).buckets.get(b"0").properties for name in cluster.names} == {
                    properties
                }
                assert await client.call(b"GET", b"{t}k") == bulk(b"v")

    run(scenario())


def test_tags_for_existing_keys_need_all_nodes() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.set("n1", b"k", b"v")
            await cluster.isolate("n3")
            with pytest.raises(Unavailable, match=r"n3 cannot be reached.*; nothing was done"):
                await cluster.node("n1").bucket_changes.set_properties(b"0", TAGS)
            assert not cluster.node("n1").buckets.get(b"0").properties.tags

    run(scenario())


def test_restarted_node_remembers_the_tags_property() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"0", TAGS)
            client = cluster.connect("n1")
            for key in KEYS:
                await client.call(b"SET", key, b"v")
            cluster.crash("n2")
            node = await cluster.restart("n2")
            assert node.buckets.placement_rules == b"\x010"
            assert await cluster.connect("n2").call(b"EXISTS", *KEYS) == b":40\r\n"

    run(scenario())
