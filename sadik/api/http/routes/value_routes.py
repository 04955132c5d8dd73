"""Reads, writes and deletes of plain values: Dynamo's ``get`` and ``put`` with their causal context.

* ``Accept: application/json`` always returns JSON, for one value as for siblings. Without it, one value is a
  200 with its own type, and several are a 300 ``multipart/mixed``. A key without a value is a 404, whose
  problem document (``problems.py``) also has ``siblings: []`` and the ``context`` of any tombstone.
* Reads honour ``If-Match`` and ``If-None-Match``, and so do writes in strongly consistent buckets. Other
  writes reject preconditions, because an eventually consistent bucket cannot guarantee them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import msgspec
from aiohttp import web

from sadik.api.http.protocol import bodies, preconditions
from sadik.api.http.protocol.bodies import JSON
from sadik.api.http.protocol.limits import METADATA_BYTES_MAX
from sadik.api.http.protocol.paths import parse_query
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.response import Response
from sadik.api.http.routes import explanations, trace_routes
from sadik.api.http.routes.endpoint import Request, json_response
from sadik.api.http.routes.requested_key import wrong_type
from sadik.errors import InvalidContext, InvalidRequest, LimitReached, WrongType
from sadik.node.quorums.options import DEFAULT, RequestOptions, parse_options

if TYPE_CHECKING:
    from sadik.kernels import versions

_FALSE: Final = ("0", "false")
_TRUE: Final = ("", "1", "true")
_METADATA_PREFIX: Final = bodies.METADATA_PREFIX.lower()


def read(request: Request[None]) -> Awaitable[Response]:
    """Read a key.

    Returns 200 with a single value as it was written, or 300 with the siblings as ``multipart/mixed``, newest
    first. With ``Accept: application/json``, the response is always JSON. A missing key returns 404, with the
    context of its tombstone if it has one. With ``explain=1``, the response lists the key's replicas and
    their versions.
    """
    return _serve(request, _read)


def write(request: Request[None]) -> Awaitable[Response]:
    """Write a key.

    Replaces the values that the context in ``X-Sadik-Context`` covers. Without a context, the value becomes a
    sibling of the existing ones. The response has the new context, unless other siblings remain.
    ``X-Sadik-Meta-*`` headers are stored with the value. A body that does not match its ``Content-Digest``,
    ``Repr-Digest``, ``Digest`` or ``Content-MD5`` is refused. A strongly consistent bucket has no siblings,
    and takes ``If-Match`` and ``If-None-Match``.
    """
    return _serve(request, _change)


def delete(request: Request[None]) -> Awaitable[Response]:
    """Delete a key.

    Deletes the values that the context covers. Without a context, the tombstone is concurrent with the
    existing values, which remain. In a strongly consistent bucket, a delete needs no context.
    """
    return _serve(request, _change)


async def _serve(
    request: Request[None], operation: Callable[[Request[None]], Awaitable[Response]]
) -> Response:
    """Run an operation, and report it to a running trace. A WRONGTYPE error gets the key's proper path."""
    trace, response = request.services.trace, None
    arrived_ns = 0 if trace is None else request.services.clock.monotonic_ns()
    try:
        try:
            response = await operation(request)
            return response
        finally:
            if trace is not None:
                trace(trace_routes.traced_request(request, response, arrived_ns))
    except WrongType:
        raise await wrong_type(request) from None


def _parse_query(query: bytes) -> tuple[bool, RequestOptions]:
    """Return the flag ``explain``, and the options in the other parameters."""
    if not query:
        return False, DEFAULT
    pairs = parse_query(query)
    explain = _flag([value for name, value in pairs if name.lower() == "explain"], "explain")
    return explain, parse_options(pair for pair in pairs if pair[0].lower() != "explain")


async def _read(request: Request[None]) -> Response:
    node, (explain, options) = request.services.node, _parse_query(request.query)
    if explain:
        explanation = await node.keyspace.explain(request.bucket, request.key)
        return json_response(msgspec.json.encode(explanations.document(explanation)))
    is_strong = node.buckets.is_strong(request.bucket)
    result = await request.services.values.read(request.bucket, request.key, options)
    siblings, context = result.siblings, result.context
    headers = {"Vary": "Accept", "Cache-Control": "no-cache"}
    if is_strong:
        headers[bodies.READ_HEADER] = "may-be-old" if options.r == 1 else "exact"
    if context:
        headers[bodies.CONTEXT_HEADER] = context.decode("ascii")
    if not siblings:
        members = {"context": context.decode("ascii"), "siblings": []}
        raise ProblemError(404, "NOTFOUND", "the key has no value", members=members, headers=headers)
    form = "json" if _wants_json(request.http) else "one" if len(siblings) == 1 else "multipart"
    headers["ETag"] = preconditions.tag_of(result, form, is_strong=is_strong)
    # Conditions only apply to answers that would be 200 (RFC 9110, 13.2.1), so siblings are always sent.
    if len(siblings) == 1 and preconditions.is_unchanged(request.http, headers):
        return Response(304, headers)
    # A browser must not run a stored value as a script with the origin of this node's dashboard.
    headers["Content-Security-Policy"] = "sandbox"
    body, described = _represent(siblings, context, form)
    return Response(200 if len(siblings) == 1 else 300, headers | described, body)


async def _change(request: Request[None]) -> Response:
    explain, options = _parse_query(request.query)
    if explain:
        raise InvalidRequest("explain is allowed only with GET")
    values, bucket, key = request.services.values, request.bucket, request.key
    context, condition = _context(request.http), preconditions.condition_of(request.http)
    if request.http.method == "PUT":
        metadata = _metadata(request.http)
        payload = await request.read_body(request.services.limits.value_bytes_max)
        written = await values.write(
            bucket, key, payload, context=context, metadata=metadata, options=options, condition=condition
        )
    else:
        written = await values.delete(bucket, key, context=context, options=options, condition=condition)
    response = Response(204, {})
    if written.context:
        response.headers[bodies.CONTEXT_HEADER] = written.context.decode("ascii")
    if written.version:
        response.headers["ETag"] = preconditions.version_tag(written.version)
    return response


def _represent(siblings: list[versions.Value], context: bytes, form: str) -> tuple[bytes, dict[str, str]]:
    """Return the response body and its headers in the given ``form``: "json", "one" or "multipart"."""
    if form == "json":
        return bodies.siblings_json(siblings, context), {"Content-Type": JSON}
    if form == "one":
        return siblings[0].payload, bodies.value_headers(siblings[0])
    body, boundary = bodies.siblings_multipart(siblings)
    return body, {"Content-Type": f"multipart/mixed; boundary={boundary}"}


def _context(request: web.BaseRequest) -> bytes | None:
    if bodies.CONTEXT_HEADER not in request.headers:
        return None
    values = request.headers.getall(bodies.CONTEXT_HEADER)
    if len(values) > 1:
        raise InvalidRequest(f"{bodies.CONTEXT_HEADER} is given twice")
    if not values[0].isascii():
        raise InvalidContext("the context is not ASCII; send it exactly as a response returned it")
    return values[0].encode("ascii")


def _metadata(request: web.BaseRequest) -> bytes:
    fields = [
        (name[len(_METADATA_PREFIX) :], text)
        for name, text in request.headers.items()
        if name.lower().startswith(_METADATA_PREFIX)
    ]
    # The size is checked before encoding, so oversized metadata is never copied.
    if fields and sum(len(name) + len(text) for name, text in fields) > 2 * METADATA_BYTES_MAX:
        raise LimitReached(f"content type and metadata exceed the limit of {METADATA_BYTES_MAX} bytes")
    return bodies.encode_metadata(request.headers.get("Content-Type"), fields)


def _flag(values: list[str], name: str) -> bool:
    if len(values) > 1 or (values and values[0].lower() not in (*_TRUE, *_FALSE)):
        raise InvalidRequest(f"invalid {name}: expected a single value, 1 or 0")
    return bool(values) and values[0].lower() in _TRUE


def _wants_json(request: web.BaseRequest) -> bool:
    """True where ``Accept`` names JSON and does not prefer multipart to it."""
    accepted = ",".join(request.headers.getall("Accept", ())).lower()
    if JSON not in accepted:
        return False
    weights = {JSON: 0.0, "multipart/mixed": 0.0}
    for media_range in accepted.split(","):
        kind, *parameters = (part.strip() for part in media_range.split(";"))
        if kind in weights:
            texts = [parameter[2:] for parameter in parameters if parameter.startswith("q=")]
            try:
                weights[kind] = min(1.0, float(texts[0])) if texts else 1.0
            except ValueError:
                weights[kind] = 0.0
    return weights[JSON] > 0.0 and weights[JSON] >= weights["multipart/mixed"]
