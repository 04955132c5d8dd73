"""All instruments of one node, and their export to Prometheus at scrape time.

There is no global registry: a process may hold many nodes (the simulator does), and each has its own.
``prometheus_client`` provides the metric families, the text formats and the standard process metrics. The
counting itself is done in ``instruments.py``.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from sadik.metrics.instruments import Counter, Gauge, Histogram

_NAME: Final = re.compile(r"sadik(_[a-z0-9]+)+\Z")
_LABEL: Final = re.compile(r"[a-z][a-z0-9_]*\Z")

_log = logging.getLogger("sadik.metrics")

GaugeFunction = Callable[[], float]
CollectorFunction = Callable[[], Iterable[Metric]]


class Registry(Collector):
    """Declares instruments and gives their state as metric families.

    Names start with ``sadik_`` and are declared once; counters end in ``_total``. Declaring again, or badly,
    raises ``ValueError``.

    Args:
        process: Also export the standard ``process_*`` and ``python_*`` metrics (memory, CPU time, open
            files, garbage collections).
    """

    def __init__(self, *, process: bool = True) -> None:
        self._names: set[str] = set()
        self._exports: list[CollectorFunction] = []
        self.prometheus = CollectorRegistry(auto_describe=False)
        self.prometheus.register(self)
        if process:
            ProcessCollector(registry=self.prometheus)
            PlatformCollector(registry=self.prometheus)
            GCCollector(registry=self.prometheus)
        self._scrape_errors = self.counter(
            "sadik_scrape_errors_total",
            "Metric callbacks that failed during a scrape. Their metrics are missing from that scrape.",
        ).child

    def has(self, name: str) -> bool:
        """Return True if a metric is declared."""
        return name in self._names

    def counter(self, name: str, help_text: str, labels: Sequence[str] = ()) -> Counter:
        """Declare a counter; its name ends in ``_total``."""
        if not name.endswith("_total"):
            raise ValueError(f"the name of a counter must end in _total, not {name!r}")
        counter = Counter(self._declare(name, labels), help_text, labels)
        self._exports.append(lambda: [_counter_family(counter)])
        return counter

    def gauge(self, name: str, help_text: str, labels: Sequence[str] = ()) -> Gauge:
        """Declare a gauge whose value the caller sets."""
        gauge = Gauge(self._declare(name, labels), help_text, labels)
        self._exports.append(lambda: [_gauge_family(gauge)])
        return gauge

    def gauge_function(self, name: str, help_text: str, function: GaugeFunction) -> None:
        """Declare a gauge whose value is asked for at every scrape; costs nothing otherwise."""
        self._declare(name, ())
        self._exports.append(lambda: [GaugeMetricFamily(name, help_text, value=function())])

    def histogram(
        self, name: str, help_text: str, buckets: Sequence[float], labels: Sequence[str] = ()
    ) -> Histogram:
        """Declare a histogram; ``buckets`` are its upper bounds."""
        histogram = Histogram(self._declare(name, labels), help_text, buckets, labels)
        self._exports.append(lambda: [_histogram_family(histogram)])
        return histogram

    def collector(self, function: CollectorFunction) -> None:
        """Export the metric families that ``function`` yields at each scrape.

        Their names must start with ``sadik_`` and be unique, because Prometheus refuses a whole scrape with a
        duplicate. A result that breaks this rule is left out, and counts as a scrape error.
        """
        self._exports.append(function)

    def collect(self) -> Iterator[Metric]:
        """Yield all metric families. A callback that fails is skipped, logged and counted."""
        seen: set[str] = set()
        for export in self._exports[1:]:
            try:
                families = list(export())
                for family in families:
                    if family.name in seen or not _NAME.match(family.name):
                        raise ValueError(
                            f"metric family {family.name!r} is exported twice or lacks the prefix sadik_"
                        )
                    seen.add(family.name)
            except Exception:  # noqa: BLE001  A broken callback must not hide all other metrics.
                self._scrape_errors.add()
                _log.exception("a metrics callback failed")
                continue
            yield from families
        # Last, so that it counts the failures of this very scrape.
        yield from self._exports[0]()

    def _declare(self, name: str, labels: Sequence[str]) -> str:
        if not _NAME.match(name):
            raise ValueError(f"a metric name must be lowercase and start with sadik_, not {name!r}")
        if name in self._names:
            raise ValueError(f"metric {name} is declared twice")
        for label in labels:
            if not _LABEL.match(label) or label == "le" or list(labels).count(label) > 1:
                raise ValueError(f"{label!r} cannot be a label of {name}")
        self._names.add(name)
        return name


def _counter_family(counter: Counter) -> Metric:
    family = CounterMetricFamily(counter.name, counter.help_text, labels=counter.label_names)
    for values, child in counter.children():
        family.add_metric(values, child.value)
    return family


def _gauge_family(gauge: Gauge) -> Metric:
    family = GaugeMetricFamily(gauge.name, gauge.help_text, labels=gauge.label_names)
    for values, child in gauge.children():
        family.add_metric(values, child.value)
    return family


def _histogram_family(histogram: Histogram) -> Metric:
    family = HistogramMetricFamily(histogram.name, histogram.help_text, labels=histogram.label_names)
    bounds = [*map(floatToGoString, histogram.bounds), "+Inf"]
    for values, child in histogram.children():
        total = 0
        cumulative: list[tuple[str, float]] = []
        for bound, count in zip(bounds, child.counts, strict=True):
            total += count
            cumulative.append((bound, total))
        family.add_metric(values, cumulative, child.sum)
    return family
