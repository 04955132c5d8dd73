"""The HTTP route behind ``sadik record``, and the conversion of value requests to trace entries."""

from __future__ import annotations

from collections.abc import Iterator

from aiohttp import web

from sadik.api.http.protocol.bodies import CONTEXT_HEADER, decode_document
from sadik.api.http.protocol.paths import Target, parse_query
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.routes.operator_routes import conflicts
from sadik.api.traces import TracedRequest, TraceOrder, TracePiece, Tracer
from sadik.errors import InvalidRequest


def answer(tracer: Tracer | None, target: Target, method: str, body: bytes) -> TracePiece | None:
    """Start a trace (POST), read a piece of it (GET), or drop it (DELETE, which returns None).

    Raises:
        ProblemError: 404 without a tracer, 409 if another trace is recorded.
        InvalidRequest: The query or the body does not fit, or there is no such trace.
    """
    if tracer is None:
        raise ProblemError(404, "NOCLUSTER", "this server records no traces")
    names = {"POST": (), "DELETE": ("trace",)}.get(method, ("trace", "offset"))
    parameters = dict(parse_query(target.query))
    if set(parameters) != set(names):
        raise InvalidRequest(f"{target.route.template} takes {', '.join(names) or 'no parameters'} here")
    if method == "POST":
        order = decode_document(body or b"{}", TraceOrder, "this is not what is taken here")
        with conflicts():
            return tracer.begin(order)
    if method == "DELETE":
        tracer.drop(parameters["trace"])
        return None
    offset = parameters["offset"]
    if not (offset.isascii() and offset.isdigit() and len(offset) < 19):
        raise InvalidRequest("offset is a whole number")
    return tracer.read(parameters["trace"], int(offset))


def traced_request(
    request: web.BaseRequest, target: Target, response: web.Response | None, arrived_ns: int
) -> Iterator[TracedRequest]:
    """Describe a request for a value as a ``TracedRequest``. ``response`` is None after an error."""
    peer = request.transport.get_extra_info("peername") if request.transport is not None else None
    # The port tells connections apart, and the host stays out of the trace.
    client = f"h{peer[1] if isinstance(peer, tuple) else 0}"
    if request.method == "PUT":
        operation = "cas" if request.headers.get(CONTEXT_HEADER) else "put"
        size = request.content_length or request.content.total_bytes
    elif request.method == "DELETE":
        operation, size = "delete", 0
    else:
        body = None if response is None else response.body
        operation, size = "gets", len(body) if isinstance(body, bytes) else 0
    yield TracedRequest(arrived_ns, client, target.bucket, target.key, operation, size)
