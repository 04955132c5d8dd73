"""Studies, which repeat the measurements of papers on the shipped code.

A study is a module. ``balance`` is a short one to start from; ``docs/study/studies.md`` writes another.

    '''How often do two keys share a node?

    What the study does and why, in paragraphs: the report prints them.
    '''
    from sadik.study import Options, Table

    SECONDS = 1                                     # usual time on two cores

    def run(options: Options) -> Table:
        return Table(("nodes", "share"), [(3, 0.33), (5, 0.2)])

It may also define ``PLOTS`` (a sequence of ``Plot``), ``PUBLISHED`` (a paper's results, shown next to the
measured ones), and ``INPUT`` (a short description of the file that ``--input`` names, which the study reads
as ``options.input``).
"""

from __future__ import annotations

from sadik.study.catalogue import run_study
from sadik.study.interface import Cell, Options, Plot, Published, Random, Table, random_of
from sadik.study.intervals import (
    Estimate,
    difference_of,
    factor_of,
    mean_of,
    quantile_of,
    ratio_of,
    share_of,
)

__all__ = [
    "Cell",
    "Estimate",
    "Options",
    "Plot",
    "Published",
    "Random",
    "Table",
    "difference_of",
    "factor_of",
    "mean_of",
    "quantile_of",
    "random_of",
    "ratio_of",
    "run_study",
    "share_of",
]
