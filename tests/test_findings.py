"""The claims of docs/study/findings.md hold at a low effort, and the accompanying notebook runs."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest
from pytest import approx  # noqa: PT013

from docs import findings
from sadik.study import Options, Table, vnodes

DOCS = Path(__file__).resolve().parent.parent / "docs"
PAGE = (DOCS / "study" / "findings.md").read_text()


def stated(words: str) -> list[float]:
    """Assert that the page has these words, and return the number at each ``#``. Percentages become
    shares."""
    pattern = re.escape(words).replace(r"\#", r"([\d,.]*\d(?: %)?)")
    found = re.search(pattern, " ".join(PAGE.split()))
    assert found, f"the page no longer says {words!r}"
    return [number(text) for text in found.groups()]


def number(text: str) -> float:
    return float(text.replace(",", "").removesuffix("%")) / (100 if text.endswith("%") else 1)


def measured(finding, effort, directory) -> Table:
    table = finding.run(Options(effort=effort, repetitions=1))
    finding.draw(table, directory)
    return table


def row_of(table, **cells) -> dict:
    (row,) = table.select(**cells).rows
    return dict(zip(table.columns, row, strict=True))


def test_page_has_each_command_and_plot():
    assert re.findall(r"^sadik study .*", PAGE, re.M) == [finding.command for finding in findings.FINDINGS]
    assert re.findall(r"\]\(\.\./images/(.*?)\)", PAGE) == [
        name for finding in findings.FINDINGS for name in finding.plots
    ]


@pytest.mark.deep
def test_vnodes(tmp_path):
    table = measured(findings.VNODES, 0.2, tmp_path)
    default, few = row_of(table, placement="balanced"), row_of(table, placement="copysets", vnodes=4)
    stated("it fills all nodes equally at every cluster size. It also repairs fastest")
    assert default["fullest"] == 1
    assert default["repair_minutes"] == min(table.column("repair_minutes"))

    min_vnodes, fullest = stated(
        "use # vnodes or more,** because the fullest of twelve nodes then holds less than # times the mean"
    )
    tokens = table.select(placement="tokens")
    by_vnodes = dict(zip(tokens.column("vnodes"), tokens.column("fullest"), strict=True))
    assert max(value for count, value in by_vnodes.items() if count >= min_vnodes) < fullest
    stated("about twice the mean with one vnode")
    assert by_vnodes[1] == approx(2, rel=0.15)

    *chances, factor = stated("lose keys in # of the cases instead of #, but each loss is # times as large")
    assert [few["loss_chance"], default["loss_chance"]] == approx(chances, abs=0.015)
    assert few["loss_size"] / default["loss_size"] == approx(factor, rel=0.1)
    stated("a repair takes about three times as long")
    assert few["repair_minutes"] / default["repair_minutes"] == approx(3, rel=0.35)

    rows = re.findall(r"^\| `(\w+)` \| (\w+) \| (.*) \|$", PAGE.partition("slow links between")[0], re.M)
    assert len(rows) == 8
    for placement, count, cells in rows:
        row = row_of(table, placement=placement, vnodes=None if count == "none" else int(count))
        ours = [row[name] for name in ("fullest", "loss_chance", "loss_size", "repair_minutes", "join_moved")]
        assert ours == approx([number(cell) for cell in cells.split(" | ")], rel=0.2), (placement, count)


@pytest.mark.deep
def test_slow_links(tmp_path):
    table = measured(findings.LINKS, 0.4, tmp_path)
    stated("They need only one, no read is stale, and no request fails even at")
    (near_ms,) = stated("both take # ms at any distance")
    assert stated("stay at # ms while the others wait") == [near_ms]
    for far_ms in (2, 20, 200, 1500):
        for r, w in ((1, 1), (1, 2), (2, 1), (2, 2)):
            row = row_of(table, far_ms=far_ms, r=r, w=w)
            for mean_ms, quorum in ((row["read_mean_ms"], r), (row["write_mean_ms"], w)):
                assert mean_ms == (approx(near_ms, abs=0.2) if quorum == 1 else approx(far_ms + 1.5, abs=3))
            assert row["failed"] == 0
        assert row["stale"] == 0
    shares = stated("# of the reads are stale at 20 ms, # at 200 ms, and # at 1,500 ms")
    stale = [row_of(table, far_ms=far_ms, r=1, w=1)["stale"] for far_ms in (20, 200, 1500)]
    assert stale == approx(shares, rel=0.25, abs=0.02)


@pytest.mark.deep
def test_staleness(tmp_path):
    table = measured(findings.STALENESS, 0.1, tmp_path)
    ssd_ms, disk_ms = stated("see a write after # ms with SSDs, and after about # ms with spinning")
    tail_s, far_ms = stated("stretches this time to # s, and remote replicas to # ms")
    ours = [
        row_of(table, model=model, r=1, w=1)["t_visibility_999_ms"]
        for model in ("SSD", "DISK", "YMMR", "WAN")
    ]
    assert ours == approx([ssd_ms, disk_ms, tail_s * 1000, far_ms], rel=0.15)
    (added_ms,) = stated("R = W = 2 adds # ms to the p99.9")
    quorum_1, quorum_2 = (row_of(table, model="SSD", r=quorum, w=quorum) for quorum in (1, 2))
    assert [quorum_2[name] - quorum_1[name] for name in ("read_p999_ms", "write_p999_ms")] == approx(
        [added_ms] * 2, rel=0.1
    )
    assert quorum_2["fresh_at_once"] == 1


@pytest.mark.torture
@pytest.mark.timeout(300)
def test_cost_of_strong_consistency(tmp_path):
    table = measured(findings.EXACT, 0.4, tmp_path)
    writes_ms = [row_of(table, sites=1, bucket=bucket)["write_mean_ms"] for bucket in ("exact", "plain")]
    assert writes_ms == approx(stated("a write takes # ms instead of # ms"), rel=0.25)
    strong, eventual = (row_of(table, sites=3, bucket=bucket) for bucket in ("exact", "plain"))
    stated("A `GET` or `SET` therefore takes about twice as long as in an eventually consistent bucket")
    for name in ("read_mean_ms", "write_mean_ms"):
        assert strong[name] / eventual[name] == approx(2, rel=0.3)
    stated(
        "every strongly consistent request and no eventually consistent one, but half of its reads are stale"
    )
    assert (strong["cut_failed"], eventual["cut_failed"]) == (1, 0)
    assert eventual["cut_stale"] == approx(0.5, abs=0.15)


@pytest.mark.torture
@pytest.mark.timeout(300)
def test_notebook_runs_in_a_jupyter_kernel_and_its_answer_holds(tmp_path, monkeypatch):
    nbclient, nbformat = pytest.importorskip("nbclient"), pytest.importorskip("nbformat")
    for name in ("IPYTHONDIR", "JUPYTER_DATA_DIR"):
        monkeypatch.setenv(name, str(tmp_path))
    notebook = nbformat.read(DOCS / "studies" / "own-question.ipynb", as_version=4)
    results = "import json; print(json.dumps([table.columns, table.rows, policies.column('mean_ms')]))"
    notebook.cells.append(nbformat.v4.new_code_cell(results))
    nbclient.execute(notebook, cwd=str(tmp_path))
    columns, rows, (default_ms, first_ms) = json.loads(
        "".join(out.text for out in notebook.cells[-1].outputs)
    )
    assert first_ms > 1.5 * default_ms
    with_r1, with_r2 = (Table(columns, rows).select(r=r) for r in (1, 2))
    assert with_r1.column("slow_reads") == [0, 0, 0]
    assert max(with_r2.column("stale")) < 0.02
    assert with_r1.column("stale")[0] < with_r1.column("stale")[1] < with_r1.column("stale")[2]
    assert with_r2.column("slow_reads") == [0, 0, 1]


def rows_below(title: str) -> list[list[str]]:
    table = PAGE[PAGE.index(f"| {title} |") :].partition("\n\n")[0]
    return [line.strip("| ").replace("`", "").split(" | ") for line in table.splitlines()[2:]]


def test_the_advice_on_vnodes_agrees_with_the_table_of_cluster_sizes():
    rows = {int(nodes): [*map(number, cells)] for nodes, *cells in rows_below("nodes")}
    (largest,) = stated("repairs fastest up to # nodes")
    for nodes, (_, _, fullest, *repair_minutes) in rows.items():
        assert fullest == 1
        assert (repair_minutes[-1] == min(repair_minutes)) == (nodes <= largest)
    nodes, with_many, with_one_coordinator = stated("At # nodes these ratios are # and #")
    assert rows[nodes][:2] == [with_one_coordinator, with_many]


@pytest.mark.deep
def test_racks(tmp_path, monkeypatch):
    monkeypatch.setattr(vnodes, "PLACEMENTS", vnodes.PLACEMENTS[:1])
    table = measured(findings.RACKS, 1, tmp_path)
    for partitions, racks, *cells in rows_below("partitions"):
        row = row_of(table, partitions=int(partitions), sites=int(racks))
        ours = row["two_dead_chance"], row["loss_chance"], 1e7 * row["losses_a_year"]
        assert ours == approx([*map(number, cells)], rel=0.15)


@pytest.mark.deep
def test_round_trips_of_commands(tmp_path):
    for command, *cells in rows_below("command"):
        for quorum, cell in zip((2, 1, "local"), cells, strict=True):
            vary = *findings.COMMANDS.vary[:3], f"r={quorum}", f"w={quorum}", f"workload={command}"
            table = measured(replace(findings.COMMANDS, vary=vary), 1, tmp_path)
            assert table.column("mean_ms") == [approx(100 * number(cell), abs=15)], vary


@pytest.mark.torture
def test_queues_across_sites(tmp_path):
    table = measured(findings.QUEUES, 1, tmp_path)
    for bucket, mean_ms, doubled, sent_bytes in rows_below("bucket"):
        row = row_of(table, bucket=bucket)
        assert [row["mean_ms"], row["sent_bytes"]] == approx([number(mean_ms), number(sent_bytes)], rel=0.15)
        assert row["doubled"] == approx(number(doubled), rel=0.7)


@pytest.mark.torture
def test_failing_node():
    table = findings.FAILURES.run(Options())
    assert max(table.select(fault="kill").column("longest_ms")) < 30
    for command, takeover_ms, *cells in rows_below("one of three nodes freezes"):
        row = row_of(table, workload=command.split()[0], fault="freeze", takeover_ms=int(takeover_ms))
        assert [row["longest_ms"], 2000 * row["failed"]] == approx([*map(number, cells)], rel=0.4, abs=2)
