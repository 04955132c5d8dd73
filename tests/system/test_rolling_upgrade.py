"""One node after another changes its version, there and back, while clients work: nobody notices."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path

import pytest
from redis.cluster import RedisCluster

from sadik.client import SyncClient
from sadik.errors import Unavailable
from tests.system.cluster_harness import Cluster, ClusterNode, HttpProblem, free_ports, wait_until
from tests.system.cluster_load import LOST, Load, missing, sample
from tests.system.slot_harness import masters_at, port_of
from tests.system.versions import UPGRADED_IN_TURN, WITH_EXACT_BUCKETS, built, replace_version

pytestmark = pytest.mark.deep

EARLIER = "6a0322e"
"""A commit without limits, slots and exact buckets."""


@pytest.fixture(scope="module")
def earlier() -> Path:
    return built(EARLIER)


@pytest.fixture(scope="module")
def released() -> Path:
    return built(WITH_EXACT_BUCKETS)


def has_all_reports(node: ClusterNode) -> bool:
    return all(one["report"] for one in node.document("GET", "/v1/overview")["nodes"])


def try_a_limit(node: ClusterNode, *, later: list[str]) -> None:
    """Earlier versions cannot read a bucket with a limit, so it waits for all nodes."""

    def put(**properties: int) -> str:
        try:
            node.document("PUT", "/v1/buckets/limited", properties)
        except HttpProblem as problem:
            return str(problem.document["detail"])
        return ""

    refusal = f"limits need a newer version of Sadik on node {', '.join(later)}" if later else ""
    wait_until(lambda: put(requests_per_second=1000) == refusal, 10, f"the answer is {refusal!r}")
    assert put() == ""


@pytest.mark.timeout(600)
def test_a_limit_waits_for_the_upgrade_of_all_nodes(earlier: Path, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "cluster", 3)
    for node in cluster.nodes:
        node.tree = earlier
    with cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        for node in cluster.nodes:
            replace_version(cluster, node, None)
            try_a_limit(node, later=[one.name for one in cluster.nodes if one.tree])


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "commit",
    [UPGRADED_IN_TURN[0], *(pytest.param(one, marks=pytest.mark.torture) for one in UPGRADED_IN_TURN[1:])],
)
def test_upgrade_and_way_back_under_load(commit: str, tmp_path: Path) -> None:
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
                # It was on its way to a node that stopped.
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
def test_way_back_from_a_bucket_that_was_together(released: Path, tmp_path: Path) -> None:
    """The steps of the manual are enough. Until then the released version stays out."""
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
        for node in cluster.nodes:
            if node is last:
                assert "newer version of Sadik on node n3" in change("0", together=True)
            replace_version(cluster, node, None)
        wait_until(lambda: not change("0", together=True), 30, "the bucket is together")
        assert (change("1", consistent=True), change("1", consistent=False)) == ("", "")
        fill(b"0")
        fill(b"1")
        assert first.request("DELETE", "/v1/buckets/2")[0] < 300
        # Database 3 gets one coordinator by itself.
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
        for node in cluster.nodes:
            replace_version(cluster, node, released)
            for database, expected in ((b"0", keys), (b"1", keys), (b"3", [b"1"] * len(keys))):
                assert (
                    node.pipeline([(b"SELECT", database), *((b"GET", key) for key in keys)])[1:] == expected
                )
            assert node.pipeline([(b"SELECT", b"2"), (b"EXISTS", *keys)])[1] == b":0"
        for node in cluster.nodes:
            assert node.pipeline([(b"SELECT", b"1"), (b"SET", node.name.encode(), b"v")])[1] == b"+OK"


@pytest.mark.timeout(600)
def test_slots_in_a_cluster_of_an_earlier_version(earlier: Path, tmp_path: Path) -> None:
    """Its data stays where it is. Cluster clients use the upgraded nodes, and slots wait for all of them."""
    cluster = Cluster(tmp_path / "cluster", 2)
    for node in cluster.nodes:
        node.tree = earlier
    keys = [b"{tag}%d" % number for number in range(50)]
    first, second = cluster.nodes
    with cluster:
        cluster.start()
        cluster.join([second])
        assert first.pipeline([(b"SET", key, key) for key in keys]) == [b"+OK"] * 50
        for node, port in zip(cluster.nodes, free_ports(2), strict=True):
            if node is second:
                with pytest.raises(HttpProblem, match="slots need a newer version of Sadik on node n2"):
                    first.document("PATCH", "/v1/buckets/1", {"slots": True})
            assert node.stop() == 0
            node.tree, node.options = None, ["--resp-cluster", f"{node.host}:{port}"]
            node.start()
            cluster.wait_ready()
            upgraded = {port_of(one) for one in cluster.nodes if one.tree is None}
            wait_until(
                lambda ports=upgraded: masters_at(first) == ports, 60, "the map has the upgraded nodes"
            )
            with RedisCluster(node.host, port) as client:
                assert [client.get(key) for key in keys] == keys
        assert "slots" not in first.document("GET", "/v1/buckets/0")
        assert first.document("PATCH", "/v1/buckets/1", {"slots": True})["slots"]


@pytest.mark.timeout(600)
def test_an_exact_bucket_waits_for_the_upgrade_of_all_nodes(earlier: Path, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "cluster", 2, options=["--partitions", "16"])
    first, second = cluster.nodes
    first.tree = second.tree = earlier

    def make_exact() -> bool:
        return bool(first.document("PUT", "/v1/buckets/1", {"consistent": True})["consistent"])

    with cluster:
        cluster.start()
        cluster.join([second])
        for node in cluster.nodes:
            if node is second:
                with pytest.raises(
                    HttpProblem, match=r"consistent.* need a newer version of Sadik on node n2"
                ):
                    make_exact()
                assert "consistent" not in first.document("GET", "/v1/buckets/1")
            assert node.stop() == 0
            node.tree = None
            node.start()
            cluster.wait_ready()
        wait_until(make_exact, 30, "the bucket is exact")
        for number, node in enumerate(cluster.nodes * 2, 1):
            assert node.pipeline([(b"SELECT", b"1"), (b"INCR", b"ids")])[1] == b":%d" % number


@pytest.mark.timeout(600)
def test_earlier_version_stays_out_of_a_cluster_with_slots(earlier: Path, tmp_path: Path) -> None:
    """An earlier version would look for keys in the wrong partitions."""
    with Cluster(tmp_path / "cluster", 2) as cluster:
        founder, other = cluster.nodes
        founder.start()
        founder.tree = other.tree = earlier
        with pytest.raises(RuntimeError, match=r"the cluster of the seeds has hash 'blake3-128\+slots'"):
            other.start()
        assert founder.stop() == 0
        with pytest.raises(RuntimeError, match=r"was born with hash 'blake3-128\+slots'"):
            founder.start()


def write_until(is_over: threading.Event, addresses: list[str], secret: str) -> list[str]:
    """Write one key after the other; returns those that were acknowledged."""
    acknowledged = []
    with SyncClient(addresses, secret=secret) as client:
        for number in count():
            if is_over.is_set():
                return acknowledged
            key = f"{secret} {number}"
            try:
                client.put(key, key.encode())
                acknowledged.append(key)
            except Unavailable as error:
                # Else it was on its way to a node that stopped.
                if not error.maybe_applied:
                    raise
    raise AssertionError("a count has no end")


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_another_secret_under_load(released: Path, tmp_path: Path) -> None:
    """The first round of restarts is an upgrade as well; the client that works on is told between the two."""
    files = {name: tmp_path / name for name in ("old", "new")}
    for name, file in files.items():
        file.write_text(f"the {name} secret of all\n")
    cluster = Cluster(tmp_path / "cluster", 3, options=["--secret-file", str(files["old"])])
    for node in cluster.nodes:
        node.tree, node.secret = released, "the old secret of all"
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
                is_over = threading.Event()
                writer = pool.submit(write_until, is_over, addresses, secret)
                for node in cluster.nodes:
                    node.secret = secret
                    node.options = ["--secret-file", *map(str, options)]
                    replace_version(cluster, node, None)
                is_over.set()
                acknowledged = writer.result()
            assert len(acknowledged) > 100
            assert (cluster[0].metric("sadik_old_secret_total") > 0) == (known == "old")
            assert [node.log.read_text().count("not let in") for node in cluster.nodes] == [0, 0, 0]
            with SyncClient(addresses, secret="the new secret of all") as client:
                found = client.get_many(acknowledged)
            assert {key: reply.value for key, reply in found.items()} == {
                key: key.encode() for key in acknowledged
            }
        cluster[0].secret = "the old secret of all"
        with pytest.raises(HttpProblem, match="401"):
            cluster[0].members()
