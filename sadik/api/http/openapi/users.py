"""Users and permissions in the OpenAPI document."""

from __future__ import annotations

from typing import cast

from sadik.api.http.openapi.parts import BODY_ERRORS, JSON, Json, get_and_head, problems, reference, responses
from sadik.api.http.protocol.paths import DATA_ROUTES, Route
from sadik.features.access.permissions import Level


def paths() -> Json:
    """The OpenAPI path of the users' route."""
    summary = "Users and what they may do"
    read: Json = {"summary": summary, "responses": responses(summary, "Users", "400", "401", "405", "500")}
    errors = ("400", "401", "405", "409", "422", "500", "503", "507", *BODY_ERRORS)
    post: Json = {
        "operationId": "orderUser",
        "summary": "Add, change or remove a user",
        "description": "What `set` leaves out stays as it is. A password or token that the node has drawn "
        "is in this answer only.",
        "requestBody": {"content": {JSON: {"schema": reference("UserOrder")}}},
        "responses": responses("The user as they are now.", "User", *errors),
    }
    return {Route.USERS.template: {**get_and_head("readUsers", read), "post": post}}


def add_refusals(document: Json) -> None:
    """Add the 403 response for a missing permission, and the 429 response for an exceeded limit."""
    paths = cast("dict[str, dict[str, dict[str, Json]]]", document["paths"])
    for route in Route:
        operations = paths[route.template]
        for method, permission in route.methods.items():
            if permission.level > Level.NONE:
                operations[method.lower()]["responses"].update(problems("403"))
            if route in DATA_ROUTES:
                operations[method.lower()]["responses"].update(problems("429"))
