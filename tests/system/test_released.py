"""Data stored by an earlier version opens without loss, and can be rebalanced like any other.

``released/470053b`` has the directories of three gracefully stopped nodes, as that commit wrote them: sixty
keys and some deletes in database 0, two keys in database 1, sixteen partitions. Later releases are built, and
write their directories during the test.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from tests.rdb.samples import connect, contents, fill
from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.versions import WITH_FAILBACK, WITH_GENERATIONS, WITH_GROUPS, WITH_HOMES, built, replace_all

pytestmark = pytest.mark.deep

RELEASED = Path(__file__).parent / "released"
OPTIONS = ("--partitions", "16", "--horizon-ms", "3650d")
NIL = b"$-1"
KEYS = [b"key:%d" % number for number in range(60)]
VALUES = [b"value of %d" % number if number % 7 else NIL for number in range(60)]


def test_directories_of_470053b_open_without_loss_and_rebalance_to_a_fourth_node(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "cluster", 3, options=OPTIONS)
    for node in cluster.nodes:
        shutil.copytree(RELEASED / "470053b" / node.name, node.directory)
    with cluster:
        # The addresses have changed, so each node needs seeds to find the others.
        for node in cluster.nodes:
            cluster.seed_from(node, *cluster.nodes)
        cluster.start()
        cluster.wait_ready()
        assert cluster[0].layout()["version"] == 2
        fourth = cluster.add()
        fourth.start()
        for names in ([], [fourth]):
            cluster.join(names)
            for node in cluster.running():
                assert node.pipeline([(b"GET", key) for key in KEYS]) == VALUES
                assert node.pipeline([(b"SELECT", b"1"), (b"GET", b"other")])[1] == b"bucket"
                seconds = node.pipeline([(b"SELECT", b"1"), (b"TTL", b"fading")])[1]
                assert int(seconds.removeprefix(b":")) > 900_000_000


BUCKETS = {
    0: {},
    1: {"consistent": True},
    2: {"together": True},
    3: {"evict": True, "bytes_max": 1 << 24},
}


def stored_at(node: ClusterNode) -> dict[object, object]:
    """The placement, and the properties and keys of each bucket."""
    layout = node.layout()
    found: dict[object, object] = {name: layout[name] for name in ("placement", "assignment")}
    with connect(node.resp_port) as client:
        for database in BUCKETS:
            client.execute_command("SELECT", database)
            properties = node.document("GET", f"/v1/buckets/{database}")
            properties.pop("use", None)
            found[database] = properties, contents(client.execute_command, "redis-7.4")
    return found


@pytest.mark.timeout(900)
@pytest.mark.parametrize("commit", [WITH_GROUPS, WITH_GENERATIONS, WITH_HOMES, WITH_FAILBACK])
def test_directories_of_a_release_open_without_loss_and_rebalance_to_a_fourth_node(
    commit: str, tmp_path: Path
) -> None:
    """With all types, consumer groups, field TTLs, a single-partition bucket, a cache and token placement."""
    cluster = Cluster(tmp_path / "cluster", 3, options=["--partitions", "16", "--placement", "tokens"])
    for node in cluster.nodes:
        node.tree = built(commit)
    first, _, last = cluster.nodes
    with cluster:
        cluster.start()
        cluster.join(cluster.nodes[1:])
        with connect(first.resp_port) as client:
            for database, properties in BUCKETS.items():
                path = f"/v1/buckets/{database}"
                changed = wait_until(partial(first.document, "PATCH", path, properties), 30, f"{path} is set")
                assert properties.items() <= changed.items()
                client.execute_command("SELECT", database)
                fill(client.execute_command, "redis-7.4")
                client.execute_command("DEL", "text", "set16")
        if commit != WITH_GROUPS:
            assert first.document("PATCH", "/v1/buckets/0", {"together": True})["together"]
        if commit in (WITH_HOMES, WITH_FAILBACK):
            assert first.document("PATCH", "/v1/buckets/1", {"home": "default"})["home"] == "default"
        before = stored_at(first)
        assert before["placement"] == "tokens"
        assert all(len(before[database][1]) > 20 for database in BUCKETS)
        # One directory is left in the state after a crash.
        last.kill()
        replace_all(cluster, None)
        for node in cluster.nodes:
            assert stored_at(node) == before
        fourth = cluster.add().start()
        cluster.join([fourth])
        assert stored_at(fourth) | {"assignment": before["assignment"]} == before


EMBEDDED = """
import asyncio, sys
from sadik.node.embedded import form_cluster, open_node

async def main(data, item):
    async with (
        open_node("a", data=f"{data}/a", partitions=16) as a,
        open_node("b", data=f"{data}/b", seeds=[a.address]) as b,
    ):
        await form_cluster(a, b)
        await a.put(b"cart", item.encode())
        print(*sorted(value.decode() for value in (await b.get(b"cart")).values))

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.timeout(600)
def test_directories_of_embedded_nodes_open_after_an_upgrade_and_a_downgrade(tmp_path: Path) -> None:
    def siblings_after(item: str, tree: Path | None) -> list[str]:
        command = [sys.executable, "-c", EMBEDDED, str(tmp_path), item]
        return subprocess.check_output(command, cwd=tree, text=True).split()

    assert siblings_after("eggs", built(WITH_HOMES)) == ["eggs"]
    assert siblings_after("milk", None) == ["eggs", "milk"]
    assert siblings_after("tea", built(WITH_HOMES)) == ["eggs", "milk", "tea"]
