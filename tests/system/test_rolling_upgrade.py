"""A rolling upgrade and downgrade under load: only requests in flight to a stopping node fail."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from sadik.client import SyncClient
from sadik.errors import Unavailable
from tests.system.cluster_harness import Cluster, ClusterNode, HttpProblem, wait_until
from tests.system.cluster_load import LOST, Load, missing, sample
from tests.system.versions import UPGRADED_IN_TURN, WITH_EXACT_BUCKETS, built, replace_all, replace_version

pytestmark = pytest.mark.deep


def has_all_reports(node: ClusterNode) -> bool:
    return all(entry["report"] for entry in node.document("GET", "/v1/overview")["nodes"])


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "commit",
    [
        UPGRADED_IN_TURN[0],
        *(pytest.param(commit, marks=pytest.mark.torture) for commit in UPGRADED_IN_TURN[1:]),
    ],
)
def test_upgrade_and_downgrade_under_load(commit: str, tmp_path: Path) -> None:
    released = built(commit)
    cluster = Cluster(tmp_path / "cluster", 3)
    for node in cluster.nodes:
        node.tree = released
    added, stops = 0, []
    with cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        assert cluster[0].document("PATCH", "/v1/buckets/1", {"consistent": True})["consistent"]
        # A node that starts answers LOADING until it can serve, so clients wait for the whole cluster.
        with Load(cluster.nodes, b"upgrade", depth=4, rate=1000) as load:
            for tree in (None, released):
                for node in cluster.nodes:
                    load.wait_for(500)
                    stops.append(replace_version(cluster, node, tree))
                    for other in cluster.nodes:
                        added += 1
                        assert other.command(b"INCR", b"visits").startswith(b":")
                        assert other.command(b"HSET", b"last", other.name.encode(), b"%d" % added)[:1] == b":"
                        assert other.command(b"RPUSH", b"jobs", b"job") == b":%d" % added
                        assert other.pipeline([(b"SELECT", b"1"), (b"INCR", b"ids")])[1] == b":%d" % added
                        wait_until(partial(has_all_reports, other), 20, "each version reads all reports")
            load.wait_for(500)
            load.stop()
            for request in load.failed():
                # The request was in flight to a node that stopped.
                assert request.reply == LOST
                assert any(
                    request.node == name and began_s <= request.ended_s and request.began_s <= ended_s
                    for name, began_s, ended_s in stops
                ), request
            keys = load.acknowledged()
            for node in cluster.nodes:
                assert missing(node, keys) == []
                assert node.command(b"GET", b"visits") == b"%d" % added
                assert node.command(b"HGET", b"last", b"n3") == b"%d" % added
            assert cluster.difference(sample(keys, 300)) == ""


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_downgrade_after_using_a_single_partition_bucket(tmp_path: Path) -> None:
    """The steps of the manual are enough. Before them, the released version refuses to start."""
    released = built(WITH_EXACT_BUCKETS)
    cluster = Cluster(tmp_path / "cluster", 3, options=["--partitions", "16"])
    first, *_, last = cluster.nodes
    keys = [b"key%d" % number for number in range(30)]
    script = (b"EVAL", b"redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", b"2")

    def fill(database: bytes) -> None:
        assert {*first.pipeline([(b"SELECT", database), *((b"SET", key, key) for key in keys)])} == {b"+OK"}

    def change(bucket: str, **properties: bool) -> str:
        try:
            first.document("PATCH", f"/v1/buckets/{bucket}", properties)
        except HttpProblem as problem:
            return str(problem.document["detail"])
        return ""

    for node in cluster.nodes:
        node.tree = released
    with cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        fill(b"2")
        replace_all(cluster, None)
        wait_until(lambda: not change("0", together=True), 30, "the bucket is together")
        assert (change("1", consistent=True), change("1", consistent=False)) == ("", "")
        fill(b"0")
        fill(b"1")
        assert first.request("DELETE", "/v1/buckets/2")[0] < 300
        # Database 3 switches to a single coordinator automatically.
        assert first.pipeline([(b"SELECT", b"3"), *((*script, key, b"sum") for key in keys)])[-1] == b":30"
        assert last.stop() == 0
        last.tree = released
        with pytest.raises(RuntimeError):
            last.start()
        last.tree = None
        last.start()
        cluster.wait_ready()
        wait_until(lambda: first.request("DELETE", "/v1/buckets/0")[0] < 300, 30, "the bucket is removed")
        fill(b"0")
        replace_all(cluster, released)
        for node in cluster.nodes:
            for database, expected in ((b"0", keys), (b"1", keys), (b"3", [b"1"] * len(keys))):
                assert (
                    node.pipeline([(b"SELECT", database), *((b"GET", key) for key in keys)])[1:] == expected
                )
            assert node.pipeline([(b"SELECT", b"2"), (b"EXISTS", *keys)])[1] == b":0"
        for node in cluster.nodes:
            assert node.pipeline([(b"SELECT", b"1"), (b"SET", node.name.encode(), b"v")])[1] == b"+OK"


def write_until(stop_writing: threading.Event, addresses: list[str], secret: str) -> list[str]:
    """Write one key after the other; returns those that were acknowledged."""
    acknowledged = []
    with SyncClient(addresses, secret=secret) as client:
        for number in count():
            if stop_writing.is_set():
                return acknowledged
            key = f"{secret} {number}"
            try:
                client.put(key, key.encode())
                acknowledged.append(key)
            except Unavailable as error:
                # With ``maybe_applied``, the request was in flight to a node that stopped.
                if not error.maybe_applied:
                    raise
    raise AssertionError("a count has no end")


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_secret_rotation_under_load(tmp_path: Path) -> None:
    """The first round of restarts is also an upgrade. The client gets the new secret between the rounds."""
    files = {name: tmp_path / name for name in ("old", "new")}
    for name, file in files.items():
        file.write_text(f"the {name} secret of all\n")
    cluster = Cluster(tmp_path / "cluster", 3, options=["--secret-file", str(files["old"])])
    for node in cluster.nodes:
        node.tree, node.secret = built(UPGRADED_IN_TURN[0]), "the old secret of all"
    addresses = [f"{node.host}:{node.resp_port}" for node in cluster.nodes]
    with cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        for known, options in (
            ("old", [files["new"], "--old-secret-file", files["old"]]),
            ("new", [files["new"]]),
        ):
            secret = f"the {known} secret of all"
            with ThreadPoolExecutor(1) as pool:
                stop_writing = threading.Event()
                writer = pool.submit(write_until, stop_writing, addresses, secret)
                for node in cluster.nodes:
                    node.secret = secret
                    node.options = ["--secret-file", *map(str, options)]
                    replace_version(cluster, node, None)
                stop_writing.set()
                acknowledged = writer.result()
            assert len(acknowledged) > 100
            assert (cluster[0].metric("sadik_old_secret_total") > 0) == (known == "old")
            for rejection in ("not let in", "rejected a connection"):
                assert [node.log.read_text().count(rejection) for node in cluster.nodes] == [0, 0, 0]
            with SyncClient(addresses, secret="the new secret of all") as client:
                found = client.get_many(acknowledged)
            assert {key: reply.value for key, reply in found.items()} == {
                key: key.encode() for key in acknowledged
            }
        cluster[0].secret = "the old secret of all"
        with pytest.raises(HttpProblem, match="401"):
            cluster[0].members()
