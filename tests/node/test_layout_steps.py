"""Rebalancing steps while operators revert changes, and nodes crash, are isolated and return."""

from __future__ import annotations

import asyncio

import pytest

from sadik.env.worker import Done, Work
from sadik.errors import InvalidRequest, Unavailable
from sadik.members import ordering
from sadik.members.layout import COPYING
from sadik.members.voting import VOTE_HOLD_MS
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import BUCKET, GET, SET, Cluster, run
from tests.node.rebalancing.scenarios import Writer, change_layout, check_whole, stored_digests


def replication_factors(cluster: Cluster) -> set[int]:
    """The N of the bucket, as the nodes know it."""
    return {instance.node.buckets.get(BUCKET).properties.n for instance in cluster.running.values()}


def isolate_after_vote(cluster: Cluster, name: str) -> None:
    """Cut a node's links after it wins the vote for its next commit, and before it announces that commit."""
    commits = cluster.node(name).members.commits
    win_vote = commits._win_vote

    async def win_vote_and_cut(*arguments: object) -> None:
        await win_vote(*arguments)  # type: ignore[arg-type]
        cluster.cut(name)

    commits._win_vote = win_vote_and_cut  # type: ignore[method-assign]


def test_change_of_n_can_be_reverted() -> None:
    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=64) as cluster:
            writer = Writer(cluster)
            await cluster.pass_s(0.5)
            for instance in cluster.running.values():
                instance.node.rebalancing.limit(1000)
            await cluster.node("n2").bucket_changes.set_properties(BUCKET, BucketProperties(n=5))
            await cluster.pass_s(0.5)
            await cluster.node("n3").administration.revert()
            await cluster.wait_until(cluster.is_settled, "it ends", within_s=60)
            assert replication_factors(cluster) == {3}
            await writer.finish_after_cleanup()
            assert writer.failed == []

    run(scenario())


def test_change_of_n_completes_without_the_node_that_began_it() -> None:
    async def scenario() -> None:
        async with Cluster(6, engine="log", partitions=64, spares=1) as cluster:
            assert (await cluster.set("n1", b"k", b"v")).ok
            await cluster.pass_s(0.5)
            node = cluster.node("n6")
            await node.members.commits.resize(BUCKET, 3, 5)
            cluster.crash("n6")
            await cluster.wait_until(cluster.is_settled, "it ends", within_s=60)
            assert replication_factors(cluster) == {5}

    run(scenario())


def test_properties_set_on_an_isolated_node_do_not_revert_n() -> None:
    """That would require another rebalancing."""

    async def scenario() -> None:
        async with Cluster(6, engine="log", partitions=64, spares=1) as cluster:
            assert (await cluster.set("n1", b"k", b"v")).ok
            await cluster.pass_s(0.5)
            await cluster.isolate("n6")
            await cluster.node("n2").bucket_changes.set_properties(BUCKET, BucketProperties(n=5))
            layout = cluster.node("n1").members.state
            await cluster.wait_until(lambda: layout.layout.is_settled, "it ends", within_s=60)
            await cluster.node("n6").bucket_changes.set_properties(BUCKET, BucketProperties(ttl_ms=1_000_000))
            await cluster.heal()
            await cluster.pass_s(1)
            assert replication_factors(cluster) == {5}

    run(scenario())


def test_tombstones_are_kept_until_the_last_leaving_node_has_handed_off_its_data() -> None:
    """The only node of a layout may not hold the only copy of its data yet."""

    async def scenario() -> None:
        async with Cluster(2, engine="log", partitions=4) as cluster:
            assert (await cluster.set("n2", b"k", b"old")).ok
            await cluster.pass_s(0.5)
            await change_layout(cluster, {"action": "leave", "node": "n2"})
            cluster.cut("n1")
            state = cluster.node("n1").members.state
            await cluster.wait_until(lambda: state.layout.is_settled, "it ends", within_s=60)
            assert await cluster.update("n1", b"k", lambda record: record.delete()) is None
            await cluster.wait_until(lambda: not cluster.node("n1").collect())
            await cluster.heal()
            await cluster.wait_until(lambda: not cluster.holds("n2", b"k"))
            assert cluster.values("n1", b"k") == []

    run(scenario())


def test_copy_for_one_of_two_concurrent_layouts_does_not_count_for_the_other() -> None:
    """Both layouts have the same version. All nodes have the data of one of them, except the node that
    committed the other."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=16, spares=1) as cluster:
            keys = [b"%d" % number for number in range(300)]
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            await cluster.isolate("n1")
            isolated = cluster.node("n1").administration
            plan = await isolated.stage({"action": "join", "node": "n5"})
            await isolated.commit(plan["version"], force=True)
            majority_node = cluster.node("n3")
            for capacity in range(50, 10, -1):
                plan = await majority_node.administration.stage(
                    {"action": "weight", "node": "n2", "capacity": capacity}
                )
                if majority_node.members.plan().after.mark < cluster.node("n1").members.state.layout.mark:
                    break
            await majority_node.administration.commit(plan["version"], force=False)
            await cluster.pass_s(3)
            await cluster.heal()
            await cluster.wait_until(cluster.is_settled, "it ends", within_s=60)
            assert "n5" in majority_node.members.state.layout.names
            for name in cluster.names:
                owned = {cluster.digest(key) for key in keys if name in cluster.preference(key)[:3]}
                assert owned <= stored_digests(cluster, name), name

    run(scenario())


def test_layout_is_not_reverted_once_other_nodes_use_only_the_new_one() -> None:
    """The reverting node loses its links after it wins the vote, and before it announces the revert."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=16, spares=1) as cluster:
            members = cluster.node("n1").members
            await change_layout(cluster, {"action": "join", "node": "n5"})
            isolate_after_vote(cluster, "n1")
            with pytest.raises(Unavailable):
                await cluster.node("n1").administration.revert()
            others = cluster.node("n2").members.state
            await cluster.wait_until(lambda: others.layout.is_settled, "it ends", within_s=60)
            keys = [b"%d" % number for number in range(100)]
            replies = await cluster.answer(cluster.submit("n2", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            await cluster.heal()
            replies = await cluster.answer(cluster.submit("n2", [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == keys
            assert "n5" in members.state.layout.names

    run(scenario())


def test_step_waits_until_every_node_has_the_previous_one_on_disk() -> None:
    """Otherwise nodes that lose power together could resume with a layout two steps behind the others."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=16, spares=1) as cluster:
            cluster.running["n3"].worker.delay_s = 3
            await change_layout(cluster, {"action": "join", "node": "n5"})
            await cluster.pass_s(2)
            assert cluster.node("n1").members.state.layout.step == COPYING
            await cluster.wait_until(cluster.is_settled, "it ends", within_s=60)

    run(scenario())


def test_clients_do_not_notice_slowly_computed_preference_lists(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=16, spares=1) as cluster:
            monkeypatch.setattr(ordering, "AT_ONCE_MAX", 16)
            for number, instance in enumerate(cluster.running.values()):

                def compute(work: Work, done: Done, after_s: float = number / 10) -> None:
                    cluster.loop.call_later(after_s, lambda: (work(), done(None)))

                instance.node.members._preferences._compute = compute
            writer = Writer(cluster)
            await cluster.pass_s(0.5)
            await change_layout(cluster, {"action": "join", "node": "n5"})
            await cluster.wait_until(cluster.is_settled, within_s=60)
            await cluster.pass_s(2)
            await writer.stop()
            assert writer.failed == []

    run(scenario())


SMALL = {
    "the second node": (2, 1, [{"action": "join", "node": "n2"}]),
    "the only node is replaced": (2, 1, [{"action": "replace", "node": "n1", "with": "n2"}]),
    "one of two": (2, 0, [{"action": "leave", "node": "n1"}]),
    "all but one": (3, 0, [{"action": "leave", "node": "n1"}, {"action": "leave", "node": "n2"}]),
}


@pytest.mark.parametrize("name", SMALL)
def test_clients_do_not_notice_a_change_of_a_small_cluster(name: str) -> None:
    count, spares, changes = SMALL[name]

    async def scenario() -> None:
        async with Cluster(count, engine="log", partitions=16, spares=spares) as cluster:
            writer = Writer(cluster)
            await cluster.pass_s(0.5)
            await change_layout(cluster, *changes)
            await cluster.wait_until(cluster.is_settled, "it ends", within_s=60)
            await writer.finish_after_cleanup()
            assert writer.failed == []
            check_whole(cluster, writer.values)

    run(scenario())


def test_n_is_unchanged_if_another_commit_wins_over_its_change() -> None:
    async def scenario() -> None:
        async with Cluster(6, engine="log", partitions=16, spares=1) as cluster:
            assert (await cluster.set("n2", b"k", b"v")).ok
            await cluster.pass_s(1)
            isolate_after_vote(cluster, "n6")
            with pytest.raises(Unavailable):
                await cluster.node("n6").bucket_changes.set_properties(BUCKET, BucketProperties(n=5))
            await cluster.pass_s(VOTE_HOLD_MS / 1000)
            await change_layout(cluster, {"action": "weight", "node": "n2", "capacity": 50}, by="n2")
            state = cluster.node("n2").members.state
            await cluster.wait_until(lambda: state.layout.is_settled, "it ends", within_s=60)
            await cluster.heal()
            await cluster.pass_s(1)
            assert replication_factors(cluster) == {3}

    run(scenario())


def test_change_of_n_rebalances_a_bucket_that_the_node_does_not_know_yet() -> None:
    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=16) as cluster:
            *_, non_replica = cluster.preference(b"k", b"new")
            assert (await cluster.set(cluster.preference(b"k", b"new")[0], b"k", b"v", bucket=b"new")).ok
            assert not cluster.node(non_replica).buckets.get(b"new").stored
            await cluster.node(non_replica).bucket_changes.set_properties(b"new", BucketProperties(n=5))
            assert not cluster.is_settled()
            await cluster.wait_until(cluster.is_settled, within_s=60)
            assert [cluster.values(name, b"k", b"new") for name in cluster.names] == [[b"v"]] * 5

    run(scenario())


def test_lowering_n_is_refused_while_nodes_leave() -> None:
    """N=5 and N=3 give the same replicas in the next layout, but not in the previous one."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", partitions=16) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=5))
            assert (await cluster.set("n1", b"k", b"v")).ok
            await cluster.wait_until(cluster.is_settled, within_s=60)
            leave = [{"action": "leave", "node": name} for name in ("n4", "n5")]
            await change_layout(cluster, *leave)
            with pytest.raises(InvalidRequest, match="rebalancing"):
                await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=3))

    run(scenario())


@pytest.mark.parametrize(
    ("count", "spares", "change"),
    [
        (2, 1, [{"action": "replace", "node": "n1", "with": "n2"}]),
        (5, 2, [{"action": "join", "node": "n4"}, {"action": "join", "node": "n5"}]),
    ],
    ids=["replace", "join"],
)
def test_n_does_not_change_while_the_bucket_is_rebalanced(count, spares, change) -> None:
    """The old layout has too few nodes for another replica, so the change alone would move nothing."""

    async def scenario() -> None:
        async with Cluster(count, engine="log", partitions=16, spares=spares) as cluster:
            assert (await cluster.set("n1", b"k", b"v")).ok
            await change_layout(cluster, *change)
            with pytest.raises(InvalidRequest, match="rebalancing"):
                await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=5))

    run(scenario())


def test_n_changes_during_a_rebalancing_that_leaves_the_bucket_in_place() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log", partitions=16) as cluster:
            for bucket in (BUCKET, b"other"):
                assert (await cluster.set("n1", b"k", b"v", bucket=bucket)).ok
            await cluster.node("n1").bucket_changes.set_properties(b"other", BucketProperties(n=2))
            assert not cluster.is_settled()
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(n=5))
            await cluster.wait_until(cluster.is_settled, within_s=60)
            assert replication_factors(cluster) == {5}

    run(scenario())


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("before", "after"), [(3, 4), (4, 3)])
def test_rebalancing_copies_a_bucket_whose_n_was_changed_concurrently(before, after, restarts) -> None:
    """The bucket joins those with N=3 after their copy, or leaves them before it."""
    keys = [b"%d" % number for number in range(300)]

    async def scenario() -> None:
        async with Cluster(2, engine="log", partitions=16, spares=1) as cluster:
            old = cluster.node("n1")
            await old.bucket_changes.set_properties(BUCKET, BucketProperties(n=before))
            assert all(
                reply.ok
                for reply in await cluster.answer(cluster.submit("n1", [(SET, key, key) for key in keys]))
            )
            fetcher, held = cluster.node("n2").rebalancing._fetcher, asyncio.Event()
            fetch_partitions = fetcher.fetch_partitions

            async def change_first(version, n, *arguments):
                if n == before and not held.is_set():
                    held.set()
                    old.buckets.set_properties(BUCKET, BucketProperties(n=after))
                    await cluster.wait_until(lambda: replication_factors(cluster) == {after})
                    await cluster.pass_s(60 if restarts else 2)
                return await fetch_partitions(version, n, *arguments)

            fetcher.fetch_partitions = change_first
            await change_layout(cluster, {"action": "replace", "node": "n1", "with": "n2"})
            await held.wait()
            if restarts:
                await cluster.wait_until(lambda: replication_factors(cluster) == {after})
                await cluster.stop("n2")
                await cluster.restart("n2")
            await cluster.wait_until(
                lambda: cluster.node("n2").members.view.layout.step != COPYING, within_s=60
            )
            assert [key for key in keys if not cluster.values("n2", key)] == []

    run(scenario())


def test_a_repair_covers_a_bucket_whose_n_changes_meanwhile() -> None:
    """Two nodes can hold no further replica, so the layout stays, but the keys get other Merkle trees."""

    async def scenario() -> None:
        async with Cluster(2, partitions=16) as cluster:
            undeafen = cluster.deafen("n1")
            assert (await cluster.set("n2", b"k", b"v", w=1)).ok
            await cluster.pass_s(1)
            undeafen()
            node = cluster.node("n1")
            pause = node.anti_entropy._pause

            async def change_first():
                node.anti_entropy._pause = pause
                await node.bucket_changes.set_properties(BUCKET, BucketProperties(n=4))
                await cluster.pass_s(3)

            node.anti_entropy._pause = change_first
            assert await node.anti_entropy.compare_with_live(30_000)
            assert replication_factors(cluster) == {4}
            assert cluster.values("n1", b"k") == [b"v"]

    run(scenario())
