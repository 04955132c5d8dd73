"""Key placement by hash slot: new clusters use it, and existing clusters keep their placement."""

from __future__ import annotations

from typing import Any

import pytest

from sadik.kernels import digest
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.registry import BucketProperties
from tests.api.cluster_port import slot_cluster
from tests.api.resp_node import OK, bulk
from tests.commands.messages import served
from tests.node.cluster import Cluster, run

KEYS = [b"key%d" % number for number in range(40)]


def has_slots(cluster: Cluster, bucket: bytes) -> bool:
    """Whether all nodes place keys by their slots. A node that differs from the others fails the test."""
    (found,) = {
        all(
            cluster.commit_group(instance.node.identity.node_id, key, bucket) == digest.key_slot(key) >> 10
            for key in KEYS
        )
        for instance in cluster.running.values()
    }
    assert {
        bool(instance.node.buckets.get(bucket).properties.slots) for instance in cluster.running.values()
    } == {found}
    return found


def test_rules_list_tags_first_and_each_bucket_once() -> None:
    placement = KeyPlacement(1024)
    assert placement.rules() == b""
    assert placement.note(b"\x01s", BucketProperties(tags=True, slots=True))
    assert placement.note(b"\x01t", BucketProperties(tags=True, slots=False))
    assert not placement.note(b"\x01u", BucketProperties(tags=False, slots=False))
    assert placement.rules() == b"\x01t\x00\x0a\x01s"
    assert placement.note(b"\x01s", BucketProperties(tags=True, slots=False))
    assert placement.rules() == b"\x01s\x01t"
    assert placement.note(b"\x01s", BucketProperties(slots=True, together=True, partition=258))
    assert placement.rules() == b"\x01t\x00\x0a\x00\x01s\x01\x02"


def test_numbered_databases_of_a_new_cluster_have_slots_and_are_not_stored() -> None:
    async def scenario() -> None:
        async with slot_cluster(5) as cluster:
            assert [has_slots(cluster, name) for name in (b"0", b"15", b"16", b"named")] == [
                True,
                True,
                False,
                False,
            ]
            assert cluster.node("n1").buckets.names() == []

    run(scenario())


def test_every_node_reads_what_other_nodes_wrote() -> None:
    """Covers blind writes, updates and collections, and a node that was down and has been repaired."""

    async def scenario() -> None:
        async with slot_cluster(5, engine="log") as cluster:
            await cluster.kill("n3")
            for number, key in enumerate(KEYS):
                client = cluster.connect(("n1", "n2", "n4", "n5")[number % 4])
                assert await client.call(b"SET", key, b"a") == OK
                assert await client.call(b"APPEND", key, b"b") == b":2\r\n"
                assert await client.call(b"HSET", b"{%b}:hash" % key, b"field", key) == b":1\r\n"
            await cluster.restart("n3")
            await cluster.settle()
            for client in map(cluster.connect, cluster.names):
                for key in KEYS:
                    assert await client.call(b"GET", key) == bulk(b"ab")
                    assert await client.call(b"HVALS", b"{%b}:hash" % key) == b"*1\r\n" + bulk(key)
                assert await client.call(b"DBSIZE") == b":80\r\n"

    run(scenario())


def test_change_that_does_not_name_slots_keeps_them() -> None:
    """Clients that are unaware of slots replace the properties of a non-empty bucket, or enable tags."""

    async def scenario() -> None:
        async with slot_cluster(5) as cluster:
            await cluster.connect("n1").call(b"SET", b"key", b"v")
            for properties in (BucketProperties(w=3, tags=True), BucketProperties()):
                await cluster.node("n2").bucket_changes.set_properties(b"0", properties)
                await cluster.wait_until(
                    lambda: len({cluster.node(n).buckets.digest() for n in cluster.names}) == 1
                )
                assert has_slots(cluster, b"0")
                assert await cluster.connect("n4").call(b"GET", b"key") == bulk(b"v")

    run(scenario())


@pytest.mark.parametrize("is_new", [False, True])
def test_empty_bucket_can_switch_slots_durably(is_new: bool) -> None:
    async def scenario() -> None:
        make_cluster: Any = slot_cluster if is_new else Cluster
        async with make_cluster(5, engine="log") as cluster:
            client, coordinator = (await served(cluster))["n1"], cluster.node("n1")
            assert has_slots(cluster, b"0") == is_new
            await client.call(b"SET", b"key", b"v")
            await client.call(b"DEL", b"key")
            await coordinator.bucket_changes.set_properties(b"0", BucketProperties(slots=not is_new))
            assert has_slots(cluster, b"0") != is_new
            assert await client.call(b"MSET", *(word for key in KEYS for word in (key, key))) == OK
            cluster.crash("n2")
            await cluster.restart("n2")
            assert (has_slots(cluster, b"0"), has_slots(cluster, b"1")) == (not is_new, is_new)
            assert await cluster.connect("n2").call(b"EXISTS", *KEYS) == b":40\r\n"

    run(scenario())
