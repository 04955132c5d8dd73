"""What a study is given, and what it gives: options, a table, and how to draw it."""

from __future__ import annotations

import hashlib
import signal
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field, replace
from math import isfinite
from pathlib import Path
from typing import Any, Final, TypeVar

import numpy as np

from sadik.env.processes import ProcessPool
from sadik.errors import InvalidRequest, LimitReached
from sadik.study.cells import Cell as Cell
from sadik.study.cells import html_table
from sadik.study.intervals import Estimate
from sadik.study.own import load_file

Random = np.random.Generator
"""Made by ``random_of`` alone, so that none lacks a seed."""
ENDS: Final = ("_low", "_high", "_samples")
"""Of the names of the columns that an ``Estimate`` adds."""
_Item = TypeVar("_Item")
_Result = TypeVar("_Result")


@dataclass(frozen=True, slots=True)
class Table:
    """The figures of a study.

    Attributes:
        columns: Names, with units last: ``read_p999_ms``.
        rows: A cell for each column. None: there is no such figure. Numbers that are not finite become None,
            those of numpy become Python's. An ``Estimate`` becomes its value, and adds the columns
            ``NAME_low``, ``NAME_high`` and ``NAME_samples`` after all others.
        notes: Sentences on these figures, shown below them.
        parts: Further tables by name, for plots and as CSV: curves, say.
        shown: Names of the parts that are printed, too.
        varied: Columns that the column ``setting`` sums up. A plot over ``setting`` takes one of them as its
            axis, if that has numbers.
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
        places = sorted({i for row in self.rows for i, cell in enumerate(row) if isinstance(cell, Estimate)})
        rows = []
        for row in self.rows:
            cells = [cell if isinstance(cell, Estimate) else (cell, None, None, None) for cell in row]
            ends = [end for place in places for end in cells[place][1:]]
            rows.append(tuple(map(_plain, [*(cell[0] for cell in cells), *ends])))
        object.__setattr__(self, "rows", rows)
        if places:
            added = [self.columns[place] + end for place in places for end in ENDS]
            object.__setattr__(self, "columns", (*self.columns, *added))

    def select(self, **wanted: Cell) -> Table:
        """The rows whose cells are these."""
        places = {self._place(name): value for name, value in wanted.items()}
        rows = [row for row in self.rows if all(row[place] == value for place, value in places.items())]
        return Table(self.columns, rows)

    def column(self, name: str) -> list[Any]:
        """The cells of one column."""
        place = self._place(name)
        return [row[place] for row in self.rows]

    def folded(self) -> list[tuple[str, list[Any]]]:
        """Each column's name and cells. A figure with an interval is one ``Estimate`` again."""
        estimated = [name for name in self.columns if all(name + end in self.columns for end in ENDS)]
        added = {name + end for name in estimated for end in ENDS}
        found = []
        for place, name in enumerate(self.columns):
            cells: list[Any] = [row[place] for row in self.rows]
            if name in estimated:
                parts = zip(cells, *(self.column(name + end) for end in ENDS), strict=True)
                cells = [part[0] if part[-1] is None else Estimate(*part) for part in parts]
            if name not in added:
                found.append((name, cells))
        return found

    def _repr_html_(self) -> str:
        """Notebooks show this."""
        return "".join(html_table(one.folded()) for one in (self, *(self.parts[name] for name in self.shown)))

    def _place(self, name: str) -> int:
        if name not in self.columns:
            raise InvalidRequest(f"there is no column {name!r}; there are {', '.join(self.columns)}")
        return self.columns.index(name)


def _plain(cell: Any) -> Cell:
    found: Cell = cell.item() if isinstance(cell, np.generic) else cell
    return None if isinstance(found, float) and not isfinite(found) else found


@dataclass(frozen=True, slots=True)
class Published:
    """Figures of a paper.

    Attributes:
        source: Author, title, year, figure or table.
        keys: Columns by which a row of the paper finds the row of ours.
        table: Has the keys and any other of our columns.
    """

    source: str
    keys: Sequence[str]
    table: Table


@dataclass(frozen=True, slots=True)
class Plot:
    """A picture of a table: lines, or bars where x is text.

    Attributes:
        y: One column, or several that share the axis.
        by: Columns whose values tell lines apart.
        panels: A column with a picture of its own for each value.
        where: Only rows with these cells.
        table: One of the table's parts, to be drawn instead.
        x_label, y_label: Titles of the axes; empty: the column's name, with its unit in brackets.
        joined: Whether lines join the points.
        log: Axes with a logarithmic scale: "", "x", "y" or "xy"; "auto" leaves that to the figures.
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
    """How to run a study.

    Attributes:
        seed: The same seed gives the same figures.
        effort: Part of the usual trials, above 0. Less is faster, and noisier.
        jobs: Processes that ``map`` uses.
        input: Content of the file that ``--input`` names; None without it.
        file: Path of a study of one's own; empty for the shipped ones.
        on_step: Told how many steps are done, and of how many.
        repetitions: Independent runs of each point. They share the trials, and give the intervals.
        vary: The words of ``--vary``.
        trace, sample: For ``replay``: the path of the trace, and the share of its keys that are played.
        record: Beginning of the paths of run files, one for each cluster that ``map`` simulates; empty for
            none.
    """

    seed: int = 1
    effort: float = 1.0
    jobs: int = 1
    input: bytes | None = None
    file: str = ""
    on_step: Callable[[int, int], None] = lambda done, total: None
    repetitions: int = 5
    record: str = ""
    vary: Sequence[str] = ()
    trace: str = ""
    sample: float = 1.0

    def repeat(
        self, function: Callable[[str, _Item], _Result], points: Iterable[_Item]
    ) -> list[list[_Result]]:
        """For each point, ``function(seed, point)`` of each repetition, spread like ``map``.

        Each repetition has its own seed, and all points share these seeds.
        """
        count = self.repetitions
        seeds = [f"{self.seed}/{number}" for number in range(count)]
        found = self.map(_repetition, [(function, seed, point) for point in points for seed in seeds])
        return [found[first : first + count] for first in range(0, len(found), count)]

    def trials_each(self, usual: int) -> int:
        """The trials of one repetition, where all together make ``usual`` at the usual effort."""
        return max(1, round(usual * self.effort / self.repetitions))

    def trials(self, usual: int) -> int:
        """The number of trials, at least 1, where the usual effort makes ``usual`` of them."""
        return max(1, round(usual * self.effort))

    def map(self, function: Callable[[_Item], _Result], items: Iterable[_Item]) -> list[_Result]:
        """``function`` of each item, in order, spread over ``jobs`` processes.

        ``function`` stands at the top of its module, since processes find it by name. Long items first
        keep all processes busy until the end.
        """
        if self.record:
            steps = [(function, item, f"{self.record}-{number}") for number, item in enumerate(items, 1)]
            return replace(self, record="").map(_recorded, steps)
        todo = list(items)
        results = []
        self.on_step(0, len(todo))
        if self.jobs == 1 or len(todo) == 1:
            for item in todo:
                results.append(function(item))
                self.on_step(len(results), len(todo))
            return results
        with ProcessPool(self.jobs, _begin, self.file) as pool:
            running = [pool.submit(function, item) for item in todo]
            try:
                for one in running:
                    results.append(one.result())
                    self.on_step(len(results), len(todo))
            except BrokenProcessPool:
                text = "a process was killed, as happens when memory runs out; --jobs 1 takes less"
                raise LimitReached(text) from None
            except Exception:
                pool.shutdown(wait=False, cancel_futures=True)
                raise
        return results


def _repetition(item: tuple[Callable[[str, _Item], _Result], str, _Item]) -> _Result:
    function, seed, point = item
    return function(seed, point)


def _recorded(step: tuple[Callable[[_Item], _Result], _Item, str]) -> _Result:
    """Run one item, and write a run file for each of its clusters."""
    from sadik.sim.recording import encode_run
    from sadik.sim.testbed import recording

    function, item, stem = step
    with recording() as histories:
        result = function(item)
    for number, history in enumerate(histories, 1):
        point = item[2] if function is _repetition and isinstance(item, tuple) else item
        history.setup.profile += f", point {point!r}"
        path = Path(f"{stem}.jsonl" if len(histories) == 1 else f"{stem}-{number}.jsonl")
        try:
            path.write_bytes(encode_run(history))
        except OSError as error:
            raise InvalidRequest(f"cannot write {path}: {error.strerror}") from None
    return result


def _begin(file: str) -> None:
    """What a process does first. Ctrl-C ends it without a word: its starter hears of that, too."""
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    load_file(file)


def random_of(*names: int | str) -> Random:
    """A generator that these names alone determine: the seed first, then what tells this draw from others."""
    digest = hashlib.blake2b(repr(names).encode(), digest_size=16).digest()
    return np.random.default_rng(int.from_bytes(digest))
