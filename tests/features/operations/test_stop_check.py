"""Which quorums are lost if a node stops, for various layouts, buckets and node states."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.features.operations.stop_advisor import impairments
from sadik.features.operations.stop_check import Availability, losses
from sadik.ids import NodeId
from sadik.members.layout import COPYING, Layout
from sadik.members.layout_node import LayoutNode
from sadik.node.buckets.registry import BucketProperties
from tests.members.layouts import clusters, layout_of, nodes_of

DEFAULT = BucketProperties()


def lost(
    layout: Layout,
    node: int,
    *,
    down: Collection[int] = (),
    behind: Collection[int] = (),
    bucket: BucketProperties = DEFAULT,
) -> str:
    """Describe the quorum that a bucket loses if a node stops. Nodes are indexes of ``layout.all_nodes``."""
    names = layout.all_nodes
    up = [name for number, name in enumerate(names) if number not in down]
    lagging = [names[number] for number in behind]
    return dict(losses(names[node], layout, Availability(up, lagging), [(b"b", bucket)])).get(b"b", "")


def test_nodes_that_stop_together_count_as_one_stop() -> None:
    """If the others already counted as down, stopping the last of them would seem to cause no new loss."""
    layout = layout_of(nodes_of(3))
    node, *others = names = layout.all_nodes
    buckets = [(b"b", BucketProperties(w=1, r=1))]
    assert not dict(losses(node, layout, Availability(names), buckets, also_stopping=others[:1]))
    assert dict(losses(node, layout, Availability(names), buckets, also_stopping=others))
    assert not dict(losses(node, layout, Availability(others), buckets, also_stopping=others)), (
        "it is down already"
    )


def test_down_and_lagging_nodes_are_derived_from_their_reports() -> None:
    """A node that is up may still refuse writes, or lack acknowledged ones."""
    report = {
        "status": {"writable": True},
        "hints": {"owners": []},
        "repair": {"complete": True},
    }
    impaired_reports = {
        "b": None,
        "c": {**report, "status": {"writable": False}},
        "d": {**report, "hints": {"owners": [{"owner": "e"}]}},
        "f": {**report, "repair": {"complete": False}},
        "g": {**report, "repair": {}},
    }
    members = [{"node": name, "state": "alive", "since_ms": 10_000} for name in "abcdefgh"]
    members[0]["state"] = "suspect"
    members[7]["since_ms"] = 49_000
    overview = {
        "time_ms": 50_000,
        "nodes": [{"node": name, "report": impaired_reports.get(name, report)} for name in "abcdefgh"],
    }
    down, behind = impairments(members, overview)
    assert down == {"a": "a is down", "b": "b has not reported yet", "c": "c refuses writes"}
    assert behind == {
        "e": "e is still receiving hints",
        "f": "f has lost data, which the other replicas are restoring",
        "h": "h has only just come back",
    }


def test_one_of_three_nodes_may_stop_and_a_second_may_not() -> None:
    """The default: two of three replicas for a read and a write."""
    layout = layout_of(nodes_of(3))
    assert lost(layout, 0) == ""
    assert lost(layout, 0, down=[1]) == "1 live replica (it needs 2)"


def test_stopping_a_node_that_is_already_down_loses_nothing() -> None:
    """This holds whatever the state of the other nodes."""
    layout = layout_of(nodes_of(3))
    assert lost(layout, 1, down=[1]) == ""
    assert lost(layout, 1, down=[0, 1]) == ""


def test_a_node_that_is_catching_up_does_not_count_as_an_up_to_date_replica() -> None:
    """It would respond, but writes from during its absence would be left with one copy."""
    layout = layout_of(nodes_of(3))
    expected = "1 up-to-date replica (it needs 2)"
    assert lost(layout, 0, behind=[1]) == expected
    assert lost(layout, 1, behind=[1]) == ""
    assert lost(layout, 1, behind=[0, 1]) == expected


def test_fallbacks_count_as_live_but_not_as_up_to_date_replicas() -> None:
    """With five nodes, two fallbacks replace the two down ones, but they hold only the writes since then."""
    layout = layout_of(nodes_of(5))
    loss = lost(layout, 0, down=[1])
    shared_partitions = int(
        ((layout.assignment == 0).any(axis=1) & (layout.assignment == 1).any(axis=1)).sum()
    )
    assert loss == f"1 up-to-date replica in {shared_partitions} of 64 partitions (it needs 2)"


def test_clusters_of_one_or_two_nodes_have_no_fallbacks() -> None:
    assert lost(layout_of(nodes_of(1)), 0) == "0 live replicas (it needs 1)"
    assert lost(layout_of(nodes_of(2)), 0) == "1 live replica (it needs 2)"
    assert lost(layout_of(nodes_of(2)), 0, bucket=BucketProperties(r=1, w=1)) == ""


def test_each_bucket_is_checked_against_its_own_quorums() -> None:
    """With four nodes, one can be the fallback for the node that stops."""
    layout = layout_of(nodes_of(4))
    assert lost(layout, 0, bucket=BucketProperties(w=3)) == ""
    assert (
        lost(layout, 0, bucket=BucketProperties(pw=3))
        == "2 live primary replicas in 48 of 64 partitions (it needs 3)"
    )
    assert (
        lost(layout, 0, bucket=BucketProperties(n=1))
        == "0 up-to-date replicas in 16 of 64 partitions (it needs 1)"
    )
    assert lost(layout, 0, bucket=BucketProperties(n=2)) == ""
    assert lost(layout, 0, bucket=BucketProperties(n=4, w=4)) == "3 live replicas (it needs 4)"
    assert lost(layout, 0, bucket=BucketProperties(n=4, r=1, w=1), down=[1, 2]) == ""


def test_quorums_by_site() -> None:
    """Four replicas in two sites of two nodes: a site with one live node has no local majority."""
    layout = layout_of(nodes_of(4, zones=2), replicas=4)
    by_site = BucketProperties(n=4, r="each", w="local")
    assert lost(layout, 0, bucket=by_site) == "1 answering site (it needs 2)"
    assert lost(layout, 0, bucket=BucketProperties(n=4, r=2, w=3)) == ""
    large = layout_of(nodes_of(6, zones=2), replicas=6)
    assert lost(large, 0, bucket=BucketProperties(n=6, r="local", w="each")) == ""
    assert "1 answering site" in lost(large, 0, down=[2], bucket=BucketProperties(n=6, r="local", w="each"))


def test_during_rebalancing_the_new_replicas_count_for_writes() -> None:
    """A write needs its quorum in both layouts, and may use the fallbacks of either."""
    old = layout_of(nodes_of(3))
    fresh = tuple(LayoutNode(NodeId(f"m{number}"), "", "", 100) for number in range(3))
    new = replace(layout_of(fresh), version=2, step=COPYING, before=old)
    assert new.all_nodes[0] == "m0"
    assert lost(new, 0) == ""
    assert lost(new, 0, down=[1]) == "1 live new replica (it needs 2)"
    assert lost(new, 0, bucket=BucketProperties(w=1, pw=3)) == "2 live new primary replicas (it needs 3)"
    assert lost(new, 3, down=[1]) == ""
    for w in ("local", "each"):
        assert lost(new, 0, bucket=BucketProperties(w=w)) == ""
        assert lost(new, 0, down=[1], bucket=BucketProperties(w=w)) == "1 live new replica (it needs 2)"


def test_stopping_a_node_outside_the_layout_loses_nothing() -> None:
    """Neither does any stop before the first layout exists."""
    layout = layout_of(nodes_of(3))
    up = [*layout.names, NodeId("spare")]
    assert list(losses(NodeId("spare"), layout, Availability(up), [(b"b", DEFAULT)])) == []
    assert list(losses(NodeId("a"), Layout.empty(8), Availability([NodeId("a")]), [(b"b", DEFAULT)])) == []


@settings(max_examples=100)
@given(clusters(), st.data())
def test_losses_match_a_naive_model(nodes: tuple[LayoutNode, ...], data: st.DataObject) -> None:
    """For each partition, the model counts the replicas that respond and those that are up to date."""
    layout = layout_of(nodes, 16)
    node_numbers = range(len(nodes))
    node = data.draw(st.sampled_from(node_numbers))
    down = data.draw(st.sets(st.sampled_from(node_numbers)))
    behind = data.draw(st.sets(st.sampled_from(node_numbers)))
    n = data.draw(st.integers(1, 4))
    quorums = st.one_of(st.none(), st.integers(1, n))
    bucket = BucketProperties(n=n, r=data.draw(quorums), w=data.draw(quorums))
    width = min(n, len(nodes))
    required = [min(number or width // 2 + 1, width) for number in (bucket.r, bucket.w)]
    up = set(node_numbers) - down
    affected_partitions = 0
    for row in layout.order.tolist():
        answering = [min(width, len(live)) for live in (up, up - {node})]
        copies = [len({*row[:width]} & live - (behind - {node})) for live in (up, up - {node})]
        lacks_responses = answering[1] < min(answering[0], max(required))
        lacks_copies = copies[1] < min(copies[0], max(1, min(max(required), width - 1)))
        affected_partitions += lacks_responses or lacks_copies
    loss = lost(layout, node, down=down, behind=behind, bucket=bucket)
    assert bool(loss) == bool(affected_partitions)


@given(st.data())
@settings(max_examples=60, deadline=None)
def test_a_loss_without_a_temporary_part_remains_when_all_nodes_are_back(data: st.DataObject) -> None:
    """Also, a healthy cluster has no temporary loss, so waiting for one to end terminates."""
    layout = layout_of(nodes_of(data.draw(st.integers(1, 5))))
    names, size = layout.all_nodes, st.integers(1, 3)
    bucket = BucketProperties(n=data.draw(size), w=data.draw(size), pw=data.draw(st.integers(0, 3)))
    down, behind = (data.draw(st.sets(st.sampled_from(names))) - {names[0]} for _ in range(2))

    def loses(down: Collection[NodeId], behind: Collection[NodeId], *, only_temporary: bool = False) -> bool:
        up = [name for name in names if name not in down]
        return any(
            losses(
                names[0], layout, Availability(up, behind), [(b"b", bucket)], only_temporary=only_temporary
            )
        )

    assert not loses((), (), only_temporary=True)
    if loses(down, behind, only_temporary=True):
        assert loses(down, behind)
    elif loses(down, behind):
        assert loses((), ())
