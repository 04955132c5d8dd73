"""``sadik study``: repeats the measurements of papers on Sadik. Studies are imported when they run."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Any, Final

import click
from rich.console import Console
from rich.progress import TaskID
from rich.text import Text

from sadik.cli.output.fitting import FittingTable
from sadik.cli.session import CliSession, people
from sadik.cli.sim.command_io import progress_bar
from sadik.cli.sim.provenance import version
from sadik.env.clock import SystemClock
from sadik.errors import InvalidRequest

if TYPE_CHECKING:
    from sadik.study.catalogue import Study
    from sadik.study.interface import Options, Table
    from sadik.study.report import Result

ALL: Final = "all"
_WIDTH_MAX: Final = 110
"""Longer lines are hard to follow, also in a wide terminal or in a file."""
REPORT: Final = "report.html"


@click.command(short_help="Run studies and experiments on simulated clusters.")
@click.argument("name", required=False)
@click.argument("trace", required=False)
@click.option("--out", metavar="DIR", help="Write an HTML report, CSV tables, and SVG and PDF plots to DIR.")
@click.option("--record", metavar="DIR", help="Write a run file for each simulated cluster to DIR.")
@click.option(
    "--vary",
    multiple=True,
    metavar="NAME=A,B",
    help="Values of a setting, for `compare`, `replay` and `vnodes`. A single value fixes it. Repeatable.",
)
@click.option("--seed", type=click.IntRange(0), default=1, metavar="N", help="Random seed.  [default: 1]")
@click.option(
    "--effort",
    type=click.FloatRange(0, min_open=True),
    default=1.0,
    metavar="X",
    help="Scale the number of trials: 0.1 is faster but noisier.  [default: 1]",
)
@click.option(
    "--repetitions",
    type=click.IntRange(1, 10_000),
    default=5,
    metavar="N",
    help="Independent runs, from which the confidence intervals are computed.  [default: 5]",
)
@click.option(
    "--jobs", type=click.IntRange(1, 256), metavar="N", help="Worker processes.  [default: one per CPU]"
)
@click.option("--input", "input_file", metavar="FILE", help="Input file, for studies that read one.")
@click.option(
    "--rtt", metavar="FILE", help="CSV file of round-trip times between sites, in ms. Alias of --input."
)
@click.option(
    "--sample",
    type=click.FloatRange(0, 1, min_open=True),
    metavar="X",
    help="Fraction of the trace's keys that `replay` uses.  [default: 1]",
)
@click.option(
    "--from",
    "address",
    metavar="HOST:PORT",
    help="HTTP address of a node. `staleness` then uses the latencies measured in its cluster.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@click.pass_context
def study(
    context: click.Context,
    /,
    name: str | None,
    trace: str | None,
    out: str | None,
    record: str | None,
    vary: tuple[str, ...],
    seed: int,
    effort: float,
    repetitions: int,
    jobs: int | None,
    input_file: str | None,
    rtt: str | None,
    sample: float | None,
    address: str | None,
    as_json: bool,
) -> None:
    """Run the study NAME, or list the built-in studies if no name is given.

    Studies measure latency, staleness, availability and load balance, mostly by running Sadik's own code in a
    deterministic simulator. The same seed gives the same results. NAME is a built-in study, `all`, or one of:

    \b
    compare   Compare all combinations of the given settings:
                sadik study compare --vary r=1,2 --vary w=1,2
    replay    Replay the requests in TRACE with different quorums:
                sadik study replay trace.csv --rtt sites.csv
    FILE.py   Run a study of your own:
                sadik study ./mine.py
    """
    from sadik.study.catalogue import COMPARE, REPLAY, STUDIES, VNODES, find_study
    from sadik.study.interface import Options
    from sadik.study.report import html_of

    as_json = as_json or bool(context.find_root().params.get("as_json"))
    try:
        studies = [find_study(study_name) for study_name in (STUDIES if name in (None, ALL) else [str(name)])]
    except InvalidRequest as error:
        raise click.UsageError(str(error)) from None
    if name is None:
        _list(studies, as_json)
        return
    if vary and name not in (COMPARE, REPLAY, VNODES):
        raise click.UsageError(f"--vary applies only to the studies `{COMPARE}`, `{REPLAY}` and `{VNODES}`")
    if name != REPLAY and (trace is not None or sample is not None):
        raise click.UsageError(
            f"unexpected argument {trace or '--sample'}: only `{REPLAY}` accepts a trace, and only one "
            "study can be named"
        )
    if rtt is not None and (input_file is not None or "round trips" not in studies[0].input):
        if input_file:
            raise click.UsageError("--rtt is an alias of --input; give only one of them")
        raise click.UsageError(f"--rtt: {name} does not use sites")
    given = _read_input(input_file, studies) if rtt is None else _read_input(rtt, studies, "--rtt")
    if address is not None:
        if given is not None:
            raise click.UsageError("--from replaces --input; give only one of them")
        given = _ask_nodes(address, studies, context.find_root().params)
    if out is not None:
        _check_out(out)
    if record is not None:
        _check_directory("--record", record)

    results: list[Result] = []
    with progress_bar(as_json) as progress:
        for selected in studies:
            bar = progress.add_task(selected.name, total=None, note="")

            def on_step(done: int, total: int, bar: TaskID = bar) -> None:
                progress.update(bar, completed=done, total=total)
                progress.refresh()

            stem = "" if record is None else str(Path(record, selected.name))
            options = Options(
                seed,
                effort,
                jobs or os.cpu_count() or 1,
                given,
                selected.file,
                on_step,
                repetitions,
                stem,
                vary,
            )
            options = replace(options, trace=trace or "", sample=sample or 1.0)
            results.append(_run(selected, options))
    if out is not None:
        _write_report(Path(out), html_of(results, options, version()), results)
    if as_json:
        documents = [_document(result) for result in results]
        print(json.dumps(documents if name == ALL else documents[0], indent=2))
        return
    for result in results:
        _show(result)
    if out is not None:
        people(stderr=True).print(Text(f"report: {Path(out, REPORT)}"), soft_wrap=True)


def _run(study: Study, options: Options) -> Result:
    from sadik.study.report import Result

    clock = SystemClock()
    began_ns = clock.monotonic_ns()
    try:
        table = study.run(options)
    except InvalidRequest as error:
        raise click.UsageError(f"{study.name}: {error}") from None
    return Result(study, table, (clock.monotonic_ns() - began_ns) / 1e9)


def _list(studies: Sequence[Study], as_json: bool) -> None:
    if as_json:
        rows = [{"study": study.name, "title": study.title, "seconds": study.seconds} for study in studies]
        print(json.dumps(rows, indent=2))
        return
    table = FittingTable("study", "usual time", "question")
    for study in studies:
        table.add_row(study.name, f"{study.seconds:.0f} s", study.title)
    console = people()
    console.print(table)
    console.print("Run one with `sadik study NAME`, and add --out DIR for a report with plots.")
    console.print("`sadik study compare --vary r=1,2` compares settings of your choice.")
    console.print("`sadik study replay TRACE` compares quorums under the requests of a trace.")


def _console() -> Console:
    console = people()
    console.width = min(console.width, _WIDTH_MAX)
    return console


def _show(result: Result) -> None:
    from sadik.study.report import beside_published, sample_sizes

    console = _console()
    console.print(Text(result.study.title, style="bold"))
    _show_table(result.table)
    if sizes := sample_sizes(result.table):
        console.print(Text(sizes, style="dim"))
    for name in result.table.shown:
        if result.table.parts[name].rows:
            console.print()
            _show_table(result.table.parts[name])
    published = result.study.published
    compared = beside_published(result.study, result.table)
    if published is not None and compared is not None:
        console.print(f"\nCompared with {published.source}:")
        _show_table(compared, len(published.keys))
    for note in result.table.notes:
        console.print(Text(note))


def _show_table(table: Table, keys: int | None = None) -> None:
    """Print a table without its empty columns.

    A table that is too wide comes in several parts. Each part repeats the columns that name the rows.
    """
    from sadik.study.intervals import Estimate
    from sadik.study.report import shown

    console = _console()
    # The column "setting" repeats the values of the varied columns.
    repeated = table.varied if "setting" in table.columns else ()
    folded = [(name, cells) for name, cells in table.folded() if name not in repeated]
    if keys is None:
        measured = [any(isinstance(cell, Estimate | float) for cell in cells) for _, cells in folded]
        estimated = [any(isinstance(cell, Estimate) for cell in cells) for _, cells in folded]
        keys = next((marks.index(True) for marks in (estimated, measured) if any(marks)), 0)
    columns = [[name, *map(shown, cells)] for name, cells in folded]
    empty = [column for column in columns[max(1, keys) :] if set(column[1:]) == {shown(None)}]
    parts = [columns[:keys]]
    for column in columns[keys:]:
        if column in empty:
            continue
        width = sum(max(map(len, cells)) + 2 for cells in (*parts[-1], column)) - 2
        if width > console.width and len(parts[-1]) > keys:
            parts.append(columns[:keys])
        parts[-1].append(column)
    for part in parts:
        rows = FittingTable(*(column[0] for column in part))
        for row in zip(*(column[1:] for column in part), strict=True):
            rows.add_row(*map(Text, row))
        console.print(*([] if part is parts[0] else [""]), rows)
    if empty:
        names = ", ".join(column[0] for column in empty)
        console.print(Text(f"Omitted because they are empty: {names}.", style="dim"))


def _document(result: Result) -> dict[str, object]:
    return {
        "study": result.study.name,
        "columns": list(result.table.columns),
        "rows": [list(row) for row in result.table.rows],
        "notes": list(result.table.notes),
        **{
            name: {"columns": list(part.columns), "rows": part.rows}
            for name, part in result.table.parts.items()
            if name in result.table.shown
        },
    }


def _read_input(path: str | None, studies: Sequence[Study], option: str = "--input") -> bytes | None:
    if path is None:
        return None
    if len(studies) > 1 or not studies[0].input:
        raise click.UsageError(
            f"{option}: {ALL if len(studies) > 1 else studies[0].name} does not accept an input file"
        )
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise click.UsageError(f"{option}: cannot read {path}: {error.strerror}") from None


def _ask_nodes(address: str, studies: Sequence[Study], shared: dict[str, Any]) -> bytes:
    """Fetch the metrics of all live nodes. Raises RemoteError."""
    if len(studies) > 1 or not studies[0].live:
        raise click.UsageError("--from applies only to the `staleness` study")
    session = CliSession.of({**shared, "address": address})
    headers = {"Accept": "text/plain"}
    return b"".join(
        remote.ask("GET", "/metrics", headers=headers).body for remote in session.all_remotes().values()
    )


def _check_out(path: str) -> None:
    """Check that a report can be written, before the studies run for minutes."""
    if find_spec("matplotlib") is None:
        raise click.UsageError("--out needs matplotlib for its plots: pip install 'matplotlib>=3.11.2'")
    _check_directory("--out", path)


def _check_directory(option: str, path: str) -> None:
    try:
        Path(path).mkdir(parents=True, exist_ok=True)
        with TemporaryFile(dir=path):
            pass
    except OSError as error:
        raise click.UsageError(f"{option}: cannot write into {path}: {error.strerror}") from None


def _write_report(directory: Path, page: str, results: Sequence[Result]) -> None:
    from sadik.study.drawing import WIDTHS, figure_of
    from sadik.study.report import csv_of

    try:
        (directory / REPORT).write_text(page, "utf-8")
        for result in results:
            tables = {"": result.table, **{f"-{name}": part for name, part in result.table.parts.items()}}
            for name, table in tables.items():
                (directory / f"{result.study.name}{name}.csv").write_text(csv_of(table), "utf-8")
            for number, plot in enumerate(result.study.plots, 1):
                for columns in WIDTHS:
                    for form in ("svg", "pdf"):
                        figure = figure_of(plot, result.table, result.study.published, columns, form)
                        (directory / f"{result.study.name}-{number}-{columns}col.{form}").write_bytes(figure)
    except OSError as error:
        raise click.UsageError(f"--out: cannot write {error.filename}: {error.strerror}") from None
