"""``sadik user``: manages users and their permissions on buckets."""

from __future__ import annotations

import os
from collections.abc import Callable, Container
from typing import Any, Final, cast
from urllib.parse import quote, unquote_to_bytes

import click
from rich.text import Text

from sadik.cli.options import parse, read_secret
from sadik.cli.output import tables
from sadik.cli.remote import Document
from sadik.cli.session import CliSession, RemoteCommand
from sadik.errors import InvalidRequest
from sadik.settings import Setting
from sadik.shell import quoted

_LEVELS: Final = {
    "read": "Buckets that the user may read.",
    "write": "Buckets that the user may read and write.",
    "admin": "Buckets that the user may read, write and configure. '*' grants full access.",
}
_LIMIT_MAX: Final = 1 << 60
LIMITS: Final = {
    "requests_per_second": Setting("count", "Cluster-wide limit on requests per second.", 1, _LIMIT_MAX),
    "bytes_max": Setting(
        "bytes", "Storage quota across all buckets that the user may write, such as 10GiB.", 1, _LIMIT_MAX
    ),
}
_HEADS: Final = {"requests_per_second": "requests/s", "bytes_max": "bytes"}
NO_LIMIT: Final = "none"
_PATTERNS: Final = "PATTERN is a bucket name, a prefix such as shop*, or '*' for all buckets."


class OptionalNumber(click.ParamType[int | str]):
    """A numeric argument that can be unset. It may have a unit, and "unset" becomes 0.

    Args:
        nothing: The word that unsets it.
        words: Other words that are accepted instead of a number.
    """

    name = "limit"

    def __init__(self, setting: Setting, nothing: str = NO_LIMIT, words: Container[str] = ()) -> None:
        self._setting = setting
        self._nothing = nothing
        self._words = words

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int | str:
        if value == self._nothing:
            return 0
        if value in self._words:
            return cast(str, value)
        try:
            limit = parse(self._setting, value)
            self._setting.check(limit)
        except InvalidRequest as error:
            self.fail(f"{error}, or {self._nothing}", param, ctx)
        return cast(int, limit)


LIMIT_TYPES: Final = {name: OptionalNumber(setting) for name, setting in LIMITS.items()}


class OrderedGroup(click.Group):
    """A group whose help lists its commands in the order of their use."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.commands)


@click.group(cls=OrderedGroup)
def user() -> None:
    """Manage users and their bucket permissions.

    User accounts require a cluster secret. The secret itself grants full access.
    """


def _permissions_options[Decorated: Callable[..., Any]](function: Decorated) -> Decorated:
    """Add the options for permissions and limits, which ``add`` and ``set`` share."""
    for name, setting in reversed(LIMITS.items()):
        flag = f"--{name.removesuffix('_max').replace('_', '-')}"
        text = f"{setting.help} '{NO_LIMIT}' removes it."
        function = click.option(flag, name, type=LIMIT_TYPES[name], metavar="LIMIT", help=text)(function)
    for name, text in reversed(_LEVELS.items()):
        function = click.option(f"--{name}", multiple=True, metavar="PATTERN", help=text)(function)
    password = click.option(
        "--password-file", metavar="FILE", help="File containing the user's password (at least 8 bytes)."
    )
    token = click.option(
        "--new-token",
        is_flag=True,
        help="Generate and print an HTTP bearer token, replacing any earlier one.",
    )
    return password(token(function))


@user.command(cls=RemoteCommand, short_help="Add a user.", help=f"Add a user.\n\n{_PATTERNS}")
@click.argument("name")
@_permissions_options
@click.pass_obj
def add(
    session: CliSession, /, name: str, password_file: str | None, new_token: bool, **permissions: Any
) -> None:
    """Add a user. If no password is given, one is generated."""
    _post_user(session, "add", name, password_file, {"new_token": new_token}, permissions)


@user.command(
    "set",
    cls=RemoteCommand,
    short_help="Change a user.",
    help="Change a user. Omitted settings keep their values. --read replaces all existing read permissions, "
    f"and --read '' removes them; --write and --admin work the same way.\n\n{_PATTERNS}",
)
@click.argument("name")
@_permissions_options
@click.option("--new-password", is_flag=True, help="Generate and print a new password.")
@click.pass_obj
def change(
    session: CliSession,
    /,
    name: str,
    password_file: str | None,
    new_token: bool,
    new_password: bool,
    **permissions: Any,
) -> None:
    if new_password and password_file:
        raise click.UsageError("--new-password cannot be used with --password-file")
    given = {name: value for name, value in permissions.items() if value not in ((), None)}
    if not (given or password_file or new_token or new_password):
        raise click.UsageError("specify at least one setting to change")
    _post_user(
        session, "set", name, password_file, {"new_token": new_token, "new_password": new_password}, given
    )


@user.command(cls=RemoteCommand)
@click.argument("name")
@click.pass_obj
def remove(session: CliSession, name: str) -> None:
    """Remove a user and close their connections."""
    document = session.remote.post("/v1/users", {"action": "remove", "name": name})
    session.show(document, Text(f"{tables.shown(name)} is removed"))


@user.command("list", cls=RemoteCommand)
@click.pass_obj
def list_(session: CliSession) -> None:
    """List all users and their permissions."""
    document = session.remote.get("/v1/users")
    session.show(document, _table(document["users"]))


def _post_user(
    session: CliSession,
    action: str,
    name: str,
    password_file: str | None,
    request: Document,
    permissions: dict[str, Any],
) -> None:
    if password_file is not None:
        try:
            request["password"] = read_secret(password_file).decode()
        except InvalidRequest as error:
            raise click.UsageError(f"--password-file {error}") from None
        except UnicodeDecodeError:
            raise click.UsageError("--password-file is not UTF-8 text") from None
    for what, given in permissions.items():
        if what in _LEVELS:
            request[what] = [quote(os.fsencode(pattern), safe="*") for pattern in given if pattern]
        elif given is not None:
            request[what] = given or None
    document = session.remote.post("/v1/users", {"action": action, "name": name, **request})
    new = [f"{what}: {document[what]}" for what in ("password", "token") if what in document]
    session.show(document, _table([document]), *map(Text, new))
    if new:
        session.note("store it now: it will not be shown again")


def _table(users: list[Document]) -> Any:
    limits = [name for name in LIMITS if any(account.get(name) for account in users)]
    rows = tables.table("user", *_LEVELS, "token", *(_HEADS[name] for name in limits))
    for account in users:
        patterns = [", ".join(map(_pattern, account.get(level) or ())) for level in _LEVELS]
        used = [_used(account, name) for name in limits]
        rows.add_row(account["name"], *patterns, "yes" if account.get("has_token") else "", *used)
    return rows


def _pattern(encoded: str) -> str:
    """A percent-encoded bucket pattern in the form that --read takes."""
    return quoted(unquote_to_bytes(encoded)) if "%" in encoded else encoded


def _used(user: Document, name: str) -> str:
    """A user's limit, and what is used of it."""
    if not (limit := user.get(name)):
        return ""
    text = tables.size if name == "bytes_max" else str
    used = (user.get("use") or {}).get(name.removesuffix("_max"))
    return text(limit) if used is None else f"{text(used)} of {text(limit)}"
