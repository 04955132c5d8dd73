"""The hand-over between sites, in a cluster of three sites with two buckets."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from sadik.errors import StorageFull, Unavailable
from sadik.node.buckets.properties import BucketProperties
from sadik.node.keyspace.failback import Failback
from sadik.node.keyspace.messages import PauseRequest
from sadik.node.keyspace.property_changes import PropertyChanges
from tests.network import in_virtual_time
from tests.node.cluster import Cluster

BUCKETS = (b"jobs", b"other")
NAMES = ("n1", "n2", "n3", "n4")
FAILBACK, PLANNED = PauseRequest(b"jobs", returning=("n1",)), PauseRequest(b"jobs")


@asynccontextmanager
async def marked_cluster():
    """All other nodes have marked n1 and n2 in both buckets. No worker runs a hand-over by itself."""
    async with Cluster(4, zones="aabc") as nodes:
        for name in BUCKETS:
            nodes.node("n1").buckets.set_properties(name, BucketProperties(n=4, w="local", home="a"))
        await nodes.pass_s(1)
        for node in map(nodes.node, NAMES):
            for worker in node._workers:
                if isinstance(worker, Failback):
                    await worker.stop()
            for name in BUCKETS * (node.id > "n2"):
                node.takeover.site_failover.mark(name, ["n1", "n2"])
            node.takeover.enable_site_failover()
        nodes.delay = lambda: 0.002
        await nodes.pass_s(0.1)
        yield nodes


def held(nodes, bucket=b"jobs"):
    return [name for name in nodes.running if nodes.node(name).buckets.get(bucket).is_held]


def marked(nodes, bucket=b"jobs"):
    """The stale nodes of a bucket that any node knows of."""
    found = (nodes.node(name).takeover.site_failover.by_bucket().get(bucket, {}) for name in nodes.running)
    return {name for holders in found for names in holders.values() for name in names}


def hand_over(nodes, request=FAILBACK, name="n1"):
    return nodes.node(name).pauses.pause_and_replicate(request, request.returning)


@pytest.mark.parametrize("unpaused", [(), ("n2", "n4")])
@in_virtual_time
async def test_a_hand_over_pauses_and_unmarks_only_its_own_bucket_and_nodes(unpaused):
    async with marked_cluster() as nodes:
        fence = nodes.node("n3").store.backdating.fence
        async with hand_over(nodes, PauseRequest(b"jobs", returning=("n1",), unpaused=unpaused)):
            assert (held(nodes), held(nodes, b"other")) == ([n for n in NAMES if n not in unpaused], [])
            assert marked(nodes) == {"n1", "n2"}
        assert (held(nodes), marked(nodes, b"other")) == ([], {"n1", "n2"})
        assert [nodes.node(name).takeover.site_failover.marks[b"jobs"] for name in NAMES[2:]] == [
            ("n2",),
            ("n1", "n2") if unpaused else ("n2",),
        ]
        assert unpaused or nodes.node("n3").store.backdating.fence > fence


@in_virtual_time
async def test_all_nodes_know_of_the_removed_marks_before_any_resumes_its_writes():
    async def watch():
        await nodes.wait_until(lambda: len(held(nodes)) < len(NAMES))
        return marked(nodes)

    async with marked_cluster() as nodes:
        async with hand_over(nodes):
            for ends in ("n4", "n2"), ("n2", "n4"):
                nodes.network.path(*ends).draw_s = lambda: 0.02
            watching = asyncio.create_task(watch())
        assert await watching == {"n2"}


@pytest.mark.parametrize("mishap", ["error", "lease", "hints", "planned"])
@in_virtual_time
async def test_the_marks_stay_unless_a_failback_ends_within_its_pause(mishap):
    async with marked_cluster() as nodes:
        with pytest.raises(Unavailable) if mishap == "error" else nullcontext():
            async with hand_over(nodes, PLANNED if mishap == "planned" else FAILBACK):
                if mishap == "error":
                    raise Unavailable("the change has failed")
                if mishap == "hints":
                    keep_hints(nodes, "n4", "n1")
                await nodes.pass_s(1.2 * (mishap == "lease"))
        assert (held(nodes), marked(nodes)) == ([], {"n1", "n2"})


def keep_hints(nodes, holder, owner):
    nodes.node(holder).pauses._hints = SimpleNamespace(waiting={owner}, has_sets=True)


@pytest.mark.parametrize(
    ("pause", "owner", "is_refused"), [(FAILBACK, "n1", True), (FAILBACK, "n2", False), (PLANNED, "n2", True)]
)
@in_virtual_time
async def test_hints_for_a_returning_node_refuse_the_hand_over_and_writes_resume_between_attempts(
    pause, owner, is_refused
):
    async def attempt():
        with pytest.raises(Unavailable, match="n4 still has writes") if is_refused else nullcontext():
            async with hand_over(nodes, pause):
                pass

    async with marked_cluster() as nodes:
        keep_hints(nodes, "n4", owner)
        task = asyncio.create_task(attempt())
        await nodes.pass_s(0.5)
        assert (held(nodes), task.done()) == ([], not is_refused)
        await task
        assert held(nodes) == []


@in_virtual_time
async def test_a_hand_over_waits_for_the_writes_that_the_first_round_of_requests_has_forwarded():
    async with marked_cluster() as nodes:

        async def forward():
            with nodes.node("n3").barrier.in_flight():
                await nodes.wait_until(lambda: len(held(nodes)) == len(NAMES))
                await nodes.pass_s(0.05)
            with nodes.node("n4").barrier.in_flight():
                await nodes.pass_s(0.5)

        task = asyncio.create_task(forward())
        async with hand_over(nodes):
            assert task.done()


@in_virtual_time
async def test_two_hand_overs_of_one_bucket_each_keep_their_own_pause():
    async with marked_cluster() as nodes:
        async with hand_over(nodes):
            async with hand_over(nodes, PauseRequest(b"jobs", returning=("n2",)), "n2"):
                pass
            assert (held(nodes), marked(nodes)) == ([*NAMES], {"n1"})
        assert (held(nodes), marked(nodes)) == ([], set())


@pytest.mark.parametrize("mishap", ["repair fails", "node returns"])
@in_virtual_time
async def test_a_failback_needs_anti_entropy_with_all_nodes_that_run(mishap):
    async def compare(timeout_ms):
        if mishap == "node returns":
            await nodes.heal()
        return mishap == "node returns"

    async with marked_cluster() as nodes:
        await nodes.isolate("n4")
        await nodes.pass_s(0.5)
        nodes.node("n1").anti_entropy.compare_with_live = compare
        with pytest.raises(Unavailable, match="anti-entropy"):
            async with hand_over(nodes):
                pass
        assert (held(nodes), marked(nodes)) == ([], {"n1", "n2"})


@in_virtual_time
async def test_no_node_is_ready_to_return_while_a_running_node_is_out_of_reach():
    async with marked_cluster() as nodes:
        ready = nodes.node("n1").takeover.ready_to_return
        assert ready() == {*NAMES}
        nodes.cut("n1", "n4")
        await nodes.wait_until(lambda: not ready())
        assert nodes.sees("n1", "n4")
        await nodes.pass_s(1)
        assert not ready()
        await nodes.kill("n4")
        await nodes.wait_until(lambda: ready() == {"n1", "n2", "n3"})


@in_virtual_time
async def test_a_planned_hand_over_keeps_its_pause_when_that_of_another_node_ends():
    async with marked_cluster() as nodes, hand_over(nodes, PLANNED):
        async with hand_over(nodes, PLANNED, "n2"):
            pass
        assert held(nodes) == [*NAMES]


def changes_with_sync(node, durable):
    return PropertyChanges(node.members, node.store, SimpleNamespace(durable=durable), node.pauses, None)


@in_virtual_time
async def test_all_nodes_get_a_new_home_during_the_pause_even_if_the_disk_is_slow():
    async def durable(ticket):
        seen.extend(nodes.node(name).buckets.get(b"jobs").properties.home for name in NAMES)

    async with marked_cluster() as nodes:
        seen = []
        await changes_with_sync(nodes.node("n1"), durable).change(b"jobs", {"home": "b"})
        assert seen == ["b"] * 4


@in_virtual_time
async def test_a_storage_error_after_a_new_n_says_that_n_has_changed():
    async with marked_cluster() as nodes:
        changes = changes_with_sync(nodes.node("n1"), AsyncMock(side_effect=StorageFull("the disk is full")))
        with pytest.raises(Unavailable, match="n has changed to 2") as raised:
            await changes.change(b"jobs", {"n": 2})
        assert raised.value.maybe_applied
