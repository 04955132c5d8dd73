"""``sadik export`` and ``import``: paging in both directions, and line numbers in errors."""

from __future__ import annotations

import gzip
import io
import sys
import time
from collections.abc import Callable
from queue import SimpleQueue

import pytest

from sadik.cli.remote import HttpReply
from sadik.cli.transfer import json_lines, line_requests
from sadik.cli.transfer.line_requests import pages_of
from tests.cli.conftest import CliResult
from tests.cli.scripted_node import Answer, RecordedRequest, ScriptedNode


@pytest.fixture
def piped(sadik: Callable[..., CliResult], monkeypatch: pytest.MonkeyPatch) -> Callable[..., CliResult]:
    """Runs the program with something on standard input."""

    def run(data: bytes, *arguments: str) -> CliResult:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        return sadik(*arguments)

    return run


def written(request: RecordedRequest) -> Answer:
    return Answer(document={"lines": len(request.body.split()), "expired": 0})


def test_export_goes_through_all_pages(scripted: ScriptedNode, sadik: Callable[..., CliResult]) -> None:
    pages = [Answer(body=b"1\n", headers={"X-Sadik-Cursor": "7"}), Answer(body=b"2\n"), Answer(body=b"3\n")]
    scripted.answers["GET", "/v1/lines/a%20b"] = pages
    assert sadik("export", "a b", "a b").out == "1\n2\n3\n"
    assert [request.path.partition("?")[2] for request in scripted.asked] == [
        "cursor=0%3A",
        "cursor=7",
        "cursor=0%3A",
    ]


def test_an_export_fetches_exactly_one_page_ahead():
    cursors = SimpleQueue()

    class Node:
        def ask(self, *request, query, **options):
            cursors.put(query["cursor"])
            return HttpReply(200, {"x-sadik-cursor": query["cursor"] + "1"}, query["cursor"].encode())

    pages = pages_of(Node(), b"b")
    assert next(pages) == b"0:"
    assert [cursors.get(timeout=30), cursors.get(timeout=30)] == ["0:", "0:1"]
    assert cursors.empty()
    assert next(pages) == b"0:1"
    assert cursors.get(timeout=30) == "0:11"


def test_an_export_without_lines_says_why(scripted: ScriptedNode, sadik: Callable[..., CliResult]) -> None:
    """A misspelt bucket is an error, reported after the other buckets are printed. An empty bucket is not."""
    scripted.on("GET", "/v1/buckets", {"buckets": ["carts", "emptied"]})
    for name in ("crats", "CARTS", "zzz", "emptied", "7"):
        scripted.answers["GET", f"/v1/lines/{name}"] = [Answer(body=b"")]
    scripted.answers["GET", "/v1/lines/carts"] = [Answer(body=b"1\n")]
    result = sadik("export", "crats", "carts", "CARTS", "zzz")
    assert (result.code, result.out) == (1, "1\n")
    errors = " ".join(result.err.split())
    for words in ("no bucket crats (did you mean carts?)", "CARTS (did you mean carts?)", "no bucket zzz"):
        assert words in errors
    result = sadik("export", "emptied", "7")
    assert (result.code, result.out, result.err) == (
        0,
        "",
        "bucket emptied has no keys\nbucket 7 has no keys\n",
    )


def test_an_export_that_fails_says_so(scripted: ScriptedNode, sadik: Callable[..., CliResult]) -> None:
    problem = {"code": "CORRUPT", "detail": "the record cannot be read", "outcome": "refused"}
    answers = [Answer(body=b"1\n", headers={"X-Sadik-Cursor": "7"}), Answer(500, problem)]
    scripted.answers["GET", "/v1/lines/b"] = answers
    result = sadik("export", "b")
    assert (result.code, result.out, "cannot be read" in result.err) == (1, "1\n", True)


def test_lines_go_to_their_buckets(scripted: ScriptedNode, piped: Callable[..., CliResult]) -> None:
    scripted.answers["POST", "/v1/lines/a"] = scripted.answers["POST", "/v1/lines/%FF"] = written
    lines = [b'{"bucket":"a","n":1}', b'{"bucket":"a"}', b'{"bucket":"/w==","encoding":"base64"}']
    result = piped(b"\xef\xbb\xbf" + b"\r\n".join(lines), "import")
    assert (result.code, result.out) == (0, "3 lines written\n")
    assert [(request.path, request.body.split()) for request in scripted.asked] == [
        ("/v1/lines/a", lines[:2]),
        ("/v1/lines/%FF", lines[2:]),
    ]
    piped(b"\n".join(lines), "import", "--bucket", "a")
    assert scripted.asked[-1].body.split() == lines


@pytest.mark.parametrize(
    "saved",
    [
        gzip.compress,
        lambda text: gzip.compress(text[:20]) + gzip.compress(text[20:]),
        lambda text: text.decode().encode("utf-16"),
        lambda text: gzip.compress(text.decode().replace("\n", "\r\n").encode("utf-16")),
        lambda text: text.replace(b"\n", b"\r\n") + b"\r\n\r\n",
        lambda text: text.rstrip(b"\n"),
    ],
)
def test_input_may_be_gzipped_utf16_or_crlf(
    scripted: ScriptedNode, piped: Callable[..., CliResult], saved: Callable[[bytes], bytes]
) -> None:
    """PowerShell writes the output of a program as UTF-16 with CRLF."""
    scripted.answers["POST", "/v1/lines/0"] = written
    lines = ['{"bucket":0,"key":"ä"}'.encode(), b'{"bucket":"0"}']
    assert piped(saved(b"\n".join(lines) + b"\n"), "import").out == "2 lines written\n"
    assert scripted.asked[0].body.split() == lines


def test_long_input_is_sent_in_parts(scripted: ScriptedNode, piped: Callable[..., CliResult]) -> None:
    scripted.answers["POST", "/v1/lines/a"] = written
    line = b'{"bucket":"a","value":"%s"}' % (b"x" * 300_000)
    assert piped(b"\n".join([line] * 10), "import").out == "10 lines written\n"
    assert [request.body.count(b"{") for request in scripted.asked] == [3, 3, 3, 1]


def test_import_waits_and_retries_when_throttled(
    scripted: ScriptedNode, piped: Callable[..., CliResult]
) -> None:
    limit = Answer(429, {"code": "THROTTLED", "detail": "later", "outcome": "refused", "retry_after_ms": 20})
    good = Answer(document={"lines": 1, "expired": 0})
    scripted.answers["POST", "/v1/lines/a"] = [limit, limit, good]
    began = time.monotonic()
    assert piped(b'{"bucket":"a"}', "import").out == "1 line written\n"
    assert time.monotonic() - began >= 0.04
    assert [request.body for request in scripted.asked] == [b'{"bucket":"a"}'] * 3


def test_refused_line_is_reported_with_its_number_in_the_file(
    scripted: ScriptedNode, piped: Callable[..., CliResult]
) -> None:
    problem = {"code": "WRONGTYPE", "detail": "another type", "outcome": "refused", "line": 2}
    scripted.answers["POST", "/v1/lines/a"] = written
    scripted.answers["POST", "/v1/lines/b"] = [Answer(409, problem)]
    result = piped(b'{"bucket":"a"}\n\n{"bucket":"b"}\n{"bucket":"b"}\n', "import")
    assert (result.code, result.err) == (1, "sadik: line 4: another type\n")


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"hello", "line 1: not a valid export line"),
        (b'{"bucket":"a"}\n{"key":"k"}', None),
        (b"# keys", "one JSON object in each line"),
        (b'{"bucket":"a"}\r{"bucket":"a"}', "carriage return alone"),
        (b'{"sorted_set":{"a":Infinity}}', "no NaN or Infinity"),
        (b'{"key":"k"}', "line 1: missing bucket"),
        (b'{\n"bucket":"a"}', "it ends too early; each key needs a line of its own, as `jq -c`"),
        (b'[{"bucket":"a"}]', "not a list; each key needs a line of its own, as `jq -c`"),
        (gzip.compress(b'{"bucket":"a"}' * 100, mtime=0)[:-9], "the gzip file is damaged"),
        (b"\x28\xb5\x2f\xfd____", "line 1: the file is compressed with zstd: decompress it first"),
    ],
)
def test_input_that_is_not_an_export_is_refused(
    scripted: ScriptedNode, piped: Callable[..., CliResult], data: bytes, reason: str | None
) -> None:
    scripted.answers["POST", "/v1/lines/a"] = written
    result = piped(data, "import")
    assert result.code == 1
    assert (reason or "line 2: missing bucket") in result.err


@pytest.fixture
def small_requests(monkeypatch):
    monkeypatch.setattr(line_requests, "_REQUEST_BYTES", 5 << 20)


def collection(count):
    """The lines of one set, of 100 kB each."""
    return b'{"bucket":"a","key":"k","set":["%b"]}\n' % (b"x" * 100_000) * count


def test_the_lines_of_a_key_stay_in_one_request(scripted, piped):
    scripted.answers["POST", "/v1/lines/a"] = written
    other = b'{"bucket":"a","key":"other","value":"%b"}\n' % (b"x" * 900_000)
    binary = b'{"encoding":"base64","bucket":"YQ==","key":"aw==","set":["/w=="]}\n'
    assert piped(other + collection(30) + binary + other, "import").out == "33 lines written\n"
    assert [request.body for request in scripted.asked] == [other, collection(30) + binary, other]


@pytest.mark.parametrize(("count", "proxy"), [(70, []), (30, [Answer(413, body=b"<html>")])])
@pytest.mark.usefixtures("small_requests")
def test_a_key_that_is_too_large_for_one_request_is_uploaded_in_parts(scripted, piped, count, proxy):
    scripted.answers["POST", "/v1/lines/a"] = [
        *proxy,
        *[Answer(document={"lines": count, "expired": 0})] * 99,
    ]
    scripted.answers["DELETE", "/v1/lines/a"] = [Answer(204)]
    assert piped(collection(count), "import").out == f"{count} lines written\n"
    *parts, removal = scripted.asked[len(proxy) :]
    upload, offset = removal.path.partition("?")[2], 0
    for part in parts:
        assert part.path == f"/v1/lines/a?{upload}&offset={offset}" + "&last=1" * (part is parts[-1])
        assert len(part.body) <= 1 << 20
        offset += len(part.body)
    assert (b"".join(part.body for part in parts), removal.method) == (collection(count), "DELETE")


@pytest.mark.parametrize("count", [3, 70])
@pytest.mark.parametrize("damage", [lambda data: data[:-50_000], lambda data: gzip.compress(data)[:-20]])
@pytest.mark.usefixtures("small_requests")
def test_a_truncated_file_does_not_import_a_part_of_its_last_key(scripted, piped, count, damage):
    scripted.answers["POST", "/v1/lines/a"] = written
    scripted.answers["DELETE", "/v1/lines/a"] = [Answer(204)]
    assert piped(damage(collection(count)), "import").code == 1
    assert all("upload=" in request.path and "last" not in request.path for request in scripted.asked)
    assert [request.method for request in scripted.asked[-1:]] in ([], ["DELETE"])


def test_keys_before_an_invalid_or_overlong_line_are_written(scripted, piped, monkeypatch):
    scripted.answers["POST", "/v1/lines/a"] = written
    monkeypatch.setattr(json_lines, "LINE_BYTES_MAX", 200_000)
    for bad, reason in ((b"hello", "not a valid export line"), (b"x" * 300_000, "the line is longer than")):
        result = piped(collection(2) + b"\n" * 5 + bad, "import")
        assert (result.code, "line 8: " in result.err, reason in result.err) == (1, True, True)
        assert scripted.asked.pop().body == collection(2)


def test_dropped_siblings_are_reported(scripted, piped):
    scripted.answers["POST", "/v1/lines/a"] = [
        Answer(document={"lines": 1, "expired": 0, "siblings_dropped": 2})
    ]
    assert "2 siblings left out" in piped(b'{"bucket":"a"}', "import").err
