"""Users over HTTP: secrets are shown once, and an invalid request changes nothing."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.api.http_harness import Answer, Harness, run

SECRET = b"correct horse battery"
HEADERS = {"Authorization": f"Bearer {SECRET.decode()}", "Content-Type": "application/json"}


async def post(http: Harness, **members: Any) -> Answer:
    return await http.request("POST", "/v1/users", HEADERS, json.dumps(members).encode())


async def users(http: Harness) -> Any:
    return (await http.request("GET", "/v1/users", HEADERS)).json()["users"]


def test_password_and_token_are_shown_only_once() -> None:
    async def test(http: Harness) -> None:
        created = (await post(http, action="add", name="ann", read=["a%2Fb*"], new_token=True)).json()
        assert (created["name"], created["read"], created["has_token"]) == ("ann", ["a%2Fb*"], True)
        assert {"password", "token"} <= created.keys()
        (listed,) = await users(http)
        assert not {"password", "token"} & listed.keys()
        status = await http.request("GET", "/v1/users", {"Authorization": f"Bearer {created['token']}"})
        assert status.status == 403
        account = http.logins.users.account("ann")
        assert account is not None
        assert (account.read, created["password"].encode() in account.password) == ((b"a/b*",), False)

    run(test, secret=SECRET)


def test_change_keeps_the_fields_that_it_omits() -> None:
    async def test(http: Harness) -> None:
        await post(http, action="add", name="ann", password="a good password", read=["a"], write=["b"])
        before = http.logins.users.account("ann")
        assert (await post(http, action="set", name="ann", read=[])).status == 200
        after = http.logins.users.account("ann")
        assert before is not None
        assert after is not None
        assert (after.read, after.write, after.password) == ((), (b"b",), before.password)
        assert (await post(http, action="remove", name="ann")).json() == {"name": "ann", "removed": True}
        assert await users(http) == []

    run(test, secret=SECRET)


@pytest.mark.parametrize(
    ("members", "status"),
    [
        ({"action": "add", "name": "ann"}, 409),
        ({"action": "set", "name": "bob"}, 409),
        ({"action": "remove", "name": "bob"}, 409),
        ({"action": "add", "name": "default"}, 400),
        ({"action": "add", "name": "a b"}, 400),
        ({"action": "add", "name": "bob", "password": "short"}, 400),
        ({"action": "add", "name": "bob", "read": [""]}, 400),
        ({"action": "add", "name": "bob", "read": ["%zz"]}, 400),
        ({"action": "add", "name": "bob", "reed": ["a"]}, 400),
        ({"action": "add"}, 400),
    ],
)
def test_invalid_request_changes_nothing(members: dict[str, Any], status: int) -> None:
    async def test(http: Harness) -> None:
        await post(http, action="add", name="ann")
        before = await users(http)
        assert (await post(http, **members)).status == status
        assert await users(http) == before

    run(test, secret=SECRET)


def test_node_without_a_secret_refuses_to_add_users() -> None:
    """They would protect nothing there."""

    async def test(http: Harness) -> None:
        answer = await post(http, action="add", name="ann")
        assert (answer.status, "--secret-file" in answer.json()["detail"]) == (409, True)

    run(test)
