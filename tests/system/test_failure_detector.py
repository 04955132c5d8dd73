"""The example's phi accrual detector runs on real nodes."""

from __future__ import annotations

import pytest

from tests.installed import installed
from tests.system import processes
from tests.system.cluster_harness import Cluster, wait_until

pytestmark = pytest.mark.deep

OBSERVED = """
import logging
from docs.example.sadik_example.phi import SAMPLES_MIN, PhiAccrual

class Observed(PhiAccrual):
    def on_heartbeat(self, node, now_ms):
        super().on_heartbeat(node, now_ms)
        if len(self.intervals_ms[node]) == SAMPLES_MIN:
            logging.getLogger(node).error(f"phi has learned {node};")

    def suspicion(self, node, now_ms, default):
        return super().suspicion(node, now_ms, 0)
"""
"""Logs its progress, and never falls back on the default timeout."""
OPTIONS = ["--failure-detector", "phi", "--peer-timeout-ms", "10m"]


@pytest.fixture(autouse=True)
def package(tmp_path):
    (tmp_path / "observed.py").write_text(OBSERVED)
    with installed(tmp_path, {"sadik.policies": {"phi": "observed:Observed"}}):
        yield


def wait_learned(node, peer):
    wait_until(lambda: f"phi has learned {peer};" in node.log.read_text(), 60, f"phi has learned {peer}")


def test_phi_demotes_a_frozen_node(tmp_path):
    with Cluster.form(tmp_path / "cluster", 3, options=OPTIONS) as cluster:
        observer, _, victim = cluster.nodes

        def is_demoted():
            members = observer.document("GET", "/v1/members")["members"]
            return any(member["node"] == victim.name and member.get("passed_over") for member in members)

        wait_learned(observer, victim.name)
        wait_until(lambda: not is_demoted(), 90, "the node coordinates")
        victim.pause()
        wait_until(is_demoted, 60, "the node is demoted")
        assert not any("is disabled" in node.log.read_text() for node in cluster.nodes)


def test_each_process_of_a_node_runs_the_detector(tmp_path):
    with Cluster(tmp_path / "cluster", 1, options=[*processes.options(2), *OPTIONS]) as cluster:
        node = cluster[0].start()
        try:
            wait_learned(node, node.name)
            wait_learned(node, f"{node.name}~2")
        finally:
            processes.kill_whole(node)
