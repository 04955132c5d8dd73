"""Backups of real clusters under load: a restore onto any layout has all acknowledged writes."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.backups import Writer, content
from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.command_lines import sadik
from tests.system.processes import TIMEOUT_S, kill_whole, live_processes, options

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster.form(tmp_path_factory.mktemp("source"), 3) as formed:
        node = formed[0]
        node.pipeline(
            [
                *((b"SET", b"key:%d" % number, b"value %d" % number) for number in range(2000)),
                (b"SET", b"passing", b"soon", b"PX", b"100000000"),
                (b"INCRBY", b"hits", b"5"),
                (b"HSET", b"ann", b"name", b"Ann", b"\xff\x00", b"\r\n"),
                (b"SADD", b"tags", b"a", b"b"),
                (b"ZADD", b"scores", b"1.5", b"ann", b"inf", b"bob"),
                (b"SET", b"gone", b"x"),
                (b"DEL", b"gone"),
            ]
        )
        for value in (b"one", b"two"):
            node.request("PUT", "/v1/kv/0/both", body=value, headers={"Content-Type": "text/plain"})
        node.document("PUT", "/v1/buckets/carts", {"w": 3, "lww": True})
        node.request("PUT", "/v1/kv/carts/seven", body=b"full")
        yield formed


def check(node: ClusterNode) -> None:
    """Check that the node has all data of the fixture."""
    replies = node.pipeline([(b"GET", b"key:%d" % number) for number in range(2000)])
    assert replies == [b"value %d" % number for number in range(2000)]
    assert node.command(b"GET", b"passing") == b"soon"
    assert 0 < int(node.command(b"PTTL", b"passing")[1:]) <= 100_000_000
    assert node.command(b"INCR", b"hits") == b":6"
    assert node.command(b"HGET", b"ann", b"\xff\x00") == b"\r\n"
    assert node.command(b"SCARD", b"tags") == b":2"
    assert node.command(b"ZSCORE", b"scores", b"bob") == b"inf"
    assert node.command(b"EXISTS", b"gone") == b":0"
    status, _, body = node.request("GET", "/v1/kv/0/both")
    assert (status, b"one" in body, b"two" in body, b"text/plain" in body) == (300, True, True, True)
    assert node.document("GET", "/v1/buckets/carts")["lww"]
    assert node.request("GET", "/v1/kv/carts/seven")[2] == b"full"


@pytest.mark.parametrize("count", [1, 5])
def test_a_backup_of_a_busy_cluster_restores_onto_any_layout(
    cluster: Cluster, tmp_path: Path, count: int
) -> None:
    writer = Writer(cluster[1])
    writer.start()
    wait_until(lambda: writer.acknowledged > 500, 30, "the writer is at work")
    acknowledged = writer.acknowledged
    report = sadik(cluster[0], "backup", tmp_path / "backup")
    writer.is_over = True
    assert (report["nodes"], report["missing"], report["bytes_copied"]) == (["n1", "n2", "n3"], [], 0)
    assert sadik(cluster[0], "verify", tmp_path / "backup")["sound"]
    with Cluster.form(tmp_path / "target", count) as target:
        for _ in range(2):
            restored = sadik(target[0], "restore", tmp_path / "backup")
            assert (restored["refused"], restored["hidden"], restored["unreadable"]) == (0, 0, 0)
        sadik(target[0], "backup", tmp_path / "again")
        assert content(tmp_path / "again") == content(tmp_path / "backup")
        busy = target[count - 1].pipeline([(b"GET", b"busy:%d" % number) for number in range(acknowledged)])
        assert busy == [b"%d" % number for number in range(acknowledged)]
        check(target[count - 1])
    writer.join(30)


def test_incremental_backup_copies_only_new_data(cluster: Cluster, tmp_path: Path) -> None:
    """The backups are on another disk than the data, so only files of the previous backup can be
    hard-linked."""
    backup_root = Path("/dev/shm") / tmp_path.name
    backup_root.mkdir()
    try:
        first = sadik(cluster[0], "backup", backup_root / "first")
        assert first["bytes_copied"] == first["bytes"] > 0
        cluster[0].command(b"SET", b"new", b"value")
        second = sadik(cluster[0], "backup", backup_root / "second", "--since", backup_root / "first")
        assert 0 < second["bytes_copied"] < 5000
        assert second["bytes"] == first["bytes"] + second["bytes_copied"]
        shutil.rmtree(backup_root / "first")
        assert sadik(cluster[0], "verify", backup_root / "second")["sound"]
        assert any(name.endswith(b"new") for name in content(backup_root / "second"))
    finally:
        shutil.rmtree(backup_root)


def test_backup_reports_a_node_that_is_down(cluster: Cluster, tmp_path: Path) -> None:
    cluster[2].stop()
    try:
        wait_until(lambda: cluster[0].members()["n3"] == "dead", 60, "n3 counts as dead")
        assert sadik(cluster[0], "backup", tmp_path / "whole")["missing"] == ["n3"]
        sadik(cluster[0], "bucket", "set", "single", "w=1")
        refused = sadik(cluster[0], "backup", tmp_path / "backup", code=1)
        assert "n3 cannot be reached" in refused["detail"]
        assert not (tmp_path / "backup").exists()
        cluster[0].command(b"SET", b"while away", b"value")
        report = sadik(cluster[0], "backup", tmp_path / "backup", "--partial")
        assert report["missing"] == ["n3"]
        assert any(name.endswith(b"while away") for name in content(tmp_path / "backup"))
    finally:
        cluster[2].start()
        wait_until(lambda: cluster[0].members()["n3"] == "alive", 60, "n3 is back")


def test_restore_reports_keys_hidden_by_a_flush_after_the_backup(cluster: Cluster, tmp_path: Path) -> None:
    for number in range(10):
        cluster[0].request("PUT", f"/v1/kv/9/{number}", body=b"x")
    sadik(cluster[0], "backup", tmp_path / "backup")
    with cluster[0].connect() as client:
        client.sendall(b"SELECT 9\r\nFLUSHDB\r\n")
        assert client.recv(100).startswith(b"+OK")
    wait_until(lambda: cluster[0].request("GET", "/v1/kv/9/1")[0] == 404, 10, "the bucket is empty")
    assert sadik(cluster[0], "restore", tmp_path / "backup")["hidden"] == 10
    assert cluster[0].request("GET", "/v1/kv/9/1")[0] == 404


def test_a_restore_undoes_no_later_change_of_a_bucket(tmp_path: Path) -> None:
    saved = {
        "store": {"bytes_max": 300_000, "evict": True},
        "notes": {"ttl_ms": 3000},
        "ids": {"consistent": True},
        "removed": {"ttl_ms": 3000},
        "locks": {"consistent": True},
    }
    with Cluster.form(tmp_path / "cluster", 1) as cluster:
        node = cluster[0]
        for name, properties in saved.items():
            node.document("PATCH", f"/v1/buckets/{name}", properties)
        sadik(node, "backup", tmp_path / "backup")
        later = {
            "store": node.document("PATCH", "/v1/buckets/store", {"bytes_max": None, "evict": False}),
            "notes": node.document("PUT", "/v1/buckets/notes", {}),
            "ids": node.document("PATCH", "/v1/buckets/ids", {"consistent": False}),
        }
        for name in ("removed", "locks"):
            assert node.request("DELETE", f"/v1/buckets/{name}")[0] == 204
        sadik(node, "restore", tmp_path / "backup")
        assert {name: node.document("GET", f"/v1/buckets/{name}") for name in later} == later
        assert node.document("GET", "/v1/buckets")["buckets"] == ["ids", "locks", "notes", "store"]
        assert node.document("GET", "/v1/buckets/locks")["consistent"]


def test_the_daily_backup_script_of_the_manual(cluster: Cluster, tmp_path: Path) -> None:
    """The script can run several times a day. It deletes backups older than a week, and is incremental."""
    page = (Path(__file__).parents[2] / "docs/backup.md").read_text()
    script = re.search(r"```\n(set -e\n.*?)```", page, re.DOTALL)
    assert script
    text = script[1].replace("cd /backups", f"cd '{tmp_path}'").replace("-u +%F", "-u -r clock +%F")
    old = tmp_path / "2026-01-01T000000Z"
    old.mkdir()
    os.utime(old, (0, 0))
    (tmp_path / "new").mkdir()
    (tmp_path / "new" / "of a run that was killed").touch()
    clock = tmp_path / "clock"
    clock.touch()
    search_path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {"PATH": search_path, "SADIK_NODE": f"{cluster[0].host}:{cluster[0].http_port}"}
    for second in (1, 2):
        os.utime(clock, (1_800_000_000 + second, 1_800_000_000 + second))
        result = subprocess.run(
            ["sh", "-c", text], env=environment, capture_output=True, text=True, timeout=120, check=False
        )
        assert result.returncode == 0, result.stderr
    names = ["2027-01-15T080001Z", "2027-01-15T080002Z"]
    assert sorted(path.name for path in tmp_path.iterdir()) == [*names, "clock", "latest"]
    assert (tmp_path / "latest").resolve().name == names[1]
    assert content(tmp_path / names[1])


@pytest.mark.torture
@pytest.mark.timeout(400)
def test_strongly_consistent_bucket_survives_backups_and_process_count_changes(tmp_path: Path) -> None:
    """A node changes to two processes, is backed up, starts from the backup with one, and is restored."""
    keys, members = [b"key:%d" % number for number in range(200)], [b"%d" % number for number in range(2500)]
    reads = [*((b"GET", key) for key in keys), (b"SCARD", b"set")]
    backup = tmp_path / "backup"

    def start_with(count: int, version: int) -> None:
        node.options = options(count)
        node.start()

        def is_rebalanced() -> bool:
            layout = node.layout()
            is_settled = (layout["version"], layout["step"]) == (version, "settled")
            return is_settled and len(live_processes(node, "n1")) == count

        wait_until(is_rebalanced, TIMEOUT_S, f"the data is in {count} processes")
        assert node.pipeline(reads) == [*keys, b":2500"]

    with Cluster.form(tmp_path / "source", 1, options=options(1)) as cluster:
        (node,) = cluster.nodes
        node.document("PATCH", "/v1/buckets/0", {"consistent": True})
        node.pipeline([*((b"SET", key, key) for key in keys), (b"SADD", b"set", *members)])
        node.kill()
        start_with(2, version=2)
        sadik(node, "backup", backup)
        assert sadik(node, "verify", backup)["sound"]
        assert node.command(b"SET", keys[0], b"after the backup") == b"+OK"
        kill_whole(node)
        node.wipe()
        shutil.copytree(backup / "n1", node.directory)
        shutil.copytree(backup / "n1~2", node.directory / "process-2")
        assert len(list(node.directory.rglob("FROM-BACKUP"))) == 2
        start_with(1, version=3)
        assert not list(node.directory.rglob("FROM-BACKUP"))
        node.pipeline([(b"FLUSHDB",), (b"SET", keys[0], b"newer")])
        restored = sadik(node, "restore", backup)
        assert (restored["kept"], restored["refused"], restored["gaps"]) == (1, 0, [])
        assert "is strongly consistent and keeps no tombstones" in restored["warnings"][-1]
        assert node.pipeline(reads) == [b"newer", *keys[1:], b":2500"]
        kill_whole(node)
    with Cluster.form(tmp_path / "target", 1, options=["--partitions", "16"]) as target:
        (node,) = target.nodes
        node.command(b"SET", b"plain", b"key")
        reasons = sadik(node, "restore", backup, code=1)["reasons"]
        assert reasons == ["bucket '0' is eventually consistent here, but strongly consistent in the backup"]
        node.command(b"FLUSHDB")
        assert sadik(node, "restore", backup)["kept"] == 0
        assert node.document("GET", "/v1/buckets/0")["consistent"]
        assert node.pipeline(reads) == [*keys, b":2500"]


@pytest.mark.torture
def test_neither_a_backup_nor_an_old_disk_resurrects_a_key_after_tombstone_purge(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Cluster.form(tmp_path / "nodes", 3) as nodes:
        first, last = nodes[0], nodes[2]
        first.command(b"MSET", b"gone", b"1", b"stays", b"1")
        sadik(first, "backup", backup)
        first.command(b"DEL", b"gone")
        for node in nodes.running():
            wait_until(lambda node=node: node.metric("sadik_storage_keys") == 1, 400, "the tombstone goes")
        for source in (backup, backup / "n1"):
            assert sadik(first, "restore", source)["outdated"] == 2
        last.stop()
        shutil.rmtree(last.directory)
        shutil.copytree(backup / "n3", last.directory)
        last.start(wait=False)
        wait_until(lambda: not last.running, 60, "the node stops")
        assert "is an old copy" in last.log_tail()
        last.wipe()
        last.start()
        wait_until(lambda: last.metric("sadik_storage_keys") == 1, 60, "the node is filled")
        assert first.command(b"EXISTS", b"gone") == b":0"
        assert sadik(first, "restore", "--all", backup)["outdated"] == 0
        assert first.command(b"EXISTS", b"gone") == b":1"
