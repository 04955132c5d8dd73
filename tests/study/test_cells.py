"""Table cells are formatted with few digits, and only as many as their interval supports."""

from __future__ import annotations

import pytest

from sadik.study.cells import shown
from sadik.study.intervals import Estimate


@pytest.mark.parametrize(
    ("cell", "text"),
    [
        (None, "-"),
        (True, "yes"),
        (False, "no"),
        (1234567, "1234567"),
        (0.00012345, "0.0001234"),
        (1234.56, "1,235"),
        (-98765.4, "-98,765"),
        ("text", "text"),
        (Estimate(12.3456, 12.1, 12.7, 9), "12.35 [12.10, 12.70]"),
        (Estimate(0.0, 0.0, 0.00085, 9), "0 [0, 0.00085]"),
        (Estimate(2.5, None, None, 9), "2.5"),
        (Estimate(None, samples=9), "-"),
    ],
)
def test_cell_is_short(cell, text):
    assert shown(cell) == text
