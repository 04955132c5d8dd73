"""A node starts and stops its services, and passes events between them."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest.mock import Mock, create_autospec

import pytest

from sadik.node.buckets.properties import BucketProperties
from sadik.node.coordinator.batches import TICK_MS
from sadik.node.embedded import EmbeddedNode
from sadik.node.hooks import Feature
from sadik.sim.runtime.files import SimFiles
from tests.network import in_virtual_time, pass_ms
from tests.node.cluster import BUCKET, core_cluster
from tests.node.coordinator.scripted_peers import item_of, version


class WatchedNode(EmbeddedNode):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.feature = create_autospec(Feature, instance=True)
        self.add_features(self.feature)


def spy(service, method):
    setattr(service, method, Mock(wraps=getattr(service, method)))
    return getattr(service, method)


@in_virtual_time
async def test_a_node_runs_its_jobs_and_features_until_it_closes():
    async with core_cluster(1, node_class=WatchedNode) as cluster:
        node = cluster.node("n1")
        node.buckets.set_properties(b"b", BucketProperties(lww=True))
        ticks = [spy(node.load, "on_tick"), spy(node.health, "check")]
        await pass_ms(2 * TICK_MS)
        assert all(tick.called for tick in ticks)
        assert {job.name for job in node.background.statistics() if job.steps} == {
            "storage maintenance",
            "hint maintenance",
            "collection",
            "expiry",
            "first walk",
            "hint expiry",
            "Merkle trees",
        }
        stops = [spy(node.takeover, "stop"), spy(cluster.running["n1"].worker, "close")]
    await pass_ms(5000)
    events = [name for name, *_ in node.feature.mock_calls]
    assert ({*events[:-1]}, events[-1]) == ({"on_view", "on_tick", "on_bucket"}, "stop")
    assert all(stop.called for stop in stops)
    assert asyncio.all_tasks() == {asyncio.current_task()}


@pytest.mark.parametrize("mode", ["interval", "never"])
@in_virtual_time
async def test_data_and_hints_are_synced_by_the_timer_or_on_request(mode):
    async with core_cluster(1, engine="log", storage={"sync": mode}) as cluster:
        node = cluster.node("n1")
        await pass_ms(100)
        tickets = {engine: engine.system_put(b"probe", b"1") for engine in (node.engine, node.hint_engine)}
        await (pass_ms(1500) if mode == "interval" else node.sync_all())
        assert all(engine.durable_ticket >= ticket for engine, ticket in tickets.items())


@pytest.mark.parametrize("count", [1, 2])
@in_virtual_time
async def test_an_accepted_old_copy_is_refilled_unless_it_is_the_only_one(count):
    async with core_cluster(count, engine="log", node_class=WatchedNode) as cluster:
        config = cluster.configs["n1"]
        cluster.configs["n1"] = replace(config, storage=replace(config.storage, accept_old_copy=True))
        await cluster.stop("n1")
        node = await cluster.restart("n1", agreed=False)
        node.feature.on_old_disk.assert_called_once_with(is_backup=False)
        assert node.members.proofs.accepts_old_copy
        assert node.anti_entropy.is_empty == (count > 1)
        cluster.configs["n1"] = config
        await cluster.stop("n1")
        node = await cluster.restart("n1", agreed=False)
        node.feature.on_old_disk.assert_not_called()
        assert node.anti_entropy.is_empty == (count > 1)
        await cluster.wait_until(lambda: node.anti_entropy.is_complete)


@in_virtual_time
async def test_a_node_that_cannot_be_built_unlocks_its_directory(monkeypatch):
    cluster, disk = core_cluster(1, engine="log"), SimFiles()
    monkeypatch.setattr(EmbeddedNode, "add_workers", Mock(side_effect=MemoryError))
    with pytest.raises(MemoryError):
        await cluster.open("n1", files=disk)
    disk.lock("/data/LOCK").release()


@in_virtual_time
async def test_repair_follows_the_changes_of_buckets_and_of_the_store():
    async with core_cluster(2) as cluster:
        node = cluster.node("n1")
        await cluster.repair()
        node.store.on_gap(b"0")
        assert not node.anti_entropy.is_complete
        await cluster.wait_until(lambda: node.anti_entropy.is_complete)
        node.buckets.resize(b"other", 2, 1)
        assert node.trees.part_built() == 0

        spies = (
            spy(node.collector, "restart_first_scan"),
            spy(node.proofs, "suspend"),
            spy(node.members, "local_change"),
        )
        # This node has no staged copy of the new generation.
        node.buckets.update(node.buckets.for_write(BUCKET), generation=1)
        assert not node.anti_entropy.is_complete
        assert all(method.called for method in spies)


@in_virtual_time
async def test_a_large_flush_ends_at_once_if_the_bucket_becomes_strongly_consistent():
    async with core_cluster(2) as cluster:
        node = cluster.node("n1")
        node.store.merge_items([item_of(key, version(b"v")) for key in range(300)])
        node.buckets.truncate(BUCKET, node.hybrid.last)
        assert node.trees.retiring
        node.buckets.set_properties(BUCKET, BucketProperties(consistent=True))
        assert not node.trees.retiring


@in_virtual_time
async def test_the_hint_of_a_removed_record_is_dropped():
    async with core_cluster(2) as cluster:
        await cluster.kill("n2")
        assert (await cluster.set("n1", b"k", b"v", w=1)).ok
        assert cluster.hints("n1") == {"n2": 1}
        cluster.node("n1").store.remove(cluster.node("n1").engine.entries(cluster.digest(b"k")))
        assert cluster.no_hints()


@in_virtual_time
async def test_an_embedded_node_finishes_its_requests_before_it_stops():
    async with core_cluster(3, zones=("a", "b", "c"), node_class=WatchedNode) as cluster:
        node = cluster.node("n1")
        cluster.delay = lambda: 0.02
        finish = spy(node.graceful_shutdown, "finish")
        write = asyncio.create_task(node.put(b"k", b"v", w=3))
        await cluster.turns(1)
        await asyncio.gather(node.stop(), node.stop())
        del cluster.running["n1"]
        assert write.result()
        for step in (node.feature.drain, finish, node.feature.stop):
            step.assert_called_once()


@in_virtual_time
async def test_a_degraded_node_is_ready_only_while_no_healthy_one_is_up():
    async with core_cluster(3) as cluster:
        nodes = [cluster.node(name) for name in cluster.names]
        await cluster.kill("n3")
        nodes[0].store.memory.note(2, 1)
        await pass_ms(500)
        assert [node.readiness.ready() for node in nodes] == [False, True, False]
        nodes[1].store.memory.note(2, 1)
        await pass_ms(500)
        assert [node.readiness.ready() for node in nodes] == [True, True, False]


@in_virtual_time
async def test_a_second_node_ends_the_immediate_purging_of_tombstones():
    async with core_cluster(2, spares=1) as cluster:
        node = cluster.node("n1")
        await cluster.wait_until(node.rebalancing.is_over)
        node.store.horizon = 0
        node.collect()
        assert (node.store.horizon > node.hybrid.limit(), node.store.trees) == (True, None)
        synced, horizons = spy(node._node_changes, "_sync_layout"), []
        node.members.subscribe(lambda view: horizons.append(node.store.horizon))
        await node.add_nodes("n2")
        synced.assert_called_once()
        await cluster.wait_until(node.rebalancing.is_over)
        node.collect()
        assert max(*horizons, node.store.horizon) < node.hybrid.limit()
