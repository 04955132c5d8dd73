"""Results of studies as text: CSV for programs, and one HTML page that needs no network."""

from __future__ import annotations

import csv
import io
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape
from typing import Any, Final

from sadik.study.catalogue import Study
from sadik.study.cells import html_table
from sadik.study.cells import shown as shown
from sadik.study.interface import Cell, Options, Table
from sadik.study.intervals import Estimate

_STYLE: Final = """
body { font: 15px/1.5 system-ui, sans-serif; max-width: 78em; margin: 2em auto; padding: 0 1em; color: #222 }
h1, h2, h3 { line-height: 1.2 } h2 { margin-top: 2.5em; border-top: 1px solid #ccc; padding-top: 1em }
p { max-width: 46em } svg { width: 52em; max-width: 100%; height: auto }
table { border-collapse: collapse; font-variant-numeric: tabular-nums }
td, th { padding: .15em .8em; text-align: right }
th { border-bottom: 1px solid #999 } tr:nth-child(even) td { background: #f5f5f5 } .dim { color: #777 }
"""


@dataclass(frozen=True, slots=True)
class Result:
    """The table and the running time of a finished study."""

    study: Study
    table: Table
    seconds: float


def sample_sizes(table: Table) -> str:
    """A sentence on the intervals and sample sizes of a table; empty if it has none."""
    names: dict[str, list[str]] = {}
    for name, cells in table.folded():
        if sizes := [cell.samples for cell in cells if isinstance(cell, Estimate)]:
            least, most = min(sizes), max(sizes)
            names.setdefault(f"{least:,}" if least == most else f"{least:,} to {most:,}", []).append(name)
    listed = "; ".join(f"{size} for {', '.join(columns)}" for size, columns in names.items())
    return (
        f"Brackets are 95 % intervals. A dash: not measured, or too few samples. Samples: {listed}."
        if listed
        else ""
    )


def csv_of(table: Table) -> str:
    """The table as CSV, with all digits."""
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(table.columns)
    writer.writerows(table.rows)
    return text.getvalue()


def beside_published(study: Study, table: Table) -> Table | None:
    """A table that compares measured with published values; None if no row matches."""
    if study.published is None:
        return None
    keys, paper = study.published.keys, study.published.table
    compared = [name for name in paper.columns if name not in keys]
    columns = [*keys]
    for name in compared:
        columns += [name, "published", "off by", "factor"]
    rows = []
    for row in paper.rows:
        known: dict[str, Any] = dict(zip(paper.columns, row, strict=True))
        measured = table.select(**{key: known[key] for key in keys})
        if not measured.rows:
            continue
        cells: list[Cell] = [known[key] for key in keys]
        for name in compared:
            own, published = measured.column(name)[0], known[name]
            off = own - published if None not in (own, published) else None
            cells += [own, published, off, own / published if off is not None and published else None]
        rows.append(cells)
    return Table(columns, rows) if rows else None


def html_of(results: Sequence[Result], options: Options, version: str) -> str:
    """Render the results of studies as one HTML page.

    Raises:
        ImportError: matplotlib is not installed.
    """
    from sadik.study.drawing import draw

    title = results[0].study.title if len(results) == 1 else "What papers measured, on Sadik"
    parts = [
        f"<!doctype html><html lang=en><meta charset=utf-8><title>{escape(title)}</title>",
        f"<style>{_STYLE}</style>",
        f"<h1>{escape(title)}</h1>",
        f"<p class=dim>Sadik {escape(version)}, seed {options.seed}, effort {options.effort:g}, "
        f"{options.repetitions} repetitions. Error bars and brackets are 95 % intervals.</p>",
    ]
    if len(results) > 1:
        names = [(escape(result.study.name), escape(result.study.title)) for result in results]
        parts += ["<ul>", *(f"<li><a href='#{name}'>{name}</a>: {title}" for name, title in names), "</ul>"]
    for result in results:
        study, table = result.study, result.table
        if len(results) > 1:
            parts.append(f"<h2 id='{escape(study.name)}'>{escape(study.title)}</h2>")
        parts += [f"<p>{escape(paragraph)}</p>" for paragraph in study.method]
        for plot in study.plots:
            parts += [f"<h3>{escape(plot.title)}</h3>", draw(plot, table, study.published)]
        parts += [f"<p>{escape(note)}</p>" for note in table.notes]
        for name in table.shown:
            parts += [f"<h3>{escape(name)}</h3>", html_table(table.parts[name].folded())]
        compared = beside_published(study, table)
        if compared is not None and study.published is not None:
            parts += [
                "<h3>Compared with the published figures</h3>",
                f"<p>{escape(study.published.source)}.</p>",
            ]
            parts.append(html_table(compared.folded()))
        is_open = "" if study.plots else " open"
        parts += [
            f"<details{is_open}><summary>All figures</summary>",
            html_table(table.folded()),
            "</details>",
        ]
        parts.append(
            f"<p class=dim>{escape(study.name)}.csv has them with all digits. {result.seconds:.0f} s.</p>"
        )
    return "\n".join(parts) + "\n"
