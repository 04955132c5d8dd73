"""Tables of round trips, as spreadsheets, scripts and people write them."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.study.round_trips import WITHIN_MS, read_round_trips, skipped_lines

PLAIN = "site,ams,fra,nyc\nams,0.4,5.5,82\nfra,5.5,0.4,87\nnyc,82,87,0.4\n"
LIST = "from,to,ms\nams,fra,5.5\nams,nyc,82\nnyc,fra,87\n"
MEANT = (["ams", "fra", "nyc"], [[0.4, 5.5, 82], [5.5, 0.4, 87], [82, 87, 0.4]])


def with_decimal_commas(delimiter: str) -> str:
    return PLAIN.replace(",", delimiter).replace(".", ",")


@pytest.mark.parametrize(
    "text",
    [
        PLAIN,
        with_decimal_commas(";"),
        with_decimal_commas("\t"),
        "sep=;\r\n" + with_decimal_commas(";").replace("\n", "\r\n"),
        PLAIN.replace("0.4", '"0,4"').replace("5.5", '"5,5"'),
        PLAIN.replace("0.4", ""),
        PLAIN.replace("0.4", "-"),
        PLAIN.replace("0.4", "NaN"),
        PLAIN.replace("\n", ",\n") + ",,,,\n",
        PLAIN.replace("82", "8.2E+01").replace("\nams", "\nAMS"),
        PLAIN.replace("82", "82 ms").replace("5.5", "5.5ms"),
        PLAIN.replace(",", " , ").replace("site", ""),
        "\n" + "\n".join(PLAIN.split("\n")[i] for i in (0, 3, 1, 2)),
        "site,ams,fra,nyc\nams\nfra,5.5\nnyc,82,87,\n",
        "site,ams,fra,nyc\nams,,5.5,82\nfra,,,87\nnyc,,,\n",
        "Round trips, measured on Monday, by ping\n\n# in ms\n" + PLAIN + "Source: our monitoring\n",
        "Round trips, in ms\n" + with_decimal_commas(";"),
        PLAIN.replace("site", "#"),
        PLAIN.replace("site,", ""),
        "," + PLAIN.replace("\n", "\n,"),
        "| | ams | fra | nyc |\n|---|--:|--:|--:|\n| ams | | 5.5 | 82 |\n| fra | | | 87 |\n| nyc | | | |\n",
        PLAIN.replace("82", "0.082 s").replace("0.4", "400 µs"),
        LIST,
        LIST.partition("\n")[2],
        "Monday\n# " + LIST + "fra,AMS,5.5\nams,ams,0.4\n",
        LIST.replace(",", ";").replace(".", ","),
        LIST.replace("from,to,ms", "site a,site b,round trip"),
        "rtt_s,src,dst\n0.0055,ams,fra\n0.082,ams,nyc\n0.087,fra,nyc\n",
        "source,target,min_ms,avg_ms,loss\nams,fra,5,5.5,0\nams,nyc,80,82,0\nfra,nyc,85,87,0\n",
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_one_table_in_many_forms(text: str, encoding: str) -> None:
    """Other spreadsheet locales, an empty diagonal, a triangular matrix, and rows in another order."""
    assert WITHIN_MS == 0.4
    assert read_round_trips(text.encode(encoding)) == MEANT


@pytest.mark.parametrize(
    ("data", "complaint"),
    [
        (b"", "2 to 12 sites"),
        (b"site,a\na,0\n", "2 to 12 sites"),
        (b"site,a,a\na,0,1\na,1,0\n", "distinct names"),
        (b"site a b\na 0 1\nb 1 0\n", "commas, semicolons or tabs"),
        (b"site,a,b\na,0,1\n", "a column for 'b', but no such row"),
        (b"site,a,b\na,0,1\nb,1,0\nc,1,1\n", "a row for 'c', but no such column"),
        (b"from,to,ms\na,b,5\na,c,5\n", "from b to c is missing"),
        (b"from,to,ms\na,b,5\na,b,6\n", "conflicting round-trip times from a to b on lines 2 and 3"),
        (b"from,to,ms\na,b,far\n", r"'far' is not a time from 0 to 1500 ms \(line 2\)"),
        (b"from,to,ms\na,b,5,5\n", "line 2: 4 cells for 3 columns"),
        (b"from,to,ms\na,,5\n", "line 2: a site has no name"),
        (b"from,to,min,max\na,b,5,6\n", "needs exactly one column 'rtt_ms', but has from, to, min, max"),
        (b"from,to,one_way_ms\na,b,5\n", "'one_way_ms' is a one-way latency"),
        (b"0,5,7\n5,0,9\n7,9,0\n", "needs the site names"),
        (b'{"a": {"b": 5}}', "is JSON"),
        (b"site,a,b\na,0,1\na,1,0\n", "two rows for 'a'"),
        (b"site,a,b\na,0,1,5\nb,1,0\n", "round-trip times of 'a': 3 cells for 2 sites"),
        (b"site,a,b\na,0,\nb,,0\n", "from a to b is missing"),
        (b"site,a,b\na,0,near\nb,1,0\n", "from a to b: 'near' is not a time"),
        (b"site,a,b\na,0,inf\nb,1,0\n", "from a to b: 'inf' is not a time"),
        (b"site,a,b\na,0,-1\nb,1,0\n", "from a to b: '-1' is not a time"),
        (b"site,a,b\na,0,1501\nb,1,0\n", "from a to b: '1501' is not a time from 0 to 1500 ms"),
        (b"site;a;b\na;0,4;1.200\nb;1;0\n", "of 'a': '1.200' is ambiguous"),
        (b'site,a,b\na,0.4,"1,200"\nb,1,0\n', "of 'a': '1,200' is ambiguous"),
        ("site,a,é\na,0,1\né,1,0\n".encode("cp1252"), "is not valid UTF-8 \\(line 1\\)"),
        (b"PK\x03\x04rest", "is a spreadsheet: save it as CSV"),
        (b"\xff\xfe\x00", "UTF-8"),
    ],
)
def test_invalid_table_is_refused_with_a_one_line_message(data: bytes, complaint: str) -> None:
    with pytest.raises(InvalidRequest, match=complaint) as caught:
        read_round_trips(data)
    assert "\n" not in str(caught.value)


def test_each_direction_in_a_list_has_its_own_time() -> None:
    assert read_round_trips(b"a,b,5\nb,a,7\n") == (["a", "b"], [[0.4, 5], [7, 0.4]])


@pytest.mark.parametrize("names", [("1", "2"), ("#1", "#2"), ("from", "to")])
def test_a_site_may_have_any_name(names: tuple[str, str]) -> None:
    text = "site,{0},{1}\n{0},0.4,5\n{1},5,0.4\n".format(*names)
    assert read_round_trips(text.encode()) == (list(names), [[0.4, 5], [5, 0.4]])


def test_skipped_lines_are_counted() -> None:
    assert skipped_lines(PLAIN.encode()) == skipped_lines(None) == []
    assert skipped_lines(f"Monday\n{LIST}#ams,sfo,123\n#fra,sfo,128\nBy ping\n".encode()) == [
        "Skipped titles in the round trips: 1. The first is line 1: 'Monday'.",
        "Skipped comments in the round trips: 2. The first is line 6: '#ams,sfo,123'.",
        "Skipped notes in the round trips: 1. The first is line 8: 'By ping'.",
    ]


@pytest.mark.parametrize("text", ["from,to,km\na,b,400\n", "distance (km),a,b\na,0,400\nb,400,0\n"])
def test_distances_are_no_times(text):
    with pytest.raises(InvalidRequest, match=r"km.* is not a time"):
        read_round_trips(text.encode())


@pytest.mark.parametrize("table", [",a,b\na,,900\nb,900,\n", "from,to,rtt\na,b,900\n"])
@pytest.mark.parametrize(
    ("form", "time_ms"),
    [
        ("Round trips in microseconds\n{}", 0.9),
        ("# RTT (us)\n{}", 0.9),
        ("{}All times are µs\n", 0.9),
        ("Measured in US regions every 10 seconds\n{}", 900),
        ("Measured in us-east\n{}", 900),
    ],
)
def test_a_unit_outside_the_table_applies(table, form, time_ms):
    assert read_round_trips(form.format(table).encode()).times_ms[0][1] == time_ms


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("Distances in km\n" + PLAIN, "'Distances in km' is not a time"),
        ("One-way latency\n" + PLAIN, "is a one-way latency"),
        ("from,to,MB/s\na,b,1\n", "'MB/s' is not a time"),
        ("In microseconds\n" + LIST, "conflicting units"),
    ],
)
def test_other_quantities_and_conflicting_units_are_refused(text, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        read_round_trips(text.encode())


def test_a_column_that_names_no_time_gets_a_note():
    assert "'cost' was read as round-trip times" in skipped_lines(b"from,to,cost\na,b,5\n")[0]
