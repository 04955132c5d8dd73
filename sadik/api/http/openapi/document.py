"""The OpenAPI 3.1 document that ``/openapi.json`` serves. A test checks every answer against it."""

from __future__ import annotations

import inspect
import re
from functools import lru_cache
from typing import Any, Final

import msgspec

from sadik import __version__
from sadik.api.http.documents.base import Problem
from sadik.api.http.endpoints import Route
from sadik.api.http.openapi import parameters, responses
from sadik.api.http.openapi.schemas import JsonObject, markdown, reference, schemas
from sadik.api.http.protocol import problems
from sadik.api.http.protocol.limits import HttpLimits
from sadik.api.http.routes.endpoint import Body, Endpoint
from sadik.features.access.permissions import Level, Permission

_BODY_ERRORS: Final = (408, 413, 415, 417, 501)
"""Statuses that every endpoint which reads a body may answer."""


@lru_cache(maxsize=4)
def encoded(limits: HttpLimits) -> bytes:
    """The document as JSON. The nodes of a simulation share it, because it takes 30 ms to make."""
    return msgspec.json.encode(document(limits))


def document(limits: HttpLimits) -> JsonObject:
    """The whole document, ready to be encoded."""
    endpoints = [endpoint for route in Route for endpoint in route.endpoints.values()]
    documents = [kind for endpoint in endpoints for kind in endpoint.documents]
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Sadik",
            "version": __version__,
            "license": {"name": "MIT", "identifier": "MIT"},
            "description": (
                "An eventually consistent key-value store. A read returns all concurrent values (siblings) "
                "of a key, and a context. A write with that context replaces exactly the values that the "
                "read returned, and a write without one adds a sibling. Counters and collections are CRDTs, "
                "which accept concurrent updates and need no context. Buckets and keys are arbitrary "
                "bytes, "
                "percent-encoded in paths and in JSON. Errors are problem documents (RFC 9457)."
            ),
        },
        "security": [{"bearer": []}, {"basic": []}, {}],
        "paths": {route.template: _path_item(route, limits) for route in Route},
        "components": {
            "schemas": schemas([*dict.fromkeys(documents), Problem]),
            "parameters": parameters.SHARED,
            "headers": responses.HEADERS,
            "responses": {
                "Problem": {
                    "description": "The error, its cause, and whether anything was changed.",
                    "content": {problems.MEDIA_TYPE: {"schema": reference(Problem)}},
                }
            },
            "securitySchemes": {
                "bearer": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "The cluster secret, or a user's token.",
                },
                "basic": {
                    "type": "http",
                    "scheme": "basic",
                    "description": "A user name and password, or any name and the cluster secret.",
                },
            },
        },
    }


def _path_item(route: Route, limits: HttpLimits) -> JsonObject:
    in_path = [parameters.IN_PATH[name] for name in re.findall(r"{(\w+)}", route.template)]
    item: JsonObject = {"parameters": in_path} if in_path else {}
    for method, endpoint in route.endpoints.items():
        operation_id = endpoint.operation_id + ("Head" if method == "HEAD" else "")
        item[method.lower()] = {"operationId": operation_id, **_operation(route, endpoint, limits)}
    return item


def _operation(route: Route, endpoint: Endpoint[Any, Any], limits: HttpLimits) -> JsonObject:
    summary, _, description = (inspect.getdoc(endpoint.handler) or "").partition("\n\n")
    summary = markdown(summary).removesuffix(".")
    operation: JsonObject = {"summary": summary}
    if description:
        operation["description"] = markdown(description)
    if endpoint.parameters is not None:
        operation["parameters"] = list(endpoint.parameters)
    if endpoint.takes.media_type:
        operation["requestBody"] = _request_body(endpoint.takes, limits)
    operation["responses"] = {
        **{
            str(status): {"description": summary, **good}
            for status, good in endpoint.returns.responses.items()
        },
        **{str(status): {"$ref": "#/components/responses/Problem"} for status in _errors(route, endpoint)},
    }
    if endpoint.permission is Permission.PUBLIC:
        operation["security"] = [{}]
    return operation


def _request_body(body: Body[Any], limits: HttpLimits) -> JsonObject:
    schema = {} if body.document is None else reference(body.document)
    result: JsonObject = {"content": {body.media_type: {"schema": schema}}}
    if body.is_required:
        result["required"] = True
    if body.description:
        result["description"] = body.description.format(limits=limits)
    return result


def _errors(route: Route, endpoint: Endpoint[Any, Any]) -> list[int]:
    """The error statuses of an endpoint: those that its row lists, and those of the checks before it."""
    statuses = [405, 500, *endpoint.errors]
    if route.policy.query != "ignored":
        statuses.append(400)
    if endpoint.permission is not Permission.PUBLIC:
        statuses.append(401)
    if endpoint.permission.level > Level.NONE:
        statuses.append(403)
    if route.policy.has_quota:
        statuses.append(429)
    if endpoint.takes.media_type:
        statuses += _BODY_ERRORS
    return sorted(statuses)
