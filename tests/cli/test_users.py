"""``sadik user``: what is ordered, and secrets that are shown once."""

from __future__ import annotations

import pytest

from tests.cli.scripted_node import problem

ANN = {"name": "ann", "read": ["a*"], "write": [], "admin": [], "has_token": True}


def test_new_user_is_shown_with_what_was_made(sadik, scripted):
    """Standard output has the password, and standard error that it does not come again."""
    scripted.on("POST", "/v1/users", {**ANN, "password": "made up", "token": "t0ken"})
    ran = sadik("user", "add", "ann", "--read", "a*", "--read", "caf\u00e9/1", "--new-token")
    assert ran.code == 0
    assert {"password: made up", "token: t0ken"} <= set(ran.out.splitlines())
    assert "will not be shown again" in ran.err
    order = scripted.asked[0].json()
    assert (order["action"], order["name"], order["new_token"]) == ("add", "ann", True)
    assert (order["read"], order["write"], order["admin"]) == (["a*", "caf%C3%A9%2F1"], [], [])


def test_change_orders_what_was_given_alone(sadik, scripted, tmp_path):
    """What is not named stays; an empty pattern takes all of its kind."""
    scripted.on("POST", "/v1/users", ANN)
    password = tmp_path / "password"
    password.write_text("a good password\n")
    assert sadik("user", "set", "ann", "--write", "", "--password-file", str(password)).code == 0
    order = scripted.asked[0].json()
    assert (order["write"], order["password"]) == ([], "a good password")
    assert not {"read", "admin"} & order.keys()


def test_limits_are_ordered_by_themselves_and_taken_away(sadik, scripted):
    scripted.on("POST", "/v1/users", ANN)
    for limit in ("--bytes=10GiB", "--bytes=none", "--requests-per-second=50"):
        assert sadik("user", "set", "ann", limit).code == 0
    orders = [asked.json() for asked in scripted.asked]
    assert [order.get("bytes_max", "not named") for order in orders] == [10 << 30, None, "not named"]
    assert [order.get("requests_per_second") for order in orders] == [None, None, 50]
    assert "read" not in orders[0]


def test_limits_are_listed_with_their_use(sadik, scripted):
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
def test_order_that_says_nothing_or_two_things_is_not_sent(sadik, scripted, arguments, message):
    ran = sadik("user", *arguments)
    assert (ran.code, message in ran.err, scripted.asked) == (2, True, [])


def test_password_that_is_no_text_is_refused(sadik, scripted, tmp_path):
    """It would have to be typed."""
    password = tmp_path / "password"
    password.write_bytes(b"\xff\xfe" * 10)
    ran = sadik("user", "add", "ann", "--password-file", str(password))
    assert (ran.code, scripted.asked) == (2, [])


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
