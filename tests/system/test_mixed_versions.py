"""Nodes of different builds form one cluster, and each of them answers all kinds of commands."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import sadik
from sadik.api.overview.problems import MIXED_VERSIONS_MS, HealthLimits, find_problems
from sadik.client import SyncClient
from tests.system.cluster_harness import Cluster, ClusterNode, HttpProblem, wait_until
from tests.system.mixed_workload import KEYS, connected, use_all_nodes
from tests.system.versions import (
    UPGRADED_TOGETHER,
    WITH_FAILBACK,
    WITH_GENERATIONS,
    WITH_GROUPS,
    WITH_HOMES,
    built,
    replace_version,
)

pytestmark = pytest.mark.deep

ADVICE = "stop all nodes and upgrade them together, or do a rolling upgrade to 0.5.0 first"


def use_new_commands_on_old_data(node: ClusterNode, done: int) -> None:
    for database in (0, 1):
        with connected(node, database) as client, client.pubsub() as events:
            assert client.xgroup_create("{0}stream", "workers", 0)
            client.xreadgroup("workers", "one", {"{0}stream": ">"})
            assert client.xpending("{0}stream", "workers")["pending"] == done
            assert client.hexpire("{0}hash", 1000, "0") == [1]
            assert client.hlen("{0}hash") == done
            events.subscribe(f"__keyevent@{database}__:del")
            assert events.get_message(timeout=20)["type"] == "subscribe"
            assert client.delete("{0}set") == 1
            assert events.get_message(timeout=20)["data"] == b"{0}set"


def run_cli(node: ClusterNode, *words: object) -> None:
    """Run the ``sadik`` command of a node's own version."""
    program = [sys.executable, "-c", "from sadik.cli.main import main; raise SystemExit(main())"]
    command = [*program, "--node", f"{node.host}:{node.http_port}", *map(str, words)]
    subprocess.run(command, cwd=node.tree, check=True)


def wait_for_refusal(*nodes: ClusterNode) -> None:
    def has_warned(node: ClusterNode) -> bool:
        # An old node that joins logs the answer of its seed as info.
        level = "" if node.tree else " warning "
        return any(level in line and ADVICE in line for line in node.log.read_text().splitlines())

    wait_until(lambda: all(map(has_warned, nodes)), 60, "each side logs the ways forward")


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("commit", UPGRADED_TOGETHER)
def test_nodes_before_0_4_are_upgraded_together(commit: str, tmp_path: Path) -> None:
    """Data, pending hints, a context and a backup survive. A node that was left out is refused."""
    cluster = Cluster(tmp_path / "cluster", 3, options=["--partitions", "16"])
    first, second, last = cluster.nodes
    first.tree = second.tree = last.tree = built(commit)
    hinted, address = [b"hinted%d" % number for number in range(20)], [f"{first.host}:{first.resp_port}"]
    with cluster:
        cluster.start()
        cluster.join([second, last])
        assert first.document("PATCH", "/v1/buckets/1", {"consistent": True})["consistent"]
        done = saved = use_all_nodes(cluster, [0, 1], 0)
        if commit == WITH_GROUPS:
            assert first.document("PATCH", "/v1/buckets/0", {"together": True})["together"]
        with SyncClient(address) as client:
            client.put("cart", b"milk")
            context = client.get("cart").context
        run_cli(first, "backup", tmp_path / "backup")
        last.kill()
        assert {*first.pipeline([(b"SET", key, key) for key in hinted])} == {b"+OK"}
        wait_until(lambda: cluster.hints() >= len(hinted), 30, "the hints are stored")
        assert (first.stop(), second.stop()) == (0, 0)

        first.tree = second.tree = None
        cluster.start()
        wait_for_refusal(first, second, last)
        assert not last.ready()
        assert cluster.hints() >= len(hinted)
        assert last.stop() == 0
        last.tree = None
        last.start()
        cluster.wait_ready()
        wait_until(lambda: not cluster.hints(), 60, "the hints are delivered")
        assert cluster.difference(hinted) == ""
        with SyncClient(address) as client:
            client.put("cart", b"eggs", context=context)
            assert [*client.get("cart").values] == [b"eggs"]
        assert first.command(b"CONFIG", b"SET", b"notify-keyspace-events", b"Egx") == b"+OK"
        done = use_all_nodes(cluster, [0, 1], done)
        use_new_commands_on_old_data(first, done)
        assert first.document("PATCH", "/v1/buckets/0", {"consistent": True})["consistent"]
        assert last.pipeline([(b"GET", key) for key in hinted]) == hinted
    with Cluster.form(tmp_path / "restored", 1, options=["--partitions", "16"]) as restored:
        run_cli(restored[0], "restore", tmp_path / "backup")
        use_all_nodes(restored, [0, 1], saved)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("old", [0, 1], ids=["old seed", "old newcomer"])
def test_no_cluster_is_formed_with_a_node_before_0_4(old: int, tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", 2, options=["--partitions", "16"]) as cluster:
        cluster[old].tree = built(WITH_GROUPS)
        cluster[0].start()
        cluster[1].start(wait=False)
        wait_for_refusal(cluster[1 - old], cluster[1])
        assert [*cluster[0].members()] == ["n1"]


def process_a_job(cluster: Cluster, done: int) -> int:
    """Use consumer groups and hash field TTLs at each node; returns the number of jobs so far."""
    for node in cluster.nodes:
        done += 1
        for database in (0, 1):
            with connected(node, database) as client:
                for tag in (f"{{{key}}}" for key in range(KEYS)):
                    if done == 1:
                        assert client.xgroup_create(f"{tag}tasks", "workers", 0, mkstream=True)
                    added = client.xadd(f"{tag}tasks", {"job": done})
                    ((_, entries),) = client.xreadgroup("workers", node.name, {f"{tag}tasks": ">"})
                    assert [entry_id for entry_id, _ in entries] == [added]
                    assert client.xpending(f"{tag}tasks", "workers")["pending"] == done
                    assert client.hset(f"{tag}session", str(done), "v") == 1
                    assert client.hexpire(f"{tag}session", 1000, str(done)) == [1]
                    assert client.expire(f"{tag}session", 2000)
                    assert client.hlen(f"{tag}session") == done
    return done


def later_version_findings(node: ClusterNode) -> list[str]:
    """The doctor's findings on versions, if the nodes stay as they are for longer than an upgrade takes."""

    def complete() -> dict | None:
        overview = node.document("GET", "/v1/overview")
        return overview if all(node["report"] for node in overview["nodes"]) else None

    overview = wait_until(complete, 20, "all nodes report")
    later_ms = overview["time_ms"] + MIXED_VERSIONS_MS + 1000
    found = find_problems(overview["nodes"], overview["moves"], HealthLimits(500, 1 << 40, 1 << 40), later_ms)
    return [problem["text"] for problem in found if "versions" in problem["text"]]


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("commit", "version"), [(WITH_FAILBACK, "0.6.0"), (WITH_HOMES, "0.5.0"), (WITH_GENERATIONS, "0.4.0")]
)
def test_nodes_of_a_release_are_upgraded_one_after_another(commit: str, version: str, tmp_path: Path) -> None:
    """The doctor sees that the upgrade is half done. Afterwards one node is downgraded again."""
    cluster = Cluster(tmp_path / "cluster", 3, options=["--partitions", "16"])
    for node in cluster.nodes:
        node.tree = built(commit)
    with cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        assert cluster[0].document("PATCH", "/v1/buckets/1", {"consistent": True})["consistent"]
        done, jobs = use_all_nodes(cluster, [0, 1], 0), process_a_job(cluster, 0)
        for node in cluster.nodes:
            replace_version(cluster, node, None)
            done, jobs = use_all_nodes(cluster, [0, 1], done), process_a_job(cluster, jobs)
            mixed = [f"Nodes run different versions: {version} and {sadik.__version__}"]
            assert later_version_findings(node) == ([] if node is cluster.nodes[-1] else mixed)
        replace_version(cluster, cluster[2], built(commit))
        use_all_nodes(cluster, [0], done)
        if commit == WITH_GENERATIONS:
            with pytest.raises(HttpProblem, match="a home need a newer version of Sadik on node n3"):
                cluster[0].document("PATCH", "/v1/buckets/2", {"home": "default"})


@pytest.mark.timeout(1200)
def test_buckets_and_users_change_through_every_node_during_an_upgrade_and_a_downgrade(
    tmp_path: Path,
) -> None:
    """Anti-entropy runs only between nodes whose bucket tables have equal digests."""
    cluster, secret = (
        Cluster(tmp_path / "cluster", 3, options=["--partitions", "16"]),
        "the secret of all nodes",
    )
    (tmp_path / "secret").write_text(secret)
    for node in cluster.nodes:
        node.tree, node.secret = built(WITH_FAILBACK), secret
        node.options += ["--secret-file", str(tmp_path / "secret")]
    expected: dict[str, int] = {}

    def is_everywhere() -> bool:
        documents = [node.document("GET", "/v1/buckets/carts") for node in cluster.nodes]
        documents += [node.document("GET", "/v1/users")["users"][0] for node in cluster.nodes]
        return all(expected.items() <= document.items() for document in documents)

    with cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        cluster[0].document("POST", "/v1/users", {"action": "add", "name": "ann"})
        values = iter(range(10**6, 10**7))
        for replaced, tree in [*((node, None) for node in cluster.nodes), (cluster[0], built(WITH_FAILBACK))]:
            replace_version(cluster, replaced, tree)
            assert is_everywhere()
            for node, field in zip(
                cluster.nodes, ("bytes_max", "requests_per_second", "bytes_max"), strict=True
            ):
                expected[field] = value = next(values)
                node.document("PATCH", "/v1/buckets/carts", {field: value})
                node.document("POST", "/v1/users", {"action": "set", "name": "ann", field: value})
                wait_until(is_everywhere, 10, "all nodes have the change")
            assert replaced.repair()["complete"]


@pytest.mark.timeout(600)
def test_a_node_with_the_reference_kernels_works_beside_compiled_nodes(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", 3, options=["--partitions", "16"]) as cluster:
        cluster[1].wrapper = ["env", "SADIK_KERNELS=reference"]
        cluster.start()
        cluster.join(cluster.nodes[1:])
        assert use_all_nodes(cluster, [0], 0) == 3
