"""The interface of a study: it gets ``Options``, returns a ``Table``, and may define plots."""

from __future__ import annotations

import hashlib
import pickle
import signal
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field, replace
from html import escape
from math import isfinite
from pathlib import Path
from typing import Any, Final

import numpy as np

from sadik.env.processes import ProcessPool
from sadik.errors import InvalidRequest, LimitReached
from sadik.study.cells import Cell as Cell
from sadik.study.cells import html_table
from sadik.study.intervals import Estimate
from sadik.study.own import load_file, pickled

Random = np.random.Generator
"""The random generator of studies. Make one with ``random_of``, so that it has a seed."""
ENDS: Final = ("_low", "_high", "_samples")
"""The suffixes of the columns that an ``Estimate`` adds to a table."""


@dataclass(frozen=True, slots=True)
class Table:
    """The results of a study.

    Attributes:
        columns: Names, with units last: ``read_p999_ms``.
        rows: A cell for each column; None for a missing figure. Infinite numbers and NaN become None, and
            numpy's numbers become Python's. An ``Estimate`` becomes its value, and adds the columns
            ``NAME_low``, ``NAME_high`` and ``NAME_samples`` at the end.
        notes: Sentences that are shown below the table.
        parts: Further tables by name, such as curves. They can be plotted, and are written as CSV.
        shown: The names of the parts that are also printed.
        varied: The columns whose values make up the column ``setting``. A plot over ``setting`` takes a
            numeric one as its x axis.
    """

    columns: Sequence[str]
    rows: Sequence[Sequence[Cell | Estimate]]
    notes: Sequence[str] = ()
    parts: Mapping[str, Table] = field(default_factory=dict)
    shown: Sequence[str] = ()
    varied: Sequence[str] = ()

    def __post_init__(self) -> None:
        for row in self.rows:
            if len(row) != len(self.columns):
                raise InvalidRequest(f"a row has {len(row)} cells for {len(self.columns)} columns: {row!r}")
        estimate_indexes = sorted(
            {i for row in self.rows for i, cell in enumerate(row) if isinstance(cell, Estimate)}
        )
        rows = []
        for row in self.rows:
            cells = [cell if isinstance(cell, Estimate) else (cell, None, None, None) for cell in row]
            ends = [end for index in estimate_indexes for end in cells[index][1:]]
            rows.append(tuple(map(_python_cell, [*(cell[0] for cell in cells), *ends])))
        object.__setattr__(self, "rows", rows)
        if estimate_indexes:
            added = [self.columns[index] + end for index in estimate_indexes for end in ENDS]
            object.__setattr__(self, "columns", (*self.columns, *added))

    def select(self, **wanted: Cell) -> Table:
        """A table of the rows that have the given values in the given columns."""
        wanted_by_index = {self._column_index(name): value for name, value in wanted.items()}
        rows = [
            row for row in self.rows if all(row[index] == value for index, value in wanted_by_index.items())
        ]
        return Table(self.columns, rows)

    def column(self, name: str) -> list[Any]:
        """The cells of one column."""
        index = self._column_index(name)
        return [row[index] for row in self.rows]

    def folded(self) -> list[tuple[str, list[Any]]]:
        """Each column's name and cells, with the four columns of an ``Estimate`` joined into one."""
        estimated = [name for name in self.columns if all(name + end in self.columns for end in ENDS)]
        added = {name + end for name in estimated for end in ENDS}
        found = []
        for index, name in enumerate(self.columns):
            cells: list[Any] = [row[index] for row in self.rows]
            if name in estimated:
                parts = zip(cells, *(self.column(name + end) for end in ENDS), strict=True)
                cells = [part[0] if part[-1] is None else Estimate(*part) for part in parts]
            if name not in added:
                found.append((name, cells))
        return found

    def to_dataframe(self) -> Any:
        """The table as a pandas DataFrame, with NaN for missing values and the notes in ``attrs``.

        Raises:
            ImportError: pandas is not installed.
        """
        try:
            import pandas
        except ImportError as error:
            raise ImportError("to_dataframe() needs pandas: pip install pandas") from error
        rows = [[np.nan if cell is None else cell for cell in row] for row in self.rows]
        frame = pandas.DataFrame(rows, columns=list(self.columns))
        frame.attrs["notes"] = list(self.notes)
        return frame

    def _repr_html_(self) -> str:
        """The table and its notes as HTML, for Jupyter notebooks."""
        tables = [html_table(table.folded()) for table in (self, *(self.parts[name] for name in self.shown))]
        return "".join([*tables, *(f"<p>{escape(note)}</p>" for note in self.notes)])

    def _column_index(self, name: str) -> int:
        if name not in self.columns:
            raise InvalidRequest(f"unknown column {name!r}; available: {', '.join(self.columns)}")
        return self.columns.index(name)


def _python_cell(cell: Any) -> Cell:
    found: Cell = cell.item() if isinstance(cell, np.generic) else cell
    return None if isinstance(found, float) and not isfinite(found) else found


@dataclass(frozen=True, slots=True)
class Published:
    """The results that a paper published, for comparison with those that a study measures.

    Attributes:
        source: Author, title, year, figure or table.
        keys: The columns that match a published row to a measured one.
        table: The published rows, with the key columns and any other columns of the study.
    """

    source: str
    keys: Sequence[str]
    table: Table


@dataclass(frozen=True, slots=True)
class Plot:
    """Describes a plot of a table. It has lines, or bars if the x column has text.

    Attributes:
        y: One column, or several that share the axis.
        by: Columns whose values tell lines apart.
        panels: A column whose values each get their own panel.
        where: The values that a row must have to be plotted.
        table: The name of a part to plot in place of the main table.
        x_label, y_label: Titles of the axes; empty: the column's name, with its unit in brackets.
        joined: Whether lines join the points.
        log: The logarithmic axes: "", "x", "y" or "xy". "auto" chooses them from the data.
    """

    title: str
    x: str
    y: str | Sequence[str]
    by: Sequence[str] = ()
    panels: str = ""
    where: Mapping[str, Cell] = field(default_factory=dict)
    log: str = ""
    table: str = ""
    x_label: str = ""
    y_label: str = ""
    joined: bool = True


@dataclass(frozen=True, slots=True)
class Options:
    """The options of one run of a study, with methods that spread its work over processes.

    Attributes:
        seed: The same seed gives the same results.
        effort: A factor above 0 on the number of trials. Less is faster, and noisier.
        jobs: The number of processes that ``map`` uses.
        input: Content of the file that ``--input`` names; None without it.
        file: The path of a user's study; empty for a shipped one.
        on_step: Called with the number of finished steps, and the number of all steps.
        repetitions: Independent runs of each point. They share the trials, and give the intervals.
        vary: The words of ``--vary``, or the values of each field.
        trace, sample: For ``replay``: the path of the trace, and the share of its keys that are played.
        record: The path prefix of the run files of the clusters that ``map`` simulates; empty for none.
    """

    seed: int = 1
    effort: float = 1.0
    jobs: int = 1
    input: bytes | None = None
    file: str = ""
    on_step: Callable[[int, int], None] = lambda done, total: None
    repetitions: int = 5
    record: str = ""
    vary: Sequence[str] | Mapping[str, Sequence[Any]] = ()
    trace: str = ""
    sample: float = 1.0

    def repeat[Item, Result](
        self, function: Callable[[str, Item], Result], points: Iterable[Item]
    ) -> list[list[Result]]:
        """Call ``function(seed, point)`` for each point and repetition. Returns a list for each point.

        Each repetition has its own seed, and all points share these seeds.
        """
        count = self.repetitions
        seeds = [f"{self.seed}/{number}" for number in range(count)]
        found = self.map(_run_repetition, [(function, seed, point) for point in points for seed in seeds])
        return [found[first : first + count] for first in range(0, len(found), count)]

    def trials_each(self, usual: int) -> int:
        """The trials of one repetition: ``usual`` times the effort, divided among the repetitions."""
        return max(1, round(usual * self.effort / self.repetitions))

    def trials(self, usual: int) -> int:
        """The number of trials: ``usual`` times the effort, and at least 1."""
        return max(1, round(usual * self.effort))

    def map[Item, Result](self, function: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
        """Call ``function`` on each item in ``jobs`` processes, and return the results in order.

        Put long items first, so that all processes stay busy.
        """
        if self.record:
            steps = [(function, item, f"{self.record}-{number}") for number, item in enumerate(items, 1)]
            return replace(self, record="").map(_run_and_record, steps)
        todo = list(items)
        results = []
        self.on_step(0, len(todo))
        if self.jobs == 1 or len(todo) == 1:
            for item in todo:
                results.append(function(item))
                self.on_step(len(results), len(todo))
            return results
        calls = [pickled((function, item)) for item in todo]
        with ProcessPool(self.jobs, _set_up_worker, self.file) as pool:
            running = [pool.submit(_run_pickled, call) for call in calls]
            try:
                for future in running:
                    results.append(pickle.loads(future.result()))
                    self.on_step(len(results), len(todo))
            except BrokenProcessPool:
                raise LimitReached(
                    "a worker process died, possibly out of memory (try --jobs 1) or because the script "
                    "lacks an `if __name__ == '__main__':` guard"
                ) from None
            except Exception:
                pool.shutdown(wait=False, cancel_futures=True)
                raise
        return results


def _run_pickled(call: bytes) -> bytes:
    function, item = pickle.loads(call)
    return pickled(function(item))


def _run_repetition[Item, Result](item: tuple[Callable[[str, Item], Result], str, Item]) -> Result:
    function, seed, point = item
    return function(seed, point)


def _run_and_record[Item, Result](step: tuple[Callable[[Item], Result], Item, str]) -> Result:
    """Run one item, and write a run file for each of its clusters."""
    from sadik.sim.records.recording import encode_run
    from sadik.sim.testbed import recording

    function, item, stem = step
    with recording() as histories:
        result = function(item)
    for number, history in enumerate(histories, 1):
        point = item[2] if function is _run_repetition and isinstance(item, tuple) else item
        history.setup.profile += f", point {point!r}"
        path = Path(f"{stem}.jsonl" if len(histories) == 1 else f"{stem}-{number}.jsonl")
        try:
            path.write_bytes(encode_run(history))
        except OSError as error:
            raise InvalidRequest(f"cannot write {path}: {error.strerror}") from None
    return result


def _set_up_worker(file: str) -> None:
    """Set up a worker process: load the user's study, and let Ctrl-C end the process silently."""
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    load_file(file)


def random_of(*names: int | str) -> Random:
    """Make a random generator from a seed, and from further names that tell its uses apart."""
    digest = hashlib.blake2b(repr(names).encode(), digest_size=16).digest()
    return np.random.default_rng(int.from_bytes(digest))
