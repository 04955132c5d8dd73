"""Which quorums a stop would take, for layouts, buckets and nodes in every state."""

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
    """What the stop of a node takes from a bucket; nodes are numbers of ``layout.all_nodes``."""
    names = layout.all_nodes
    up = [name for number, name in enumerate(names) if number not in down]
    late = [names[number] for number in behind]
    return dict(losses(names[node], layout, Availability(up, late), [(b"b", bucket)])).get(b"b", "")


def test_nodes_that_stop_together_count_as_one_stop() -> None:
    """If the others counted as down already, the last of them would seem to make nothing worse."""
    layout = layout_of(nodes_of(3))
    node, *others = names = layout.all_nodes
    buckets = [(b"b", BucketProperties(w=1, r=1))]
    assert not dict(losses(node, layout, Availability(names), buckets, also_stopping=others[:1]))
    assert dict(losses(node, layout, Availability(names), buckets, also_stopping=others))
    assert not dict(losses(node, layout, Availability(others), buckets, also_stopping=others)), (
        "it is down already"
    )


def test_who_takes_part_is_told_by_reports() -> None:
    """A node that is up may still refuse writes, or lack what others have acknowledged."""
    report = {
        "status": {"writable": True},
        "hints": {"owners": []},
        "repair": {"complete": True},
    }
    odd = {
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
        "nodes": [{"node": name, "report": odd.get(name, report)} for name in "abcdefgh"],
    }
    down, behind = impairments(members, overview)
    assert down == {"a": "a is down", "b": "b has not reported yet", "c": "c refuses writes"}
    assert behind == {
        "e": "e is still receiving hints",
        "f": "f has lost data, which the other replicas are restoring",
        "h": "h has only just come back",
    }


def test_one_of_three_may_stop_and_a_second_may_not() -> None:
    """The default: two of three replicas for a read and a write."""
    layout = layout_of(nodes_of(3))
    assert lost(layout, 0) == ""
    assert lost(layout, 0, down=[1]) == "1 live replica (it needs 2)"


def test_nothing_is_lost_that_is_lost_already() -> None:
    """A node that is down may be stopped, whatever the others lack."""
    layout = layout_of(nodes_of(3))
    assert lost(layout, 1, down=[1]) == ""
    assert lost(layout, 1, down=[0, 1]) == ""


def test_a_node_that_is_being_sent_what_it_missed_is_no_copy() -> None:
    """It would answer; but of what was written while it was away one copy would be left."""
    layout = layout_of(nodes_of(3))
    expected = "1 up-to-date replica (it needs 2)"
    assert lost(layout, 0, behind=[1]) == expected
    assert lost(layout, 1, behind=[1]) == ""
    assert lost(layout, 1, behind=[0, 1]) == expected


def test_fallbacks_answer_and_are_no_copies() -> None:
    """Of five nodes two others stand in for those that are down; what they have was written since."""
    layout = layout_of(nodes_of(5))
    found = lost(layout, 0, down=[1])
    both = int(((layout.assignment == 0).any(axis=1) & (layout.assignment == 1).any(axis=1)).sum())
    assert found == f"1 up-to-date replica in {both} of 64 partitions (it needs 2)"


def test_few_nodes() -> None:
    """One or two nodes have nobody who could stand in."""
    assert lost(layout_of(nodes_of(1)), 0) == "0 live replicas (it needs 1)"
    assert lost(layout_of(nodes_of(2)), 0) == "1 live replica (it needs 2)"
    assert lost(layout_of(nodes_of(2)), 0, bucket=BucketProperties(r=1, w=1)) == ""


def test_each_bucket_by_its_own_quorums() -> None:
    """Four nodes, so that one can stand in for the node that stops."""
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
    """Four copies in two sites of two nodes: a site with one of its two has no majority of its own."""
    layout = layout_of(nodes_of(4, zones=2), replicas=4)
    by_site = BucketProperties(n=4, r="each", w="local")
    assert lost(layout, 0, bucket=by_site) == "1 answering site (it needs 2)"
    assert lost(layout, 0, bucket=BucketProperties(n=4, r=2, w=3)) == ""
    large = layout_of(nodes_of(6, zones=2), replicas=6)
    assert lost(large, 0, bucket=BucketProperties(n=6, r="local", w="each")) == ""
    assert "1 answering site" in lost(large, 0, down=[2], bucket=BucketProperties(n=6, r="local", w="each"))


def test_while_data_moves_the_new_replicas_count_for_writes() -> None:
    """A write needs its quorum by both layouts; and its fallbacks are those of either."""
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


def test_a_node_beside_the_layout_takes_nothing() -> None:
    """Nor does any stop while there is no layout yet."""
    layout = layout_of(nodes_of(3))
    up = [*layout.names, NodeId("spare")]
    assert list(losses(NodeId("spare"), layout, Availability(up), [(b"b", DEFAULT)])) == []
    assert list(losses(NodeId("a"), Layout.empty(8), Availability([NodeId("a")]), [(b"b", DEFAULT)])) == []


@settings(max_examples=100)
@given(clusters(), st.data())
def test_against_the_rules_written_out(nodes: tuple[LayoutNode, ...], data: st.DataObject) -> None:
    """Partition by partition: who answers, and who has everything."""
    layout = layout_of(nodes, 16)
    everybody = range(len(nodes))
    node = data.draw(st.sampled_from(everybody))
    down = data.draw(st.sets(st.sampled_from(everybody)))
    behind = data.draw(st.sets(st.sampled_from(everybody)))
    n = data.draw(st.integers(1, 4))
    quorums = st.one_of(st.none(), st.integers(1, n))
    bucket = BucketProperties(n=n, r=data.draw(quorums), w=data.draw(quorums))
    width = min(n, len(nodes))
    asked = [min(number or width // 2 + 1, width) for number in (bucket.r, bucket.w)]
    up = set(everybody) - down
    spoiled = 0
    for row in layout.order.tolist():
        answering = [min(width, len(live)) for live in (up, up - {node})]
        copies = [len({*row[:width]} & live - (behind - {node})) for live in (up, up - {node})]
        is_mute = answering[1] < min(answering[0], max(asked))
        is_thin = copies[1] < min(copies[0], max(1, min(max(asked), width - 1)))
        spoiled += is_mute or is_thin
    found = lost(layout, node, down=down, behind=behind, bucket=bucket)
    assert bool(found) == bool(spoiled)


@given(st.data())
@settings(max_examples=60, deadline=None)
def test_a_loss_without_a_temporary_part_remains_when_all_nodes_are_back(data: st.DataObject) -> None:
    """And a healthy cluster has no temporary loss, so a wait ends."""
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
