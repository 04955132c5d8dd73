"""Resolvers on real nodes: the Python client, the command line, and backups."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from sadik.client import SyncClient
from sadik.errors import InvalidRequest
from tests.installed import installed
from tests.system.cluster_harness import Cluster, ClusterNode

pytestmark = pytest.mark.deep


def sadik(node: ClusterNode, *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "sadik.cli.main", "--node", f"{node.host}:{node.http_port}"]
    return subprocess.run([*command, *map(str, arguments)], capture_output=True, text=True, timeout=100)


def client_of(node: ClusterNode) -> SyncClient:
    return SyncClient([f"{node.host}:{node.resp_port}"])


def test_clients_get_the_resolved_value(tmp_path: Path) -> None:
    with Cluster.form(tmp_path, 1) as cluster, client_of(node := cluster[0]) as client:
        client.put("score", b"30", context=b"")
        first = client.get("score")
        client.put("score", b"4", context=b"")
        assert client.get("score").value == b"4"
        client.set_properties(resolver="greatest")
        with client_of(node) as other:
            for reply in (client.get("score"), other.get_many(["score"], r=1)["score"]):
                assert (reply.value, reply.values) == (b"30", [b"4", b"30"])
                assert first.clock < reply.clock
        assert (node.command(b"GET", b"score"), client.get("nothing").value) == (b"30", None)
        client.put("score", b"many", context=b"")
        reply = client.get("score")
        with pytest.raises(InvalidRequest, match="'greatest' raised ValueError: a sibling is not a decimal"):
            _ = reply.value
        client.put("score", b"31", context=reply.context)
        assert client.get("score").value == b"31"
        refused = sadik(node, "bucket", "set", "0", "resolver=carts")
        assert "unknown resolver 'carts'; available: " in refused.stderr
        reset = sadik(node, "--json", "bucket", "set", "0", "resolver=default")
        assert "resolver" not in json.loads(reset.stdout)


def test_siblings_survive_backups_and_the_removal_of_the_resolver_package(tmp_path: Path) -> None:
    package, backup = tmp_path / "package", tmp_path / "backup"
    package.mkdir()
    (package / "joining.py").write_text("def join(values): return b'+'.join(values)\n")
    with Cluster(tmp_path / "first", 1) as first:
        with installed(package, {"sadik.resolvers": {"join": "joining:join"}}):
            first.start()
            first.wait_ready()
            assert sadik(first[0], "bucket", "set", "0", "resolver=join", "siblings_max=9").returncode == 0
            for value in (b"milk", b"bread"):
                first[0].command(b"SADIK.PUT", b"cart", b"", value)
            assert sadik(first[0], "backup", backup).returncode == 0
            with Cluster.form(tmp_path / "second", 1) as second:
                assert sadik(second[0], "restore", backup).returncode == 0
                assert second[0].command(b"GET", b"cart") == b"bread+milk"
        first[0].restart()
        first.wait_ready()
        with client_of(first[0]) as client:
            reply = client.get("cart")
        assert reply.values == [b"bread", b"milk"]
        with pytest.raises(InvalidRequest, match=r"node n1 cannot resolve .* unknown resolver 'join'"):
            _ = reply.value
    with Cluster.form(tmp_path / "third", 1) as third, client_of(third[0]) as client:
        assert "bucket 0 is restored without its resolver" in sadik(third[0], "restore", backup).stderr
        assert client.properties()["siblings_max"] == 9
        assert client.get("cart").values == [b"bread", b"milk"]
