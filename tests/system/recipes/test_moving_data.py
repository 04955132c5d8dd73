"""The recipes of docs/moving-data.md, and the change of a node's process count."""

from __future__ import annotations

import re

import pytest

from tests.system.cluster_harness import wait_until
from tests.system.recipes.deployment import MARKS, deployed
from tests.system.recipes.manual import Section

pytestmark = [*MARKS, pytest.mark.torture]

GOALS = Section("moving-data.md", "Adding and removing nodes")
ADD = Section("moving-data.md", "Add a node")
REPLICAS = Section("moving-data.md", "Change the number of replicas")
PROGRESS = Section("moving-data.md", "Progress")
REVERT = Section("moving-data.md", "Revert a change")
LOST = Section("moving-data.md", "A node that does not come back")
PLACEMENT = Section("moving-data.md", "Change the placement")
PROCESSES = Section("how-large.md", "Change the number")


def test_a_cluster_grows_and_shrinks(setting):
    with deployed(setting) as cluster:
        cluster.follow(ADD.blocks[0])
        cluster.check()

        cluster.follow(REPLICAS.blocks[0])
        cluster.run(PROGRESS["sadik moves --watch"])
        cluster.check()

        cluster.run(GOALS["sadik leave"])
        cluster.commit_plan()
        cluster.run(GOALS["sadik --node"])
        assert cluster.named("n2").wait_exit() == 0
        cluster.check()

        # A node that was started but never joined is stopped.
        cluster.launch("n5")
        assert cluster.named("n5").stop() == 0
        cluster.wait_down("n5")
        follow_advice(cluster, "n5")


def follow_advice(cluster, name):
    """The doctor and a refused conversion suggest the same command, and that command fixes the problem."""
    conversion = "sadik bucket set 0 together=true"

    def advises_removal(output):
        assert "not in the layout" in output
        assert re.findall(r"`(.+?)`", output) == [f"sadik remove {name}"], output
        return True

    # Seconds after a layout change, leaders hand over. The doctor also reports their partitions meanwhile.
    wait_until(lambda: advises_removal(cluster.diagnosis("not in the layout")), 10, "one piece of advice")
    advises_removal(cluster.run(conversion, 1))
    cluster.run(f"sadik remove {name}")
    cluster.run(conversion)
    cluster.check()


def test_other_layout_changes(setting):
    with deployed(setting, buckets=("0", "locks")) as cluster:
        cluster.run("sadik bucket set locks --consistent")
        cluster.launch("n5", "n6")
        cluster.run(GOALS["sadik join"])
        cluster.commit_plan()
        cluster.run(PROGRESS["sadik moves --rate-max"])
        cluster.run(GOALS["sadik weight"])
        cluster.commit_plan()
        cluster.check()

        cluster.run(GOALS["sadik replace n2"])
        cluster.run(REVERT["sadik plan --revert"])
        assert cluster[0].layout()["staged"] == []
        cluster.run(GOALS["sadik replace n2"])
        cluster.commit_plan()
        cluster.run(GOALS["sadik --node"])
        assert cluster.named("n2").wait_exit() == 0
        cluster.check()

        cluster.follow(PLACEMENT.blocks[0])
        cluster.commit_plan()
        assert "placed by tokens with 16 vnodes" in cluster.run("sadik ring")
        cluster.check()

        for count in (2, 1):
            options = [*cluster.options, PROCESSES["--processes"], str(count), "--process-ports", "0"]
            version = cluster[0].layout()["version"]
            cluster.restart("n3", options)
            cluster.wait_settled(version + 1)
            cluster.check()

        # The operator skips the last step of a decommissioning.
        cluster.run(GOALS["sadik leave"], n2="n5")
        cluster.commit_plan()
        assert cluster.named("n5").stop() == 0
        cluster.wait_down("n5")
        follow_advice(cluster, "n5")


def test_permanently_lost_nodes_are_replaced_or_removed(setting):
    def wait_blocked(message):
        pattern = ".*".join(map(re.escape, message.split("...")))
        wait_until(lambda: re.search(pattern, cluster.run("sadik moves")), 60, message, every_s=0.3)

    with deployed(setting, buckets=("0", "locks")) as cluster:
        cluster.run("sadik bucket set locks --consistent")
        cluster.lose("n3")
        cluster.diagnosis("sadik replace")
        cluster.application.write(cluster[0])
        cluster.launch("n6")
        cluster.run(GOALS["sadik replace n3"])
        cluster.commit_plan()
        cluster.run(GOALS["sadik remove"])
        assert "has left the cluster for good" in cluster.refusal("n3")
        cluster.check()

        # A joining node is lost before it has its data.
        cluster.launch("n4")
        cluster.run("sadik join n4")
        cluster.lose("n4")
        cluster.run("sadik commit PLAN")
        wait_blocked(LOST["is down, and"])
        cluster.run(LOST["sadik plan --revert"])
        cluster.run("sadik moves --watch")
        follow_advice(cluster, "n4")

        # Two of three nodes are lost.
        cluster.run("sadik repair --all")
        cluster.lose("n2", "n6")
        cluster.launch("n5", "n7")
        cluster.run("sadik join n5")
        cluster.run(f"sadik commit PLAN {LOST['--force']}")
        wait_blocked(LOST["most replicas"])
        cluster.run(LOST["sadik plan --revert --force"])
        cluster.run("sadik replace n2 n5")
        cluster.run("sadik replace n6 n7")
        assert "agree to layout" in cluster.run("sadik commit PLAN", 1)
        cluster.run(f"sadik commit PLAN {LOST['--force']}")
        wait_blocked(LOST["most replicas"])
        cluster.run(f"{LOST['sadik remove']} n2 n6")
        cluster.run("sadik moves --watch")
        cluster.check(lasting="bucket locks may have lost acknowledged writes")
