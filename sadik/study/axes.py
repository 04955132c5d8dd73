"""Chooses a plot's x axis and scales from its data."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from operator import itemgetter
from typing import Any, Final

import numpy as np

from sadik.study.interface import Plot, Table

_LOG_X_FACTOR: Final = 8
"""Values of x that differ by a smaller factor stay on a linear axis."""
_LOG_Y_FACTOR: Final = 20
"""If y spans more than this factor, a linear axis would draw the smallest value as 0."""


def fitted(plot: Plot, table: Table) -> tuple[Plot, Table]:
    """Resolve a plot's ``setting`` and ``auto`` from the data. Returns the new plot, and its rows."""
    ours = (table.parts[plot.table] if plot.table else table).select(**plot.where)
    if plot.x == "setting" and not plot.table:
        numeric = [name for name in table.varied if _are_numbers(ours.column(name))]
        x = max(numeric, key=lambda name: len(set(ours.column(name))), default="")
        if x and len(set(ours.column(x))) > 1:
            others = [name for name in table.varied if name not in (x, plot.panels, *plot.by, *plot.where)]
            plot = replace(plot, x=x, by=(*others, *plot.by))
            x_index = ours.columns.index(x)
            # Values may be given in any order, and a line must not turn back.
            ours = Table(ours.columns, sorted(ours.rows, key=itemgetter(x_index)))
    if plot.log != "auto":
        return plot, ours
    xs = ours.column(plot.x)
    ys = _positive_values(
        [cell for y in ([plot.y] if isinstance(plot.y, str) else plot.y) for cell in ours.column(y)]
    )
    is_log_x = not any(isinstance(x, str) for x in xs) and _suit_log_axis(_positive_values(xs))
    is_log_y = bool(ys) and ys[-1] > _LOG_Y_FACTOR * ys[0]
    return replace(plot, log="x" * is_log_x + "y" * is_log_y), ours


def _are_numbers(cells: Sequence[Any]) -> bool:
    return all(type(cell) in (int, float) for cell in cells)


def _positive_values(cells: Sequence[Any]) -> list[float]:
    """The different values above 0, in order; none if a value is below 0."""
    known = sorted({cell for cell in cells if cell})
    return known if known and known[0] > 0 else []


def _suit_log_axis(values: Sequence[float]) -> bool:
    """Whether the values lie more evenly on a logarithmic axis than on a linear one."""
    if len(values) < 3 or values[-1] < _LOG_X_FACTOR * values[0]:
        return False
    logarithmic, linear = (
        np.diff(positions).max() / np.ptp(positions) for positions in (np.log(values), values)
    )
    return bool(logarithmic < linear)
