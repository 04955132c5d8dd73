"""The overview and the metrics of a node in virtual time."""

from __future__ import annotations

import json
from typing import Any

import msgspec
from prometheus_client.parser import text_string_to_metric_families as parse_text

from sadik.api.disk import Disk
from sadik.api.http import HttpLimits
from sadik.api.http.openapi import document as openapi
from sadik.api.node_metrics import export_node
from sadik.api.overview import OverviewService
from sadik.metrics import Registry, expose
from sadik.metrics.instruments import SECONDS, HistogramChild
from tests.api.openapi_checker import Checker
from tests.node.cluster import Cluster

OPENAPI = Checker(json.loads(json.dumps(openapi.document(HttpLimits()))))
Samples = dict[tuple[str, ...], float]
"""Values by metric name and label values, the latter sorted by label name."""


def overview_of(
    nodes: Cluster, name: str, requests: HistogramChild | None = None, disk: Disk | None = None
) -> OverviewService:
    """A started overview service of one node."""
    service = OverviewService(
        nodes.node(name),
        clock=nodes.running[name].clock,
        requests=lambda: [requests or HistogramChild(SECONDS)],
        disk=lambda: disk,
    )
    service.start()
    return service


def by_name(document: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """The nodes of an overview by name, once the overview is checked against its schema."""
    assert OPENAPI.fits(json.loads(msgspec.json.encode(document)), {"$ref": "#/components/schemas/Overview"})
    return {node["node"]: node for node in document["nodes"]}


def scraped(nodes: Cluster, name: str = "n1") -> Samples:
    """All metrics of a node, except the coordinator's own counters, which are registered where it is
    built."""
    registry = Registry(process=False)
    export_node(registry, nodes.node(name))
    samples = {
        (sample.name, *(value for _, value in sorted(sample.labels.items()))): sample.value
        for family in parse_text(expose(registry, "")[0].decode())
        for sample in family.samples
    }
    assert samples["sadik_scrape_errors_total",] == 0
    return samples
