"""The interface of studies: plain table cells, seeded randomness, and worker processes that may die."""

from __future__ import annotations

import json
import os
import sys
import threading

import numpy as np
import pytest

from sadik.errors import InvalidRequest, LimitReached
from sadik.study import Estimate, Options, Table, random_of


def test_cells_are_plain():
    """JSON has neither numpy's numbers nor infinite ones."""
    table = Table(["a", "b", "c"], [(np.int64(3), np.float64(0.5), float("nan")), ("x", True, None)])
    assert json.dumps(table.rows) == '[[3, 0.5, null], ["x", true, null]]'


def test_a_row_of_another_length_is_named():
    with pytest.raises(InvalidRequest, match=r"a row has 1 cells for 2 columns: \(7,\)"):
        Table(["a", "b"], [(1, 2), (7,)])


def end_abruptly(number):
    """As when the system kills a process for its memory."""
    os._exit(number)


def test_killed_worker_process_raises_an_error():
    """The study must not wait for it forever."""
    with pytest.raises(LimitReached, match="--jobs 1"):
        Options(jobs=2, file=__file__).map(end_abruptly, [1, 2])


def test_random_stream_depends_only_on_its_names():
    """A study that draws one more number must not change the results of another point."""
    assert random_of(1, "a").random() == random_of(1, "a").random()
    found = {random_of(*names).random() for names in ((1, "a"), (2, "a"), (1, "b"), (1,), ("1", "a"))}
    assert len(found) == 5


def test_effort_leaves_one_trial_at_least():
    assert [Options(effort=effort).trials(1000) for effort in (1, 0.5, 1e-9)] == [1000, 500, 1]


def test_progress_is_reported_after_each_step():
    progress = []
    found = Options(on_step=lambda *step: progress.append(step)).map(abs, [-1, 2, -3])
    assert (found, progress) == ([1, 2, 3], [(0, 3), (1, 3), (2, 3), (3, 3)])


def test_rows_are_chosen_by_their_cells():
    table = Table(["a", "b"], [("x", 1), ("y", 2), ("x", 3)])
    assert table.select(a="x").column("b") == [1, 3]
    assert table.select(a="x", b=3).rows == [("x", 3)]
    assert table.select().rows == table.rows


def test_an_estimate_adds_its_columns_after_all_others():
    """Programs that address columns by index find the old ones in the same positions."""
    table = Table(["a", "b", "c"], [("x", Estimate(2.0, 1.0, 3.0, 9), 5), ("y", None, 6)])
    assert table.columns == ("a", "b", "c", "b_low", "b_high", "b_samples")
    assert table.rows == [("x", 2.0, 5, 1.0, 3.0, 9), ("y", None, 6, None, None, None)]
    assert table.folded() == [("a", ["x", "y"]), ("b", [Estimate(2.0, 1.0, 3.0, 9), None]), ("c", [5, 6])]
    with pytest.raises(InvalidRequest, match="unknown column 'd'; available: a, b"):
        table.column("d")


def test_points_share_the_seeds_of_their_repetitions():
    options = Options(seed=7, repetitions=2)
    assert options.repeat(lambda seed, point: f"{point} {seed}", "ab") == [
        ["a 7/0", "a 7/1"],
        ["b 7/0", "b 7/1"],
    ]
    assert options.trials_each(1000) == 500


def test_workers_take_and_return_classes_that_cannot_be_imported():
    class Local(int):
        pass

    found = Options(jobs=2).map(lambda number: Local(-number), [Local(1), Local(2)])
    assert (found, type(found[0])) == ([-1, -2], Local)


def test_an_object_that_cannot_reach_a_worker_is_named():
    with pytest.raises(InvalidRequest, match=r"worker process.*lock"):
        Options(jobs=2).map(repr, [1, threading.Lock()])


@pytest.mark.deep
def test_a_dataframe_has_intervals_numeric_gaps_and_notes():
    pytest.importorskip("pandas")
    frame = Table(["r", "ms", "stale"], [(1, Estimate(2.0, 1.0, 3.0, 9), None)], ["a note"]).to_dataframe()
    assert list(frame) == ["r", "ms", "stale", "ms_low", "ms_high", "ms_samples"]
    assert (frame.ms_high[0], frame.stale.dtype, frame.attrs["notes"]) == (3, float, ["a note"])


def test_missing_pandas_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "pandas", None)
    with pytest.raises(ImportError, match="pip install pandas"):
        Table([], []).to_dataframe()
