"""Metrics of the HTTP server. Labels have fixed values: routes, known methods, and classes of status."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sadik.api.http.endpoints import DATA_ROUTES, Route
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.response import Response
from sadik.commands.monitoring.client_errors import ClientErrors
from sadik.errors import Overloaded
from sadik.features.access.permissions import Permission
from sadik.metrics import SECONDS, HistogramChild, Registry

_METHODS: Final = ("GET", "HEAD", "PUT", "PATCH", "POST", "DELETE")
_CLASSES: Final = ("1xx", "2xx", "3xx", "4xx", "5xx")
_CLIENT_ROUTES: Final = (None, *DATA_ROUTES, Route.BUCKETS, Route.BUCKET)


class HttpInstruments:
    """Declares the instruments of one HTTP server in a node's registry.

    Args:
        client_errors: The node's counter, which the RESP server has made.
        connections, transfer_bytes: Current values, read at every scrape.
    """

    def __init__(
        self,
        registry: Registry,
        client_errors: ClientErrors,
        connections: Callable[[], int],
        transfer_bytes: Callable[[], int],
    ) -> None:
        self._client_errors = client_errors
        self._requests = registry.counter(
            "sadik_http_requests_total", "HTTP requests answered.", ("route", "method", "status")
        )
        self._seconds = registry.histogram(
            "sadik_http_request_seconds",
            "Time from the head of a request to its answer, without sending the answer.",
            SECONDS,
            ("route",),
        )
        self.received_bytes = registry.counter(
            "sadik_http_received_bytes_total", "Bytes of request bodies received."
        ).child
        self.sent_bytes = registry.counter(
            "sadik_http_sent_bytes_total", "Bytes of response bodies sent."
        ).child
        self._refused = registry.counter(
            "sadik_http_connections_refused_total", "Connections closed at once because there were too many."
        ).child
        self.late = registry.counter(
            "sadik_http_late_heads_total", "Connections closed because the head of a request came too slowly."
        ).child
        self.malformed = registry.counter("sadik_http_malformed_total", "Requests that were not HTTP.").child
        self.cut_off = registry.counter(
            "sadik_http_answers_cut_off_total",
            "Answers cut off because the client went away or read too slowly.",
        ).child
        registry.gauge_function(
            "sadik_http_connections", "Open HTTP connections.", lambda: float(connections())
        )
        registry.gauge_function(
            "sadik_http_transfer_bytes",
            "Bytes of bodies that are being received or sent.",
            lambda: float(transfer_bytes()),
        )

    def key_seconds(self) -> list[HistogramChild]:
        """Durations of requests for keys, route by route."""
        return [self._seconds.labels(route.label) for route in Route if "{key}" in route.template]

    def refuse_connection(self) -> None:
        """Count a connection that was refused because of the connection limit."""
        self._refused.add()
        self._client_errors.add(Overloaded.code)

    def count_problem(self, problem: ProblemError, route: Route | None = None, method: str = "") -> None:
        """Count an error that a client gets. A missing key is no error.

        Errors of probes, of the dashboard and of operator commands, such as conversions, are not counted.
        """
        is_bucket_change = route is Route.BUCKET and route.methods.get(method) is Permission.ADMIN
        if route in _CLIENT_ROUTES and not is_bucket_change and problem.code != "NOTFOUND":
            self._client_errors.add(problem.code)

    def count(self, route: Route | None, method: str, response: Response, seconds: float) -> None:
        """Count one answer."""
        name = "unknown" if route is None else route.label
        known = method if method in _METHODS else "other"
        self._requests.labels(name, known, _CLASSES[response.status // 100 - 1]).add()
        self._seconds.labels(name).observe(seconds)
        if method != "HEAD":
            self.sent_bytes.add(len(response.body))
