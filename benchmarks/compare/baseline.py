"""Guards figures that are relative to an earlier measurement, because shared machines change their speed."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence

DRIFT_MAX = 1.25
"""The largest accepted ratio between two samples of a baseline."""
ATTEMPTS = 5


def without_drift[Result](measure: Callable[[], tuple[Result, Sequence[float]]]) -> Result:
    """Repeat a measurement until the samples of its baseline agree. Exits if they never do.

    Args:
        measure: Returns a result, and the baseline rates from before and after it.
    """
    for _ in range(ATTEMPTS):
        result, rates = measure()
        if max(rates) <= DRIFT_MAX * min(rates):
            return result
        shown = ", ".join(f"{rate:.0f}" for rate in rates)
        print(f"discarding a run, because its baseline drifted: {shown} per second", file=sys.stderr)
    raise SystemExit(f"the baseline drifted in all {ATTEMPTS} attempts; measure on a quieter machine")
