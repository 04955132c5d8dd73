"""``staleness``: the model against the results of its paper."""

from __future__ import annotations

import pytest

from sadik.study import Options
from sadik.study.catalogue import find_study
from sadik.study.report import beside_published


@pytest.fixture(scope="module")
def table():
    return find_study("staleness").run(Options(seed=3, effort=0.05, repetitions=2))


def test_latencies_are_as_published(table):
    """Within 3 %, for every quorum that the paper prints."""
    compared = beside_published(find_study("staleness"), table)
    assert len(compared.rows) == 12
    for row in compared.rows:
        assert row[3] == pytest.approx(row[4], rel=0.03), row
        assert row[7] == pytest.approx(row[8], rel=0.03), row


def test_more_answers_make_reads_fresher(table):
    """Reads that see the write at once, for one acknowledgement."""
    for model in ("SSD", "DISK", "YMMR", "WAN"):
        fresh = table.select(model=model, w=1).column("fresh_at_once")
        assert fresh == sorted(fresh)
        assert fresh[-1] == 1


# By plain draws, 8 million trials for each latency model.
VISIBLE_MS = {
    ("SSD", 1, 1): 1.97,
    ("SSD", 1, 2): 1.86,
    ("SSD", 2, 1): 0,
    ("DISK", 1, 1): 51.6,
    ("DISK", 1, 2): 47.8,
    ("DISK", 2, 1): 14.15,
    ("YMMR", 1, 1): 1462,
    ("YMMR", 1, 2): 1438,
    ("YMMR", 2, 1): 217,
    ("WAN", 1, 1): 115.9,
    ("WAN", 1, 2): 0,
    ("WAN", 2, 1): 30.9,
}


def relative_error(table):
    """The greatest relative difference from the exact quantiles."""
    found = {key: table.select(**dict(zip(("model", "r", "w"), key, strict=True))) for key in VISIBLE_MS}
    times = {key: rows.column("t_visibility_999_ms")[0] for key, rows in found.items()}
    return max(abs(times[key] - exact) / max(exact, 0.01) for key, exact in VISIBLE_MS.items())


def test_visibility_is_that_of_the_model(table):
    """The paper's values are too low, so this compares with the true quantiles."""
    assert relative_error(table) < 0.15


@pytest.mark.torture
@pytest.mark.timeout(600)
def test_visibility_is_accurate_with_all_trials():
    """Within 5 %."""
    assert relative_error(find_study("staleness").run(Options(jobs=2))) < 0.05
