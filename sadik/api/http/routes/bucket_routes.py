"""Handlers for the list of buckets, and for the properties, conversion and removal of a bucket."""

from __future__ import annotations

from typing import Any

import msgspec

from sadik.api.http.documents.keys import BucketList, BucketProperties
from sadik.api.http.protocol import bodies
from sadik.api.http.protocol.paths import escape
from sadik.api.http.protocol.problems import ProblemError
from sadik.api.http.protocol.response import Response
from sadik.api.http.routes.endpoint import Request, json_response
from sadik.features.access.permissions import Permission


async def list_buckets(request: Request[None]) -> BucketList:
    """List buckets."""
    names = request.services.node.buckets.listed()
    return {"buckets": [escape(name) for name in names if request.user.may(Permission.READ, name)]}


async def properties(request: Request[None]) -> Response:
    """Properties of a bucket."""
    document = _properties(request)
    if (quotas := request.services.quotas) is not None:
        document |= quotas.bucket_usage(request.bucket, request.user.name)
    return json_response(msgspec.json.encode(document))


async def replace(request: Request[BucketProperties]) -> Response:
    """Replace the properties of a bucket.

    Omitted properties are reset to their defaults. Unknown properties are rejected.
    """
    request.audited = body = await request.read_body(request.services.limits.document_bytes_max)
    await request.services.node.bucket_changes.set_properties(request.bucket, bodies.decode_properties(body))
    return json_response(msgspec.json.encode(_properties(request)))


async def change(request: Request[BucketProperties]) -> Response:
    """Change some properties of a bucket.

    Omitted properties are unchanged. Unknown properties are rejected.
    """
    request.audited = body = await request.read_body(request.services.limits.document_bytes_max)
    only_unset, changes = bodies.is_only_unset(request.http.headers), bodies.decode_changes(body)
    await request.services.node.bucket_changes.change(request.bucket, changes, only_unset=only_unset)
    return json_response(msgspec.json.encode(_properties(request)))


async def remove(request: Request[None]) -> None:
    """Remove a bucket with its keys and properties.

    A majority of the nodes must be up. A later write recreates the bucket.
    """
    if not await request.services.node.bucket_changes.remove(request.bucket):
        raise ProblemError(404, "NOTFOUND", "no such bucket")


async def cancel_conversion(request: Request[None]) -> None:
    """Cancel the conversion of a bucket.

    This is possible until the keys are copied. The request that started the conversion fails.
    """
    if not await request.services.node.conversions.cancel(request.bucket):
        raise ProblemError(404, "NOTFOUND", "the bucket is not being converted")


def _properties(request: Request[Any]) -> dict[str, Any]:
    return bodies.properties_document(request.services.node.buckets.properties(request.bucket))
