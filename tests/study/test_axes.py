"""A plot over settings uses a numeric setting as its x axis, and scales that suit its values."""

from __future__ import annotations

from itertools import product

import pytest

from sadik.study.axes import fitted
from sadik.study.interface import Plot, Table

PLOT = Plot("", "setting", "y", log="auto")


def table_of(ys=(), **varied) -> Table:
    points = list(product(*varied.values()))
    rows = [(str(point), *point, y) for point, y in zip(points, ys or [1.0] * len(points), strict=True)]
    return Table(("setting", *varied, "y"), rows, varied=list(varied))


def test_the_number_with_most_values_is_the_axis_and_the_other_settings_are_lines() -> None:
    plot, rows = fitted(PLOT, table_of(w=[1, 3], far_ms=[80, 20, 50], sync=["always", "never"]))
    assert (plot.x, plot.by) == ("far_ms", ("w", "sync"))
    assert rows.select(w=1, sync="never").column("far_ms") == [20, 50, 80]


@pytest.mark.parametrize("values", [["local", 1], [False, True], [None, 10], [5]])
def test_other_values_stay_bars(values) -> None:
    assert fitted(PLOT, table_of(one=values))[0].x == "setting"


@pytest.mark.parametrize(
    ("xs", "ys", "log"),
    [
        ([1, 2, 3], [1, 2, 3], ""),
        ([8, 16, 32, 64], [1, 1, 1, 1], "x"),
        ([0, 0.001, 0.01, 0.1], [0, 1, 2, None], "x"),
        (range(100, 1100, 100), [5] * 9 + [500], "y"),
        ([1, 10, 100], [0.5, 80, 1500], "xy"),
        ([1, 10, 100], [-1, 1, 1500], "x"),
        (["a", "b"], [0.5, 80], "y"),
    ],
)
def test_an_axis_is_logarithmic_where_a_linear_one_would_crowd_its_values(xs, ys, log) -> None:
    assert fitted(PLOT, table_of(ys, x=xs))[0].log == log


def test_a_plot_keeps_the_axes_that_it_names() -> None:
    plot = Plot("", "x", "y", log="y")
    assert fitted(plot, table_of(x=[1, 10, 100]))[0] == plot
