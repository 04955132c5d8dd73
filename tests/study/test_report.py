"""Reports: rounded cells for readers, all digits in CSV, and the comparison with a paper's results."""

from __future__ import annotations

import csv
import io

from sadik.study.catalogue import Study
from sadik.study.interface import Options, Published, Table
from sadik.study.intervals import Estimate
from sadik.study.report import Result, beside_published, csv_of, html_of, sample_sizes


def test_csv_has_every_digit():
    table = Table(["a", "b,c"], [(0.1 + 0.2, 'say "x"'), (None, "line\nend")])
    rows = list(csv.reader(io.StringIO(csv_of(table))))
    assert rows == [["a", "b,c"], ["0.30000000000000004", 'say "x"'], ["", "line\nend"]]


def study(*rows, columns=("x", "y")):
    published = Published("<A paper>", ["x"], Table(columns, rows)) if rows else None
    return Study("own", "Is it <so>?", ["A & B."], lambda options: Table([], []), published=published)


def test_published_results_are_matched_with_measured_rows():
    """Published rows without a measured one are omitted, and a missing value has no difference."""
    ours = Table(["x", "y"], [(1, 10.0), (2, None)])
    found = beside_published(study((2, 4.0), (1, 8.0), (3, 1.0)), ours)
    assert found.columns == ["x", "y", "published", "off by", "factor"]
    assert found.rows == [(2, None, 4.0, None, None), (1, 10.0, 8.0, 2.0, 1.25)]
    assert beside_published(study((3, 1.0)), ours) is None
    assert beside_published(study(), ours) is None


def test_page_escapes_the_text_of_a_study():
    """A study may come from an untrusted author."""
    table = Table(["<script>"], [("<b>",)], ["1 < 2"])
    page = html_of([Result(study(), table, 1.5)], Options(), "1.0")
    for text in ("Is it &lt;so&gt;?", "A &amp; B.", "&lt;script&gt;", "&lt;b&gt;", "1 &lt; 2"):
        assert text in page
    assert "<script" not in page


def test_sample_sizes_are_reported():
    table = Table(["x", "y"], [(1, Estimate(2.0, 1.0, 3.0, 1500)), (2, Estimate(None, samples=7))])
    assert sample_sizes(table).endswith("Samples: 7 to 1,500 for y.")
    assert "2.0 [1.0, 3.0]<br><small class=dim>n = 1,500" in table._repr_html_()
    assert sample_sizes(Table(["x"], [(1,)])) == ""
