"""Real nodes with a storage engine from a plugin package."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.installed import installed
from tests.system.backups import Writer, content
from tests.system.cluster_harness import Cluster, wait_until
from tests.system.command_lines import sadik
from tests.system.processes import options

pytestmark = pytest.mark.deep

SQLITE = ["--engine", "sqlite"]


@pytest.fixture(autouse=True)
def _plugins(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    entry_points = {"sqlite": "docs.example.sadik_example.engine:SqliteEngine", "broken": "nowhere:Engine"}
    with installed(tmp_path_factory.mktemp("guests"), {"sadik.engines": entry_points}):
        yield


def refusal(directory: Path, engine: str) -> str:
    ports = [word for port in ("--resp", "--http", "--peer") for word in (port, "127.0.0.1:0")]
    command = [sys.executable, "-m", "sadik.cli.node", "--data", str(directory), "--engine", engine, *ports]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode != 0
    assert "Traceback" not in result.stderr
    return result.stderr


@pytest.mark.torture
def test_busy_cluster_survives_kills_and_is_backed_up_and_restored(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Cluster.form(tmp_path / "source", 2, options=SQLITE) as cluster:
        cluster[0].document("PUT", "/v1/buckets/1", {"consistent": True})
        cluster[0].request("PUT", "/v1/kv/1/exact", body=b"one")
        cluster[0].pipeline([(b"HSET", b"ann", b"name", b"Ann"), (b"SET", b"gone", b"x"), (b"DEL", b"gone")])
        for node in cluster.nodes:
            node.kill()
        (cluster[0].directory / "BIRTH").unlink()
        assert "created with engine 'sqlite'; it cannot be started with 'log'" in refusal(
            cluster[0].directory, "log"
        )
        cluster.start()
        cluster.wait_ready()
        writer = Writer(cluster[1])
        writer.start()
        wait_until(lambda: writer.acknowledged > 1000, 30, "the writer is at work")
        acknowledged = writer.acknowledged
        try:
            report = sadik(cluster[0], "backup", backup)
        finally:
            writer.is_over = True
            writer.join(30)
        assert report["same_disk"] == [str(node.directory) for node in cluster.nodes]
        assert sadik(cluster[0], "verify", backup)["sound"]
        wait_until(lambda: not list(cluster.directory.glob("*/CHECKPOINTS/*")), 30, "the copies are deleted")
    with Cluster.form(tmp_path / "target", 1, options=[*SQLITE, *options(2)]) as target:
        assert sadik(target[0], "restore", backup)["refused"] == 0
        busy = target[0].pipeline([(b"GET", b"busy:%d" % number) for number in range(acknowledged)])
        assert busy == [b"%d" % number for number in range(acknowledged)]
        assert target[0].pipeline([(b"HGET", b"ann", b"name"), (b"EXISTS", b"gone")]) == [b"Ann", b":0"]
        assert target[0].request("GET", "/v1/kv/1/exact")[2] == b"one"
        assert (target[0].directory / "process-2/sqlite/data.sqlite").exists()
        sadik(target[0], "backup", tmp_path / "again")
        assert content(tmp_path / "again") == content(backup)


def test_directory_of_a_backup_starts_on_the_log_engine(tmp_path: Path) -> None:
    with Cluster.form(tmp_path / "source", 1, options=["--engine", "lmdb"]) as cluster:
        cluster[0].command(b"SET", b"key", b"value")
        sadik(cluster[0], "backup", tmp_path / "backup")
    with Cluster(tmp_path / "target", 1) as target:
        shutil.copytree(tmp_path / "backup/n1", target[0].directory, dirs_exist_ok=True)
        target.start()
        target.wait_ready()
        assert target[0].command(b"GET", b"key") == b"value"


def test_engine_that_cannot_be_used_leaves_no_directory(tmp_path: Path) -> None:
    assert "available: broken, lmdb, log, memory, sqlite" in refusal(tmp_path / "data", "rocks")
    assert "cannot load storage engine 'broken' from package guest" in refusal(tmp_path / "data", "broken")
    assert not (tmp_path / "data").exists()
