"""A table that fits the terminal's width without truncating cells or wrapping addresses."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from typing import Final

from rich.console import Console, ConsoleOptions, RenderResult
from rich.measure import Measurement
from rich.table import Table
from rich.text import Text

WIDTH_MAX: Final = 1 << 16
"""The width of a console that must not wrap lines."""


class FittingTable(Table):
    """A table that drops columns if it is too wide. If that is not enough, it prints its rows as a list.

    Args:
        spare: Headers of the columns that may be dropped, in the order of dropping. If there are none, cells
            wrap between words instead, which suits prose.
    """

    def __init__(self, *columns: str, spare: Sequence[str] = ()) -> None:
        super().__init__(box=None, pad_edge=False, header_style="bold", padding=(0, 2, 0, 0))
        self._spare = tuple(spare)
        for name in columns:
            self.add_column(name, overflow="fold")

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        if not self._spare:
            yield from super().__rich_console__(console, options)
            return
        fitting: FittingTable = self
        dropped: list[str] = []
        for name in self._spare:
            if fitting._fits(console, options):
                break
            fitting = fitting._without(name)
            dropped.append(name)
        if fitting._fits(console, options):
            yield from Table.__rich_console__(fitting, console, options)
            if named := [name for name in dropped if name]:
                yield Text(f"left out: {', '.join(named)} (--wide shows all)", style="dim")
        else:
            yield from self._as_list(options.max_width)

    def _fits(self, console: Console, options: ConsoleOptions) -> bool:
        whole = Measurement.get(console, options.update(max_width=WIDTH_MAX), self)
        return whole.maximum <= options.max_width

    def _without(self, name: str) -> FittingTable:
        narrow = copy(self)
        narrow.columns = []
        for column in self.columns:
            if column.header != name:
                kept = copy(column)
                kept._index = len(narrow.columns)
                narrow.columns.append(kept)
        return narrow

    def _as_list(self, width: int) -> RenderResult:
        """Each row in lines of its own: the first cell, and the others below it with their names."""
        heads = [str(column.header) for column in self.columns]
        indent = max(map(len, heads[1:]), default=0) + 2
        for row in zip(*(column.cells for column in self.columns), strict=True):
            first, *others = (cell if isinstance(cell, Text) else Text(str(cell)) for cell in row)
            yield first
            for head, cell in zip(heads[1:], others, strict=True):
                if head and 2 + indent + cell.cell_len <= width:
                    yield Text.assemble("  ", (head.ljust(indent), "bold"), cell)
                elif head:
                    yield Text.assemble("  ", (head, "bold"))
                    yield Text.assemble("    ", cell)
