"""Merging the metric expositions of several processes."""

from __future__ import annotations

import pytest

from sadik.metrics.exposition import expose, merge_expositions
from sadik.metrics.registry import Registry


@pytest.mark.parametrize(
    ("accept", "end"), [("", []), ("application/openmetrics-text; version=1.0.0", ["# EOF"])]
)
def test_each_metric_family_appears_once(accept: str, end: list[str]) -> None:
    """This includes a family that only one process exports."""
    texts = []
    for number, names in enumerate((["sadik_both"], ["sadik_second", "sadik_both"]), 1):
        registry = Registry(process=False)
        for name in names:
            registry.gauge_function(name, "Help.", lambda number=number: number)
        texts.append(expose(registry, accept, {"process": str(number)})[0])
    lines = [line for line in merge_expositions(texts).decode().splitlines() if "scrape_errors" not in line]
    assert lines == [
        *("# HELP sadik_both Help.", "# TYPE sadik_both gauge"),
        *('sadik_both{process="1"} 1.0', 'sadik_both{process="2"} 2.0'),
        *("# HELP sadik_second Help.", "# TYPE sadik_second gauge", 'sadik_second{process="2"} 2.0'),
        *end,
    ]
