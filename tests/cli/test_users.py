"""``sadik user``: the requests that it sends, and secrets that are shown only once."""

from __future__ import annotations

import pytest

from tests.cli.scripted_node import problem

ANN = {"name": "ann", "read": ["a*"], "write": [], "admin": [], "has_token": True}


def test_new_user_is_shown_with_the_generated_password_and_token(sadik, scripted):
    """Standard output has the password, and standard error warns that it will not be shown again."""
    scripted.on("POST", "/v1/users", {**ANN, "password": "made up", "token": "t0ken"})
    result = sadik("user", "add", "ann", "--read", "a*", "--read", "caf\u00e9/1", "--new-token")
    assert result.code == 0
    assert {"password: made up", "token: t0ken"} <= set(result.out.splitlines())
    assert "will not be shown again" in result.err
    body = scripted.asked[0].json()
    assert (body["action"], body["name"], body["new_token"]) == ("add", "ann", True)
    assert (body["read"], body["write"], body["admin"]) == (["a*", "caf%C3%A9%2F1"], [], [])


def test_set_sends_only_the_given_settings(sadik, scripted, tmp_path):
    """Other settings stay unchanged. An empty pattern revokes all permissions of its kind."""
    scripted.on("POST", "/v1/users", ANN)
    password = tmp_path / "password"
    password.write_text("a good password\n")
    assert sadik("user", "set", "ann", "--write", "", "--password-file", str(password)).code == 0
    body = scripted.asked[0].json()
    assert (body["write"], body["password"]) == ([], "a good password")
    assert not {"read", "admin"} & body.keys()


def test_limits_are_set_and_removed_individually(sadik, scripted):
    scripted.on("POST", "/v1/users", ANN)
    for limit in ("--bytes=10GiB", "--bytes=none", "--requests-per-second=50"):
        assert sadik("user", "set", "ann", limit).code == 0
    bodies = [request.json() for request in scripted.asked]
    assert [body.get("bytes_max", "not named") for body in bodies] == [10 << 30, None, "not named"]
    assert [body.get("requests_per_second") for body in bodies] == [None, None, 50]
    assert "read" not in bodies[0]


def test_limits_are_listed_with_their_usage(sadik, scripted):
    limited = {
        **ANN,
        "requests_per_second": 50,
        "bytes_max": 1 << 30,
        "use": {"requests_per_second": 7, "bytes": 512},
    }
    scripted.on("GET", "/v1/users", {"users": [limited, {"name": "bob", "admin": ["*"]}]})
    out = sadik("user", "list").out
    assert "7 of 50" in out
    assert "512 B of 1.0 GiB" in out


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["set", "ann"], "specify at least one setting to change"),
        (["set", "ann", "--new-password", "--password-file", "x"], "cannot be used with --password-file"),
        (["set", "ann", "--bytes", "0"], "must be 1 to "),
        (
            ["add", "ann", "--requests-per-second", "many"],
            ", not 'many', or none",
        ),
        (["add", "ann", "--password-file", "/nowhere"], "--password-file names a file that cannot be read"),
    ],
)
def test_empty_contradictory_or_invalid_change_is_not_sent(sadik, scripted, arguments, message):
    result = sadik("user", *arguments)
    assert (result.code, message in result.err, scripted.asked) == (2, True, [])


def test_binary_password_is_refused(sadik, scripted, tmp_path):
    """A user must be able to type it."""
    password = tmp_path / "password"
    password.write_bytes(b"\xff\xfe" * 10)
    result = sadik("user", "add", "ann", "--password-file", str(password))
    assert (result.code, scripted.asked) == (2, [])


def test_users_are_listed_and_removed(sadik, scripted):
    scripted.on("GET", "/v1/users", {"users": [ANN, {"name": "bob", "admin": ["*"]}]})
    scripted.on("POST", "/v1/users", {})
    rows = [line.split() for line in sadik("user", "list").out.splitlines()]
    assert ["ann", "a*", "yes"] in rows
    assert ["bob", "*"] in rows
    assert sadik("user", "remove", "ann").out == "ann is removed\n"
    assert scripted.asked[-1].json() == {"action": "remove", "name": "ann"}
    scripted.on("POST", "/v1/users", problem(404, "NOTFOUND", "user 'ann' does not exist"))
    assert sadik("user", "remove", "ann").code == 1
