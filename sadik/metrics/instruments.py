"""Counters, gauges and histograms that cost an integer addition, not a lock or a dictionary look-up.

An instrument is declared once, with its label names. Its children, one per combination of label values, are
created at startup and kept by the code that counts. So the data path only adds to plain numbers, once per
batch and with a count. Exporting happens at scrape time, in ``registry.py``. This is not thread-safe: all
counting is done on the event loop's thread.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final

from sadik.metrics.children import CounterChild as CounterChild
from sadik.metrics.children import GaugeChild as GaugeChild
from sadik.metrics.children import HistogramChild as HistogramChild

CHILDREN_MAX: Final = 2048
"""The limit on an instrument's combinations of label values.

A label that takes user input is a bug, and must fail before it fills the memory.
"""

SECONDS: Final = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025),
    *(0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
"""Upper bounds for latencies: from a memory hit to a request that was given up."""

BYTES: Final = tuple(float(1 << power) for power in range(6, 26, 2))
"""Upper bounds for sizes: 64 B to 16 MiB, each four times the last."""

COUNTS: Final = tuple(float(1 << power) for power in range(13))
"""Upper bounds for numbers of things in a batch: 1 to 4096, each twice the last."""


class Instrument[Child: CounterChild | GaugeChild | HistogramChild]:
    """A metric with its name, help text and labels. It has a child for each combination of label values."""

    def __init__(self, name: str, help_text: str, labels: Sequence[str], make: Callable[[], Child]) -> None:
        self.name = name
        self.help_text = help_text
        self.label_names = tuple(labels)
        self._make = make
        self._children: dict[tuple[str, ...], Child] = {}
        if not self.label_names:
            self._children[()] = make()

    def labels(self, *values: str) -> Child:
        """The child of these label values, made at the first call; keep it instead of asking again.

        Raises:
            ValueError: A wrong number of values, or more combinations than ``CHILDREN_MAX``.
        """
        child = self._children.get(values)
        if child is not None:
            return child
        if len(values) != len(self.label_names):
            raise ValueError(
                f"{self.name} has the labels {self.label_names}, but got {len(values)} label values"
            )
        if len(self._children) >= CHILDREN_MAX:
            raise ValueError(
                f"cannot add {values} to {self.name}: too many sets of label values (limit {CHILDREN_MAX})"
            )
        child = self._children[values] = self._make()
        return child

    @property
    def child(self) -> Child:
        """The only child of an instrument without labels."""
        return self.labels()

    def children(self) -> Iterator[tuple[tuple[str, ...], Child]]:
        """Label values and child, in the order they were made."""
        yield from self._children.items()


class Counter(Instrument[CounterChild]):
    """A count of events or bytes since the start of the process."""

    def __init__(self, name: str, help_text: str, labels: Sequence[str] = ()) -> None:
        super().__init__(name, help_text, labels, CounterChild)


class Gauge(Instrument[GaugeChild]):
    """A value that is set at each change. ``Registry.gauge_function`` is cheaper if a scrape can read it."""

    def __init__(self, name: str, help_text: str, labels: Sequence[str] = ()) -> None:
        super().__init__(name, help_text, labels, GaugeChild)


class Histogram(Instrument[HistogramChild]):
    """A distribution over fixed ranges.

    Args:
        buckets: Upper bounds, inclusive, finite and strictly increasing; the last range, without a bound, is
            added.
    """

    def __init__(
        self, name: str, help_text: str, buckets: Sequence[float], labels: Sequence[str] = ()
    ) -> None:
        bounds = tuple(float(bound) for bound in buckets)
        if not bounds or not all(map(math.isfinite, bounds)):
            raise ValueError(f"{name} needs at least one upper bound, and all must be finite")
        if any(low >= high for low, high in pairwise(bounds)):
            raise ValueError(f"upper bounds of {name} must increase")
        self.bounds = bounds
        super().__init__(name, help_text, labels, lambda: HistogramChild(bounds))
