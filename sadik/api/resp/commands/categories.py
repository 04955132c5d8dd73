"""Redis' command categories, as reported by ACL CAT and COMMAND."""

from __future__ import annotations

from typing import Final

from sadik.commands.core.command import Command

CATEGORIES: Final = (
    *(
        "keyspace",
        "read",
        "write",
        "set",
        "sortedset",
        "list",
        "hash",
        "string",
        "bitmap",
        "hyperloglog",
        "geo",
    ),
    *("stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction"),
    "scripting",
)
"""All categories of Redis, in Redis' order. Some have no command in Sadik."""

_CATEGORY_BY_FLAG: Final = (
    ("readonly", "read"),
    ("write", "write"),
    ("pubsub", "pubsub"),
    ("admin", "admin"),
    ("blocking", "blocking"),
)
_CATEGORY_BY_GROUP: Final = {
    **{name: name for name in CATEGORIES if name != "pubsub"},
    "generic": "keyspace",
    "sorted-set": "sortedset",
    "transactions": "transaction",
}
_GROUP_OVERRIDES: Final = {
    **dict.fromkeys(("asking", "command", "readonly", "readwrite"), "connection"),
    "dbsize": "keyspace",
    "flushall": "keyspace",
    "flushdb": "keyspace",
    "restore-asking": "keyspace",
    "sort": "list",
    "sort_ro": "list",
    "wait": "connection",
}
"""The category of commands whose group would give the wrong category, or none."""
_EXTRA_CATEGORIES: Final = {
    **dict.fromkeys(("flushall", "flushdb", "info", "keys", "restore", "restore-asking"), ("dangerous",)),
    "function|flush": ("write",),
    **dict.fromkeys(("lastsave", "monitor", "role"), ("admin",)),
    **dict.fromkeys(("sort", "sort_ro"), ("set", "sortedset", "list", "dangerous")),
}
"""Categories that do not follow from the flags of a command."""


def categories(command: Command) -> list[str]:
    """The categories of a command, each with an ``@``. A pure container is only ``@fast`` or ``@slow``."""
    flags = command.flags
    names = {"fast" if "fast" in flags else "slow"}
    if command.handler is not None or not command.subcommands:
        names.update(_EXTRA_CATEGORIES.get(command.name, ()))
        group = _GROUP_OVERRIDES.get(command.name.partition("|")[0], _CATEGORY_BY_GROUP.get(command.group))
        if group is not None:
            names.add(group)
        if command.group != "scripting":
            names |= {name for flag, name in _CATEGORY_BY_FLAG if flag in flags}
        if "admin" in names:
            names.add("dangerous")
    return [f"@{name}" for name in CATEGORIES if name in names]
