"""Replies that a request waits for."""

from __future__ import annotations

import pytest

from sadik.kernels import quorum
from sadik.members.view import View
from sadik.node.buckets import BucketProperties
from sadik.node.needs import Needs, needs_of, replies_of
from sadik.node.options import Options
from tests.members.layouts import layout_of, nodes_of


@pytest.mark.parametrize(
    ("properties", "options", "n", "needs"),
    [
        (BucketProperties(), None, 3, Needs(2, 2, 0, 0)),
        (BucketProperties(), None, 1, Needs(1, 1, 0, 0)),
        (BucketProperties(n=5), None, 5, Needs(3, 3, 0, 0)),
        (BucketProperties(r=1, w=3, pr=1, pw=2), None, 3, Needs(1, 3, 1, 2)),
        # An option wins over the property, and zero is an answer.
        (BucketProperties(r=1, w=3, pr=1, pw=2), Options(r=3, w=1, pr=2, pw=1), 3, Needs(3, 1, 2, 1)),
        # A cluster of two nodes cannot wait for three.
        (BucketProperties(w=3, pw=3), None, 2, Needs(2, 2, 0, 2)),
    ],
)
def test_needs_come_from_request_bucket_and_cluster(
    properties: BucketProperties, options: Options | None, n: int, needs: Needs
) -> None:
    """Options over properties over the majority, never more than there are replicas."""
    assert needs_of(properties, options, n) == needs


def test_primaries_count_as_replicas() -> None:
    """Where every replica is a primary, the greater number decides."""
    assert Needs(r=1, w=3, pr=2, pw=1).write == Needs(r=1, w=1, pr=2, pw=3).write == 3


def test_a_whole_collection_needs_a_majority_of_its_own_site_or_of_each() -> None:
    """Each of two sites has three copies. Five replies leave out one copy at most, wherever it is."""
    layout = layout_of(nodes_of(6, zones=2), replicas=6)
    view = View(1, layout, layout.names[0], layout.names, ("z0", "z1"))
    targets = view.targets(6)
    need, nodes = replies_of(quorum.LOCAL, view, targets, 0)
    assert (need, sorted(nodes)) == (2, [0, 2, 4])
    need, nodes = replies_of(quorum.EACH, view, targets, 0)
    assert (need, sorted(nodes)) == (5, [0, 1, 2, 3, 4, 5])
