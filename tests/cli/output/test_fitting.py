"""Tables in terminals of every width."""

from __future__ import annotations

import io

import pytest
from rich.console import Console

from sadik.cli.output import tables
from tests.cli.scripted_node import EXPLANATION, MEMBERS, NOW_MS, member


def printed(parts, width):
    console = Console(file=io.StringIO(), width=width)
    for part in parts:
        console.print(part)
    return console.file.getvalue()


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("127.0.0.1", "n1"),
        ("10.12.133.141", "cache-eu-west-1a-01"),
        ("[2001:0db8:85a3:0000:0000:8a2e:0370:7334]", "db1"),
        ("cache-eu-west-1a-01.internal.example.com", "cache-eu-west-1a-01.internal.example.com"),
    ],
)
def test_members_fit_into_80_columns_with_whole_addresses(host, name):
    """Regression: a narrow terminal wrapped addresses, so they could not be copied.

    Now other columns are dropped. If that is not enough, each member is printed as a list.
    """
    ports = {"resp": f"{host}:7379", "http": f"{host}:7380", "peer": f"{host}:7381"}
    document = {"members": [member(0, node=name, host=name, zone="eu-west-1a", **ports)]}
    out = printed(tables.members(document, NOW_MS), 80)
    assert f"{host}:7379 / 7380 / 7381" in out
    assert max(map(len, out.splitlines())) <= 80
    wide = printed(tables.members(document, NOW_MS), 1000)
    assert len(wide.splitlines()) == 2
    assert "eu-west-1a" in wide


def test_prose_wraps_between_words():
    """In a table with no column to drop, the text wraps and none of it is lost."""
    rows = tables.table("profile", "faults")
    rows.add_row("default", " ".join(["power cut"] * 20))
    lines = printed([rows], 60).splitlines()
    assert (len(lines) > 3, max(map(len, lines)) <= 60) == (True, True)
    assert " ".join(lines).split().count("power") == 20


def test_omitted_columns_are_listed():
    """Otherwise the user would not know that there is more to see."""
    explanation = printed(tables.explain(EXPLANATION, NOW_MS + 100_000), 80)
    assert explanation.splitlines()[-1] == "left out: by (--wide shows all)"
    assert max(map(len, explanation.splitlines())) <= 80
    assert "00000000000000aa" in printed(tables.explain(EXPLANATION, NOW_MS), 120)


def test_wide_shows_all_columns(sadik, scripted, monkeypatch):
    """This holds at any terminal width. Output to a pipe has all columns even without ``--wide``."""
    scripted.on("GET", "/v1/members", MEMBERS)
    monkeypatch.setenv("COLUMNS", "60")
    assert "zone" not in sadik("members").out.splitlines()[0]
    assert "zone" in sadik("members", "--wide").out.splitlines()[0]
    monkeypatch.delenv("COLUMNS")
    assert len(sadik("members").out.splitlines()) == 5
