"""Counters and collections in the OpenAPI document."""

from __future__ import annotations

from sadik.api.http.openapi import typed as openapi_typed


def test_every_type_can_be_read_changed_and_deleted() -> None:
    for path, operations in openapi_typed.paths().items():
        assert {"get", "head", "post", "delete"} <= set(operations), path  # type: ignore[call-overload]
