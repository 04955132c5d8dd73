"""ACL: lists the users and their permissions. Users are changed with ``sadik user``.

Redis' ACL rules cover commands and keys, whereas Sadik's cover buckets. ACL LIST shows them in parentheses,
like Redis' ACL selectors.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from sadik.api.resp.commands.categories import CATEGORIES, categories
from sadik.api.resp.commands.introspection import with_subcommands
from sadik.api.resp.commands.server_side import server_of
from sadik.commands.core.arguments import as_text
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.features.access.permissions import OPERATOR, Permission
from sadik.features.access.users import Account

Commands = Mapping[bytes, Command]

_OPEN: Final = ("noscript", "loading", "stale")
_GROUP: Final = "server"


def acl_row(commands: Commands) -> Command:
    """The row of ACL, for the table ``commands`` that will contain it."""

    def row(
        name: str,
        arity: int,
        summary: str,
        handler: Callable[[Call], Reply],
        right: Permission = Permission.OPERATE,
    ) -> Command:
        flags = ("admin", *_OPEN) if right is Permission.OPERATE else _OPEN
        return Command(
            *(f"acl|{name}", arity, flags, 0, 0, 0, _GROUP, "6.0.0", summary, handler), right=right
        )

    subcommands = (
        row(
            "cat",
            -2,
            "Lists categories of commands.",
            partial(cat, commands),
            Permission.AUTHENTICATED,
        ),
        row("list", 2, "Lists users with their permissions.", list_),
        row("users", 2, "Lists the names of users.", users),
        row("whoami", 2, "Shows who is logged in.", who_am_i, Permission.AUTHENTICATED),
    )
    return container("acl", _GROUP, "6.0.0", "Shows users and their permissions.", subcommands)


def cat(commands: Commands, call: Call) -> Reply:
    """ACL CAT [category]."""
    if len(call.arguments) > 3:
        name = as_text(call.arguments[1])
        raise CommandError(f"ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP.")
    if len(call.arguments) == 2:
        return [name.encode() for name in CATEGORIES]
    wanted = as_text(call.arguments[2]).lower()
    if wanted not in CATEGORIES:
        raise CommandError(f"ERR Unknown category '{as_text(call.arguments[2])}'")
    return [
        command.name.encode() for command in with_subcommands(commands) if f"@{wanted}" in categories(command)
    ]


def list_(call: Call) -> Reply:
    """ACL LIST."""
    first = f"user {OPERATOR.name} on ~* &* +@all"
    return [first.encode(), *map(_line, server_of(call).logins.users.accounts())]


def _line(account: Account) -> bytes:
    rules = (
        b" (%b %b)" % (word, pattern)
        for word, patterns in ((b"read", account.read), (b"write", account.write), (b"admin", account.admin))
        for pattern in patterns
    )
    return b"user %b on%b" % (account.name.encode(), b"".join(rules))


def users(call: Call) -> Reply:
    """ACL USERS."""
    names = [account.name.encode() for account in server_of(call).logins.users.accounts()]
    return [OPERATOR.name.encode(), *names]


def who_am_i(call: Call) -> Reply:
    """ACL WHOAMI."""
    return call.session.user.name
