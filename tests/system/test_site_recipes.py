"""The recipes of docs/sites.md work as typed, and their buckets survive the loss of a node."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import redis

from tests.system.cluster_harness import Cluster, wait_until
from tests.system.command_lines import sadik

PAGE = Path(__file__).parents[2] / "docs" / "sites.md"
RECIPES = [shlex.split(line) for line in re.findall(r"^sadik (bucket set .*)", PAGE.read_text(), re.M)]


def test_each_recipe_keeps_one_order_while_a_node_is_dead(tmp_path):
    with Cluster(tmp_path, 7, zones=("ams", "nyc", "fra")) as cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        for words in RECIPES:
            sadik(cluster[0], *words)
            cluster.wait_settled(cluster[0].layout()["version"])
        wait_until(
            lambda: all(one.request("GET", "/v1/can-stop")[0] == 200 for one in cluster.nodes), 30, "calm"
        )
        cluster[4].kill()
        wait_until(lambda: all(one.members()["n5"] != "alive" for one in cluster.running()), 30, "n5 is down")

        def increment(node, bucket):
            with redis.Redis(port=node.resp_port, single_connection_client=True) as client:
                client.execute_command("SADIK.USE", bucket)
                return client.incr(node.zone if bucket != "jobs" else "ids")

        ams = [one for one in cluster.running() if one.zone == "ams"]
        for bucket in ("sessions", "carts"):
            assert [increment(one, bucket) for one in (*ams, cluster[1], cluster[1])] == [1, 2, 3, 1, 2]
        assert [increment(one, "jobs") for one in cluster.running()] == [1, 2, 3, 4, 5, 6]
