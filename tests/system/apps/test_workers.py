"""Libraries that discover their workers with CLIENT LIST see the workers of all nodes."""

from __future__ import annotations

import pytest

from tests.system.apps.programs import output_of
from tests.system.cluster_harness import Cluster
from tests.system.conftest import needs

pytestmark = pytest.mark.deep


@needs("npm")
def test_bullmq_finds_the_workers_at_other_nodes(bullmq, tmp_path):
    with Cluster.form(tmp_path, 3) as cluster:
        ports = [node.resp_port for node in cluster.nodes]
        assert output_of("node", bullmq / "bullmq_workers.js", *ports) == ["w0", "w1", "w2"]
