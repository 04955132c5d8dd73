"""``balance``: the rings of Dynamo 6.2 against its Figure 8."""

from __future__ import annotations

from sadik.study import Options
from sadik.study.catalogue import find_study
from sadik.study.report import beside_published


def test_each_point_is_as_published():
    """Within 0.02 of the paper's plot for every strategy, although each seed generates different rings."""
    study = find_study("balance")
    compared = beside_published(study, study.run(Options(seed=5, effort=0.5)))
    assert len(compared.rows) == 15
    assert [row for row in compared.rows if abs(row[-2]) > 0.02] == []
