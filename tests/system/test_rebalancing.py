"""Layout changes on real nodes under load: no request fails, and no write is lost."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.cluster_load import Load, missing, sample
from tests.system.processes import TIMEOUT_S, live_processes, options

pytestmark = pytest.mark.deep

OPTIONS = ("--exchange-interval-ms", "0")


def change(cluster: Cluster, by: ClusterNode, **staged: Any) -> int:
    """Stage one change and commit it; returns the version."""
    plan = by.document("POST", "/v1/layout/stage", staged)
    assert not plan["refusal"], plan["refusal"]
    version: int = plan["version"]
    by.document("POST", "/v1/layout/commit", {"version": version, "force": False})
    return version


def assert_all_there(cluster: Cluster, keys: list[bytes]) -> None:
    """Every node returns every value, and all replicas are equal without any repair."""
    for node in cluster.running():
        assert missing(node, keys) == []
    assert cluster.difference(sample(keys, 300)) == ""


def test_nodes_join_and_leave_under_load(tmp_path: Path) -> None:
    with Cluster.form(tmp_path / "cluster", 3, options=OPTIONS) as cluster:
        fourth, fifth = cluster.add(), cluster.add()
        cluster.start()
        cluster.wait_ready()
        first = cluster[0]
        with Load([first, cluster[2]], b"moves", depth=8, rate=2000) as load:
            load.wait_for(2000)
            for staged in (
                {"action": "join", "node": fourth.name},
                {"action": "weight", "node": fourth.name, "capacity": 50},
                {"action": "replace", "node": "n2", "with": fifth.name},
                {"action": "leave", "node": fourth.name},
            ):
                cluster.wait_settled(change(cluster, first, **staged))
        assert load.failed() == []
        keys = load.acknowledged()
        assert_all_there(cluster, keys)
        # A node without partitions keeps no data.
        for node in (cluster[1], fourth):
            wait_until(lambda node=node: node.document("GET", "/v1/status")["keys"] == 0, 60, "space is back")


@pytest.mark.parametrize("processes", [1, 2])
def test_a_node_exits_cleanly_after_its_final_leave_and_cannot_return(tmp_path: Path, processes: int) -> None:
    """It stops when the other nodes have closed their links. A service manager must see no failure."""
    with Cluster(tmp_path, 2, options=options(processes)) as cluster:
        stayer, leaver = cluster.nodes
        cluster.start()
        wait_until(lambda: len(live_processes(stayer, "n2")) == processes, TIMEOUT_S, "n2 is a member")
        leaver.document("POST", "/v1/leave", {})
        assert leaver.wait_exit() == 0, leaver.log_tail()
        assert " error " not in leaver.log.read_text()
        leaver.start(wait=False)
        assert leaver.wait_exit() == 4


_ONLY_SIBLINGS_LEAVE = """
from sadik.api.http.routes import whole_node
from sadik.cli.node import main

async def leave(administration):
    await administration.processes.ask("leave")
    return administration.members()

whole_node.leave = leave
raise SystemExit(main())
"""


def test_a_node_fails_if_only_some_of_its_processes_have_left(tmp_path: Path) -> None:
    (tmp_path / "partial_leave.py").write_text(_ONLY_SIBLINGS_LEAVE)
    with Cluster(tmp_path, 2, options=options(2)) as cluster:
        stayer, leaver = cluster.nodes
        leaver.wrapper, leaver.module = ["env", f"PYTHONPATH={tmp_path}"], "partial_leave"
        cluster.start()
        wait_until(lambda: len(live_processes(stayer, "n2")) == 2, TIMEOUT_S, "n2 is a member")
        leaver.document("POST", "/v1/leave", {})
        assert leaver.wait_exit() == 4, leaver.log_tail()
        assert "run `sadik remove n2`" in leaver.log_tail()
        wait_until(lambda: stayer.document("POST", "/v1/members/remove", {"node": "n2"}), 60, "n2 is removed")
        assert stayer.members()["n2"] == "left"


@pytest.mark.torture
@pytest.mark.timeout(3600)
def test_nodes_are_killed_during_rebalancing(tmp_path: Path) -> None:
    """Fifty consecutive layout changes. During each, a random node is killed and restarted."""
    rng = random.Random(15)
    with Cluster.form(tmp_path / "cluster", 5, options=OPTIONS) as cluster:
        spare = cluster.add()
        spare.start()
        cluster.wait_ready()
        in_layout = {node.name for node in cluster.nodes} - {spare.name}
        with Load(cluster.nodes[:2], b"moves", depth=4, rate=500) as load:
            load.wait_for(2000)
            for _ in range(50):
                spares = sorted({node.name for node in cluster.nodes} - in_layout)
                staged: dict[str, Any] = {"action": "weight", "node": rng.choice(sorted(in_layout))}
                staged["capacity"] = rng.choice([50, 100, 200])
                kind = rng.choice(["join", "leave", "replace", "weight"])
                if kind == "join" and spares:
                    staged = {"action": "join", "node": spares[0]}
                    in_layout.add(spares[0])
                elif kind == "leave" and len(in_layout) > 3:
                    staged = {"action": "leave", "node": rng.choice(sorted(in_layout))}
                    in_layout.remove(staged["node"])
                elif kind == "replace" and spares:
                    staged = {"action": "replace", "node": rng.choice(sorted(in_layout)), "with": spares[0]}
                    in_layout ^= {staged["node"], spares[0]}
                version = change(cluster, cluster[0], **staged)
                victim = rng.choice(cluster.nodes[2:])
                victim.kill()
                victim.start()
                cluster.wait_settled(version, 120)
        assert_all_there(cluster, load.acknowledged())
