"""Schemas of the OpenAPI document, made from the types that the routes read and answer with.

A type's docstring describes its schema, and the docstring's attributes describe the members.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec

JsonObject = dict[str, Any]

REF_PREFIX: Final = "#/components/schemas/"
_ATTRIBUTES: Final = "\n\nAttributes:\n"
_ATTRIBUTE: Final = re.compile(r"^    (\w[\w, ]*): (.+(?:\n {8}.+)*)", re.MULTILINE)


def reference(document: type) -> JsonObject:
    """A reference to the schema of a type."""
    return {"$ref": REF_PREFIX + document.__name__}


def schemas(types: Sequence[type]) -> JsonObject:
    """A schema for each of the types, and for all that they contain, by name."""
    _, found = msgspec.json.schema_components(types, ref_template=REF_PREFIX + "{name}")
    for schema in found.values():
        _describe(schema)
    return found


def _describe(schema: JsonObject) -> None:
    del schema["title"]
    text, _, attributes = schema.pop("description", "").partition(_ATTRIBUTES)
    if text:
        schema["description"] = markdown(text)
    for names, meaning in _ATTRIBUTE.findall(attributes):
        for name in names.split(", "):
            schema["properties"][name]["description"] = markdown(meaning)


def markdown(text: str) -> str:
    """Convert the text of a docstring to one line of Markdown."""
    return " ".join(text.replace("``", "`").split())
