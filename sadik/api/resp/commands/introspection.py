"""COMMAND: describes the command table to clients, above all the positions of keys.

Redis stores ACL categories and key specifications in its command table. Sadik derives most of them from the
table's rows, in ``categories.py`` and ``key_specifications.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final

from sadik.api.resp.commands.categories import categories
from sadik.api.resp.commands.key_specifications import routed_range, specifications, used_keys
from sadik.api.resp.commands.syntax import Argument, arguments, complexity
from sadik.commands.core.arguments import SYNTAX_ERROR, as_text, option_word
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container, find
from sadik.commands.core.glob import matcher
from sadik.commands.core.replies import encode
from sadik.commands.core.reply_limit import ReplyLimit
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Encoded, Reply, Status, Unordered
from sadik.features.access.permissions import Permission

Commands = Mapping[bytes, Command]


def command_row(commands: Commands) -> Command:
    """The row of COMMAND, for the table ``commands`` that will contain it."""

    def row(
        name: str, arity: int, since: str, summary: str, handler: Callable[[Commands, Call], Reply]
    ) -> Command:
        bound = partial(handler, commands)
        return Command(
            f"command|{name}",
            arity,
            _FLAGS,
            0,
            0,
            0,
            "server",
            since,
            summary,
            bound,
            right=Permission.AUTHENTICATED,
        )

    subcommands = (
        row("count", 2, "2.8.13", "Counts commands.", count),
        row("list", -2, "7.0.0", "Lists the names of commands.", list_),
        row("info", -2, "2.8.13", "Shows arity, flags and key positions.", info),
        row("docs", -2, "7.0.0", "Shows the summaries and arguments of commands.", docs),
        row("getkeys", -4, "2.8.13", "Finds the keys in a command.", get_keys),
        row(
            "getkeysandflags",
            -4,
            "7.0.0",
            "Finds the keys in a command, with their access flags.",
            get_keys_and_flags,
        ),
    )
    return container(
        "command",
        "server",
        "2.8.13",
        "Describes all commands.",
        subcommands,
        partial(all_rows, commands),
        arity=-1,
        flags=_FLAGS,
    )


def all_rows(commands: Commands, call: Call) -> Reply:
    """COMMAND."""
    return [_row(command) for command in commands.values()]


def count(commands: Commands, call: Call) -> Reply:
    """COMMAND COUNT."""
    return len(commands)


def list_(commands: Commands, call: Call) -> Reply:
    """COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern].

    A filter by pattern or category also lists subcommands.
    """
    filters = call.arguments[2:]
    if not filters:
        return [command.name for command in commands.values()]
    if len(filters) != 3 or option_word(filters[0]) != b"FILTERBY":
        raise CommandError(SYNTAX_ERROR)
    kind, wanted = option_word(filters[1]), filters[2]
    if kind == b"MODULE":
        return []
    if kind == b"ACLCAT":
        category = "@" + as_text(wanted).lower()
        return [command.name for command in with_subcommands(commands) if category in categories(command)]
    if kind == b"PATTERN":
        matches = matcher(wanted, ignore_case=True)
        return [command.name for command in with_subcommands(commands) if matches(command.name.encode())]
    raise CommandError(SYNTAX_ERROR)


def with_subcommands(commands: Commands) -> Iterator[Command]:
    """All commands, each before its subcommands."""
    for command in commands.values():
        yield command
        yield from command.subcommands


def info(commands: Commands, call: Call) -> Reply:
    """COMMAND INFO [name ...]: null for an unknown name."""
    names = call.arguments[2:]
    if not names:
        return all_rows(commands, call)
    reply_limit, rows = ReplyLimit(call.server.limits.output_bytes_max), dict[str, Encoded]()
    replies: list[Reply] = []
    for name in names:
        command = _find_by_name(commands, name)
        if command is None:
            replies.append(None)
            continue
        if command.name in rows:
            reply_limit.take(len(rows[command.name].value))
        else:
            rows[command.name] = Encoded(encode(_row(command), call.session.protocol))
        replies.append(rows[command.name])
    return replies


def docs(commands: Commands, call: Call) -> Reply:
    """COMMAND DOCS [name ...]: unknown names are left out."""
    names = dict.fromkeys(call.arguments[2:])
    found = [_find_by_name(commands, name) for name in names] if names else list(commands.values())
    by_name = {command.name: command for command in found if command is not None}
    return {name: _documentation(command) for name, command in by_name.items()}


def _find_by_name(commands: Commands, name: bytes) -> Command | None:
    """The command of a name, or the subcommand of ``container|name``."""
    parts = name.split(b"|")
    return find(commands, parts) if len(parts) <= 2 else None


def get_keys(commands: Commands, call: Call) -> Reply:
    """COMMAND GETKEYS name argument ..."""
    return [key for key, _ in _keys_of_argument(commands, call)]


def get_keys_and_flags(commands: Commands, call: Call) -> Reply:
    """COMMAND GETKEYSANDFLAGS name argument ..."""
    return [
        [key, Unordered([Status(word) for word in use])] for key, use in _keys_of_argument(commands, call)
    ]


def _keys_of_argument(commands: Commands, call: Call) -> list[tuple[bytes, tuple[str, ...]]]:
    """The keys of the command that is given as arguments, each with its use."""
    arguments = call.arguments[2:]
    command = find(commands, arguments)
    if command is None:
        raise CommandError("ERR Invalid command specified")
    if not (command.first_key or "movablekeys" in command.flags):
        raise CommandError("ERR The command has no key arguments")
    if not command.arity_fits(len(arguments)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    keys = used_keys(command, arguments)
    if keys is None:
        raise CommandError("ERR Invalid arguments specified for command")
    return list(keys)


def _row(command: Command) -> Reply:
    """One entry of COMMAND INFO.

    It has name, arity, flags, key positions, categories, tips, key specifications and subcommands.
    """
    return [
        command.name,
        command.arity,
        Unordered([Status(flag) for flag in command.flags]),
        *routed_range(command),
        Unordered([Status(category) for category in categories(command)]),
        Unordered(()),
        Unordered(_key_specifications(command)),
        [_row(subcommand) for subcommand in command.subcommands],
    ]


def _key_specifications(command: Command) -> list[Reply]:
    replies: list[Reply] = []
    for specification in specifications(command):
        if specification.counted:
            kind, keys = "keynum", {"keynumidx": 0, "firstkey": 1, "keystep": 1}
        else:
            # Redis gives the last key relative to the first one, or from the end of the arguments.
            last = specification.last - specification.first if specification.last > 0 else specification.last
            kind, keys = "range", {"lastkey": last, "keystep": specification.step, "limit": 0}
        begin: Reply = {"type": "index", "spec": {"index": specification.first}}
        if specification.keyword:
            begin = {
                "type": "keyword",
                "spec": {"keyword": specification.keyword, "startfrom": specification.first},
            }
        replies.append(
            {
                "flags": Unordered([Status(word) for word in specification.use]),
                "begin_search": begin,
                "find_keys": {"type": kind, "spec": keys},
            }
        )
    return replies


def _documentation(command: Command) -> Reply:
    fields: dict[str, Reply] = {
        "summary": command.summary,
        "since": command.since,
        "group": command.group,
        "complexity": complexity(command.name),
    }
    if syntax := arguments(command.name):
        fields["arguments"] = [*map(_argument, syntax)]
    if command.subcommands:
        fields["subcommands"] = {row.name: _documentation(row) for row in command.subcommands}
    return fields


def _argument(argument: Argument) -> Reply:
    fields: dict[str, Reply] = {"name": argument.name, "type": argument.kind}
    if argument.kind == "key":
        fields["key_spec_index"] = 0
    if argument.token:
        fields["token"] = argument.token
    flags = [name for name in ("optional", "multiple") if getattr(argument, name)]
    if flags:
        fields["flags"] = Unordered([Status(flag) for flag in flags])
    if argument.parts:
        fields["arguments"] = [*map(_argument, argument.parts)]
    return fields


_FLAGS: Final = ("loading", "stale")
