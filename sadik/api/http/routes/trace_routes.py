"""The HTTP route behind ``sadik record``, and the conversion of value requests to trace entries."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from sadik.api.http.protocol.bodies import CONTEXT_HEADER
from sadik.api.http.protocol.paths import parse_number
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.response import Response
from sadik.api.http.routes.endpoint import Request
from sadik.api.http.routes.operator_routes import conflicts
from sadik.api.traces import TracedRequest, TraceOrder, TracePiece, Tracer


async def begin(request: Request[TraceOrder]) -> TracePiece:
    """Record the requests that this process gets, with hashed keys.

    A process has one trace at a time. A trace is discarded after 30 s without a read.
    """
    tracer = _tracer(request)
    request.parameters()
    order = request.document()
    with conflicts():
        return tracer.begin(order)


async def read(request: Request[None]) -> TracePiece:
    """The next lines of a trace."""
    tracer, given = _tracer(request), request.parameters("trace", "offset")
    return tracer.read(given["trace"], parse_number(given["offset"], "offset"))


async def drop(request: Request[None]) -> None:
    """End a trace, and drop its lines."""
    _tracer(request).drop(request.parameters("trace")["trace"])


def _tracer(request: Request[Any]) -> Tracer:
    if request.services.tracer is None:
        raise ProblemError(404, "NOCLUSTER", "this server does not provide request traces")
    return request.services.tracer


def traced_request(
    request: Request[None], response: Response | None, arrived_ns: int
) -> Iterator[TracedRequest]:
    """Describe a request for a value as a ``TracedRequest``. ``response`` is None after an error."""
    http = request.http
    peer = http.transport.get_extra_info("peername") if http.transport is not None else None
    # The port tells connections apart, and the host stays out of the trace.
    client = f"h{peer[1] if isinstance(peer, tuple) else 0}"
    if http.method == "PUT":
        operation = "cas" if http.headers.get(CONTEXT_HEADER) else "put"
        size = http.content_length or http.content.total_bytes
    elif http.method == "DELETE":
        operation, size = "delete", 0
    else:
        operation, size = "gets", 0 if response is None else len(response.body)
    yield TracedRequest(arrived_ns, client, request.bucket, request.key, operation, size)
