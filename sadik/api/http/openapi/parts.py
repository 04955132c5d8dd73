"""Building blocks of the OpenAPI document."""

from __future__ import annotations

from typing import Final

from sadik.api.http.openapi.schemas import PLACE

Json = dict[str, object]

JSON: Final = "application/json"
BODY_ERRORS: Final = ("408", "413", "415", "417", "501")
"""Statuses that every route which reads a body may answer."""


def reference(schema: str) -> Json:
    return {"$ref": PLACE + schema}


def problems(*statuses: str) -> Json:
    """The problem document as the response of each status."""
    return {status: {"$ref": "#/components/responses/Problem"} for status in statuses}


def responses(description: str, schema: str, *errors: str) -> Json:
    """The responses of a route: ``schema`` for 200, and the problem document for each of ``errors``."""
    good: Json = {"description": description, "content": {JSON: {"schema": reference(schema)}}}
    return {"200": good, **problems(*errors)}


def get_and_head(operation: str, read: Json) -> Json:
    """The operations GET and HEAD of a route. Each needs an id of its own."""
    return {"get": {"operationId": operation, **read}, "head": {"operationId": operation + "Head", **read}}
