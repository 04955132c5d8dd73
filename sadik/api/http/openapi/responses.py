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
_UNCHANGED: Final = {"description": "Unchanged since the entity tag."}
_HEADER_NAMES: Final = {
    "context": bodies.CONTEXT_HEADER,
    "stamp": bodies.TIMESTAMP_HEADER,
    "expires": bodies.EXPIRES_HEADER,
    "etag": "ETag",
    "read": bodies.READ_HEADER,
}
HEADERS: Final = {
    "context": {
        "description": "Opaque; hand it back with the write that follows.",
        "schema": {"type": "string"},
    },
    "stamp": {
        "description": "When the value was written, Unix milliseconds.",
        "schema": {"type": "integer"},
    },
    "expires": {
        "description": "When it ends, Unix milliseconds; absent: never.",
        "schema": {"type": "integer"},
    },
    "etag": {
        "description": "Names these values in this form. A PUT has it only in an exact bucket.",
        "schema": {"type": "string"},
    },
    "read": {
        "description": "Only in an exact bucket. A read with `r=1` may be old.",
        "schema": {"enum": ["exact", "may-be-old"]},
    },
}
"""The response headers that the document lists once, as components."""


def _headers(*names: str) -> JsonObject:
    return {_HEADER_NAMES[name]: {"$ref": f"#/components/headers/{name}"} for name in names}


_ONE_VALUE: Final = {
    "description": "The one value, or with `explain` where it lives.",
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
    "description": "Some keys. There are more where the answer has a cursor.",
    "headers": {
        CURSOR_HEADER: {"description": "For the next page.", **_TEXT},
        ORDER_HEADER: {"description": "If it changes, a conversion has made the cursor void.", **_TEXT},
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
    {200: {"description": "A piece; empty at the end of the file.", "content": {BYTES: {"schema": {}}}}}
)
METRICS: Final = Raw({200: {"content": {"text/plain": _TEXT, "application/openmetrics-text": _TEXT}}})
START_PAGE: Final = Raw({200: {"content": {"text/html": _TEXT, "text/plain": _TEXT}}})
DASHBOARD_FILE: Final = Raw({200: {"description": "The file.", "content": {"*/*": _TEXT}}, 304: _UNCHANGED})
