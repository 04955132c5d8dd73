"""``sadik.testing.Cluster`` for users' tests: its interface, and its fault injection."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from sadik.errors import InvalidRequest, SadikError
from sadik.testing import Cluster, ClusterError
from tests.testing.members import up

PROJECT = """
import sys

def test_without_a_cluster():
    costly = ("sadik", "numpy", "aiohttp", "asyncio")
    found = sorted(name for name in sys.modules if name.split(".")[0] in costly)
    assert found == ["sadik", "sadik.pytest_plugin"]
"""


def test_pytest_plugin_imports_nothing_heavy_without_a_cluster(tmp_path: Path) -> None:
    """pytest imports every plugin that is installed, each time it starts."""
    (tmp_path / "test_project.py").write_text(PROJECT)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:asyncio", "-p", "no:hypothesispytest"]
    command += ["-p", "no:anyio", "-p", "no:xdist", "-p", "no:benchmark"]
    # pytest's own debugging plugin imports pdb, and that imports asyncio.
    command += ["-p", "no:debugging"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.deep
def test_fixture_gives_a_cluster_that_serves(sadik_cluster: Cluster) -> None:
    """Through its own client, any Redis client, and HTTP."""
    sadik_cluster.client.put("greeting", b"hello")
    for address in sadik_cluster.addresses:
        host, _, port = address.partition(":")
        with redis.Redis(host, int(port)) as client:
            assert client.get("greeting") == b"hello"
    assert [up(node) for node in sadik_cluster.nodes.values()] == [["n1", "n2", "n3"]] * 3


@pytest.mark.deep
def test_kill_and_restart(shared: Cluster) -> None:
    """A node keeps its data and its addresses. A node that was killed externally can be restarted too."""
    shared.client.put("kept", b"1")
    n1, n2, n3 = shared.nodes.values()
    before = n2.resp, n2.http
    shared.kill("n2")
    assert (n2.running, up(n1), up(n3)) == (False, ["n1", "n3"], ["n1", "n3"])
    shared.client.put("meanwhile", b"2")
    shared.restart("n2")
    assert (n2.running, (n2.resp, n2.http), up(n2)) == (True, before, ["n1", "n2", "n3"])
    with redis.Redis(port=int(n2.resp.rpartition(":")[2])) as client:
        assert client.mget("kept", "meanwhile") == [b"1", b"2"]
    os.kill(n3.pid, signal.SIGKILL)
    shared.restart("n3")
    shared.kill("n1", "n2")
    shared.restart()
    assert [node.running for node in shared.nodes.values()] == [True] * 3


@pytest.mark.deep
def test_misuse_raises_clear_errors(shared: Cluster) -> None:
    with pytest.raises(InvalidRequest, match="unknown node 'n4'; available: n1, n2, n3"):
        shared.kill("n4")
    with pytest.raises(InvalidRequest, match="more than one side"):
        shared.split(["n1", "n2"], "n1")
    with pytest.raises(InvalidRequest, match="at least one node"):
        Cluster(0)
    with pytest.raises(ClusterError, match="n1 exited: sadik-node: partitions must be"):
        Cluster(1, options=["--partitions", "3"])
    assert issubclass(ClusterError, SadikError)


@pytest.mark.deep
def test_unusable_directory_is_reported_and_no_process_is_killed(tmp_path: Path) -> None:
    """A node that was never started has no process to kill. A missing directory is created."""
    (tmp_path / "file").write_text("")
    program = "import sys; from sadik.testing import Cluster; Cluster(1, directory=sys.argv[1]); print('ok')"
    for directory, expected in (("new/one", "ok\n"), ("file", "")):
        result = subprocess.run(
            [sys.executable, "-c", program, tmp_path / directory],
            capture_output=True,
            text=True,
            timeout=120,
            # If the program killed its process group, that must not be the group of the tests.
            start_new_session=True,
        )
        assert result.returncode == int(not expected), result
        assert result.stdout == expected
    assert "FileExistsError" in result.stderr
