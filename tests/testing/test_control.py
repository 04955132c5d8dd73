"""Network partitions in a test cluster."""

from __future__ import annotations

import pytest
import redis

from sadik.testing import Cluster
from tests.testing.members import up


@pytest.mark.deep
def test_split_and_heal(shared: Cluster) -> None:
    """Each node sees its own side; the side without a quorum refuses writes."""
    n1, n2, n3 = shared.nodes.values()
    shared.split("n1")
    assert [up(node) for node in (n1, n2, n3)] == [["n1"], ["n2", "n3"], ["n2", "n3"]]
    isolated = redis.Redis(port=int(n1.resp.rpartition(":")[2]), retry=None)
    with isolated, pytest.raises(redis.ResponseError, match="1 of 2 replicas can be reached"):
        isolated.set("key", "1")
    shared.split(["n1", "n2"], "n3")
    assert [up(node) for node in (n1, n2, n3)] == [["n1", "n2"], ["n1", "n2"], ["n3"]]
    shared.heal()
    assert [up(node) for node in (n1, n2, n3)] == [["n1", "n2", "n3"]] * 3


@pytest.mark.deep
def test_network_partition_persists_across_a_restart(shared: Cluster) -> None:
    shared.split("n1")
    shared.restart("n1")
    n1, n2, _ = shared.nodes.values()
    assert (up(n1), up(n2)) == (["n1"], ["n2", "n3"])
    shared.heal()
    assert up(n1) == ["n1", "n2", "n3"]
