"""The OpenAPI 3.1 document that ``/openapi.json`` serves. A test checks every answer against it."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import msgspec

from sadik import __version__
from sadik.api.http.openapi import backups as openapi_backups
from sadik.api.http.openapi import operator as openapi_operator
from sadik.api.http.openapi import parts as openapi_parts
from sadik.api.http.openapi import typed as openapi_typed
from sadik.api.http.openapi import users as openapi_users
from sadik.api.http.openapi.cluster_documents import CLUSTER_DOCUMENTS
from sadik.api.http.openapi.documents import DOCUMENTS
from sadik.api.http.openapi.parts import JSON, Json, get_and_head, reference, responses
from sadik.api.http.openapi.schemas import schemas
from sadik.api.http.protocol import bodies, problems
from sadik.api.http.protocol.limits import HttpLimits
from sadik.api.http.protocol.paths import Route
from sadik.api.http.routes import backup_routes, operator_routes, typed_routes, user_routes
from sadik.api.traces import TraceOrder, TracePiece

_NAME_NOTE: Final = "Any bytes, percent-encoded. "
_CONDITIONS: Final = ("if_match", "if_none_match")
_REQUEST_BODIES: Final = (
    *(operator_routes.Change, operator_routes.Removal, operator_routes.CommitOrder),
    *(operator_routes.MovesOrder, operator_routes.WaitOrder, operator_routes.RepairOrder),
    operator_routes.LinksOrder,
    *(operator_routes.Nothing, user_routes.UserOrder, backup_routes.CheckpointOrder),
    backup_routes.ConfigOrder,
    *(typed_routes.CounterChange, typed_routes.SetChange, typed_routes.HashChange),
    *(typed_routes.SortedSetChange, typed_routes.ListChange),
)
"""Documents that clients post."""


@lru_cache(maxsize=4)
def encoded(limits: HttpLimits) -> bytes:
    """The document as JSON. The nodes of a simulation share it, because it takes 30 ms to make."""
    return msgspec.json.encode(document(limits))


def document(limits: HttpLimits) -> Json:
    """The whole document, ready to be encoded."""
    specification: Json = {
        "openapi": "3.1.0",
        "info": {
            "title": "Sadik",
            "version": __version__,
            "license": {"name": "MIT", "identifier": "MIT"},
            "description": (
                "An eventually consistent key-value store. A read gives every concurrent value (sibling) of "
                "a key and a context; a write that hands the context back replaces exactly what that read "
                "saw, and a write without one becomes a sibling. Counters and collections are "
                "changed in place, by many at once, and need no context. Buckets and keys are any bytes, "
                "percent-encoded in paths and in JSON. Errors are problem documents (RFC 9457)."
            ),
        },
        "security": [{"bearer": []}, {"basic": []}, {}],
        "paths": {
            Route.VALUE.template: _value(limits),
            **openapi_typed.paths(),
            Route.KEYS.template: _keys(),
            Route.BUCKETS.template: _json_route("List buckets", "BucketList", loading=True),
            Route.BUCKET.template: _bucket(),
            Route.CONVERSION.template: _conversion(),
            Route.STATUS.template: _json_route("Facts of this node", "Facts"),
            **openapi_operator.paths(),
            **openapi_backups.paths(),
            **openapi_users.paths(),
            Route.HEALTH.template: _json_route(
                "Whether the process lives; always open", "State", open_to_all=True
            ),
            Route.READY.template: _json_route(
                "Whether requests can be served; always open", "State", loading=True, open_to_all=True
            ),
            Route.METRICS.template: _text_route(
                "Metrics for Prometheus; `Accept` chooses its text format or OpenMetrics",
                "text/plain",
                "application/openmetrics-text",
            ),
            Route.OPENAPI.template: _json_route("This document", "Facts"),
            Route.INDEX.template: _text_route(
                "The dashboard for browsers, text for others",
                "text/html",
                "text/plain",
                errors=("400", "401", "405", "500"),
            ),
            Route.DASHBOARD.template: _file(),
        },
        "components": {
            "schemas": schemas((*DOCUMENTS, *CLUSTER_DOCUMENTS, *_REQUEST_BODIES, TraceOrder, TracePiece)),
            "parameters": _parameters(),
            "headers": _headers(),
            "responses": {
                "Problem": {
                    "description": "What is wrong, whose fault it is, and whether anything was changed.",
                    "content": {problems.MEDIA_TYPE: {"schema": reference("Problem")}},
                }
            },
            "securitySchemes": {
                "bearer": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "The secret of the nodes, or a user's token.",
                },
                "basic": {
                    "type": "http",
                    "scheme": "basic",
                    "description": "A user and the password; or any name and the secret of the nodes.",
                },
            },
        },
    }
    openapi_users.add_refusals(specification)
    return specification


def _value(limits: HttpLimits) -> Json:
    read_errors = ("400", "401", "404", "405", "409", "412", "500", "503")
    write_errors = ("400", "401", "405", "409", "412", "422", "500", "503", "507")
    read: Json = {
        "summary": "Read a key",
        "description": (
            "One value: 200 with the value as it was written. Siblings: 300 `multipart/mixed`, newest first. "
            "With `Accept: application/json` always the JSON shape. Nothing: 404 with the context of a "
            "delete, if there was one. With `explain=1`: where the key lives and which node has which "
            "version."
        ),
        "parameters": [_parameter(name) for name in ("r", "pr", "timeout_ms", "explain", *_CONDITIONS)],
        "responses": {
            "200": {
                "description": "The one value, or with `explain` where it lives.",
                "headers": _header_references("context", "stamp", "expires", "etag", "read"),
                "content": {
                    "*/*": {"schema": {"description": "The value's bytes, with its own content type."}},
                    JSON: {"schema": {"anyOf": [reference("Siblings"), reference("Explanation")]}},
                },
            },
            "300": {
                "description": "Siblings: concurrent values, none of which has seen another.",
                "headers": _header_references("context", "etag"),
                "content": {
                    "multipart/mixed": {
                        "schema": {
                            "description": "One part per value, with its content type and headers of its own."
                        }
                    },
                    JSON: {"schema": reference("Siblings")},
                },
            },
            "304": {
                "description": "Unchanged since the entity tag.",
                "headers": _header_references("context", "etag", "read"),
            },
            **openapi_parts.problems(*read_errors),
        },
    }
    written: Json = {"description": "Done.", "headers": _header_references("context", "etag")}
    of_writes = ("context", "w", "pw", "timeout_ms", *_CONDITIONS)
    return {
        "parameters": [_parameter("bucket"), _parameter("key")],
        "get": {"operationId": "readValue", **read},
        "head": {"operationId": "readValueHead", **read},
        "put": {
            "operationId": "writeValue",
            "summary": "Write a key",
            "description": (
                f"Replaces what the context in `{bodies.CONTEXT_HEADER}` saw; without one the value becomes "
                "a sibling of what is there. The answer has the new context, but not where siblings remain "
                f"that the context did not cover. Headers `{bodies.METADATA_PREFIX}*` are kept with the "
                "value. A body that is not the one of its `Content-Digest`, `Repr-Digest`, `Digest` or "
                "`Content-MD5` is refused. An exact bucket has no siblings, and takes `If-Match` and "
                "`If-None-Match`."
            ),
            "parameters": [_parameter(name) for name in (*of_writes, "ttl_ms")],
            "requestBody": {
                "description": f"The value, at most {limits.value_bytes_max} bytes, of any content type.",
                "content": {"*/*": {"schema": {}}},
            },
            "responses": {
                "204": written,
                **openapi_parts.problems(*write_errors, *openapi_parts.BODY_ERRORS),
            },
        },
        "delete": {
            "operationId": "deleteValue",
            "summary": "Delete a key",
            "description": "Records a delete of what the context saw; without one, a delete beside what is "
            "there. In an exact bucket a delete without a context deletes the value.",
            "parameters": [_parameter(name) for name in of_writes],
            "responses": {"204": written, **openapi_parts.problems(*write_errors)},
        },
    }


def _keys() -> Json:
    summary = "List keys of a bucket"
    read: Json = {
        "summary": summary,
        "responses": responses(summary, "KeyPage", "400", "401", "405", "500", "503"),
        "description": (
            "Keys in digest order. A page may have fewer than `count`, with a rare prefix none, and is the "
            "last only when its cursor is null. Keys that are there all the time are listed exactly once."
        ),
        "parameters": [_parameter(name) for name in ("cursor", "count", "prefix", "details")],
    }
    return {"parameters": [_parameter("bucket")], **get_and_head("listKeys", read)}


def _bucket() -> Json:
    summary = "Properties of a bucket"
    body: Json = {"required": True, "content": {JSON: {"schema": reference("BucketProperties")}}}
    changed = responses(
        "The properties as they are now.",
        "BucketProperties",
        *("400", "401", "405", "422", "500", "503", "507", *openapi_parts.BODY_ERRORS),
    )
    read: Json = {
        "summary": summary,
        "responses": responses(summary, "BucketProperties", "400", "401", "405", "500", "503"),
    }
    removal = responses(summary, "BucketProperties", "400", "401", "404", "405", "500", "503", "507")
    return {
        "parameters": [_parameter("bucket")],
        **get_and_head("readProperties", read),
        "put": {
            "operationId": "writeProperties",
            "summary": "Replace the properties of a bucket",
            "description": "The whole document: what is left out takes its default. Unknown members are "
            "refused.",
            "requestBody": body,
            "responses": changed,
        },
        "patch": {
            "operationId": "changeProperties",
            "summary": "Change some properties of a bucket",
            "description": "What is left out stays as it is. Unknown members are refused.",
            "parameters": [_parameter("only_unset")],
            "requestBody": body,
            "responses": changed,
        },
        "delete": {
            "operationId": "removeBucket",
            "summary": "Remove a bucket with its keys and properties",
            "description": "Most nodes must be up. A later write makes the bucket anew.",
            "responses": {
                **{code: response for code, response in removal.items() if code != "200"},
                "204": {"description": "The bucket is removed."},
            },
        },
    }


def _conversion() -> Json:
    errors = responses("", "BucketProperties", "400", "401", "404", "405", "500", "503", "507")
    return {
        "parameters": [_parameter("bucket")],
        "delete": {
            "operationId": "cancelConversion",
            "summary": "Call off the conversion of a bucket",
            "description": "This works until the keys are copied. The request that began it gets an error.",
            "responses": {
                **{code: response for code, response in errors.items() if code != "200"},
                "204": {"description": "The bucket stays as it was."},
            },
        },
    }


def _json_route(summary: str, schema: str, *, loading: bool = False, open_to_all: bool = False) -> Json:
    errors = ["400", "405", "500"] if not open_to_all else ["405", "500"]
    errors += ["503"] if loading else []
    errors += [] if open_to_all else ["401"]
    read: Json = {"summary": summary, "responses": responses(summary, schema, *sorted(errors))}
    if open_to_all:
        read["security"] = [{}]
    return get_and_head(schema[0].lower() + schema[1:] + "Of" + _slug(summary), read)


def _text_route(summary: str, *media_types: str, errors: tuple[str, ...] = ("401", "405", "500")) -> Json:
    content = {kind: {"schema": {"type": "string"}} for kind in media_types}
    good: Json = {"description": summary, "content": content}
    read: Json = {"summary": summary, "responses": {"200": good, **openapi_parts.problems(*errors)}}
    return get_and_head("text" + _slug(summary), read)


def _file() -> Json:
    schema: Json = {"type": "string"}
    parameter: Json = {"name": "file", "in": "path", "required": True, "schema": schema}
    read: Json = {
        "summary": "Scripts and styles of the dashboard; always open",
        "security": [{}],
        "responses": {
            "200": {"description": "The file.", "content": {"*/*": {"schema": schema}}},
            "304": {"description": "Unchanged since the entity tag."},
            **openapi_parts.problems("400", "404", "405", "412", "500"),
        },
    }
    return {"parameters": [parameter], **get_and_head("readFile", read)}


def _slug(summary: str) -> str:
    return "".join(word.capitalize() for word in summary.split(";")[0].split() if word.isalpha())


def _parameter(name: str) -> Json:
    return {"$ref": f"#/components/parameters/{name}"}


def _header_references(*names: str) -> Json:
    titles = {
        "context": bodies.CONTEXT_HEADER,
        "stamp": bodies.TIMESTAMP_HEADER,
        "expires": bodies.EXPIRES_HEADER,
        "etag": "ETag",
        "read": bodies.READ_HEADER,
    }
    return {titles[name]: {"$ref": f"#/components/headers/{name}"} for name in names}


def _headers() -> Json:
    return {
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


def _parameters() -> Json:
    positive: Json = {"type": "integer", "minimum": 1}
    by_site: Json = {"anyOf": [positive, {"enum": ["local", "each"]}]}

    def query(name: str, description: str, schema: Json) -> Json:
        return {"name": name, "in": "query", "description": description, "schema": schema}

    def path(name: str, description: str) -> Json:
        return {
            "name": name,
            "in": "path",
            "required": True,
            "description": description,
            "schema": {"type": "string", "minLength": 1},
        }

    def header(name: str, description: str) -> Json:
        return {"name": name, "in": "header", "description": description, "schema": {"type": "string"}}

    return {
        "bucket": path("bucket", _NAME_NOTE + "1 to 255 bytes."),
        "key": path("key", _NAME_NOTE + "1 to 65535 bytes; a bare slash is part of the key."),
        "only_unset": header(
            bodies.ONLY_UNSET_HEADER,
            "`true` skips the properties that anybody has set before, even to their defaults.",
        ),
        "r": query(
            "r",
            "Replies a read waits for; at most the replicas there are. Or a majority of the copies in the "
            "near site, or in each. In an exact bucket, 1 asks for a fast read that may be old.",
            by_site,
        ),
        "w": query("w", "Acknowledgements a write waits for, likewise.", by_site),
        "pr": query("pr", "The same as r, counting primaries only.", positive),
        "pw": query("pw", "The same as w, counting primaries only.", positive),
        "timeout_ms": query("timeout_ms", "After this time the answer is 503.", positive),
        "ttl_ms": query("ttl_ms", "Time to live of the value.", positive),
        "explain": query(
            "explain", "Where the key lives, instead of its value.", {"enum": ["", "1", "true", "0", "false"]}
        ),
        "prefix": query("prefix", "Only keys that begin with this text.", {"type": "string"}),
        "details": query("details", "1: tell what each key holds.", {"enum": [0, 1]}),
        "cursor": query("cursor", "The cursor of the page before; left out to start.", {"type": "string"}),
        "count": query(
            "count", "Keys in the page.", {"type": "integer", "minimum": 1, "maximum": 1000, "default": 100}
        ),
        "context": header(bodies.CONTEXT_HEADER, "The context of the read this write follows."),
        "if_match": header(
            "If-Match",
            "Entity tags without which the answer is 412. Only an exact bucket takes it with a write.",
        ),
        "if_none_match": header(
            "If-None-Match", "Entity tags for which a read gets 304, and a write in an exact bucket 412."
        ),
    }
