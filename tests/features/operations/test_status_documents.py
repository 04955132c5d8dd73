"""What a node tells of itself and of the layout: the state as it is, and addresses of who is up."""

from __future__ import annotations

import json

from sadik.client.routes import Routes
from tests.node.cluster import Cluster, run


def test_status_follows_the_node() -> None:
    async def scenario() -> None:
        async with Cluster(2, zones=("a", "b")) as cluster:
            assert (await cluster.set("n1", b"k", b"v", w=2)).ok
            found = cluster.node("n2").about.status()
            assert json.loads(json.dumps(found)) == found
            wanted = {
                "node": "n2",
                "zone": "b",
                "members": 2,
                "live_members": 2,
                "keys": 1,
                "in_layout": True,
            }
            assert {name: found[name] for name in wanted} == wanted
            assert found["peer"] == "127.0.0.1:7001"
            cluster.crash("n1")
            await cluster.wait_until(lambda: cluster.node("n2").about.status()["live_members"] == 1)
            assert (await cluster.set("n2", b"k", b"w", w=1)).ok
            await cluster.wait_until(lambda: cluster.node("n2").about.status()["hints"] == 1)

    run(scenario())


def test_clients_learn_where_each_partition_is_and_who_is_down() -> None:
    """A client asks the first owner that is up: a wrong word here is a hop for every request."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.crash("n3")
            about = cluster.node("n1").about
            await cluster.wait_until(
                lambda: [node["up"] for node in about.client_layout(b"0")["nodes"]] == [1, 1, 0]
            )
            found = about.client_layout(b"0")
            view, routes = cluster.node("n1").members.view, Routes.decode(json.dumps(found).encode())
            for key in (b"key-%d" % number for number in range(50)):
                places = [routes.nodes[number].node for number in routes.primaries(cluster.digest(key))]
                assert places == list(view.preference(view.partition_of(cluster.digest(key)), 3))
            assert found["cluster_id"] == about.status()["cluster_id"]
            assert about.layout()["nodes"][0]["peer"] == "127.0.0.1:7000"

    run(scenario())
