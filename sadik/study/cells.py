"""Formats the cells of tables as text and as HTML."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape
from math import floor, log10
from typing import Final

from sadik.study.intervals import Estimate

Cell = str | int | float | bool | None
_DIGITS: Final = 4


def shown(cell: Cell | Estimate) -> str:
    """Format a cell as text. An estimate gets as many digits as its interval supports."""
    if isinstance(cell, Estimate):
        value, low, high, _ = cell
        if value is None or low is None or high is None or high - low <= 1e-9 * abs(value):
            return shown(value)
        digits = max(0, 1 - floor(log10((high - low) / 2)))
        value_text, low_text, high_text = (
            f"{number:,.{digits}f}" if number else "0" for number in (value, low, high)
        )
        return f"{value_text} [{low_text}, {high_text}]"
    if cell is None:
        return "-"
    if isinstance(cell, bool):
        return "yes" if cell else "no"
    if isinstance(cell, float):
        return f"{cell:,.{_DIGITS}g}" if abs(cell) < 10**_DIGITS else f"{cell:,.0f}"
    return str(cell)


def html_table(columns: Sequence[tuple[str, Sequence[Cell | Estimate]]]) -> str:
    """Render the columns of ``Table.folded`` as HTML, with the sample size below each estimate."""

    def html_cell(cell: Cell | Estimate) -> str:
        size = f"<br><small class=dim>n = {cell.samples:,}</small>" if isinstance(cell, Estimate) else ""
        return f"<td>{escape(shown(cell))}{size}"

    head = "".join(f"<th>{escape(name)}" for name, _ in columns)
    rows = [
        "<tr>" + "".join(map(html_cell, row)) for row in zip(*(cells for _, cells in columns), strict=True)
    ]
    return "\n".join([f"<table><tr>{head}", *rows, "</table>"])
