"""Quorum sizes: the number of replies that a request waits for."""

from __future__ import annotations

import pytest

from sadik.kernels import quorum
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums import site_quorums
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of
from tests.members.layouts import layout_of, nodes_of


@pytest.mark.parametrize(
    ("properties", "options", "n", "needs"),
    [
        (BucketProperties(), None, 3, QuorumSizes(2, 2, 0, 0)),
        (BucketProperties(), None, 1, QuorumSizes(1, 1, 0, 0)),
        (BucketProperties(n=5), None, 5, QuorumSizes(3, 3, 0, 0)),
        (BucketProperties(r=1, w=3, pr=1, pw=2), None, 3, QuorumSizes(1, 3, 1, 2)),
        # An option overrides the property.
        (
            BucketProperties(r=1, w=3, pr=1, pw=2),
            RequestOptions(r=3, w=1, pr=2, pw=1),
            3,
            QuorumSizes(3, 1, 2, 1),
        ),
        # A cluster of two nodes cannot wait for three.
        (BucketProperties(w=3, pw=3), None, 2, QuorumSizes(2, 2, 0, 2)),
    ],
)
def test_quorum_sizes_come_from_request_bucket_and_cluster(
    properties: BucketProperties, options: RequestOptions | None, n: int, needs: QuorumSizes
) -> None:
    """Options override properties, which override the majority. No size exceeds the number of replicas."""
    assert quorum_sizes_of(properties, options, n) == needs


@pytest.mark.parametrize(
    ("r", "w", "is_needed"),
    [(2, quorum.EACH, True), (3, quorum.EACH, False), (2, 3, True), (2, 2, False), (quorum.LOCAL, 4, True)],
)
def test_write_back_is_needed_if_reads_intersect_all_writes_but_not_each_other(r, w, is_needed):
    assert QuorumSizes(r, w, 0, 0).needs_write_back(4) == is_needed


def test_primaries_count_as_replicas() -> None:
    """Where every replica is a primary, the greater number decides."""
    assert (
        QuorumSizes(r=1, w=3, pr=2, pw=1).acknowledged_min
        == QuorumSizes(r=1, w=1, pr=2, pw=3).acknowledged_min
        == 3
    )


def test_a_whole_collection_needs_a_majority_of_its_own_site_or_of_each() -> None:
    """Each of two sites has three copies. Five replies leave out one copy at most, wherever it is."""
    layout = layout_of(nodes_of(6, zones=2), replicas=6)
    view = View(1, layout, layout.names[0], layout.names, ("z0", "z1"))
    targets = view.targets(6)
    need, nodes = site_quorums.read_quorum(targets, 0, quorum.LOCAL, site_quorums.nearest_quorums(targets))
    assert (need, sorted(nodes)) == (2, [0, 2, 4])
    need, nodes = site_quorums.read_quorum(targets, 0, quorum.EACH, None)
    assert (need, sorted(nodes)) == (5, [0, 1, 2, 3, 4, 5])


@pytest.mark.parametrize(
    ("copies", "down", "voters", "need"),
    [
        ("z0=3,z1=2", "", "aaa", 2),
        ("z0=3,z1=2", "0", "aa", 2),
        ("z0=3,z1=2", "02", "abb", 2),
        ("z0=2,z1=2", "", "aab", 2),
        ("z0=2,z1=2", "135", "aa", 2),
        ("z0=2,z1=2", "0135", "aa", 2),
        ("z0=1,z1=2", "", "a", 1),
    ],
)
def test_a_witness_then_local_fallbacks_and_then_other_sites_complete_a_local_quorum(
    copies, down, voters, need
):
    """The even nodes are in this node's site ``a``."""
    layout = layout_of(nodes_of(6, zones=2))
    up = [name for number, name in enumerate(layout.names) if str(number) not in down]
    targets = View(1, layout, layout.names[4], up, ("z0", "z1")).targets(copies)
    local = site_quorums.nearest_quorums(targets)
    for partition in range(layout.partitions):
        found, nodes = site_quorums.read_quorum(targets, partition, quorum.LOCAL, local)
        assert (found, "".join(sorted("ab"[number % 2] for number in nodes))) == (need, voters)
