"""A node that restarts while another one is down loses none of its features."""

from __future__ import annotations

from pathlib import Path

import pytest

from sadik.backup.originals import opened
from sadik.features.access.users import UserRegistry
from tests.system.cluster_harness import Cluster

pytestmark = pytest.mark.deep

SECRET = "the secret of all nodes"


def test_limits_caches_homes_and_strong_password_hashes_stay_available(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text(SECRET)
    options = ["--partitions", "16", "--secret-file", str(tmp_path / "secret")]
    with Cluster(tmp_path / "cluster", 3, options=options) as cluster:
        first, _, last = cluster.nodes
        for node in cluster.nodes:
            node.secret = SECRET
        cluster.start()
        cluster.join(cluster.nodes[1:])
        last.kill()
        first.restart()
        cluster.wait_ready()
        for properties in (
            {"requests_per_second": 100},
            {"bytes_max": 1 << 24, "evict": True},
            {"updates": "one"},
            {"home": "default"},
        ):
            assert properties.items() <= first.document("PATCH", "/v1/buckets/b", properties).items()
        first.document("POST", "/v1/users", {"action": "add", "name": "ann"})
        assert first.stop() == 0
    with opened(str(first.directory / "log")) as engine:
        # The number of scrypt passes follows the salt and the key.
        assert UserRegistry(engine).account("ann").password[48:] == b"\x05"
