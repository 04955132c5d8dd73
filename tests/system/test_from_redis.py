"""Real servers go into three nodes by file and by scan, and out again."""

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
from tests.cli.conftest import Ran
from tests.rdb.samples import LATER_MS, VERSIONS, connect, contents, fill, server

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def nodes():
    with Cluster(3, options=["--value-bytes-max", "1MiB", "--collections-bytes-max", "4MiB"]) as cluster:
        yield cluster


@pytest.fixture
def inside(nodes):
    """Runs a command in the emptied cluster."""
    with connect(int(nodes.addresses[1].rpartition(":")[2])) as client:
        client.execute_command("FLUSHALL")
        yield client.execute_command


@pytest.fixture
def sadik(nodes, inside, capsys):
    def run(*arguments):
        return Ran(main(["--node", nodes.nodes["n1"].http, *map(str, arguments)]), *capsys.readouterr())

    return run


def port_of(call) -> str:
    return call("CONFIG", "GET", "port")[1].decode()


def everything(call, version, with_times=True):
    found = {}
    for database in (15, 0):
        call("SELECT", database)
        found[database] = contents(call, version, with_times)
    return found


def filled(call, version, count):
    for database in (15, 0):
        call("SELECT", database)
        fill(call, version, 0 if database else count)
    call("HSET", b"\xff\r\n", b"\0\xfe", b"\x80")
    call("SAVE")
    return everything(call, version)


def exported(sadik, directory, version, *buckets):
    """The contents of a server that has loaded an export."""
    options = {"redis-8": ["--server-version", "8.8.0"], "valkey-9": ["--valkey"]}.get(version, [])
    ran = sadik("export", *buckets, "-o", directory / "dump.rdb", *options)
    assert ran.code == 0, ran
    with server(version, directory) as call:
        return everything(call, version)


@pytest.mark.sampled
@pytest.mark.parametrize("version", VERSIONS)
def test_a_file_goes_in_and_comes_out_equal(sadik, inside, tmp_path, version):
    with server(version, tmp_path) as call:
        before = filled(call, version, 1100)
    count = sum(map(len, before.values()))
    for _ in range(2):
        inside("RPUSH", "list", "stale")
        inside("SET", "large-hash", "another type")
        assert sadik("import", tmp_path / "dump.rdb") == (0, f"{count} keys written\n", "")
    assert [inside("PEXPIRETIME", key) for key in ("compressed", "zset")] == [LATER_MS] * 2
    assert (inside("INCRBY", "counter", 0), inside("XPENDING", "stream", "g")[0]) == (-70000, 4)
    assert exported(sadik, tmp_path, version, 0, 15) == before


@pytest.mark.parametrize("version", ["redis-6", "redis-7.0", "redis-8", "valkey-9"])
def test_a_scan_goes_in_and_commands_come_out_equal(sadik, inside, tmp_path, version):
    with server(version, tmp_path) as call:
        before = filled(call, version, 0)
        assert sadik("import", f"redis://127.0.0.1:{port_of(call)}").code == 0
        assert abs(inside("PEXPIRETIME", "zset") - LATER_MS) <= 5000 * (version == "redis-6")
        assert exported(sadik, tmp_path, version, 0, 15) == before
        if version != "redis-6":
            before = everything(call, version, with_times=False)
            call("FLUSHALL")
            assert sadik("export", 15, 0, "--format", "resp", "-o", tmp_path / "commands").code == 0
            commands = (tmp_path / "commands").read_bytes()
            subprocess.run(["redis-cli", "-p", port_of(call), "--pipe"], input=commands, check=True)
            assert everything(call, version, with_times=False) == before


@pytest.mark.parametrize("version", ["redis-7.0", "redis-7.2"])
def test_redis_7_loads_a_stream_with_a_value_of_16378_bytes(sadik, inside, tmp_path, version):
    inside("XADD", "stream", "1-1", "field", "x" * 16_378)
    ran = sadik("export", 0, "--format", "rdb", "-o", tmp_path / "dump.rdb")
    assert ran.code == 0
    assert "only Redis 5 to 8.6, and Valkey up to 9.0 can load the stream stream" in ran.err
    with server(version, tmp_path) as call:
        call("RESTORE", "copy", 0, inside("DUMP", "stream"))
        for key in ("stream", "copy"):
            assert call("XRANGE", key, "-", "+") == [[b"1-1", [b"field", b"x" * 16_378]]]
    ran = sadik("export", 0, "-o", tmp_path / "dump.rdb", "--server-version", "latest")
    assert (ran.code, "'latest' is not a version number such as 7.2" in ran.err) == (2, True)


def test_a_packed_pipe_goes_into_an_exact_bucket(sadik, tmp_path, monkeypatch):
    with server("redis-7.4", tmp_path, "--repl-diskless-sync-delay", "0") as call:
        before = filled(call, "redis-7.4", 0)
        piped = subprocess.check_output(["redis-cli", "-p", port_of(call), "--rdb", "-"])
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(gzip.compress(piped))))
    assert sadik("bucket", "set", "strict", "consistent=true").code == 0
    assert sadik("import", "--bucket", "strict", "--database", 15)[::2] == (0, "")
    assert exported(sadik, tmp_path, "redis-7.4", "strict") == {0: before[15], 15: {}}


@pytest.mark.parametrize("by_scan", [False, True])
def test_all_that_is_left_out_is_named(sadik, inside, tmp_path, by_scan):
    with server("redis-7.0", tmp_path, "--databases", "32") as call:
        call("FUNCTION", "LOAD", "#!lua name=tools\nredis.register_function('f', function() end)")
        call("MSET", "k" * 70_000, 1, "long\x1b", "x" * 2_000_000, *range(100))
        call("RPUSH", "halfway", *range(1500), "x" * 2_000_000)
        call("SADD", "wide", "x" * 70_000)
        call("COPY", 0, "beyond", "DB", 20)
        call("SAVE")
        ran = sadik("import", f"redis://127.0.0.1:{port_of(call)}" if by_scan else tmp_path / "dump.rdb")
    assert (ran.code, ran.out, ran.err.count("left out: ")) == (1, "50 keys written\n", 6)
    for words in ("library tools", "a key has 70000", r"long\x1b", "halfway", "wide", "--database 20"):
        assert words in ran.err
    assert sorted(map(int, inside("KEYS", "*"))) == [*range(0, 100, 2)]


def test_an_export_has_a_collection_that_is_larger_than_the_cache(sadik, inside, tmp_path):
    for field in range(6):
        inside("HSET", "huge\x1b", field, bytes(1_000_000))
    ran = sadik("export", 0, "-o", tmp_path / "dump.rdb")
    inside("FLUSHALL")
    assert (ran.code, sadik("import", tmp_path / "dump.rdb").code) == (0, 0)
    assert [inside("HSTRLEN", "huge\x1b", field) for field in range(6)] == [1_000_000] * 6


def test_a_redis_cluster_is_read_whole(sadik, inside, tmp_path):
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
        assert inside("MGET", "bar", "foo") == [b"1", b"2"]
        assert json.loads(sadik("doctor", "--json", "--redis", url).out)["commands"]["set"] == 2
        calls[0]("CLUSTER", "SETSLOT", 1, "MIGRATING", calls[1]("CLUSTER", "MYID"))
        ran = sadik("import", url)
        assert (ran.code, "is migrating slots" in ran.err) == (1, True)


def test_a_dry_run_names_what_the_import_leaves_out_and_writes_nothing(sadik, inside, tmp_path, monkeypatch):
    with server("redis-7.0", tmp_path) as call:
        fill(call, "redis-7.0")
        call("ZADD", "long member", 1, "x" * 70_000)
        for words in ("SET v", "RPUSH l", "HSET h f", "XADD x * f"):
            call(*words.replace(" ", " long-", 1).split(), "x" * (2 << 20))
        call("SADD", "rq:queues", "default")
        call("SAVE")
    ran = sadik("import", "--dry-run", "--json", tmp_path / "dump.rdb")
    assert (ran.code, inside("DBSIZE")) == (1, 0)
    told, done = json.loads(ran.out), json.loads(sadik("import", "--json", tmp_path / "dump.rdb").out)
    assert (told["keys"], told["left_out_count"], told["shortages"]) == (done["keys"], 5, [])
    assert sorted(map(str, told["left_out"])) == sorted(map(str, done["left_out"]))
    assert [text.partition(":")[0] for text in told["advice"]] == ["bucket 0 receives keys of RQ"]
    monkeypatch.setattr("sadik.features.capacity.INDEX_BYTES", 1 << 40)
    assert "node n3 would need about" in sadik("import", "--dry-run", tmp_path / "dump.rdb").err


def test_an_import_without_room_is_refused_before_its_first_write(sadik, inside, tmp_path, monkeypatch):
    with server("redis-7.0", tmp_path) as call:
        for number in range(60):
            call("SET", f"k{number}", "x" * 100_000)
        call("SAVE")
    monkeypatch.setattr("sadik.features.capacity.INDEX_BYTES", 1 << 40)
    monkeypatch.setattr("sadik.cli.transfer.redis.survey.RECORD_BYTES", 1 << 30)
    ran = sadik("import", tmp_path / "dump.rdb")
    assert (ran.code != 0, "would need about" in ran.err, inside("DBSIZE")) == (True, True, 0)
    assert (sadik("import", "--force", tmp_path / "dump.rdb").code, inside("DBSIZE")) == (0, 60)
