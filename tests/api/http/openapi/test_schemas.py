"""Schemas are generated from types and their docstrings."""

from __future__ import annotations

import json
from typing import TypedDict

import msgspec

from sadik.api.http import HttpLimits
from sadik.api.http.documents.keys import BucketProperties
from sadik.api.http.openapi import document as openapi
from sadik.api.http.openapi.schemas import REF_PREFIX, schemas
from sadik.node.buckets import property_documents as properties
from tests.api.openapi_checker import Checker
from tests.node.cluster import Cluster, run

CHECK = Checker(json.loads(json.dumps(openapi.document(HttpLimits()))))


class Inner(TypedDict):
    """A part.

    Attributes:
        size: Bytes of ``name``,
            and no more.
    """

    name: str
    size: int


class Outer(msgspec.Struct, forbid_unknown_fields=True):
    inner: Inner
    count: int = 1


def test_docstrings_describe_types_and_members() -> None:
    assert schemas([Outer]) == {
        "Inner": {
            "type": "object",
            "description": "A part.",
            "properties": {
                "name": {"type": "string"},
                "size": {"type": "integer", "description": "Bytes of `name`, and no more."},
            },
            "required": ["name", "size"],
        },
        "Outer": {
            "type": "object",
            "properties": {
                "inner": {"$ref": "#/components/schemas/Inner"},
                "count": {"type": "integer", "default": 1},
            },
            "required": ["inner"],
            "additionalProperties": False,
        },
    }


def test_documented_bucket_properties_are_those_that_the_server_accepts() -> None:
    """The server rejects others, so a client generated from the document would fail."""
    accepted, documented = (
        {field.name: field.required for field in msgspec.structs.fields(kind)}
        for kind in (properties._Properties, BucketProperties)
    )
    assert documented == accepted


def test_documents_of_a_real_node_are_as_described() -> None:
    """Routes return the node's documents unchanged."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as nodes:
            await nodes.set("n1", b"k", b"v")
            operator = nodes.node("n1").administration
            plan = await operator.stage({"action": "weight", "node": "n2", "capacity": 10})
            answers = {
                "Plan": plan,
                "Layout": operator.layout(),
                "Members": operator.members(),
                "Moves": await operator.moves(),
                "Hints": operator.hints(),
                "RepairStatus": operator.repair_status(),
            }
            for name, answer in answers.items():
                assert CHECK.fits(json.loads(json.dumps(answer)), {"$ref": REF_PREFIX + name}), name

    run(scenario())
