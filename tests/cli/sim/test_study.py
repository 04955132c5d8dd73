"""``sadik study``: the list of studies, tables, reports, and usage errors."""

from __future__ import annotations

import csv
import json
import subprocess
import sys
from html.parser import HTMLParser
from importlib import util

import pytest

from sadik.study.catalogue import STUDIES

CUSTOM_STUDY = '''"""Is <one> less than two?

The "method", in a paragraph.
"""
from sadik.study import Plot, Published, Table

PLOTS = [Plot("Numbers", "x", "y", by=["kind"], log="x")]
PUBLISHED = Published("A paper", ["kind", "x"], Table(["kind", "x", "y"], [("<b>", 2, 4.5)]))


def run(options):
    options.on_step(1, 1)
    rows = [(kind, x, x * x + options.seed / 10) for kind in ("a", "<b>") for x in (1, 2)]
    return Table(["kind", "x", "y"], rows, ["One is <less>."], {"more": Table(["z"], [(None,)])})
'''


@pytest.fixture
def study(capsys, monkeypatch):
    """Runs ``sadik study`` in a terminal of 80 columns."""
    from sadik.cli.main import main

    monkeypatch.setenv("COLUMNS", "80")

    def run(*arguments):
        code = main(["study", *map(str, arguments)])
        out, err = capsys.readouterr()
        return code, out, err

    return run


@pytest.fixture
def custom_study(tmp_path):
    path = tmp_path / "mine.py"
    path.write_text(CUSTOM_STUDY)
    return path


def test_list_has_every_study(study):
    """Each study has its research question and its typical run time."""
    code, out, _ = study()
    assert code == 0
    assert [line.split()[0] for line in out.splitlines() if line.split()[0] in STUDIES] == list(STUDIES)
    document = json.loads(study("--json")[1])
    assert [entry["study"] for entry in document] == list(STUDIES)
    assert all(entry["seconds"] > 0 and entry["title"].endswith("?") for entry in document)


def test_table_shows_published_results_and_the_difference(study, custom_study):
    code, out, _ = study(custom_study)
    assert code == 0
    assert "Is <one> less than two?" in out
    assert "One is <less>." in out
    assert ["<b>", "2", "4.1", "4.5", "-0.4", "0.9111"] in [line.split() for line in out.splitlines()]


def test_wide_table_is_split_into_parts_that_repeat_the_row_names(study, tmp_path):
    path = tmp_path / "wide.py"
    path.write_text(
        "from sadik.study import *\n"
        "def run(options):\n"
        "    cell = mean_of(range(1000, 1000 + options.repetitions))\n"
        "    return Table(['name', *'abcdef'], [('row', *[cell] * 6)])\n"
    )
    out = study(path, "--repetitions", 3)[1]
    assert out.count("1,001.0 [998.5, 1,003.5]") == 6
    assert [line.split()[0] for line in out.splitlines() if "1,001" in line] == ["row"] * 3
    assert "Samples: 3 for a, b" in " ".join(out.split())


def test_output_to_a_pipe_is_narrow_and_has_no_empty_columns(study, tmp_path, monkeypatch):
    monkeypatch.delenv("COLUMNS")
    path = tmp_path / "wide.py"
    path.write_text(
        "from sadik.study import *\n"
        "def run(options):\n"
        "    row = ('r=1', 1, mean_of([[]]), None, *[mean_of(range(1000, 1003))] * 12)\n"
        "    columns = ['setting', 'r', 'rare', 'unknown', *(f'figure_{i}' for i in range(12))]\n"
        "    return Table(columns, [row], ['A long note. ' * 20], varied=['r'])\n"
    )
    lines = study(path)[1].splitlines()
    assert max(map(len, lines)) <= 110
    assert lines[1].split()[:2] == ["setting", "figure_0"]
    assert "Omitted because they are empty: rare, unknown." in lines
    assert json.loads(study(path, "--json")[1])["columns"][:4] == ["setting", "r", "rare", "unknown"]


def test_json_is_the_table_with_its_notes(study, custom_study):
    """Programs get all digits, and nothing else on standard output."""
    code, out, _ = study(custom_study, "--json", "--seed", 3)
    assert code == 0
    assert json.loads(out) == {
        "study": "mine",
        "columns": ["kind", "x", "y"],
        "rows": [["a", 1, 1.3], ["a", 2, 4.3], ["<b>", 1, 1.3], ["<b>", 2, 4.3]],
        "notes": ["One is <less>."],
    }


class Page(HTMLParser):
    """What a browser would fetch, and the text that it would show."""

    def __init__(self):
        super().__init__()
        self.fetched, self.tags, self.text = [], [], []

    def handle_starttag(self, tag, attributes):
        self.tags.append(tag)
        self.fetched += [value for name, value in attributes if name in ("src", "href", "xlink:href")]

    def handle_data(self, data):
        self.text.append(data)


def test_report_is_self_contained(study, custom_study, tmp_path):
    """It is one page with plots that loads nothing from the network, plus the data as CSV."""
    out = tmp_path / "new" / "report"
    code, _, err = study(custom_study, "--out", out)
    assert code == 0
    assert str(out / "report.html") in err
    page = Page()
    page.feed((out / "report.html").read_text())
    assert [url for url in page.fetched if not url.startswith("#")] == []
    assert "script" not in page.tags
    assert "svg" in page.tags
    assert {'The "method", in a paragraph.', "One is <less>.", "A paper."} <= set(page.text)
    with open(out / "mine.csv", newline="") as source:
        assert list(csv.reader(source))[:2] == [["kind", "x", "y"], ["a", "1", "1.1"]]
    assert {path.name for path in out.glob("mine-1-*")} == {
        f"mine-1-{columns}col.{form}" for columns in (1, 2) for form in ("svg", "pdf")
    }
    assert any(", commit " in text for text in page.text)
    assert (out / "mine-more.csv").read_text() == 'z\n""\n'


def test_each_simulated_cluster_leaves_a_run_file(study, tmp_path):
    from sadik.sim.history import decode_lines

    path = tmp_path / "one.py"
    path.write_text(
        "from sadik.sim.testbed import measure, steady\n"
        "from sadik.study import Table\n"
        "def once(seed, key):\n"
        "    return measure(lambda bed: bed.client().set(key), steady(nodes=3), seed=seed)\n"
        "def run(options):\n"
        "    return Table(['one', 'other'], options.repeat(once, [b'cart']))\n"
    )
    assert study(path, "--record", tmp_path / "runs", "--repetitions", 2, "--jobs", 1)[0] == 0
    assert sorted(path.name for path in (tmp_path / "runs").iterdir()) == ["one-1.jsonl", "one-2.jsonl"]
    history = decode_lines((tmp_path / "runs/one-2.jsonl").read_bytes().splitlines(keepends=True))
    assert history.setup.profile == "seed 1/1, point b'cart'"
    assert [(operation.key, operation.outcome) for operation in history.operations] == [(b"cart", "done")]


def test_compare_writes_differences_as_json_and_plots_as_files(study, tmp_path):
    words = ("--vary", "R=1, 3", "--vary", "keys=5", "--effort", 0.02, "--repetitions", 2, "--jobs", 1)
    code, out, _ = study("compare", *words, "--json", "--out", tmp_path)
    document = json.loads(out)
    assert code == 0
    assert [row[:2] for row in document["rows"]] == [["r=1", 1], ["r=3", 3]]
    assert ["r=3", "read_mean_ms"] in [row[:2] for row in document["differences"]["rows"]]
    assert (tmp_path / "compare-4-1col.pdf").exists()


def test_same_seed_same_report(study, custom_study, tmp_path):
    for name in "ab":
        study(custom_study, "--out", tmp_path / name)
    assert (tmp_path / "a/report.html").read_text() == (tmp_path / "b/report.html").read_text()


def test_report_without_matplotlib_is_refused_up_front(study, custom_study, tmp_path, monkeypatch):
    """The error gives the install command. Printing only the table does not need matplotlib."""
    monkeypatch.setattr("sadik.cli.sim.study.find_spec", lambda name: None)
    code, _, err = study(custom_study, "--out", tmp_path / "report")
    assert code == 2
    assert "pip install 'matplotlib>=" in err
    assert not (tmp_path / "report").exists()
    assert study(custom_study)[0] == 0


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["balanse"], "unknown study 'balanse'; available: balance, "),
        (["./none.py"], "cannot read ./none.py: No such file"),
        (["balance", "--input", "x.csv"], "balance does not accept an input file"),
        (["balance", "--out", "/dev/null/x"], "--out: cannot write into /dev/null/x: Not a directory"),
        (["balance", "--vary", "r=1,2"], "only to the studies `compare`, `replay` and `vnodes`"),
        (["compare"], "nothing to compare"),
        (["balance", "--effort", "0"], "0"),
        (["balance", "--from", "127.0.0.1:7380"], "--from applies only to the `staleness` study"),
        (["staleness", "--from", "nowhere"], "HOST:PORT"),
    ],
)
def test_usage_error_is_one_line_and_exits_with_2(study, arguments, complaint):
    code, out, err = study(*arguments)
    assert (code, out) == (2, "")
    assert complaint in err
    assert err.count("\n") == 1


def test_other_commands_load_no_study():
    """Studies must not slow down the start of `sadik --help` and `sadik-node`."""
    assert util.find_spec("matplotlib")
    code = (
        "import sys\nfrom sadik.cli import main, node\nmain.command()\nnode.command()\n"
        "print('\\n'.join(sys.modules))"
    )
    command = [sys.executable, "-c", code]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    lazy_modules = ("sadik.study", "sadik.sim", "matplotlib")
    assert [name for name in result.stdout.split() if name.startswith(lazy_modules)] == []
