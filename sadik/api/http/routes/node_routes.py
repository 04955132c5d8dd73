"""Handlers for the node's status, probes, metrics, OpenAPI document and dashboard."""

from __future__ import annotations

from typing import cast

from aiohttp import web

from sadik import __version__
from sadik.api.http import page
from sadik.api.http.documents.base import Facts, State
from sadik.api.http.protocol import preconditions, problems
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.response import Response
from sadik.api.http.routes import whole_node
from sadik.api.http.routes.endpoint import Request, json_response


async def status(request: Request[None]) -> Facts:
    """The status of this node."""
    return cast(Facts, await whole_node.status(request.services.administration, request.services.node.about))


async def health(request: Request[None]) -> State:
    """Liveness check, without authentication."""
    return {"status": "ok"}


async def ready(request: Request[None]) -> State:
    """Readiness check, without authentication."""
    readiness = request.services.node.readiness
    if not readiness.ready():
        raise problems.loading(readiness.degraded_reason)
    reason = readiness.degraded_reason
    return {"status": "ready", "trouble": reason} if reason else {"status": "ready"}


async def metrics(request: Request[None]) -> Response:
    """Metrics for Prometheus; ``Accept`` chooses its text format or OpenMetrics."""
    services, accepted = request.services, ",".join(request.http.headers.getall("Accept", []))
    body, content_type = await whole_node.metrics(services.administration, services.registry, accepted)
    return Response(200, {"Content-Type": content_type}, body)


async def openapi(request: Request[None]) -> Response:
    """This document."""
    return json_response(request.services.encoded_openapi(), no_cache=False)


async def start_page(request: Request[None]) -> Response:
    """The dashboard for browsers, text for others."""
    if is_browser(request.http):
        return _file(request.http, page.PAGE)
    node, host = request.services.node, request.http.headers.get("Host")
    body = page.render_text(__version__, node.readiness.ready(), node.about.status(), host)
    return Response(200, {"Content-Type": "text/plain; charset=utf-8", "Vary": "Accept"}, body)


async def dashboard_file(request: Request[None]) -> Response:
    """Scripts and styles of the dashboard, without authentication."""
    return _file(request.http, request.key.decode(errors="replace"))


def is_browser(request: web.BaseRequest) -> bool:
    """Whether the client accepts HTML."""
    return "text/html" in ",".join(request.headers.getall("Accept", [])).lower()


def _file(request: web.BaseRequest, name: str) -> Response:
    """Serve a file of the dashboard. Browsers must revalidate it on every use."""
    file = page.FILES.get(name)
    if file is None:
        raise ProblemError(404, "NOROUTE", f"the dashboard has no file {name!r}")
    headers = {
        "Content-Security-Policy": page.POLICY,
        "Cache-Control": "no-cache",
        "ETag": file.tag,
        "Vary": "Accept",
    }
    if preconditions.is_unchanged(request, headers):
        return Response(304, headers)
    return Response(200, {**headers, "Content-Type": file.content_type}, file.body)
