"""Finding studies by name or file: each is complete, and an invalid one is refused with the cause."""

from __future__ import annotations

import pytest

from sadik.errors import InvalidRequest
from sadik.study import Options, run_study, vnodes
from sadik.study.catalogue import STUDIES, find_study


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (None, "cannot read"),
        ("x = 1", "has no function run"),
        ("def run(:", "SyntaxError"),
        ("import nothing_of_that_name", "No module named"),
    ],
)
def test_file_that_is_not_a_study_is_refused(tmp_path, text, complaint):
    """The error names the file and the cause."""
    path = tmp_path / "mine.py"
    if text is not None:
        path.write_text(text)
    with pytest.raises(InvalidRequest, match=complaint) as caught:
        find_study(str(path))
    assert str(path) in str(caught.value)


@pytest.mark.parametrize("name", STUDIES)
def test_study_has_the_metadata_that_a_report_needs(name):
    """Its question, its method, its duration, and the key columns of the paper's results."""
    study = find_study(name)
    assert study.title.endswith("?")
    assert study.method
    assert 0 < study.seconds < 600
    if study.published is not None:
        assert set(study.published.keys) < set(study.published.table.columns)


def test_error_for_an_unknown_study_lists_the_available_ones():
    with pytest.raises(InvalidRequest, match="unknown study 'balanc'; available: balance, imbalance"):
        find_study("balanc")


ONCE = Options(effort=0.01, repetitions=1)


def test_a_program_gets_the_table_of_the_command_line():
    words = ["nodes=6", "partitions=16,32", "placement=tokens", "vnodes=2"]
    table = run_study("vnodes", ONCE, nodes=6, partitions=[16, 32], placement="tokens", vnodes=range(2, 3))
    assert table == vnodes.run(Options(effort=0.01, repetitions=1, vary=words))


def test_the_vnode_study_takes_a_placement_as_a_function():
    def neighbours(task):
        return [[(first + step) % len(task.nodes) for step in range(3)] for first in range(task.partitions)]

    table = run_study("vnodes", ONCE, nodes=6, partitions=16, placement=["balanced", neighbours])
    assert table.column("placement") == ["balanced", "neighbours"]
    assert table.column("loss_chance")[1] == pytest.approx(6 / 20)


@pytest.mark.parametrize(
    ("name", "options", "vary", "complaint"),
    [
        ("balance", None, {"nodes": 5}, "only in the studies compare, replay and vnodes"),
        ("balance", Options(input=b"a,b,5"), {}, "balance does not accept an input file"),
        ("vnodes", Options(trace="trace.csv"), {}, "only the replay study accepts a trace"),
        ("vnodes", None, {"nodes": []}, "nodes needs a value"),
        ("vnodes", None, {"node": 5}, "unknown setting 'node'"),
        ("vnodes", Options(vary=["nodes=5"]), {"sites": 2}, "not both"),
        ("compare", None, {"workload": print, "far_ms": [1, 2]}, "no effect with one site"),
    ],
)
def test_options_that_a_study_cannot_use_are_refused(name, options, vary, complaint):
    with pytest.raises(InvalidRequest, match=complaint):
        run_study(name, options, **vary)
