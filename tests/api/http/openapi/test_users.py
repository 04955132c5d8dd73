"""Refusals are documented for each route that may refuse a user."""

from __future__ import annotations

from sadik.api.http.openapi import users as openapi_users
from sadik.api.http.protocol.paths import DATA_ROUTES, Route
from sadik.features.access.permissions import Level


def test_refusals_are_those_of_rights_and_limits() -> None:
    """A route that needs no right refuses nobody."""
    paths = {
        route.template: {method.lower(): {"responses": {}} for method in route.methods} for route in Route
    }
    openapi_users.add_refusals({"paths": paths})
    for route in Route:
        for method, right in route.methods.items():
            found = paths[route.template][method.lower()]["responses"]
            assert ("403" in found) is (right.level > Level.NONE), (route, method)
            assert ("429" in found) is (route in DATA_ROUTES), (route, method)
