"""Metrics of the HTTP server, and the ``/metrics`` route."""

from __future__ import annotations

from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

from sadik.api.http.endpoints import Route
from sadik.api.http.instruments import _CLASSES, _METHODS
from sadik.metrics.instruments import CHILDREN_MAX
from tests.api.http_harness import Harness, run


def test_requests_are_counted_by_route_method_and_class() -> None:
    """Text from a client never becomes a label."""

    async def test(http: Harness) -> None:
        client = await http.connect()
        await client.request("PUT", "/v1/kv/b/k", {}, b"12345")
        for target in ("/v1/kv/b/k", "/v1/kv/b/k", "/v1/kv/b/none", "/v1/nowhere", "/v1/status"):
            await client.request("GET", target)
        await client.request("PURGE", "/v1/kv/b/k")

        def count(**labels: str) -> float:
            return http.sample("sadik_http_requests_total", **labels)

        assert count(route="value", method="PUT", status="2xx") == 1
        assert count(route="value", method="GET", status="2xx") == 2
        assert count(route="value", method="GET", status="4xx") == 1
        assert count(route="unknown", method="GET", status="4xx") == 1
        assert count(route="value", method="other", status="4xx") == 1
        assert http.sample("sadik_http_received_bytes_total") == 5
        assert http.sample("sadik_http_sent_bytes_total") > 10
        assert http.sample("sadik_http_connections") == 1
        assert http.sample("sadik_http_request_seconds_count", route="value") == 5

    run(test)


def test_all_label_combinations_fit_the_cardinality_limit() -> None:
    """Every route or none, times every method or "other", times every class of final status."""
    assert (len(Route) + 1) * (len(_METHODS) + 1) * (len(_CLASSES) - 1) <= CHILDREN_MAX


def test_metrics_are_served_in_both_formats() -> None:
    """A scrape parses, whichever format its scraper asks for."""

    async def test(http: Harness) -> None:
        await http.request("GET", "/v1/status")
        for accept, parse in (("", parse_text), ("application/openmetrics-text", parse_openmetrics)):
            answer = await http.request("GET", "/metrics?name[]=x", {"Accept": accept})
            assert answer.status == 200
            families = {family.name for family in parse(answer.body.decode())}
            assert {"sadik_http_requests", "sadik_http_request_seconds"} <= families

    run(test)
