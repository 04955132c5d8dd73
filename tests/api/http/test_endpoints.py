"""The OpenAPI document is derived from the table of endpoints."""

from __future__ import annotations

import pytest

from sadik.api.http import HttpLimits
from sadik.api.http.endpoints import DATA_ROUTES, Route
from sadik.api.http.openapi.document import document
from sadik.features.access.permissions import Level

PATHS = document(HttpLimits())["paths"]


def test_get_and_head_have_distinct_operation_ids() -> None:
    """Client generators create a function for each."""
    operations = PATHS[Route.VALUE.template]
    assert [operations[method]["operationId"] for method in ("get", "head")] == ["readValue", "readValueHead"]
    assert operations["get"]["responses"] == operations["head"]["responses"]


@pytest.mark.parametrize("route", [Route.COUNTER, Route.SET, Route.HASH, Route.SORTED_SET, Route.LIST])
def test_every_type_can_be_read_changed_and_deleted(route: Route) -> None:
    assert {"get", "head", "post", "delete"} <= set(PATHS[route.template])


def test_403_and_429_are_documented_where_permissions_and_quotas_apply() -> None:
    """A route that needs no permission never returns 403."""
    for route in Route:
        for method, permission in route.methods.items():
            responses = PATHS[route.template][method.lower()]["responses"]
            assert ("403" in responses) is (permission.level > Level.NONE), (route, method)
            assert ("429" in responses) is (route in DATA_ROUTES), (route, method)


def test_no_path_or_method_is_listed_twice() -> None:
    """The later row would silently hide the earlier one."""
    assert len({route.template for route in Route}) == len(Route.__members__)
    for route in Route:
        methods = [endpoint.method for endpoint in route.value[2:]]
        assert len(methods) == len(set(methods)), route


def test_docstrings_of_handlers_have_no_sections() -> None:
    """They are published as the descriptions of operations."""
    for route in Route:
        for endpoint in route.endpoints.values():
            text = endpoint.handler.__doc__
            assert text
            assert not any(section in text for section in ("Args:", "Returns:", "Raises:")), text
