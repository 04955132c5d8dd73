"""Draws tables as SVG and PDF. No other module imports matplotlib."""

from __future__ import annotations

import io
from collections.abc import Sequence
from typing import Any, Final, Literal

import matplotlib
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator, NullFormatter, StrMethodFormatter

from sadik.study.axes import fitted
from sadik.study.interface import Cell, Plot, Published, Table

_STYLE: Final[Any] = {
    "axes.axisbelow": True,
    "axes.grid": True,
    "axes.spines.right": False,
    "axes.spines.top": False,
    "axes.titlesize": 8,
    "font.size": 8,
    "grid.alpha": 0.3,
    "hatch.linewidth": 0.4,
    "legend.frameon": False,
    "lines.linewidth": 1,
    # Publishers refuse fonts of type 3.
    "pdf.fonttype": 42,
    # Text stays text, and names inside the file stay the same from run to run.
    "svg.fonttype": "none",
    "svg.hashsalt": "sadik",
    "text.parse_math": False,
}
WIDTHS: Final = {1: 3.33, 2: 7.0}
"""The width of a figure in inches, by the number of a paper's columns that it spans."""
_COLORS: Final = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#555555", "#7a4fa3")
_MARKERS: Final = "os^vDP<>X"
_DASHES: Final = ("-", "--", "-.", ":")
_HATCHES: Final = ("", "////", "....", "xxxx", "\\\\\\\\", "----")
_MARKERS_MAX: Final = 16
"""The most markers on one line."""
_TICKS_MAX: Final = 8
_TITLES: Final = {
    "bandwidth": "bandwidth (Mbit/s)",
    "far_ms": "round trip between sites (ms)",
    "link": "link (ms)",
    "disk": "disk (ms)",
    "per_s": "requests (1/s)",
}
"""Axis titles for the settings whose names are unclear alone."""
_UNITS: Final = {"_per_s": "1/s", "_ms": "ms", "_s": "s", "_bytes": "bytes"}


def draw(plot: Plot, table: Table, published: Published | None) -> str:
    """Draw a plot as an ``<svg>`` element. Published values appear as black rings."""
    _, tag, rest = figure_of(plot, table, published, 2, "svg").decode().partition("<svg")
    return tag + rest


def figure_of(
    plot: Plot, table: Table, published: Published | None, columns: int, form: Literal["svg", "pdf"]
) -> bytes:
    """Draw a plot as a file for one or two columns of a paper. The title is left to the caption."""
    plot, ours = fitted(plot, table)
    panels = (_distinct(ours, [plot.panels]) if plot.panels else []) or [()]
    across = min(len(panels), columns)
    down = -(-len(panels) // across)
    series = [(y, values) for y in _y_columns(plot) for values in _distinct(ours, plot.by)]
    with matplotlib.rc_context(_STYLE):
        figure = Figure(layout="constrained")
        axes = figure.subplots(down, across, squeeze=False).flatten().tolist()
        for index, panel in enumerate(panels):
            wanted = dict(zip([plot.panels], panel, strict=False))
            _draw_panel(
                axes[index], plot, series, ours.select(**wanted), _published_rows(plot, published, wanted)
            )
            axes[index].set_title(_series_label([plot.panels], panel) if panel else "")
        for spare in axes[len(panels) :]:
            spare.set_visible(False)
        legend = {
            label: handle
            for panel_axes in axes
            for handle, label in zip(*panel_axes.get_legend_handles_labels(), strict=True)
        }
        rows = 0
        if len(legend) > 1:
            abreast = max(1, min(len(legend), int(WIDTHS[columns] / (0.55 + 0.065 * max(map(len, legend))))))
            rows = -(-len(legend) // abreast)
            figure.legend(legend.values(), legend, loc="outside upper center", ncols=abreast, columnspacing=1)
        figure.set_size_inches(WIDTHS[columns], (2.8 if columns > across else 2.2) * down + 0.17 * rows)
        file = io.BytesIO()
        undated = {"Date" if form == "svg" else "CreationDate": None, "Creator": None}
        figure.savefig(file, format=form, metadata=undated)
    return file.getvalue()


def title_of(column: str) -> str:
    """The title of an axis: ``read_p999_ms`` becomes ``read p99.9 (ms)``."""
    if column in _TITLES:
        return _TITLES[column]
    for end, unit in _UNITS.items():
        if column.endswith(end):
            return f"{title_of(column.removesuffix(end))} ({unit})"
    return column.replace("p999", "p99.9").replace("_", " ")


def _y_columns(plot: Plot) -> list[str]:
    return [plot.y] if isinstance(plot.y, str) else list(plot.y)


def _series_label(names: Sequence[str], values: Sequence[Cell]) -> str:
    pairs = zip(names, values, strict=True)
    return ", ".join(
        value if isinstance(value, str) else f"{title_of(name)} {value}" for name, value in pairs
    )


def _published_rows(plot: Plot, published: Published | None, panel: dict[str, Cell]) -> Table | None:
    """The published rows of a panel, where they have the columns of the plot."""
    if published is None:
        return None
    has = published.table.columns
    wanted = {**plot.where, **panel}
    if not {plot.x, *plot.by, *wanted} <= set(has):
        return None
    return published.table.select(**wanted)


def _draw_panel(
    axes: Axes,
    plot: Plot,
    series: Sequence[tuple[str, tuple[Cell, ...]]],
    measured: Table,
    published: Table | None,
) -> None:
    ys = _y_columns(plot)
    names = list(dict.fromkeys(measured.column(plot.x)))
    is_text = any(isinstance(x, str) for x in names)
    for number, (y, values) in enumerate(series):
        chosen = dict(zip(plot.by, values, strict=True))
        line = measured.select(**chosen)
        label = ", ".join(filter(None, [_series_label(plot.by, values), title_of(y) if len(ys) > 1 else ""]))
        heights, errors = _values_and_errors(line, y, logarithmic="y" in plot.log)
        color = _COLORS[number % len(_COLORS)]
        if is_text:
            width = 0.8 / len(series)
            positions = [names.index(x) + (number + 0.5) * width - 0.4 for x in line.column(plot.x)]
            hatch = _HATCHES[number % len(_HATCHES)]
            axes.barh(
                positions, heights, width, xerr=errors, label=label, color=color, hatch=hatch, capsize=1.5
            )
            for position, height in zip(positions, heights, strict=True):
                if not height > 0 and not height < 0:
                    # Label a missing bar, to distinguish 0 from a value that was not measured.
                    text = " 0" if height == 0 else " -"
                    axes.text(0, position, text, transform=axes.get_yaxis_transform(), va="center", size=6)
            continue
        # Markers are hollow and differ in size, so lines that coincide all show.
        axes.errorbar(
            np.array(line.column(plot.x), np.float64),
            heights,
            errors,
            label=label,
            color=color,
            linestyle=_DASHES[number % len(_DASHES)] if plot.joined else "none",
            marker=_MARKERS[number % len(_MARKERS)],
            markersize=6.5 - 3.5 * (number + 1) / len(series),
            markerfacecolor="none",
            markevery=-(-len(heights) // _MARKERS_MAX) or 1,
            elinewidth=0.6,
            capsize=1.5,
        )
        if published is not None and y in published.columns and (known := published.select(**chosen)).rows:
            ring: dict[str, Any] = {"markerfacecolor": "none", "markeredgewidth": 0.5, "markersize": 9}
            axes.plot(known.column(plot.x), known.column(y), "ok", label="published", **ring)
    units = {title_of(y).partition(" (")[2] for y in ys}
    y_label = plot.y_label or (title_of(ys[0]) if len(ys) == 1 else ", ".join(sorted(units)).replace(")", ""))
    if is_text:
        # Bars are horizontal, so that long labels fit into one column of a paper.
        axes.set_yticks(range(len(names)), [str(name) for name in names])
        axes.set_ylim(len(names) - 0.5, -0.5)
        axes.grid(visible=False, axis="y")
        axes.set(xlabel=y_label, ylabel=plot.x_label or title_of(plot.x))
    else:
        axes.set(xlabel=plot.x_label or title_of(plot.x), ylabel=y_label)
        if "x" in plot.log:
            _set_log_scale(axes, "x", names)
            if _suit_as_ticks(names):
                axes.set_xticks(names, [f"{x:.10g}" for x in names])
                axes.set_xticks([], minor=True)
        elif all(isinstance(x, int) for x in names):
            axes.xaxis.set_major_locator(MaxNLocator(integer=True))
    if "y" in plot.log:
        _set_log_scale(axes, "x" if is_text else "y", [cell for y in ys for cell in measured.column(y)])


def _suit_as_ticks(cells: Sequence[Any]) -> bool:
    """Whether these values are round and far enough apart for a tick each, on a logarithmic axis."""
    if not all(type(cell) is int or (cell is not None and cell == float(f"{cell:.2g}")) for cell in cells):
        return False
    logs = np.log(sorted(cell for cell in cells if cell > 0))
    return len(logs) > 1 and bool(np.diff(logs).min() * _TICKS_MAX >= np.ptp(logs))


def _set_log_scale(axes: Axes, name: str, cells: Sequence[Any]) -> None:
    """Make an axis logarithmic. If the values include 0, it is linear near 0."""
    positive = [cell for cell in cells if cell is not None and cell > 0]
    if not positive:
        return
    scale, axis = (axes.set_xscale, axes.xaxis) if name == "x" else (axes.set_yscale, axes.yaxis)
    if 0 in cells:
        scale("symlog", linthresh=10 ** np.floor(np.log10(min(positive))), linscale=0.5)
        axes.autoscale_view()
    else:
        scale("log")
    axis.set_major_formatter(StrMethodFormatter("{x:g}"))
    is_narrow = max(positive) < 5 * min(positive)
    axis.set_minor_formatter(StrMethodFormatter("{x:g}") if is_narrow else NullFormatter())


def _values_and_errors(line: Table, y: str, *, logarithmic: bool) -> tuple[Any, Any]:
    """The values of a column, and the lengths of their error bars. Missing values are NaN."""
    heights = np.array(line.column(y), np.float64)
    if f"{y}_low" not in line.columns:
        return heights, None
    low, high = (np.array(line.column(f"{y}_{end}"), np.float64) for end in ("low", "high"))
    if logarithmic:
        low = np.where(low <= 0, heights / 10, low)
    return heights, np.maximum(0, [heights - low, high - heights])


def _distinct(table: Table, names: Sequence[str]) -> list[tuple[Cell, ...]]:
    """The distinct combinations of values in these columns, in order; ``[()]`` without columns."""
    columns = [table.column(name) for name in names]
    return list(dict.fromkeys(zip(*columns, strict=True))) if columns else [()]
