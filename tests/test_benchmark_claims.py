"""The README agrees with RESULTS.md, which `make results` writes only from steady measurements."""

from __future__ import annotations

import math
import re
import shutil
from contextlib import nullcontext
from pathlib import Path

import pytest

from benchmarks.compare import overload
from benchmarks.results import machine, plot
from benchmarks.results.__main__ import main
from benchmarks.results.sections import SECTIONS

ROOT = Path(__file__).resolve().parent.parent
README, RESULTS = ((ROOT / name).read_text() for name in ("README.md", "benchmarks/RESULTS.md"))


def row_numbers(page: str, table: str, row: str) -> list[float]:
    """The numbers in a row of a table. The table and the row are identified by a prefix of their first
    cell."""
    lines = page[page.index(f"\n| {table}") :].partition("\n\n")[0].splitlines()
    cells = next(line for line in lines if line.startswith(f"| {row}")).split("|", 2)[2]
    return [float(text) for text in re.findall(r"\d[\d.]*", cells.replace(",", ""))]


def test_each_section_of_the_only_page_of_figures_has_its_measurement():
    assert [page.name for page in (ROOT / "benchmarks").glob("*.md")] == ["RESULTS.md"]
    assert re.findall(r"<!-- ([\w-]+): Sadik ", RESULTS) == ["machine", *SECTIONS]
    headings = re.findall(r"^## (.+)", RESULTS, re.MULTILINE)
    assert [heading.lower().replace(" ", "-") for heading in headings[1:-1]] == list(SECTIONS)


def test_a_missing_program_stops_the_results_before_they_start(monkeypatch, capsys):
    monkeypatch.setattr(shutil, "which", lambda program: program != "etcd")
    monkeypatch.setattr("sys.argv", ["results"])
    with pytest.raises(SystemExit):
        main()
    assert "must be on the PATH: etcd" in capsys.readouterr().err


def test_the_readme_has_the_measured_throughput_of_a_lone_client():
    ratios = [
        1 / row_numbers(RESULTS, f"{nodes} | time", command)[1]
        for nodes in ("one node", "three nodes")
        for command in ("`GET`", "`SET`")
    ]
    one_node, *three_nodes = row_numbers(README, "Load", "1 client")
    assert [one_node, one_node, *three_nodes] == pytest.approx(ratios, abs=0.051)


@pytest.mark.parametrize(("row", "columns"), [("50 clients |", (0, 1)), ("50 clients, pipelines", (2, 3))])
def test_the_readme_has_the_measured_throughput_of_many_clients(row, columns):
    ratios = []
    for nodes in ("one node", "three nodes"):
        ours, theirs = (row_numbers(RESULTS, f"{nodes}, requests", name) for name in ("Sadik", "Redis 7.0"))
        ratios += sorted(ours[column] / theirs[column] for column in columns)
    assert row_numbers(README, "Load", row) == pytest.approx(ratios, abs=0.051)


def test_the_readme_has_the_measured_effect_of_a_paused_node():
    late, failed, their_late, their_failed = map(int, row_numbers(RESULTS, "fault", "the node is paused"))
    text = " ".join(README.split())
    assert re.search(rf" {late} of 6,000 requests [^;]*; {failed} of them failed", text)
    assert f" {their_late} took over 50 ms and {their_failed or 'none'} failed" in text


def test_the_readme_counts_the_exercises():
    count = len(re.findall(r"^## \d", (ROOT / "docs/study/exercises.md").read_text(), re.MULTILINE))
    word = {6: "six", 7: "seven", 8: "eight", 9: "nine"}.get(count, count)
    assert f"[{word} exercises]" in README


def script_bursts(monkeypatch, *runs, recovery_s=0):
    """Replace the load. Each run is a burst's share of a capacity of 1,000, and the capacity after it."""
    shares, capacities = map(iter, zip(*runs, strict=True))
    monkeypatch.setattr(overload, "burst", lambda *_: overload.Burst(1000, next(shares), recovery_s, {}))
    monkeypatch.setattr(overload, "capacity_of", lambda *_: next(capacities))
    monkeypatch.setattr(overload, "raise_open_files", lambda _: None)


@pytest.mark.parametrize("drifted", [(1.73, 1000), (1.0, 1700), (0.5, 600)])
def test_a_burst_is_repeated_if_the_capacity_has_drifted(monkeypatch, drifted):
    script_bursts(monkeypatch, drifted, (0.3, 950))
    assert overload.steady_burst([], [], 2, 0, 8).share == 0.3


def test_a_failure_to_recover_is_not_mistaken_for_drift(monkeypatch):
    script_bursts(monkeypatch, (0.1, 1), recovery_s=math.inf)
    assert overload.steady_burst([], [], 2, 0, 8).recovery_s == math.inf


def test_results_are_written_only_with_a_steady_baseline(monkeypatch, tmp_path):
    page = tmp_path / "benchmarks/RESULTS.md"
    page.parent.mkdir()
    page.write_text(RESULTS)
    monkeypatch.setattr(machine, "ROOT", tmp_path)
    monkeypatch.setattr(machine, "other_servers", lambda: {"Redis": "redis-server"})
    monkeypatch.setattr(shutil, "which", str)
    monkeypatch.setattr(overload, "servers", lambda *_: nullcontext(([], [])))
    monkeypatch.setattr("sys.argv", ["results", "overload"])
    script_bursts(monkeypatch, *[(1.73, 1800)] * 8)
    with pytest.raises(SystemExit, match="were not written: overload"):
        main()
    assert (list(page.parent.iterdir()), page.read_text()) == ([page], RESULTS)
    script_bursts(monkeypatch, *[(0.42, 1000)] * 8)
    main()
    assert "| Sadik | 1,000 | 42%; 0 s |" in page.read_text()


@pytest.mark.parametrize("share", [0, 1, 1.08, 1.73])
def test_the_overload_plot_keeps_its_lines_within_the_grid(share):
    svg = plot.draw_goodput({"Sadik": {2: share, 5: 0.5}, "Other": {2: 0.9, 5: 0.5}})
    grid = [int(y) for y in re.findall(r'd="M\d+ (-?\d+)h', svg)]
    heights = [int(y) for y in re.findall(r"\d,(-?\d+)", svg)]
    assert 2 * plot.MARGIN < min(grid) <= min(heights) <= max(heights) <= max(grid)
