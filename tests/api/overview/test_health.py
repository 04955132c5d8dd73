"""Data health, computed from the replicas that are up and the quorums that requests need."""

from __future__ import annotations

import pytest

from sadik.api.overview.health import DataHealth, health_of, live_replicas_of
from sadik.ids import NodeId
from sadik.members.layout import COPYING, Layout
from sadik.members.layout_change import LayoutChange
from sadik.members.staging import LayoutState
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.sizes import quorum_sizes_of
from tests.members.layouts import layout_of, nodes_of

DEFAULT = BucketProperties()


def health_with_down(layout: Layout, *down: int, buckets: tuple[BucketProperties, ...] = ()) -> DataHealth:
    """What the first node sees while others are down."""
    up = {name for number, name in enumerate(layout.all_nodes) if number not in down}
    view = View(1, layout, layout.all_nodes[0], up)
    return health_of(view, [(properties, b"%d" % number) for number, properties in enumerate(buckets)])


def test_three_nodes_lose_one_replica_of_everything_and_then_the_quorum() -> None:
    layout = layout_of(nodes_of(3))
    assert health_with_down(layout) == DataHealth(64, 0, 0, 0, 0)
    assert health_with_down(layout, 2) == DataHealth(0, 64, 0, 0, 0)
    assert health_with_down(layout, 1, 2) == DataHealth(0, 0, 64, 1, 1)


@pytest.mark.parametrize(
    ("properties", "down", "expected"),
    [
        # One replica is enough: all can be read and written.
        (BucketProperties(r=1, w=1), (1, 2), DataHealth(0, 64, 0, 0, 0)),
        # Writes need all replicas; reads continue.
        (BucketProperties(w=3), (2,), DataHealth(0, 0, 64, 0, 1)),
        (BucketProperties(r=3, w=1), (2,), DataHealth(0, 0, 64, 1, 0)),
        (BucketProperties(n=1), (), DataHealth(64, 0, 0, 0, 0)),
        # Without fallbacks.
        (BucketProperties(r=1, w=1, pw=2), (1, 2), DataHealth(0, 0, 64, 0, 1)),
    ],
)
def test_quorums_are_those_of_the_bucket(
    properties: BucketProperties, down: tuple[int, ...], expected: DataHealth
) -> None:
    assert health_with_down(layout_of(nodes_of(3)), *down, buckets=(properties,)) == expected


def test_partition_counts_as_its_worst_bucket_and_refusals_are_averaged() -> None:
    actual = health_with_down(layout_of(nodes_of(3)), 2, buckets=(DEFAULT, BucketProperties(w=3)))
    assert actual == DataHealth(0, 0, 64, 0, 0.5)


def test_fallbacks_replace_replicas_that_are_down() -> None:
    """Requests are served even for a partition without a quorum of primaries."""
    layout = layout_of(nodes_of(6))
    actual = health_with_down(layout, 4, 5)
    replicas_up = [sum(number not in (4, 5) for number in row) for row in layout.assignment.tolist()]
    assert actual == DataHealth(replicas_up.count(3), replicas_up.count(2), replicas_up.count(1), 0, 0)
    assert all(actual[:3])


def test_majority_is_counted_in_each_site() -> None:
    """A site that has lost its majority fails ``each``. For ``local``, another site serves as fallback."""
    layout = layout_of(nodes_of(6, zones=2, hosts=6), replicas=6)
    properties = BucketProperties(n="z0=3,z1=3", r="local", w="each")
    assert quorum_sizes_of(properties, None, 6).r < 0
    assert health_with_down(layout, 2, buckets=(properties,)) == DataHealth(0, 64, 0, 0, 0)
    assert health_with_down(layout, 2, 4, buckets=(properties,)) == DataHealth(0, 0, 64, 0, 1)


def test_writes_go_to_old_and_new_replicas_during_rebalancing() -> None:
    """Reads go to the old replicas. The new node is down, which affects only writes that need all
    replicas."""
    state = LayoutState(layout_of(nodes_of(3)))
    new = nodes_of(4)[3]
    state.stage(LayoutChange("join", NodeId(new.node), new.capacity, new.host, new.zone))
    state.committed(state.plan())
    assert state.layout.step == COPYING
    number = state.layout.all_nodes.index(new.node)
    actual = health_with_down(state.layout, number, buckets=(BucketProperties(w=3),))
    assert actual.reads_refused == 0
    assert 0 < actual.without_quorum < 64


def test_cluster_without_a_layout_serves_nothing() -> None:
    view = View(1, Layout.empty(64, 3), NodeId("n1"), ())
    assert health_of(view, []) == DataHealth(0, 0, 64, 1, 1)


@pytest.mark.parametrize(
    ("nodes", "up", "copies", "expected"),
    [(3, 3, (), (3, 3)), (3, 2, (), (2, 3)), (3, 1, (3,), (1, 3)), (4, 3, (), None), (3, 2, (2, 3), None)],
)
def test_live_replica_count_is_reported_only_if_equal_for_all_keys(
    nodes: int, up: int, copies: tuple[int, ...], expected: tuple[int, int] | None
) -> None:
    layout = layout_of(nodes_of(nodes))
    view = View(1, layout, layout.all_nodes[0], set(layout.all_nodes[:up]))
    assert live_replicas_of(view, [(BucketProperties(n=n), b"%d" % n) for n in copies]) == expected
