"""Real nodes run on each part."""

import json
import sqlite3
import stat
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

from sadik.testing import Cluster

KEYS = [f"key {number}" for number in range(100)]


def document(node, path):
    with urlopen(f"http://{node.http}/v1/{path}", timeout=10) as answer:
        return json.load(answer)


def write_kill_and_read(cluster):
    """Write with one node down, kill all nodes, and read everything."""
    cluster.kill("n3")
    for key in KEYS:
        cluster.client.put(key, key.encode())
    cluster.kill(*cluster.nodes)
    cluster.restart(*cluster.nodes)
    assert [cluster.client.get(key).value for key in KEYS] == [key.encode() for key in KEYS]


def test_engine(tmp_path):
    with Cluster(options=["--engine", "sqlite"], directory=tmp_path) as cluster:
        write_kill_and_read(cluster)
    (path,) = [one for one in (tmp_path / "n1").rglob("data.sqlite") if "hints" not in one.parts]
    with closing(sqlite3.connect(path)) as database:
        stored = b"".join(value for (value,) in database.execute("SELECT value FROM pairs"))
    assert all(key.encode() in stored for key in KEYS)


def test_hash():
    with Cluster(options=["--hash", "blake2b"]) as cluster:
        write_kill_and_read(cluster)
        assert document(cluster.nodes["n2"], "status")["hash"].startswith("blake2b")


def test_transport():
    with Cluster(transport="unix") as cluster:
        write_kill_and_read(cluster)
        for node in cluster.nodes.values():
            assert stat.S_ISSOCK(Path(node.peer.removeprefix("unix://")).stat().st_mode)


def test_placement():
    with Cluster(5, options=["--placement", "rendezvous"]) as cluster:
        write_kill_and_read(cluster)
        assert document(cluster.nodes["n5"], "layout")["placement"] == "rendezvous"


def test_resolver():
    with Cluster() as cluster:
        client = cluster.client
        client.set_properties(resolver="cart")
        client.put("cart", b"milk", context=b"")
        client.put("cart", b"bread", context=b"")
        assert client.get("cart").value == b"bread, milk"
