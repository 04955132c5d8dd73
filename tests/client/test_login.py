"""URLs that carry a user, a password and a bucket."""

from __future__ import annotations

import pytest

from sadik.client import Client
from sadik.client.login import Login, split_login
from sadik.errors import InvalidRequest


@pytest.mark.parametrize(
    ("url", "address", "login"),
    [
        ("db1:7379", "db1:7379", Login()),
        ("redis://db1:7379", "redis://db1:7379", Login()),
        ("redis://db1:7379/3", "redis://db1:7379", Login(bucket=b"3")),
        ("redis://ann~carts:p%40ss@[::1]:7379/0", "redis://[::1]:7379", Login(b"ann", b"p@ss", b"carts")),
        ("rediss://:secret@db1:7379/", "rediss://db1:7379", Login(secret=b"secret")),
        ("redis://default~caf%C3%A9@db1:7379", "redis://db1:7379", Login(bucket="caf\u00e9".encode())),
    ],
)
def test_redis_style_urls_are_parsed(url: str, address: str, login: Login) -> None:
    assert split_login(url) == (address, login)


@pytest.mark.parametrize(
    ("addresses", "more", "fault"),
    [
        (["redis://db1:7379/carts"], {}, "must be a database number"),
        (["redis://ann~carts:hidden@db1:7379/3"], {}, "a bucket or a database, not both"),
        (["redis://ann:hidden@db1:7379", "redis://bob:hidden@db2:7379"], {}, "conflicting values for user"),
        (["redis://ann:hidden@db1:7379"], {"secret": "another"}, "conflicting values for secret"),
        (["redis://db1:7379/3"], {"bucket": "carts"}, "conflicting values for bucket"),
        (["redis://ann~carts@db1:7379"], {}, "a user needs a password"),
        (["db1:7379"], {"user": "ann~carts", "secret": "hidden"}, "in the `bucket` argument"),
        (["ann:hidden@db1:7379"], {}, "without a user name or password"),
    ],
)
def test_invalid_or_conflicting_login_is_refused(
    addresses: list[str], more: dict[str, str], fault: str
) -> None:
    """The message shows no password."""
    with pytest.raises(InvalidRequest, match=fault) as caught:
        Client(addresses, **more)  # type: ignore[arg-type]
    assert "hidden" not in str(caught.value)


def test_logins_of_addresses_and_arguments_are_combined() -> None:
    """In a list of addresses, it is enough that one of them has the login."""
    assert Login(b"ann").also(Login(secret=b"s")).also(Login(b"ann", None, b"b")) == Login(b"ann", b"s", b"b")
