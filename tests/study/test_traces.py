"""Reading request traces: the public formats, and the variants that editors and compressors produce."""

from __future__ import annotations

import codecs
import gzip
import io
from pathlib import Path

import pytest
import zstandard

from sadik.errors import InvalidRequest
from sadik.study.traces import Trace, TraceLine, read_trace

TWITTER = b"0,ns:u:aaa,8,120,7,get,0\n1,ns:u:bbb,8,35,9,set,3600\n"
LINES = [TraceLine(0, "ns:u:aaa", 8, 120, "7", "get", ""), TraceLine(1, "ns:u:bbb", 8, 35, "9", "set", "")]
HEADER = b"timestamp,anonymized key,key size,value size,client id,operation,TTL\n"


@pytest.fixture
def read(tmp_path: Path):
    def reading(data: bytes, count: int = 100, sample: float = 1.0) -> Trace:
        (tmp_path / "my.csv").write_bytes(data)
        return read_trace(str(tmp_path / "my.csv"), count, sample)

    return reading


FORMS = {
    "plain": TWITTER,
    "no last line end": TWITTER.rstrip(),
    "CRLF": TWITTER.replace(b"\n", b"\r\n"),
    "CR": TWITTER.replace(b"\n", b"\r"),
    "BOM": codecs.BOM_UTF8 + TWITTER,
    "header": HEADER + TWITTER,
    "BOM, header and CRLF": codecs.BOM_UTF8 + (HEADER + TWITTER).replace(b"\n", b"\r\n"),
    "UTF-16": (HEADER + TWITTER).decode().encode("utf-16"),
    "semicolons": b"sep=;\n" + (HEADER + TWITTER).replace(b",", b";") + b";;;;;;\n",
    "tabs": TWITTER.replace(b",", b"\t"),
    "quotes and blanks": TWITTER.replace(b"ns:u:aaa", b' "ns:u:aaa"').replace(b",set", b", SET "),
    "comments and blank lines": b"# mine\n\n" + TWITTER + b"\n",
    "two files": b"".join(codecs.BOM_UTF8 + HEADER + line for line in TWITTER.splitlines(True)),
    "out of order": b"".join(reversed(TWITTER.splitlines(True))),
    "title": b"Requests of Monday\n\n" + TWITTER,
    "titles and header": b"Monday, Paris, cluster 2, by hand\n2026-01-05;;\n" + HEADER + TWITTER,
    "header as a comment": b"# " + HEADER + TWITTER,
    "last comma": TWITTER.replace(b"\n", b",\n"),
    "no ttl": b"0,ns:u:aaa,8,120,7,get\n1,ns:u:bbb,8,35,9,set\n",
    "floats of pandas": b"0.0,ns:u:aaa,8.0,1.2e2,7,get,0\n1.0,ns:u:bbb,8.0,35.00,9,set,3600\n",
    "units": b"ts (ms)|Key|KeyBytes|Size in bytes|ClientId|cmd\n"
    b"0|ns:u:aaa|8|120 B|7|get\n1000|ns:u:bbb|8|35|9|set",
    "gzip": gzip.compress(codecs.BOM_UTF8 + TWITTER),
    "zstd": b"".join(map(zstandard.compress, TWITTER.splitlines(True))),
}


@pytest.mark.parametrize("form", FORMS)
def test_all_formats_of_a_trace_parse_alike(read, form: str) -> None:
    assert read(FORMS[form])._replace(notes=()) == Trace(LINES, is_cut=False, is_coarse=True)


@pytest.mark.parametrize(
    ("column", "cell", "time_s"),
    [
        ("time", "12.3456", 12.3456),
        ("time", "12,345", 12.345),
        ("time", "1,800,000,000.25", 1_800_000_000.25),
        ("time", "1.800.000.000,25", 1_800_000_000.25),
        ("time", "1 800", 1800),
        ("time", "1800000000250", 1_800_000_000.25),
        ("time", "1800000000250000", 1_800_000_000.25),
        ("time", "1800000000250000000", 1_800_000_000.25),
        ("time", "250 ms", 0.25),
        ("timestamp_ms", "250", 0.25),
        ("Time [µs]", "250000", 0.25),
        ("time", "2027-01-15T08:00:00.250Z", 1_800_000_000.25),
        ("time", "2027-01-15 09:00:00,250+01:00", 1_800_000_000.25),
        ("time", "2027/01/15 08:00:00.250000000 UTC", 1_800_000_000.25),
        ("time", "2027-01-15 08:00:00", 1_800_000_000),
    ],
)
def test_timestamp_formats(read, column: str, cell: str, time_s: float) -> None:
    (line,) = read(f"{column};key;op\n{cell};k;get\n".encode()).lines
    assert line.time_s == pytest.approx(time_s, abs=1e-6, rel=0)


@pytest.mark.parametrize(
    ("cell", "size"),
    [("10.0", 10), ("10,0", 10), ("1,200", 1200), ("1.200", 1200), ("1 000", 1000), ("NA", 100)],
)
def test_size_formats(read, cell: str, size: int) -> None:
    assert read(f"time;key;op;size\n0;k;get;{cell}\n".encode()).lines[0].value_bytes == size


def test_a_key_may_begin_like_a_comment(read) -> None:
    found = read(b"key,op,time_s\n#python,get,0.5\n# lunch, as usual, is quiet\n#rust,set,1\n")
    assert [line.key for line in found.lines] == ["#python", "#rust"]
    assert found.notes == (
        "Skipped comments in the trace: 1. The first is line 3: '# lunch, as usual, is quiet'.",
    )


def test_skipped_lines_and_assumed_units_are_reported(read) -> None:
    header = b"time,key,op,op_count\n"
    data = (
        b"Monday\nParis\n"
        + header
        + b"#1,k,get,1\n1800000000250,k,get,0\n"
        + header
        + b"1800000000251,k,get,1"
    )
    assert read(data).notes == (
        "Skipped titles in the trace: 2. The first is line 1: 'Monday'.",
        "Skipped comments in the trace: 1. The first is line 4: '#1,k,get,1'.",
        "Skipped lines with an op_count of 0 in the trace: 1. The first is line 5: '1800000000250,k,get,0'.",
        "Skipped repeated headers in the trace: 1. The first is line 6: 'time,key,op,op_count'.",
        "The timestamps were read as Unix times in milliseconds.",
    )
    assert "were read as seconds" in read(b"time,key,op\n250,k,get\n").notes[0]
    assert read(TWITTER).notes == read(b"time_s,key,op\n250,k,get\n").notes == ()


def test_a_recorded_trace_keeps_its_sites_without_the_header(read) -> None:
    assert read(b"0,k,1,5,n1:7,set,60,paris\n").lines == [TraceLine(0, "k", 1, 5, "n1:7", "set", "paris")]


def test_an_extra_column_with_a_similar_name_is_skipped(read) -> None:
    assert read(b"time_ms,cmd,time,key,op\n7,EXISTS,2,k,get\n").lines == [
        TraceLine(2, "k", 1, 100, "", "get", "")
    ]


def test_standard_input(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(FORMS["gzip"])))
    assert read_trace("-", 10).lines == LINES


def test_keys_may_have_commas_and_any_bytes(read) -> None:
    assert [line.key for line in read(b"0,a,b,3,1,1,get,0\n0,\xff,1,1,1,get,0\n").lines] == ["a,b", "\\xff"]


def test_op_count_of_a_meta_trace_expands_to_several_requests(read) -> None:
    data = b"op_time,key,key_size,op,op_count,size,cache_hits,ttl\n"
    data += b"5,k,40,GET_LEASE,2,9,1,0\n6,k,40,SET,1,8,0,7\n"
    assert read(data).lines == [TraceLine(5, "k", 40, 9, "", "get", "")] * 2 + [
        TraceLine(6, "k", 40, 8, "", "set", "")
    ]


def test_three_columns_are_enough(read) -> None:
    assert read(b"op;time (s);key\nget;0,25;abc\n") == Trace(
        [TraceLine(0.25, "abc", 3, 100, "", "get", "")], False, False
    )


def test_truncated_trace_reports_the_share_of_its_last_second_that_was_read(read) -> None:
    found = read(b"0,k,1,1,1,get,0\n" + b"1,k,1,1,1,get,0\n" * 8 + b"2,k,1,1,1,get,0\nnonsense\n", count=3)
    assert (len(found.lines), found.is_cut, found.last_share) == (3, True, 0.25)


def test_a_sample_has_all_requests_of_some_keys(read) -> None:
    data = b"".join(b"%d,k%d,1,1,1,get,0\n" % (at, key) for at in range(3) for key in range(1000))
    keys = [line.key for line in read(data, 5000, 0.1).lines]
    assert 70 < len(set(keys)) == len(keys) / 3 < 130


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "has no requests"),
        (HEADER, "has no requests"),
        (TWITTER + b"2,k,1\n", "line 3: expected 7 columns (timestamp, key,"),
        (TWITTER + b"2,k,1,1,1,scan,0\n", "line 3: the operation 'scan' is not one of get,"),
        (b"2,k,1,1,1,scan,0\n" + TWITTER, "line 1: the operation 'scan' is not one of get,"),
        (b"key,op,time\n#tag,scan,1\n", "line 2: the operation 'scan'"),
        (b"nan,k,1,1,1,get,0\n", "line 1: the timestamp 'nan' is neither a number nor an ISO 8601 time"),
        (b"01/02/2026 10:00,k,1,1,1,get,0\n", "is neither a number nor an ISO 8601 time; valid"),
        (b"2026-01-01,k,1,1,1,get,0\n", "'2026-01-01' has no time of day"),
        (b"10:00:01,k,1,1,1,get,0\n", "'10:00:01' has no date"),
        (b"-1,k,1,1,1,get,0\n", "'-1' is below 0"),
        (b"2026-13-01T10:00,k,1,1,1,get,0\n", "month must be in 1..12"),
        (TWITTER + b"1800000000000,k,1,1,1,get,0\n", "is in milliseconds, but earlier ones are in seconds"),
        (b"time,key,op\n2026-01-01T10:00Z,k,get\n2026-01-01T10:00,k,get\n", "without a zone, but earlier"),
        (b"time_s,key,op\n1800000000000,k,get\n", "too large for a time in seconds"),
        (b"0,k,1,10.5,1,get,0\n", "value_size '10.5' is not a whole number"),
        (b"0,k,1,1.000,1,get,0\n", "value_size '1.000' is ambiguous: write 1 or 1000"),
        (b"0,k,get\n", "other columns need a header"),
        (b"time,key,op\n0,a,b,get\n", "line 2: expected 3 columns, got 4; quote cells that contain ','"),
        (b'time,key,op\n0,"a\nb",get\n', "a cell in quotes must end in its line"),
        (b"time key op\n0 k get\n", "line 1 is neither a header nor a request with commas"),
        (b"Monday\nwhen,key,op\n0,k,get\n", "line 2: the header needs exactly one column 'timestamp'"),
        (b"a,b,c,d,e,f,g\n" + TWITTER, "line 1: the header needs exactly one column 'timestamp'"),
        (b"0,k,1,-5,1,get,0\n", "value_size '-5' is not a whole number"),
        (b"0,,1,5,1,get,0\n", "the key is empty"),
        (b"key,op,size,op_count,key_size\n1,GET,1,1,1\n", "the header needs exactly one column 'timestamp'"),
        (b"\x01\x00\x00\x00" * 10, "line 1 is not CSV text"),
        (b"x" * 200_000, "line 1 is not CSV text"),
        (b"PK\x03\x04", "compressed with zip"),
        (gzip.compress(TWITTER)[:-12], "is a damaged compressed file"),
        (b"\x28\xb5\x2f\xfd" + b"\xff" * 20, "is a damaged compressed file"),
    ],
    ids=lambda given: given if isinstance(given, str) else "",
)
def test_parse_error_names_the_file_and_the_cause(read, data: bytes, text: str) -> None:
    with pytest.raises(InvalidRequest, match=r"my\.csv") as refused:
        read(data)
    assert text in str(refused.value)


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match=r"cannot read .*none\.csv: No such file"):
        read_trace(str(tmp_path / "none.csv"), 1)


@pytest.mark.parametrize(("title", "size"), [("value_len", 7), ("payload", 100)])
def test_size_column_is_read_or_reported_in_the_notes(tmp_path, title, size):
    (path := tmp_path / "trace.csv").write_text(f"timestamp_ms,key,op,{title}\n1,k,set,7\n")
    trace = read_trace(str(path), 9)
    assert (trace.lines[0].value_bytes, title in "".join(trace.notes)) == (size, size == 100)
