"""Importing from Redis files and servers, and exporting to files, against a scripted node."""

from __future__ import annotations

import gzip
import json
import socket

import msgspec
import pytest

from sadik.rdb import RdbKey, RdbReader
from tests.certificates import Authority
from tests.cli.scripted_node import Answer
from tests.rdb.samples import file_of, server

DONE = Answer(document={"lines": 1, "expired": 0})
FILE = file_of([RdbKey(0, b"a", b"first"), RdbKey(0, b"old", b"x", 5), RdbKey(3, b"b", b"second")])


@pytest.fixture
def imported(scripted, sadik, tmp_path):
    for bucket in ("0", "3", "one"):
        scripted.answers["POST", f"/v1/lines/{bucket}"] = [DONE]

    def run(data, *options):
        (tmp_path / "file").write_bytes(data)
        return sadik("import", str(tmp_path / "file"), *options)

    return run


@pytest.mark.parametrize(
    "data", [FILE, gzip.compress(FILE, mtime=0), FILE[:-8] + bytes(8), FILE + b"5f" * 20]
)
def test_databases_become_buckets(scripted, imported, data):
    assert imported(data) == (0, "2 keys written\n", "1 key had expired\n")
    assert sorted(request.path for request in scripted.asked) == ["/v1/lines/0", "/v1/lines/3"]


def test_bucket_option_imports_only_one_database(imported):
    result = imported(FILE, "--bucket", "one", "--json")
    document = json.loads(result.out)
    assert (result.code, document["keys"], document["left_out_count"]) == (1, 1, 1)
    assert "--database 3" in document["left_out"][0]["detail"]


def test_progress_is_shown_without_a_terminal(imported, monkeypatch):
    monkeypatch.setattr("sadik.cli.output.progress.LINE_INTERVAL_NS", 0)
    assert "importing: 2 keys, 100%" in imported(FILE).err


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (FILE[:-12], "at offset"),
        (FILE[:-12], "in key b of database 3"),
        (FILE.replace(b"second", b"sec0nd"), "checksum"),
        (gzip.compress(FILE, mtime=0)[:-3], "gzip file is damaged"),
        (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "append-only file"),
    ],
)
def test_invalid_file_changes_nothing(scripted, imported, data, reason):
    result = imported(data)
    assert (result.code, reason in result.err, scripted.asked) == (1, True, [])


def test_all_parts_of_an_append_only_file_are_refused(imported, tmp_path):
    with server("redis-7.0", tmp_path, "--appendonly", "yes") as call:
        call("SET", "a", 1)
    parts = [imported(path.read_bytes()) for path in (tmp_path / "appendonlydir").iterdir()]
    assert [(result.code, "(AOF)" in result.err) for result in parts] == [(1, True)] * 3
    assert all("load all files of the AOF into a Redis" in result.err for result in parts)


def test_import_retries_on_a_busy_node_but_not_on_a_full_one(scripted, imported):
    scripted.answers["POST", "/v1/lines/0"] = [Answer(503, {"code": "BUSY", "detail": "later"}), DONE]
    scripted.answers["POST", "/v1/lines/3"] = [Answer(507, {"code": "OOM", "detail": "full", "line": 1})]
    result = imported(FILE)
    assert (result.code, len(scripted.asked)) == (1, 3)
    assert "key b: full; the import stopped after at least 1 key" in result.err


def test_a_url_names_user_and_database_and_its_password_is_never_shown(
    sadik, imported, tmp_path, monkeypatch
):
    with server("redis-7.0", tmp_path) as call:
        address = f"127.0.0.1:{call('CONFIG', 'GET', 'port')[1].decode()}"
        call("SET", "a", 1)
        call("COPY", "a", "b", "DB", 3)
        call("ACL", "SETUSER", "ann", "on", ">hush/@", "~*", "+@read", "+info", "+select")
        call("ACL", "SETUSER", "bob", "on", ">hush", "~*", "+@all", "-dump")
        call("CONFIG", "SET", "requirepass", "hush")
        for url, code, words in (
            (f"redis://ann:hush%2F%40@{address}/3", 0, "1 key written"),
            (f"redis://hush@{address}", 0, "2 keys written"),
            (f"redis://ann:hush/@@{address}", 2, "percent-encode"),
            (f"redis://ann:hushed@{address}", 1, "rejected the user name"),
            (f"redis://bob:hush@{address}", 1, "'dump'"),
            (f"redis://{address}?password=hush", 2, "unsupported option"),
            (f"redis://:hush@{address}/99", 1, "returned an error for SELECT"),
            (f"http://:hush@{address}", 2, "redis://"),
            (address, 1, "requires a password"),
        ):
            result = sadik("import", url)
            assert (result.code, words in result.out + result.err, "hush" in result.out + result.err) == (
                code,
                True,
                False,
            ), result
        monkeypatch.setenv("REDISCLI_AUTH", "hush")
        assert sadik("import", address).out == "2 keys written\n"


@pytest.mark.parametrize("form", ["json", "rdb", "resp"])
def test_a_failed_export_leaves_the_old_file(scripted, sadik, tmp_path, form):
    first = Answer(body=b'{"key":"a","value":"1"}\n', headers={"X-Sadik-Cursor": "7"})
    scripted.answers["GET", "/v1/lines/0"] = [first, Answer(500, {"code": "CORRUPT", "detail": "damaged"})]
    (tmp_path / "out").write_text("old")
    assert sadik("export", "0", "--format", form, "-o", str(tmp_path / "out")).code == 1
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_export_has_each_key_once_and_reports_what_redis_cannot_hold(scripted, sadik, tmp_path):
    line = b'{"key":"a","siblings":[{"value":"new"},{"value":"old"}]}\n'
    pages = [Answer(body=line, headers={"X-Sadik-Cursor": "7"}), Answer(body=line)]
    scripted.answers["GET", "/v1/lines/carts"] = pages
    path = tmp_path / "dump.rdb"
    assert "older siblings are left out: 1 key, such as a" in sadik("export", "carts", "-o", str(path)).err
    assert sadik("export", "carts", "0", "-o", str(path)).code == 2
    with path.open("rb") as file:
        assert [*RdbReader(file)] == [RdbKey(0, b"a", b"new")]


@pytest.mark.deep
def test_import_over_tls_verifies_the_certificate(sadik, imported, tmp_path):
    authority = Authority(tmp_path)
    files, ca = authority.issue(), authority.files.cert
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = str(probe.getsockname()[1])
    flags = "--tls-cert-file", files.cert, "--tls-key-file", files.key, "--tls-ca-cert-file", ca
    with server("redis-7.0", tmp_path, "--tls-port", port, *flags) as call:
        call("SET", "a", 1)
        assert "start the URL with rediss://" in sadik("import", f"redis://127.0.0.1:{port}").err
        assert "failed certificate verification" in sadik("import", f"rediss://127.0.0.1:{port}").err
        options = f"ssl_ca_certs={ca}&ssl_certfile={files.cert}&ssl_keyfile={files.key}"
        assert sadik("import", f"rediss://127.0.0.1:{port}?{options}").out == "1 key written\n"


def test_export_merges_the_siblings_of_a_hyperloglog(scripted, sadik, tmp_path):
    with server("redis-7.0", tmp_path) as call:
        call("PFADD", "a", 1, 2)
        call("PFADD", "b", 2, 3)
        siblings = [{"value": call("GET", key)} for key in "ab"]
    line = msgspec.json.encode({"encoding": "base64", "key": b"seen", "siblings": siblings})
    scripted.answers["GET", "/v1/lines/0"] = [Answer(body=line)]
    assert "left out" not in sadik("export", "0", "-o", str(tmp_path / "dump.rdb")).err
    with server("redis-7.0", tmp_path) as call:
        assert call("PFCOUNT", "seen") == 3


def test_a_scan_sends_no_command_that_the_doctor_reports_as_missing(sadik, imported, tmp_path):
    with server("redis-7.0", tmp_path) as call:
        url = f"redis://127.0.0.1:{call('CONFIG', 'GET', 'port')[1].decode()}"
        call("SET", "a", 1)
        assert [sadik("import", url).code, sadik("doctor", "--redis", url).code] == [0, 0]


def test_cached_scripts_of_redis_6_are_skipped_without_an_error(imported):
    assert imported(FILE[:9] + b"\xfa\x03lua\x08return 1" + FILE[9:-8] + bytes(8)).code == 0
