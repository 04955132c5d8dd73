"""A node's status and layout documents report its current state, and the addresses of live nodes."""

from __future__ import annotations

import json

from sadik.client.routes import Routes
from tests.node.cluster import Cluster, run


def test_status_reflects_the_current_state_of_the_node() -> None:
    async def scenario() -> None:
        async with Cluster(2, zones=("a", "b")) as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=2)).ok
            status = cluster.node("n2").about.status()
            assert json.loads(json.dumps(status)) == status
            expected = {
                "node": "n2",
                "zone": "b",
                "members": 2,
                "live_members": 2,
                "keys": 1,
                "in_layout": True,
            }
            assert {name: status[name] for name in expected} == expected
            assert status["peer"] == "127.0.0.1:7001"
            cluster.crash("n1")
            await cluster.wait_until(lambda: cluster.node("n2").about.status()["live_members"] == 1)
            assert (await cluster.set("n2", b"k", b"w", w=1)).ok
            await cluster.wait_until(lambda: cluster.node("n2").about.status()["hints"] == 1)

    run(scenario())


def test_the_client_layout_has_the_primaries_of_each_partition_and_their_liveness() -> None:
    """A client contacts the first live primary, so a wrong entry costs an extra hop on every request."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.crash("n3")
            about = cluster.node("n1").about
            await cluster.wait_until(
                lambda: [node["up"] for node in about.client_layout(b"0")["nodes"]] == [1, 1, 0]
            )
            document = about.client_layout(b"0")
            view, routes = cluster.node("n1").members.view, Routes.decode(json.dumps(document).encode())
            for key in (b"key-%d" % number for number in range(50)):
                primaries = [routes.nodes[number].node for number in routes.primaries(cluster.digest(key))]
                assert primaries == list(view.preference(view.partition_of(cluster.digest(key)), 3))
            assert document["cluster_id"] == about.status()["cluster_id"]
            assert about.layout()["nodes"][0]["peer"] == "127.0.0.1:7000"

    run(scenario())
