"""Counts every error that a node returns to its clients, over RESP or HTTP.

An error is counted on the node that the client is connected to, wherever it arose. Alerts and the dashboard
read this counter, so a new kind of failure is visible without a metric of its own.
"""

from __future__ import annotations

from typing import Final

from sadik.metrics.registry import Registry

CLUSTER: Final = "cluster"
"""Error cause: the request was valid, but the cluster could not serve it."""
REQUEST: Final = "request"
"""Error cause: the request would fail on a healthy cluster too."""
PROTOCOL: Final = "protocol"
"""Error cause: clients expect the error as part of a protocol, and follow up, as with MOVED."""

_CAUSES: Final = {
    **dict.fromkeys(("BUSY", "CLOCK", "CORRUPT", "INTERNAL"), CLUSTER),
    **dict.fromkeys(("LOADING", "OOM", "STORAGE", "UNAVAILABLE"), CLUSTER),
    **dict.fromkeys(("BUSYGROUP", "CONDITION", "MOVED", "NOSCRIPT"), PROTOCOL),
}


def cause_of(code: str) -> str:
    """The cause label for an error code."""
    return _CAUSES.get(code, REQUEST)


class ClientErrors:
    """One node's counter of the errors that its clients get."""

    def __init__(self, registry: Registry) -> None:
        self._counter = registry.counter(
            "sadik_client_errors_total",
            "Errors returned to Redis and HTTP clients, by code and cause: cluster (a valid request could "
            "not be served), request (invalid, forbidden or over a limit), protocol (expected by clients, "
            "such as `MOVED`).",
            labels=("cause", "code"),
        )
        # Prometheus sees no increase in a series that begins at 1.
        for code, cause in _CAUSES.items():
            if cause == CLUSTER:
                self._counter.labels(cause, code)

    def add(self, code: str, count: int = 1) -> None:
        self._counter.labels(cause_of(code), code).value += count

    def counts(self) -> dict[str, int]:
        """The errors since the start, by code."""
        return {code: child.value for (_, code), child in self._counter.children() if child.value}
