"""Parses the log-in of a Redis URL: ``redis://USER~BUCKET:PASSWORD@HOST:PORT/DATABASE``."""

from __future__ import annotations

from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes

from sadik.errors import InvalidRequest


class Login(NamedTuple):
    """A user, a secret and a bucket. A field with its default value counts as not given."""

    user: bytes = b"default"
    secret: bytes | None = None
    bucket: bytes = b"0"

    def also(self, other: Login) -> Login:
        """Merge two log-ins.

        Raises:
            InvalidRequest: They contradict each other. The message shows no value, because it may be secret.
        """
        merged: list[Any] = []
        for name, own_value, other_value, default in zip(self._fields, self, other, Login(), strict=True):
            if default not in (own_value, other_value) and own_value != other_value:
                raise InvalidRequest(f"conflicting values for {name} in the URLs and arguments")
            merged.append(other_value if own_value == default else own_value)
        return Login(*merged)


def split_login(url: str) -> tuple[str, Login]:
    """The address without its log-in, and the log-in.

    Raises:
        InvalidRequest: The database is not a number, or the URL names both a database and a bucket.
    """
    scheme, separator, rest = url.strip().partition("://")
    if not separator:
        return url, Login()
    authority, _, database = rest.partition("/")
    userinfo, _, address = authority.rpartition("@")
    user, names_secret, secret = userinfo.partition(":")
    name, names_bucket, bucket = unquote_to_bytes(user).partition(b"~")
    if database and not database.isdecimal():
        raise InvalidRequest(
            "the path of a URL must be a database number; use USER~BUCKET to select a bucket"
        )
    if names_bucket and database.strip("0"):
        raise InvalidRequest("a URL may specify a bucket or a database, not both")
    return f"{scheme}://{address}", Login(
        name or b"default",
        unquote_to_bytes(secret) if names_secret else None,
        bucket if names_bucket else database.encode() or b"0",
    )
