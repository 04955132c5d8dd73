"""The command table: the commands on keys, and those of sessions and of the node, by lower-case name.

COMMAND answers from the same table, so its replies match the behaviour.
"""

from __future__ import annotations

from typing import Final

from sadik.api.resp.commands import (
    admin,
    buckets,
    clients,
    cluster,
    handshake,
    introspection,
    pubsub,
    saving,
    sentinel,
    settings,
    timings,
    users,
    whole_buckets,
)
from sadik.commands.core.command import Command
from sadik.commands.handlers import table

_MODULES: Final = (
    table,
    whole_buckets,
    handshake,
    clients,
    cluster,
    sentinel,
    admin,
    saving,
    settings,
    timings,
    buckets,
    pubsub,
)

COMMANDS: Final[dict[bytes, Command]] = {row.word: row for module in _MODULES for row in module.ROWS}
COMMANDS[b"command"] = introspection.command_row(COMMANDS)
COMMANDS[b"acl"] = users.acl_row(COMMANDS)
