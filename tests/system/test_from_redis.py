"""Data of real Redis servers is imported into three nodes, by RDB file and by SCAN, and exported again."""

from __future__ import annotations

import gzip
import io
import json
import socket
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from sadik.cli.main import main
from sadik.testing import Cluster
from tests.cli.conftest import CliResult
from tests.rdb.samples import LATER_MS, VERSIONS, connect, contents, fill, server

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def nodes():
    with Cluster(3, options=["--value-bytes-max", "1MiB", "--collections-bytes-max", "4MiB"]) as cluster:
        yield cluster


@pytest.fixture
def cluster_call(nodes):
    """A function that runs a command in the flushed cluster."""
    with connect(int(nodes.addresses[1].rpartition(":")[2])) as client:
        client.execute_command("FLUSHALL")
        yield client.execute_command


@pytest.fixture
def sadik(nodes, cluster_call, capsys):
    def run(*arguments):
        return CliResult(main(["--node", nodes.nodes["n1"].http, *map(str, arguments)]), *capsys.readouterr())

    return run


def port_of(call) -> str:
    return call("CONFIG", "GET", "port")[1].decode()


def all_contents(call, version, with_times=True):
    found = {}
    for database in (15, 0):
        call("SELECT", database)
        found[database] = contents(call, version, with_times)
    return found


def fill_and_save(call, version, count):
    for database in (15, 0):
        call("SELECT", database)
        fill(call, version, 0 if database else count)
    call("HSET", b"\xff\r\n", b"\0\xfe", b"\x80")
    call("SAVE")
    return all_contents(call, version)


def exported(sadik, directory, version, *buckets):
    """The contents of a server that has loaded an export."""
    options = {"redis-8": ["--server-version", "8.8.0"], "valkey-9": ["--valkey"]}.get(version, [])
    result = sadik("export", *buckets, "-o", directory / "dump.rdb", *options)
    assert result.code == 0, result
    with server(version, directory) as call:
        return all_contents(call, version)


@pytest.mark.sampled
@pytest.mark.parametrize("version", VERSIONS)
def test_rdb_file_import_and_export_round_trip(sadik, cluster_call, tmp_path, version):
    with server(version, tmp_path) as call:
        before = fill_and_save(call, version, 1100)
    count = sum(map(len, before.values()))
    for _ in range(2):
        cluster_call("RPUSH", "list", "stale")
        cluster_call("SET", "large-hash", "another type")
        assert sadik("import", tmp_path / "dump.rdb") == (0, f"{count} keys written\n", "")
    assert [cluster_call("PEXPIRETIME", key) for key in ("compressed", "zset")] == [LATER_MS] * 2
    assert (cluster_call("INCRBY", "counter", 0), cluster_call("XPENDING", "stream", "g")[0]) == (-70000, 4)
    assert exported(sadik, tmp_path, version, 0, 15) == before


@pytest.mark.parametrize("version", ["redis-6", "redis-7.0", "redis-8", "valkey-9"])
def test_scan_import_and_resp_export_round_trip(sadik, cluster_call, tmp_path, version):
    with server(version, tmp_path) as call:
        before = fill_and_save(call, version, 0)
        assert sadik("import", f"redis://127.0.0.1:{port_of(call)}").code == 0
        assert abs(cluster_call("PEXPIRETIME", "zset") - LATER_MS) <= 5000 * (version == "redis-6")
        assert exported(sadik, tmp_path, version, 0, 15) == before
        if version != "redis-6":
            before = all_contents(call, version, with_times=False)
            call("FLUSHALL")
            assert sadik("export", 15, 0, "--format", "resp", "-o", tmp_path / "commands").code == 0
            commands = (tmp_path / "commands").read_bytes()
            subprocess.run(["redis-cli", "-p", port_of(call), "--pipe"], input=commands, check=True)
            assert all_contents(call, version, with_times=False) == before


@pytest.mark.parametrize("version", ["redis-7.0", "redis-7.2"])
def test_redis_7_loads_a_stream_with_a_value_of_16378_bytes(sadik, cluster_call, tmp_path, version):
    cluster_call("XADD", "stream", "1-1", "field", "x" * 16_378)
    result = sadik("export", 0, "--format", "rdb", "-o", tmp_path / "dump.rdb")
    assert result.code == 0
    assert "only Redis 5 to 8.6, and Valkey up to 9.0 can load the stream stream" in result.err
    with server(version, tmp_path) as call:
        call("RESTORE", "copy", 0, cluster_call("DUMP", "stream"))
        for key in ("stream", "copy"):
            assert call("XRANGE", key, "-", "+") == [[b"1-1", [b"field", b"x" * 16_378]]]
    result = sadik("export", 0, "-o", tmp_path / "dump.rdb", "--server-version", "latest")
    assert (result.code, "'latest' is not a version number such as 7.2" in result.err) == (2, True)


def test_gzipped_rdb_from_stdin_is_imported_into_a_strongly_consistent_bucket(sadik, tmp_path, monkeypatch):
    with server("redis-7.4", tmp_path, "--repl-diskless-sync-delay", "0") as call:
        before = fill_and_save(call, "redis-7.4", 0)
        piped = subprocess.check_output(["redis-cli", "-p", port_of(call), "--rdb", "-"])
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(gzip.compress(piped))))
    assert sadik("bucket", "set", "strict", "consistent=true").code == 0
    assert sadik("import", "--bucket", "strict", "--database", 15)[::2] == (0, "")
    assert exported(sadik, tmp_path, "redis-7.4", "strict") == {0: before[15], 15: {}}


@pytest.mark.parametrize("by_scan", [False, True])
def test_import_reports_everything_that_it_skips(sadik, cluster_call, tmp_path, by_scan):
    with server("redis-7.0", tmp_path, "--databases", "32") as call:
        call("FUNCTION", "LOAD", "#!lua name=tools\nredis.register_function('f', function() end)")
        call("MSET", "k" * 70_000, 1, "long\x1b", "x" * 2_000_000, *range(100))
        call("RPUSH", "halfway", *range(1500), "x" * 2_000_000)
        call("SADD", "wide", "x" * 70_000)
        call("COPY", 0, "beyond", "DB", 20)
        call("SAVE")
        result = sadik("import", f"redis://127.0.0.1:{port_of(call)}" if by_scan else tmp_path / "dump.rdb")
    assert (result.code, result.out, result.err.count("left out: ")) == (1, "50 keys written\n", 6)
    for words in ("library tools", "a key has 70000", r"long\x1b", "halfway", "wide", "--database 20"):
        assert words in result.err
    assert sorted(map(int, cluster_call("KEYS", "*"))) == [*range(0, 100, 2)]


def test_export_includes_a_collection_that_is_larger_than_the_cache(sadik, cluster_call, tmp_path):
    for field in range(6):
        cluster_call("HSET", "huge\x1b", field, bytes(1_000_000))
    result = sadik("export", 0, "-o", tmp_path / "dump.rdb")
    cluster_call("FLUSHALL")
    assert (result.code, sadik("import", tmp_path / "dump.rdb").code) == (0, 0)
    assert [cluster_call("HSTRLEN", "huge\x1b", field) for field in range(6)] == [1_000_000] * 6


def test_all_nodes_of_a_redis_cluster_are_imported(sadik, cluster_call, tmp_path):
    with ExitStack() as stack:
        calls = []
        for name, slots in (("a", (0, 8000)), ("b", (8001, 16383))):
            with socket.create_server(("127.0.0.1", 0)) as probe:
                bus = str(probe.getsockname()[1])
            flags = "--cluster-enabled", "yes", "--cluster-config-file", name, "--cluster-port", bus
            calls.append(stack.enter_context(server("redis-7.0", tmp_path, *flags)))
            calls[-1]("CLUSTER", "ADDSLOTSRANGE", *slots)
        url = f"redis://127.0.0.1:{port_of(calls[0])}"
        assert "does not serve all slots" in sadik("import", url).err
        calls[0]("CLUSTER", "MEET", "127.0.0.1", port_of(calls[1]), bus)
        while not all(b"cluster_state:ok" in call("CLUSTER", "INFO") for call in calls):
            time.sleep(0.05)
        calls[0]("SET", "bar", 1)
        calls[1]("SET", "foo", 2)
        assert sadik("import", url) == (0, "2 keys written\n", "")
        assert cluster_call("MGET", "bar", "foo") == [b"1", b"2"]
        assert json.loads(sadik("doctor", "--json", "--redis", url).out)["commands"]["set"] == 2
        calls[0]("CLUSTER", "SETSLOT", 1, "MIGRATING", calls[1]("CLUSTER", "MYID"))
        result = sadik("import", url)
        assert (result.code, "is migrating slots" in result.err) == (1, True)


def test_a_dry_run_names_what_the_import_leaves_out_and_writes_nothing(
    sadik, cluster_call, tmp_path, monkeypatch
):
    with server("redis-7.0", tmp_path) as call:
        fill(call, "redis-7.0")
        call("ZADD", "long member", 1, "x" * 70_000)
        for words in ("SET v", "RPUSH l", "HSET h f", "XADD x * f"):
            call(*words.replace(" ", " long-", 1).split(), "x" * (2 << 20))
        call("SADD", "rq:queues", "default")
        call("SAVE")
    result = sadik("import", "--dry-run", "--json", tmp_path / "dump.rdb")
    assert (result.code, cluster_call("DBSIZE")) == (1, 0)
    dry_run, real_run = (
        json.loads(result.out),
        json.loads(sadik("import", "--json", tmp_path / "dump.rdb").out),
    )
    assert (dry_run["keys"], dry_run["left_out_count"], dry_run["shortages"]) == (real_run["keys"], 5, [])
    assert sorted(map(str, dry_run["left_out"])) == sorted(map(str, real_run["left_out"]))
    assert [text.partition(":")[0] for text in dry_run["advice"]] == ["bucket 0 receives keys of RQ"]
    monkeypatch.setattr("sadik.features.capacity.INDEX_BYTES", 1 << 40)
    assert "node n3 would need about" in sadik("import", "--dry-run", tmp_path / "dump.rdb").err


def test_import_that_exceeds_the_capacity_is_refused_before_its_first_write(
    sadik, cluster_call, tmp_path, monkeypatch
):
    with server("redis-7.0", tmp_path) as call:
        for number in range(60):
            call("SET", f"k{number}", "x" * 100_000)
        call("SAVE")
    monkeypatch.setattr("sadik.features.capacity.INDEX_BYTES", 1 << 40)
    monkeypatch.setattr("sadik.cli.transfer.redis.survey.RECORD_BYTES", 1 << 30)
    result = sadik("import", tmp_path / "dump.rdb")
    assert (result.code != 0, "would need about" in result.err, cluster_call("DBSIZE")) == (True, True, 0)
    assert (sadik("import", "--force", tmp_path / "dump.rdb").code, cluster_call("DBSIZE")) == (0, 60)
