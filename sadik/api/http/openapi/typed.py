"""Counters and collections in the OpenAPI document."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sadik.api.http.openapi.parts import BODY_ERRORS, JSON, Json, get_and_head, problems, reference, responses
from sadik.api.http.protocol.paths import Route
from sadik.api.http.routes.typed_routes import PAGE_MAX, WAIT_MS_MAX

_TEXT: Final[Json] = {"type": "string"}
_TEXTS: Final[Json] = {"type": "array", "items": _TEXT}
_READ_ERRORS: Final = ("400", "401", "404", "405", "409", "500", "503")
_WRITE_ERRORS: Final = ("400", "401", "405", "409", "422", "500", "503", "507")


def paths() -> Json:
    """Routes of keys whose values have a type, by path."""
    return {
        Route.COUNTER.template: _type_operations(
            "Counter",
            "a counter",
            "Adds to the number: whatever others add at the same time, nothing is lost.",
        ),
        Route.SET.template: _type_operations(
            "Set",
            "a set",
            "Adds members, then removes some. An add wins over a remove that has not seen it.",
            _repeated_parameter("member", "Only those of these members that are in the set."),
            _CURSOR,
            _COUNT,
        ),
        Route.HASH.template: _type_operations(
            "Hash",
            "a hash",
            "Sets fields, then adds to the numbers in some, then removes some. Other fields stay.",
            _repeated_parameter("field", "Only those of these fields that exist."),
            _CURSOR,
            _COUNT,
        ),
        Route.SORTED_SET.template: _type_operations(
            "SortedSet",
            "a sorted set",
            "Sets scores, then adds to some, then removes members.",
            _repeated_parameter(
                "member", "Only those of these members that are in the set, with their ranks."
            ),
            _query("min", "The lowest score; a bracket, `(1.5`, excludes it.", _TEXT),
            _query("max", "The highest score, likewise.", _TEXT),
            _query("reverse", "Highest scores first.", {"enum": ["0", "1"]}),
            _query("cursor", "How many members to leave out; the cursor of the page before.", _TEXT),
            _COUNT,
        ),
        Route.LIST.template: _type_operations(
            "List",
            "a list",
            "Pushes elements, then removes some by their values, then pops some.",
            _query("cursor", "The index of the first element; the cursor of the page before.", _TEXT),
            _COUNT,
            posted=[_WAIT],
        ),
    }


def _type_operations(
    schema: str, what: str, change: str, *parameters: Json, posted: Sequence[Json] = ()
) -> Json:
    """The operations on one type; ``schema`` names its documents and operations."""
    encoding = [_ENCODING] if parameters else []
    errors = (*_READ_ERRORS, "406") if parameters else _READ_ERRORS
    read: Json = {
        "summary": f"Read {what}",
        "parameters": [*parameters, *encoding],
        "responses": responses(f"What is in it; of many elements at most {PAGE_MAX}.", schema, *errors),
    }
    changed = responses("What was done.", f"{schema}Changed", *_WRITE_ERRORS, *BODY_ERRORS)
    return {
        "parameters": [{"$ref": f"#/components/parameters/{name}"} for name in ("bucket", "key")],
        **get_and_head(f"read{schema}", read),
        "post": {
            "operationId": f"change{schema}",
            "summary": f"Change {what}, which need not exist before",
            "description": f"{change} Each part is a change of its own: where one fails after another was "
            "done, the outcome is `unknown`.",
            "parameters": [_TTL, *posted, *encoding],
            "requestBody": {"required": True, "content": {JSON: {"schema": reference(f"{schema}Change")}}},
            "responses": changed,
        },
        "delete": {
            "operationId": f"delete{schema}",
            "summary": f"Delete {what} with all that is in it",
            "responses": {"204": {"description": "It does not exist any more."}, **problems(*_WRITE_ERRORS)},
        },
    }


def _query(name: str, description: str, schema: Json) -> Json:
    return {"name": name, "in": "query", "description": description, "schema": schema}


def _repeated_parameter(name: str, description: str) -> Json:
    """A parameter that may be repeated."""
    return _query(name, f"{description} May be repeated.", _TEXTS)


_CURSOR: Final = _query("cursor", "The cursor of the page before; left out to start.", _TEXT)
_COUNT: Final = _query(
    "count", "Elements in the page.", {"type": "integer", "minimum": 1, "maximum": PAGE_MAX}
)
_TTL: Final = _query("ttl_ms", "Time to live of the key from now on.", {"type": "integer", "minimum": 1})
_WAIT: Final = _query(
    "wait_ms",
    "How long a document that only pops waits for an element.",
    {"type": "integer", "minimum": 0, "maximum": WAIT_MS_MAX},
)
_ENCODING: Final = _query(
    "encoding",
    "What names and values are in the query, the body and the answer: UTF-8 text, or base64 of any bytes.",
    {"enum": ["text", "base64"], "default": "text"},
)
