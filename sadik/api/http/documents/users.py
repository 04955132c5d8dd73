"""JSON documents about users."""

from typing import Required, TypedDict

from sadik.api.http.documents.base import Name
from sadik.api.http.documents.keys import Use


class User(TypedDict, total=False):
    """A user, with names of buckets that are percent-encoded.

    Attributes:
        read: Buckets that the user may read: names, or prefixes followed by ``*``.
        write: Buckets that the user may write.
        admin: Buckets whose properties the user may change.
        password: A newly generated password.
        token: A new token.
    """

    name: Required[str]
    read: list[Name]
    write: list[Name]
    admin: list[Name]
    has_token: bool
    requests_per_second: int
    bytes_max: int
    use: Use
    password: str
    token: str
    removed: bool


class Users(TypedDict):
    """All users."""

    users: list[User]
