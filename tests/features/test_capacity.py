"""A rebalancing or a conversion that would exceed a node's capacity is refused before it begins."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sadik.errors import InvalidRequest
from sadik.features.capacity import layout_shortages, memory_for, shortage_of
from sadik.members.plan import compare
from sadik.node.usage import Amount, NodeCapacity, Usage
from tests.commands.nodes import serving
from tests.features.keyspace.scenarios import set_properties
from tests.members.layouts import layout_of, nodes_of
from tests.node.cluster import run

KEYS, RECORD_BYTES, MIB, LIMIT = 400, 110, 1 << 20, 64 << 20


def set_free_capacity(node, what, records):
    size = records * RECORD_BYTES
    if what == "memory":
        node.store.memory.note(LIMIT - int(memory_for("log", records, size)), LIMIT)
    else:
        node.meter.disk_free_bytes = lambda: size


async def write(nodes):
    await nodes.caller("n1").pipeline([["SET", f"k{number}", "v"] for number in range(KEYS)])
    await nodes.wait_until(nodes.equal)


@pytest.mark.parametrize("resource", ["memory", "disk"])
def test_the_plan_names_a_node_without_capacity_and_only_force_commits_it(resource):
    async def scenario():
        async with serving(4, "plain") as nodes:
            await write(nodes)
            administration = nodes.node("n1").administration
            # Each node gets the last quarter of the keys.
            set_free_capacity(nodes.node("n2"), resource, KEYS // 5)
            set_free_capacity(nodes.node("n3"), resource, KEYS // 2)
            plan = await administration.stage({"action": "leave", "node": "n4"})
            assert [warning[:18] for warning in plan["warnings"]] == ["node n2 would need"]
            with pytest.raises(InvalidRequest, match=f"node n2 would need .* {resource}"):
                await administration.commit(plan["version"], force=False)
            assert (await administration.commit(plan["version"], force=True))["version"] == plan["version"]

    run(scenario())


@pytest.mark.parametrize("resource", ["memory", "disk"])
def test_a_conversion_without_capacity_leaves_the_bucket_unchanged(resource):
    async def scenario():
        async with serving(2, "plain") as nodes:
            await write(nodes)
            caller = nodes.caller("n2")
            set_free_capacity(nodes.node("n1"), resource, 3 * KEYS // 4)
            text = (await set_properties(caller, together=True)).text
            assert ("node n1 would need" in text, resource in text, text.endswith("nothing was done")) == (
                True,
            ) * 3
            assert await caller("DEL", *(f"k{number}" for number in range(KEYS // 2))) == KEYS // 2
            set_free_capacity(nodes.node("n1"), resource, 2 * KEYS)
            assert (await set_properties(caller, together=True))["together"]
            assert await caller("DBSIZE") == KEYS // 2

    run(scenario())


def test_only_receiving_nodes_need_capacity_and_their_processes_share_it():
    full = Usage(NodeCapacity("log", 2 * LIMIT, LIMIT, 0), Amount(100, 1000))
    new = Usage(NodeCapacity("log", 0, LIMIT, 500), Amount(0, 0))
    layout = layout_of(nodes_of(1))
    (name,) = layout.names
    usages = {name: full, "b": new, "b~2": new}
    plan = compare(layout, layout, ())
    share = layout.partitions * 4 // 10
    assert layout_shortages(replace(plan, receives={name: 0, "b": share}), usages) == []
    assert len(layout_shortages(replace(plan, receives={"b": share, "b~2": share}), usages)) == 1


@pytest.mark.parametrize(
    ("engine", "records", "size_mib", "taken_mib"),
    [
        ("log", 50_000, 5.4, 4.9),
        ("log", 375_000, 40.8, 16.8),
        ("log", 7_500, 8.3, 5.9),
        ("log", 25_000, 27.6, 11.4),
        ("log", 250, 23.2, 11.3),
        ("memory", 50_000, 3.9, 24.0),
        ("memory", 175_000, 13.7, 88.7),
        ("memory", 25_000, 26.7, 41.6),
    ],
)
def test_the_estimate_covers_the_memory_that_real_nodes_used(engine, records, size_mib, taken_mib):
    """Each row is the peak growth of a real node while one of four nodes left."""

    def shortage(free_mib):
        return shortage_of(
            NodeCapacity(engine, LIMIT, LIMIT + int(free_mib * MIB), None), records, size_mib * MIB
        )

    assert "MiB of memory" in shortage(taken_mib)
    assert shortage(1.1 * taken_mib + 16) == ""


@pytest.mark.parametrize("resource", ["memory", "disk"])
def test_n_is_not_raised_without_capacity_at_the_new_replicas(resource):
    async def scenario():
        async with serving(4, "plain") as nodes:
            await write(nodes)
            caller = nodes.caller("n2")
            await caller("SELECT", 1)
            await caller.pipeline([["SET", f"k{number}", "v"] for number in range(4 * KEYS)])
            await caller("SELECT", 0)
            set_free_capacity(nodes.node("n1"), resource, KEYS // 5)
            text = (await set_properties(caller, n=4)).text
            assert ("cannot set n=4: node n1 would need" in text, resource in text) == (True, True)
            assert nodes.node("n2").buckets.get(b"0").properties.n == 3
            # This is enough for the last quarter of this bucket, but not of both.
            set_free_capacity(nodes.node("n1"), resource, KEYS)
            assert (await set_properties(caller, n=4))["n"] == 4

    run(scenario())


def test_a_single_partition_bucket_counts_in_full_for_its_new_replica_only():
    async def scenario():
        async with serving(4, "plain") as nodes:
            partition = (await set_properties(nodes.caller("n1"), together=True))["partition"]
            await write(nodes)
            replicas = nodes.node("n1").members.view.owners(partition, 3)
            (new,) = {*nodes.names} - {*replicas}
            for name in nodes.names:
                set_free_capacity(nodes.node(name), "memory", 3 * KEYS // 4 if name == new else 1)
            plan = await nodes.node("n1").administration.stage({"action": "leave", "node": replicas[0]})
            assert [warning[:18] for warning in plan["warnings"]] == [f"node {new} would need"]

    run(scenario())
