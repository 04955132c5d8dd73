"""The recipes of docs/sites.md."""

from __future__ import annotations

import pytest

from tests.system.cluster_harness import wait_until
from tests.system.recipes.deployment import MARKS, deployed
from tests.system.recipes.manual import Section

pytestmark = MARKS

SETUP = Section("sites.md", "Choose a setup")
HOMES = Section("sites.md", "Home sites")
FAILBACK = Section("sites.md", "Failback")
RETIRE = Section("sites.md", "Retire a site")
BUCKETS = ("0", "sessions", "carts", "jobs")


def test_three_sites_survive_a_dead_node_and_retire_one_site(setting):
    with deployed(setting, 7, buckets=BUCKETS, zones=("ams", "nyc", "fra")) as cluster:
        for block in SETUP.blocks:
            cluster.follow(block)
            cluster.run("sadik moves --watch")
        cluster.check()

        wait_until(
            lambda: all(node.request("GET", "/v1/can-stop")[0] == 200 for node in cluster.nodes), 30, "calm"
        )
        cluster.lose("n5")

        def increment(node, bucket):
            with cluster.application.connect(node, bucket) as client:
                return client.incr(node.zone if bucket != "jobs" else "ids")

        ams = [node for node in cluster.running() if node.zone == "ams"]
        for bucket in ("sessions", "carts"):
            assert [increment(node, bucket) for node in (*ams, cluster[1], cluster[1])] == [1, 2, 3, 1, 2]
        assert [increment(node, "jobs") for node in cluster.running()] == [1, 2, 3, 4, 5, 6]
        cluster.launch("n5")

        for bucket in BUCKETS[1:]:
            cluster.run(RETIRE["sadik bucket set"], carts=bucket)
            cluster.run(RETIRE["sadik moves"])
        cluster.run(RETIRE["sadik leave n2"])
        cluster.run(RETIRE["sadik commit PLAN --wait"])
        for name in ("n2", "n5"):
            cluster.run(RETIRE["sadik --node"], n2=name)
            assert cluster.named(name).wait_exit() == 0
        cluster.run("sadik bucket set 0 together=true")
        cluster.check()


@pytest.mark.torture
def test_a_home_site_moves_fails_back_and_is_lost_with_half_of_the_nodes(setting):
    with deployed(setting, 4, buckets=("0", "sessions", "jobs"), zones=("ams", "nyc")) as cluster:
        for command in (SETUP["sadik bucket set sessions"], SETUP["sadik bucket set jobs"]):
            cluster.run(command)
            cluster.run("sadik moves --watch")
        cluster.run(HOMES["sadik bucket set"])
        cluster.check()

        # Buckets with default quorums need nodes of both sites.
        rounds = cluster.application.rounds
        default = rounds.pop("0")
        cluster.lose("n2", "n4")
        cluster.diagnosis("Site nyc is unreachable")
        cluster.application.write(cluster[0])
        cluster.launch("n2", "n4")
        wait_until(lambda: "failback" not in cluster.run(FAILBACK["sadik moves"]), 60, "the failback")
        rounds["0"] = default
        cluster.check()

        cluster.run("sadik repair --all")
        cluster.lose("n2", "n4")
        assert "`sadik leave n2 n4`, commit, and run `sadik remove n2 n4`" in cluster.diagnosis("Site nyc")
        cluster.run(RETIRE["sadik leave n2"], n5="n4")
        cluster.run(RETIRE["sadik commit PLAN --force"])
        cluster.run(RETIRE["sadik remove"], n5="n4")
        cluster.run(RETIRE["sadik moves"])
        for words in ("sessions -n ams=2", "jobs -n ams=2 --home ams"):
            cluster.run(f"sadik bucket set {words}")
            cluster.run(RETIRE["sadik moves"])
        cluster.run("sadik bucket set 0 together=true")
        cluster.check()
