"""Building blocks of the OpenAPI document."""

from __future__ import annotations

from sadik.api.http.openapi.parts import get_and_head, responses


def test_both_methods_have_an_id_of_their_own() -> None:
    """Generators make a function of each."""
    found = get_and_head("readKey", {"responses": responses("A key", "Key", "404")})
    assert [found[method]["operationId"] for method in ("get", "head")] == ["readKey", "readKeyHead"]  # type: ignore
    assert set(found["get"]["responses"]) == {"200", "404"}  # type: ignore[index, call-overload]
