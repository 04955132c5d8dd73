"""The example's C3 policy runs in its study and on real nodes."""

from __future__ import annotations

import runpy
import tomllib
from pathlib import Path

import pytest

from sadik.study import Options
from tests.installed import installed
from tests.system.cluster_harness import Cluster, wait_until

pytestmark = pytest.mark.deep

EXAMPLE = Path(__file__).parents[2] / "docs" / "example"


def test_study_finds_that_c3_cuts_the_tail_with_less_traffic_than_hedging(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    table = runpy.run_path(str(EXAMPLE / "studies" / "c3.py"))["run"](Options(repetitions=2))
    default_ms, hedge_ms, c3_ms = table.column("healthy_p99_ms")
    assert max(hedge_ms, c3_ms) < 20 < default_ms
    _, hedge_bytes, c3_bytes = table.column("sent_bytes")
    assert c3_bytes < hedge_bytes


def test_real_node_tries_several_primaries_of_a_key(tmp_path):
    """By default a node forwards all reads of a key to the same primary."""
    entry_points = tomllib.loads((EXAMPLE / "pyproject.toml").read_text())["project"]["entry-points"]
    with (
        installed(
            tmp_path, {"sadik.policies": {"c3": f"docs.example.{entry_points['sadik.policies']['c3']}"}}
        ),
        Cluster.form(tmp_path / "cluster", 4, options=["--replica-selection", "c3"]) as cluster,
    ):
        primaries = cluster.owners(b"key")
        (outsider,) = [node for node in cluster.nodes if node not in primaries]
        assert primaries[0].command(b"SET", b"key", b"value") == b"+OK"

        def has_tried_several():
            assert outsider.command(b"GET", b"key").endswith(b"value")
            counts = [node.metric("sadik_forwarded_operations_total", direction="in") for node in primaries]
            return sum(count > 0 for count in counts) > 1

        wait_until(has_tried_several, 60, "reads have gone to several primaries")
        assert "policy C3 failed" not in outsider.log.read_text()
