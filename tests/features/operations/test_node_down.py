"""The table of operations that work while a node is down (docs/operations.md)."""

from __future__ import annotations

import pytest

from sadik.errors import Unavailable
from sadik.node.buckets.properties import BucketProperties
from sadik.sim.nodes.cluster import entries_of
from sadik.sim.testbed import measure, steady
from tests.node.cluster import BUCKET, Cluster, run

KEYS = [b"key%d" % number for number in range(40)]
PAIRS = [word for key in KEYS for word in (key, key)]
KINDS = ["consistent", "together", "slots"]


async def values_at(cluster, name):
    client = cluster.connect(name)
    return [(await client.call(b"GET", key)).split()[-1] for key in KEYS]


@pytest.mark.parametrize("count", [3, 6])
@pytest.mark.parametrize("kind", KINDS)
def test_an_empty_bucket_is_converted_and_later_removed_while_a_node_is_down(count, kind):
    async def scenario():
        async with Cluster(count, engine="log") as cluster:
            await cluster.kill("n1")
            # These writes leave hints.
            other = cluster.connect("n2")
            await other.call(b"SELECT", b"1")
            await other.call(b"MSET", *PAIRS)
            changes, client = cluster.node("n2").bucket_changes, cluster.connect("n3")
            await changes.set_properties(BUCKET, BucketProperties(**{kind: True}))
            assert {await client.call(b"SET", key, key) for key in KEYS} == {b"+OK\r\n"}
            assert all(instance.node.anti_entropy.is_complete for instance in cluster.running.values())
            await cluster.restart("n1")
            await cluster.pass_s(15)
            cluster.crash("n3")
            await cluster.pass_s(5)
            assert await values_at(cluster, "n1") == KEYS
            assert await changes.remove(BUCKET)
            await cluster.restart("n3")
            await cluster.pass_s(15)
            assert {*await values_at(cluster, "n3")} == {b"$-1"}
            assert cluster.node("n3").buckets.listed() == [b"1"]
            assert not any(entry.name[1:2] == BUCKET for entry in entries_of(cluster.node("n3").engine))

    run(scenario())


@pytest.mark.parametrize("reason", ["keys", "w=1", "two nodes", "one link"])
def test_a_conversion_is_refused_at_once_if_the_absent_node_may_matter(reason):
    async def scenario():
        async with Cluster(5) as cluster:
            node = cluster.node("n2")
            if reason == "keys":
                await cluster.connect("n2").call(b"MSET", *PAIRS)
            elif reason == "w=1":
                await node.bucket_changes.set_properties(BUCKET, BucketProperties(w=1))
            elif reason == "two nodes":
                await cluster.isolate("n5")
            await cluster.isolate("n1", *["n2"] * (reason == "one link"))
            began_ms, advice = (
                node.clock.wall_ms(),
                "node n1 is reachable" if reason == "one link" else "remove n1",
            )
            with pytest.raises(Unavailable, match=f"{advice}.*nothing was done"):
                await node.bucket_changes.set_properties(BUCKET, BucketProperties(together=True))
            assert node.clock.wall_ms() - began_ms < 100
            assert not any(
                instance.node.buckets.paused for name, instance in cluster.running.items() if name != "n1"
            )

    run(scenario())


@pytest.mark.parametrize("command", [(b"DBSIZE",), (b"KEYS", b"*"), (b"FLUSHDB",)])
def test_commands_on_a_whole_bucket_succeed_despite_a_frozen_node(command):
    async def scenario(bed):
        client = bed.client(node=0)
        await client.ask(KEYS[0], b"MSET", *PAIRS)
        bed.nodes[3].pause()
        reply = await client.ask(KEYS[0], *command)
        bed.nodes[3].resume()
        await bed.settle()
        return reply, await bed.client(node=3).ask(KEYS[0], b"EXISTS", *KEYS)

    reply, existing = measure(scenario, steady(nodes=7))
    if command[0] == b"DBSIZE":
        assert reply == len(KEYS)
    elif command[0] == b"KEYS":
        assert sorted(reply) == sorted(KEYS)
    assert existing == (0 if command[0] == b"FLUSHDB" else len(KEYS))
