"""Container commands such as CONFIG: subcommand lookup, and a HELP generated from the rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from sadik.commands.core.call import Call
from sadik.commands.core.command import Command, Handler
from sadik.commands.core.values import Reply, Status
from sadik.features.access.permissions import Permission

_HELP_FLAGS: Final = ("loading", "stale")


def container(
    name: str,
    group: str,
    since: str,
    summary: str,
    subcommands: tuple[Command, ...],
    handler: Handler | None = None,
    *,
    arity: int = -2,
    flags: tuple[str, ...] = (),
) -> Command:
    """Build the table row of a container command. ``handler`` runs if no subcommand is named."""
    helper = partial(_help, name, subcommands)
    row = Command(
        *(f"{name}|help", 2, _HELP_FLAGS, 0, 0, 0, group, since, "Lists the subcommands.", helper),
        right=Permission.AUTHENTICATED,
    )
    return Command(
        name,
        arity,
        flags,
        0,
        0,
        0,
        group,
        since,
        summary,
        handler,
        (*subcommands, row),
        right=Permission.AUTHENTICATED,
    )


def find(commands: Mapping[bytes, Command], arguments: Sequence[bytes]) -> Command | None:
    """The command or subcommand that ``arguments`` name, whatever their case. None if there is none.

    If no subcommand is named, the result is the container itself.
    """
    command = commands.get(arguments[0].lower())
    if command is None or not command.subcommands or len(arguments) == 1:
        return command
    return command.by_word.get(arguments[1].lower())


def _help(name: str, subcommands: tuple[Command, ...], call: Call) -> Reply:
    lines = [f"{name.upper()} has these subcommands:"]
    for subcommand in subcommands:
        lines += [subcommand.name.partition("|")[2].upper(), f"    {subcommand.summary}"]
    lines += ["HELP", "    Lists the subcommands."]
    return [Status(line) for line in lines]
