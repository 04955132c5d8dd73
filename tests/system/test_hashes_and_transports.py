"""Real nodes with a hash function and a transport from a plugin package."""

from __future__ import annotations

import subprocess
import sys
import tempfile

import pytest

from sadik.client import SyncClient
from tests.example_parts import example_parts
from tests.system import processes
from tests.system.cluster_harness import Cluster

pytestmark = pytest.mark.deep

WITH_FAULTS = """
from sadik.testing import Cluster
with Cluster(options=["--hash", "blake2b"], transport="unix") as cluster:
    assert all(node.peer.startswith("unix:///") for node in cluster.nodes.values())
    cluster.split("n1")
    cluster.client.put("key", b"value")
    cluster.heal()
    cluster.kill("n2")
    cluster.restart("n2")
    print(cluster.client.get("key").value)
"""


@pytest.fixture
def sockets(tmp_path):
    """A directory with a short path, for Unix sockets. The example's plugins are installed."""
    with example_parts(tmp_path / "parts"), tempfile.TemporaryDirectory() as directory:
        yield directory


def test_testing_cluster_accepts_a_plugin_hash_and_transport(sockets):
    # Runs in a subprocess, because the process that forks the nodes discovers plugins only once.
    result = subprocess.run([sys.executable, "-c", WITH_FAULTS], capture_output=True, text=True, check=False)
    assert result.stdout == "b'value'\n", result.stderr


def test_multi_process_node_joins_and_adopts_the_hash_of_the_cluster(sockets, tmp_path):
    with Cluster(tmp_path / "cluster", 2, options=processes.options(None)) as cluster:
        founder, other = cluster.nodes
        founder.options += ["--hash", "blake2b"]
        founder.start()
        base_options = [*other.options, "--peer", f"unix://{sockets}/n2", "--processes", "2"]
        other.options = [*base_options, "--hash", "sha256"]
        with pytest.raises(
            RuntimeError, match="cannot join with hash 'sha256': the seeds' cluster has hash 'blake2b'"
        ):
            other.start()
        other.options = base_options
        try:
            other.start()
            cluster.join([other])
            assert other.document("GET", "/v1/status")["hash"].startswith("blake2b-128@")
            assert f"unix://{sockets}/n2~2" in str(founder.document("GET", "/v1/members"))
            with SyncClient([f"127.0.0.1:{other.resp_port}"], bucket="b") as client:
                for number in range(50):
                    client.put(f"key{number}", b"%d" % number)
                assert other.stop() == 0
                other.options = [*base_options, "--hash", "blake3"]
                with pytest.raises(
                    RuntimeError, match="created with hash 'blake2b'; it cannot be started with"
                ):
                    other.start()
                other.options = base_options
                other.start()
                cluster.wait_ready()
                assert [client.get(f"key{n}").value for n in range(50)] == [b"%d" % n for n in range(50)]
        finally:
            if other.running:
                processes.kill_whole(other)
