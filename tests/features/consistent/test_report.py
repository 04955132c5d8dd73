"""Metrics, the overview and can-stop show the state of strongly consistent buckets."""

from __future__ import annotations

from sadik.api.overview.health import health_of
from sadik.errors import Unavailable
from sadik.features.consistent.report import (
    ReplicaState,
    RoleSummary,
    leadership_of,
    summarize_roles,
    without_majority,
)
from sadik.features.consistent.voting import NO_BALLOT, Ballot, Position, Voter
from sadik.features.operations.stop_advisor import non_voters
from sadik.features.operations.stop_check import Availability, losses
from sadik.node.buckets.registry import BucketProperties
from tests.api.node_reports import by_name, overview_of, scraped
from tests.features.consistent.harness import at_rest, bucket_at, call, strong_cluster
from tests.node.cluster import BUCKET, run

NAMES = ("partitions_owned", "partitions_without_majority", "takeovers_total", "salvaged_partitions_total")


def metrics_of(cluster, name):
    found = scraped(cluster, name)
    return [found[f"sadik_exact_{metric}",] for metric in NAMES]


def test_partition_has_a_majority_if_any_node_knows_its_leader():
    summaries = [
        RoleSummary(b"b", bytes([0b0000_0011, 0]), 0, 0, 0),
        RoleSummary(b"b", bytes([0b1111_0010, 0b10]), 0, 0, 0),
        RoleSummary(b"a", b"\xff\xff", 0, 0, 0),
    ]
    assert without_majority(summaries, 10) == {b"a": [], b"b": [2, 3, 8]}


def test_leader_is_that_of_the_newest_ballot():
    voters = ((Voter("a", 1), Voter("b", 1), Voter("c", 1)),)
    old, new = Ballot(1, "a", 0), Ballot(2, "b", 0)

    def state(role, ballot):
        return ReplicaState(role, ballot, Position(ballot, 5, voters), "sound", True)

    assert leadership_of({}) == ("", NO_BALLOT, ())
    assert leadership_of({"a": state("owner", old), "b": state("owner", new)}) == ("b", new, voters)
    assert leadership_of({"a": state("owner", old), "c": state("follower", new)}).owner == "b"
    assert leadership_of({"a": state("owner", old), "c": state("none", new)}).owner == ""
    assert leadership_of({"b": state("candidate", new), "c": state("follower", new)}).owner == ""


def test_metrics_follow_takeovers_and_the_loss_of_a_majority():
    async def scenario():
        async with strong_cluster(3) as cluster:
            before = {name: metrics_of(cluster, name) for name in cluster.names}
            assert sum(owned for owned, *_ in before.values()) == 16
            assert all(lacking == salvaged == 0 for _, lacking, _, salvaged in before.values())
            await call(cluster, "n1", "SET", "k", "v")
            cluster.crash("n3")
            await at_rest(cluster)
            after = [metrics_of(cluster, name) for name in ("n1", "n2")]
            assert sum(owned for owned, *_ in after) == 16
            assert (
                sum(metrics[2] for metrics in after) - before["n1"][2] - before["n2"][2]
                >= before["n3"][0]
                > 0
            )
            await cluster.kill("n2")
            assert metrics_of(cluster, "n1")[:2] == [0, 16]
            # Both nodes come back without their data.
            for name in ("n2", "n3"):
                await cluster.restart(name)
            await at_rest(cluster)
            assert sum(metrics_of(cluster, name)[3] for name in cluster.names) >= 16
            cluster.node("n1").strong.counts.failed_elections = 7
            assert scraped(cluster)["sadik_exact_failed_elections_total",] == 7

    run(scenario())


def test_overview_names_the_partitions_without_a_majority():
    """Fallbacks keep eventually consistent buckets available, but do not help a strongly consistent one."""

    async def scenario():
        async with strong_cluster(5) as cluster:
            overviews = {name: overview_of(cluster, name) for name in cluster.names}
            await cluster.node("n1").bucket_changes.set_properties(b"a b", BucketProperties(consistent=True))
            await cluster.pass_s(3)
            document = await overviews["n1"].document()
            assert document["exact"] == [{"bucket": name, "without_majority": []} for name in ("0", "a%20b")]
            counts = [member["report"]["exact"] for member in by_name(document).values()]
            assert [
                sum(node_counts[name] for node_counts in counts) for name in ("owned", "ownerless", "behind")
            ] == [32, 0, 0]
            assert not [problem for problem in document["troubles"] if problem["level"] == "error"]

            wanted = bucket_at(cluster, "n1").assigned
            down = next(nodes for nodes in wanted if "n1" not in nodes)
            lost = [number for number, nodes in enumerate(wanted) if len({*nodes} & {*down[:2]}) == 2]
            for name in down[:2]:
                overviews.pop(name).stop()
                cluster.crash(name)
            await cluster.pass_s(3)
            document = await overviews["n1"].document()
            assert [bucket["without_majority"] for bucket in document["exact"]] == [lost, lost]
            worst = document["troubles"][0]
            assert worst["level"] == "error"
            assert worst["text"].startswith(
                "Strongly consistent buckets 0 and a%20b have no majority in partition"
            )
            assert worst["text"].endswith(f" {lost[-1]}")
            health = by_name(document)["n1"]["report"]["health"]
            assert health["reads_refused"] == health["writes_refused"] == len(lost) / 16
            assert health_of(cluster.node("n1").members.view, []).writes_refused == 0
            for overview in overviews.values():
                overview.stop()

    run(scenario())


def test_can_stop_counts_only_primaries_that_vote():
    async def scenario():
        async with strong_cluster(5) as cluster:
            overviews = {name: overview_of(cluster, name) for name in cluster.names}
            administration = cluster.node("n1").administration
            wanted = bucket_at(cluster, "n1").assigned
            first, second, _ = next(nodes for nodes in wanted if "n1" not in nodes)

            async def refusal():
                try:
                    await administration.can_stop(first, await overviews["n1"].document())
                except Unavailable as error:
                    return str(error)
                return ""

            await cluster.pass_s(4)
            assert await refusal() == ""
            # The node follows no leader, but its links stay up.
            await cluster.node(second).strong.close()
            cluster.node(second).strong.on_tick = lambda now_ns: None
            await cluster.pass_s(4)
            assert summarize_roles(bucket_at(cluster, second)).behind == sum(
                second in nodes for nodes in wanted
            )
            assert list(non_voters(await overviews["n1"].document())) == [second]
            assert "bucket 0 with 1 up-to-date replica in" in await refusal()
            assert f"{second} is not up to date in a strongly consistent bucket" in await refusal()
            layout = cluster.node("n1").members.view.layout
            assert not list(
                losses(
                    first,
                    layout,
                    Availability(cluster.names, not_voting=[second]),
                    [(BUCKET, BucketProperties())],
                )
            )

            overviews.pop(second).stop()
            cluster.crash(second)
            await cluster.pass_s(2)
            assert "bucket 0 with 1 live primary replica in" in await refusal()
            for overview in overviews.values():
                overview.stop()

    run(scenario())
