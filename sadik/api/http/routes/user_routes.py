"""User management over HTTP: listing users, and one request type that adds, changes or removes a user.

Bucket patterns are percent-encoded like all names, except for a trailing ``*``. A generated password or token
appears only in the response to the request that creates it.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal, cast
from urllib.parse import quote_from_bytes

import msgspec

from sadik.api.http.documents.keys import Use
from sadik.api.http.documents.users import User, Users
from sadik.api.http.protocol.paths import unescape
from sadik.api.http.routes.endpoint import Request, RequestBody
from sadik.api.http.routes.operator_routes import conflicts
from sadik.api.logins import Logins
from sadik.errors import InvalidRequest
from sadik.features.access.quotas import Quotas
from sadik.features.access.users import Account
from sadik.node.buckets.properties import check_limit

Pattern = Annotated[str, msgspec.Meta(min_length=1)]
_Limit = Annotated[int, msgspec.Meta(extra_json_schema={"minimum": 1})]


class UserOrder(RequestBody, frozen=True):
    """A request to add, change or remove a user. ``set`` changes only the given fields.

    Attributes:
        new_password: Generate a password. ``add`` generates one if the request has none.
        new_token: Generate a token, which replaces any earlier one.
        read, write, admin: Names of buckets, percent-encoded, or prefixes followed by ``*``.
        requests_per_second, bytes_max: Limit of the whole cluster; null removes the limit.
    """

    action: Literal["add", "set", "remove"]
    name: str
    password: str | None = None
    new_password: bool = False
    new_token: bool = False
    read: tuple[Pattern, ...] | None = None
    write: tuple[Pattern, ...] | None = None
    admin: tuple[Pattern, ...] | None = None
    requests_per_second: _Limit | msgspec.UnsetType | None = msgspec.UNSET
    bytes_max: _Limit | msgspec.UnsetType | None = msgspec.UNSET


_LIMITS: Final = ("requests_per_second", "bytes_max")
_FIELDS: Final = ("read", "write", "admin")


async def list_users(request: Request[None]) -> Users:
    """List the users and their permissions."""
    services = request.services
    return {
        "users": [_user_document(account, services.quotas) for account in services.logins.users.accounts()]
    }


async def change_user(request: Request[UserOrder]) -> User:
    """Add, change or remove a user.

    ``set`` changes only the given fields. A generated password or token is returned only once.
    """
    return await apply_order(request.services.logins, request.document())


async def apply_order(logins: Logins, order: UserOrder) -> User:
    """Add, change or remove a user. Returns the user, with any new password or token.

    Raises:
        ProblemError: 409 if the node has no secret, if an added user exists, or if any other user does not.
        InvalidRequest: The request is invalid.
    """
    if not logins.is_required:
        with conflicts():
            raise InvalidRequest(
                "cannot manage users without a cluster secret: start all nodes with --secret-file"
            )
    # Hashing a password takes long, so it comes before the user's record is read.
    changes, generated = ({}, {}) if order.action == "remove" else await _changes_of(logins, order)
    async with logins.changing(order.name):
        existing = logins.users.account(order.name)
        with conflicts():
            if order.action == "add" and existing is not None:
                raise InvalidRequest(f"user {order.name!r} already exists")
            if order.action != "add" and existing is None:
                raise InvalidRequest(f"user {order.name!r} does not exist")
        if order.action == "remove":
            await logins.store(Account(order.name, 0, removed=True))
            return {"name": order.name, "removed": True}
        account = msgspec.structs.replace(existing or Account(order.name, 0), **changes)
        await (logins.store(account) if existing is None else logins.change(existing, changes))
    document = _user_document(account, None)
    for name in ("password", "token"):
        if name in generated:
            document[name] = generated[name]
    return document


async def _changes_of(logins: Logins, order: UserOrder) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the fields of ``Account`` that the request sets, and the credentials generated for it."""
    changes: dict[str, Any] = {}
    for name in _FIELDS:
        if (patterns := getattr(order, name)) is not None:
            changes[name] = tuple(unescape(pattern.encode()) for pattern in patterns)
    for name in _LIMITS:
        if (limit := getattr(order, name)) is not msgspec.UNSET:
            check_limit(name, limit)
            changes[name] = limit or 0
    generated, password = {}, order.password
    if password is None and (order.new_password or order.action == "add"):
        password = generated["password"] = logins.generate_token()[0]
    if password is not None:
        changes["password"] = await logins.hash_password(password.encode())
    if order.new_token:
        generated["token"], changes["token"] = logins.generate_token()
    return changes, generated


def _user_document(account: Account, quotas: Quotas | None) -> User:
    document: User = {"name": account.name}
    for name in _FIELDS:
        document[name] = [quote_from_bytes(pattern, safe="*") for pattern in getattr(account, name)]
    document["has_token"] = bool(account.token)
    for limit_name in _LIMITS:
        if limit := getattr(account, limit_name):
            document[limit_name] = limit
    if quotas is not None and (usage := quotas.usage(b"u" + account.name.encode())):
        document["use"] = cast(Use, usage["use"])
    return document
