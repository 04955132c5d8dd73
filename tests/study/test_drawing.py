"""Plots are self-contained and deterministic, and show all the data of their table."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest

from sadik.study.interface import Plot, Published, Table
from sadik.study.intervals import Estimate

pytest.importorskip("matplotlib")

from sadik.study.drawing import draw, figure_of, title_of

TABLE = Table(
    ["kind", "site", "x", "y"],
    [(kind, site, x, x * 1.5) for kind in ("a", "b") for site in ("here", "there") for x in (1, 2, 4)],
    parts={"curve": Table(["t", "fresh"], [(0, 0.1), (1, 0.9)])},
)


def texts(svg: str) -> set[str]:
    return {
        element.text or "" for element in ElementTree.fromstring(svg).iter("{http://www.w3.org/2000/svg}text")
    }


def test_lines_and_panels_are_named_by_their_cells():
    svg = draw(Plot("Title", "x", "y", by=["kind"], panels="site", x_label="requests"), TABLE, None)
    assert {"a", "b", "here", "there", "requests", "y"} <= texts(svg)
    assert svg == draw(Plot("Title", "x", "y", by=["kind"], panels="site", x_label="requests"), TABLE, None)
    assert 'href="http' not in svg


def test_text_becomes_bars_and_a_part_is_drawn_in_the_place_of_its_table():
    assert {"a", "b"} <= texts(draw(Plot("", "kind", "y", where={"site": "here", "x": 1}), TABLE, None))
    assert {"t", "fresh"} <= texts(draw(Plot("", "t", "fresh", table="curve"), TABLE, None))


@pytest.mark.parametrize(("columns", "more"), [(("kind", "x", "y"), 2), (("kind", "y"), 0)])
def test_published_points_are_drawn_where_they_have_an_x(columns, more):
    """A ring for each point, and one in the legend."""
    theirs = Published("A paper", ["kind"], Table(columns, [("a", 3, 4.5)[: len(columns)]]))
    plot = Plot("", "x", "y", by=["kind"], where={})
    points = [draw(plot, TABLE, published).count("<use") for published in (theirs, None)]
    assert points[0] - points[1] == more


def test_missing_values_leave_a_gap():
    assert "<svg" in draw(Plot("", "x", "y", log="xy"), Table(["x", "y"], [(1, None), (2, 3.0)]), None)


def test_axes_name_their_units():
    assert [title_of(name) for name in ("read_p999_ms", "writes_per_s", "w")] == [
        "read p99.9 (ms)",
        "writes (1/s)",
        "w",
    ]


@pytest.mark.parametrize("x", [1, "one"])
def test_an_interval_is_an_error_bar(x):
    plain, spread = (
        draw(Plot("", "x", "y"), Table(["x", "y"], [(x, y)]), None) for y in (2.0, Estimate(2, 1, 3, 9))
    )
    assert ("LineCollection" in plain, "LineCollection" in spread) == (False, True)


def test_an_empty_bar_says_whether_it_was_measured():
    table = Table(["x", "y"], [("a", 0.0), ("b", None), ("c", 1.0)])
    assert {" 0", " -"} <= texts(draw(Plot("", "x", "y"), table, None))


def test_files_have_the_widths_of_columns_and_no_fonts_that_publishers_refuse():
    plot = Plot("", "x", "y", by=["kind"], panels="site")
    assert b'width="239.76pt"' in figure_of(plot, TABLE, None, 1, "svg")
    pdf = figure_of(plot, TABLE, None, 2, "pdf")
    assert b"/MediaBox [ 0 0 504 " in pdf
    assert b"/Type3" not in pdf


def test_numeric_settings_are_on_an_axis_with_a_tick_each():
    rows = [(f"bandwidth={x} w={w}", x, w, 900.0 * w / x) for x in (2, 16, 128) for w in (1, 3)]
    table = Table(["setting", "bandwidth", "w", "y"], rows, varied=["bandwidth", "w"])
    found = texts(draw(Plot("", "setting", "y", log="auto"), table, None))
    assert {"bandwidth (Mbit/s)", "2", "16", "128", "w 1", "w 3", "10", "1000"} <= found
    assert "bandwidth=2 w=1" not in found
