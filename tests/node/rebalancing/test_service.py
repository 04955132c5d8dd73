"""Rebalancing while clients read and write."""

from __future__ import annotations

import asyncio

import pytest

from sadik.errors import InvalidRequest, StorageFull
from sadik.kernels import digest, versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.rebalancing import service as moves
from sadik.node.rebalancing.cleanup import PartitionCleanup
from tests.node.cluster import BUCKET, GET, SET, Cluster, run
from tests.node.rebalancing.scenarios import Writer, change_layout, check_whole, stored_digests


def test_node_that_joins_gets_its_share_of_the_data() -> None:
    async def scenario() -> None:
        async with Cluster(4, engine="log", partitions=64, spares=1) as cluster:
            keys = [b"%d" % number for number in range(2000)]
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            operator = cluster.node("n1").administration
            plan = await operator.stage({"action": "join", "node": "n4"})
            assert plan["refusal"] is None
            await operator.commit(plan["version"], force=False)
            await cluster.wait_until(cluster.is_settled, within_s=60)
            held = stored_digests(cluster, "n4")
            owned = {cluster.digest(key) for key in keys if "n4" in cluster.preference(key)[:3]}
            assert len(owned) > 1000
            assert owned <= held
            replies = await cluster.answer(cluster.submit("n4", [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == keys

    run(scenario())


CHANGES = {
    "join": [{"action": "join", "node": "n5"}],
    "leave": [{"action": "leave", "node": "n2"}],
    "weight": [{"action": "weight", "node": "n3", "capacity": 10}],
    "replace": [{"action": "replace", "node": "n4", "with": "n5"}],
}


@pytest.mark.parametrize("name", CHANGES)
def test_clients_do_not_notice_a_change_of_the_layout(name: str) -> None:
    """Each read sees the last acknowledged write through any node, and no request fails."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=64, spares=1) as cluster:
            writer = Writer(cluster)
            await cluster.pass_s(0.5)
            await change_layout(cluster, *CHANGES[name])
            await cluster.wait_until(cluster.is_settled, within_s=60)
            await cluster.pass_s(1)
            await writer.stop()
            assert writer.failed == []
            assert len(writer.values) == 200
            check_whole(cluster, writer.values)

    run(scenario())


@pytest.mark.parametrize(("before", "after"), [(3, 5), (3, 1), (1, 3), (5, 2)])
def test_clients_do_not_notice_a_change_of_the_replication_factor(before: int, after: int) -> None:
    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=64) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=before))
            await cluster.pass_s(1)
            writer = Writer(cluster)
            await cluster.pass_s(0.5)
            await cluster.node("n2").bucket_changes.set_properties(BUCKET, BucketProperties(n=after))
            await cluster.wait_until(lambda: not cluster.is_settled())
            await cluster.wait_until(cluster.is_settled, within_s=60)
            await writer.finish_after_cleanup()
            assert writer.failed == []
            check_whole(cluster, writer.values, after)

    run(scenario())


@pytest.mark.parametrize("w", [1, "local"])
def test_rebalancing_blocked_by_a_dead_node_names_the_command_that_unblocks_it(w: int | str) -> None:
    """With these quorums, a single replica may hold the only copy of an acknowledged write."""

    async def scenario() -> None:
        async with Cluster(4, engine="log", spares=1, zones=("ams", "ams", "nyc", "nyc")) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(w=w))
            assert (await cluster.set("n1", b"key", b"v")).ok
            cluster.crash("n3")
            await cluster.wait_until(lambda: not cluster.sees("n1", "n3"))
            await change_layout(cluster, {"action": "replace", "node": "n3", "with": "n4"})
            text = "start n3, or abandon data that has no other replica with `sadik remove n3`"
            rebalancing = cluster.node("n4").rebalancing
            await cluster.wait_until(lambda: rebalancing.waits.endswith(text), within_s=60)
            for _ in range(50):
                await cluster.pass_s(0.1)
                assert rebalancing.waits.endswith(text)
            # Other nodes report the reason too, and so does an attempt to commit the next change.
            operator = cluster.node("n1").administration
            assert (await operator.moves())["waits_for"].endswith(text)
            plan = await operator.stage({"action": "weight", "node": "n2", "capacity": 50})
            assert plan["under_way"].endswith(text)
            with pytest.raises(InvalidRequest, match="sadik remove n3"):
                await operator.commit(plan["version"], force=False)
            cluster.node("n1").administration.remove("n3")
            await cluster.wait_until(cluster.is_settled, within_s=60)
            assert rebalancing.waits == ""

    run(scenario())


def test_rebalancing_blocked_by_a_dead_node_of_the_layout_suggests_a_revert() -> None:
    async def scenario() -> None:
        async with Cluster(4, engine="log", spares=1) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(w=1))
            assert (await cluster.set("n1", b"key", b"v")).ok
            cluster.crash("n3")
            await cluster.wait_until(lambda: not cluster.sees("n1", "n3"))
            await change_layout(cluster, {"action": "join", "node": "n4"})
            text = "start n3, or roll back with `sadik plan --revert`"
            await cluster.wait_until(lambda: cluster.node("n4").rebalancing.waits.endswith(text), within_s=60)
            await cluster.node("n1").administration.revert()
            await cluster.wait_until(cluster.is_settled, within_s=60)

    run(scenario())


def test_rebalancing_ends_only_when_no_late_request_can_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    """A request that was coordinated under the previous layout may still write to an old replica."""
    monkeypatch.setattr(moves, "_LATE_S", 2.0)

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            await cluster.pass_s(1)
            assert not cluster.node("n1").rebalancing.is_over()
            key = b"late"
            old = cluster.preference(key)[3]
            timestamp = cluster.running[old].clock.wall_ms() << 16
            late = versions.event(b"", (), 7, timestamp, payload=b"v")
            cluster.node(old).store.merge_items(
                [(cluster.digest(key), digest.address_name(BUCKET, key), late)]
            )
            await cluster.wait_until(cluster.node("n1").rebalancing.is_over, within_s=3)
            await cluster.wait_until(lambda: not cluster.holds(old, key), within_s=1)
            assert cluster.values(cluster.preference(key)[0], key) == [b"v"]

    run(scenario())


@pytest.mark.parametrize(("error", "is_bug"), [(StorageFull("no room"), False), (KeyError("no room"), True)])
def test_a_step_that_fails_is_logged_and_only_a_bug_has_a_traceback(
    error: Exception, is_bug: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def fail(*arguments: object) -> set[int]:
        raise error

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            await cluster.wait_until(lambda: "no room" in cluster.node("n4").rebalancing.waits)

    monkeypatch.setattr(PartitionCleanup, "clean_up", fail)
    run(scenario())
    assert {bool(record.exc_info) for record in caplog.records if "no room" in record.getMessage()} == {
        is_bug
    }


def test_partitions_count_as_done_only_when_they_are_copied() -> None:
    async def scenario() -> None:
        async with Cluster(4, spares=1) as cluster:
            assert (await cluster.set("n1", b"key", b"v")).ok
            cluster.delay = lambda: 0.01
            statistics = cluster.node("n4").rebalancing.statistics
            joining = asyncio.ensure_future(change_layout(cluster, {"action": "join", "node": "n4"}))
            await cluster.wait_until(lambda: statistics().partitions_total > 0)
            assert statistics().partitions_done == 0
            await cluster.wait_until(
                lambda: statistics().partitions_done == statistics().partitions_total > 0
            )
            await joining

    run(scenario())
