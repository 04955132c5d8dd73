"""Describes the responses that handlers build themselves (``Raw``), for the OpenAPI document."""

from __future__ import annotations

from typing import Final

from sadik.api.http.documents.keys import Explanation
from sadik.api.http.openapi.schemas import JsonObject, reference
from sadik.api.http.protocol import bodies
from sadik.api.http.protocol.bodies import BYTES, JSON, LINES, Siblings
from sadik.api.http.routes.backup_routes import CURSOR_HEADER, ORDER_HEADER
from sadik.api.http.routes.endpoint import Raw

_TEXT: Final = {"schema": {"type": "string"}}
_UNCHANGED: Final = {"description": "The entity tag still matches."}
_HEADER_NAMES: Final = {
    "context": bodies.CONTEXT_HEADER,
    "stamp": bodies.TIMESTAMP_HEADER,
    "expires": bodies.EXPIRES_HEADER,
    "etag": "ETag",
    "read": bodies.READ_HEADER,
}
HEADERS: Final = {
    "context": {
        "description": "An opaque causal context. Send it with the next write of the key.",
        "schema": {"type": "string"},
    },
    "stamp": {
        "description": "When the value was written, Unix milliseconds.",
        "schema": {"type": "integer"},
    },
    "expires": {
        "description": "When the value expires, in Unix milliseconds. Absent if it has no TTL.",
        "schema": {"type": "integer"},
    },
    "etag": {
        "description": "Identifies this representation. A PUT has it only in a strongly consistent bucket.",
        "schema": {"type": "string"},
    },
    "read": {
        "description": "Only in a strongly consistent bucket. A read with `r=1` may be stale.",
        "schema": {"enum": ["exact", "may-be-old"]},
    },
}
"""The response headers that the document lists once, as components."""


def _headers(*names: str) -> JsonObject:
    return {_HEADER_NAMES[name]: {"$ref": f"#/components/headers/{name}"} for name in names}


_ONE_VALUE: Final = {
    "description": "The value, or with `explain` its replicas.",
    "headers": _headers("context", "stamp", "expires", "etag", "read"),
    "content": {
        "*/*": {"schema": {"description": "The value's bytes, with its own content type."}},
        JSON: {"schema": {"anyOf": [reference(Siblings), reference(Explanation)]}},
    },
}
_SIBLINGS: Final = {
    "description": "Siblings: concurrent values, none of which has seen another.",
    "headers": _headers("context", "etag"),
    "content": {
        "multipart/mixed": {
            "schema": {"description": "One part per value, with its content type and headers of its own."}
        },
        JSON: {"schema": reference(Siblings)},
    },
}
_EXPORT_PAGE: Final = {
    "description": "A page of keys. If the response has a cursor, more pages follow.",
    "headers": {
        CURSOR_HEADER: {"description": "The cursor of the next page.", **_TEXT},
        ORDER_HEADER: {"description": "Changes if a conversion has invalidated the cursor.", **_TEXT},
    },
    "content": {LINES: {"schema": {}}},
}

VALUE: Final = Raw(
    {200: _ONE_VALUE, 300: _SIBLINGS, 304: {**_UNCHANGED, "headers": _headers("context", "etag", "read")}},
    documents=(Siblings, Explanation),
)
WRITTEN: Final = Raw({204: {"description": "Done.", "headers": _headers("context", "etag")}})
EXPORT_PAGE: Final = Raw({200: _EXPORT_PAGE})
FILE_PIECE: Final = Raw(
    {
        200: {
            "description": "The next chunk, which is empty at the end of the file.",
            "content": {BYTES: {"schema": {}}},
        }
    }
)
METRICS: Final = Raw({200: {"content": {"text/plain": _TEXT, "application/openmetrics-text": _TEXT}}})
START_PAGE: Final = Raw({200: {"content": {"text/html": _TEXT, "text/plain": _TEXT}}})
DASHBOARD_FILE: Final = Raw({200: {"description": "The file.", "content": {"*/*": _TEXT}}, 304: _UNCHANGED})
