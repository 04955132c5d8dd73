"""The numbers behind instruments, one for each combination of label values.

The data path adds to them once a batch, so this module is compiled (``children.pxd``).
"""

from __future__ import annotations

from collections.abc import Sequence


class CounterChild:
    """The value of a counter for one combination of labels. It only grows."""

    def __init__(self) -> None:
        self.value = 0

    def add(self, count: int = 1) -> None:
        """Count ``count`` >= 0 events."""
        self.value += count


class GaugeChild:
    """The value of a gauge for one combination of labels."""

    def __init__(self) -> None:
        self.value = 0.0

    def set(self, value: float) -> None:
        self.value = value

    def add(self, difference: float) -> None:
        self.value += difference


class HistogramChild:
    """Counts of values by range, and their sum.

    Attributes:
        counts: One for each upper bound, and a last one for everything above. They are not cumulative.
    """

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = tuple([float(bound) for bound in bounds])
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0
        # The histogram bucket of the latest value, where the search for the next one begins.
        self._last_index = 0

    def observe(self, value: float, count: int = 1) -> None:
        """Count ``count`` observations of the same ``value``, such as the operations of one batch."""
        bounds, index = self._bounds, self._last_index
        # Upper bounds are inclusive, as "le" says.
        while index > 0 and not value > float(bounds[index - 1]):
            index -= 1
        while index < len(bounds) and value > float(bounds[index]):
            index += 1
        self._last_index = index
        self.counts[index] += count
        self.sum += value * count
