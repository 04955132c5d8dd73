"""DELEX: deletes a key only if it has a certain value. Clients release locks with it.

DELEX is advisory, like SET NX. It compares the value that a read quorum returns, and may miss a concurrent
write on another node. Sadik does not support Redis' value digests (IFDEQ, IFDNE).
"""

from __future__ import annotations

from typing import Final

from sadik.commands.core.arguments import SYNTAX_ERROR, option_word
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import Reply
from sadik.commands.handlers.keyspace.keys import delete


def delete_if(call: Call) -> Reply:
    """DELEX key [IFEQ value | IFNE value]: 1 if the key was deleted. Without a condition it is DEL."""
    options = call.arguments[2:]
    if not options:
        return delete(call)
    word = option_word(options[0])
    if word in (b"IFDEQ", b"IFDNE"):
        raise CommandError("ERR DELEX does not support digest conditions; compare values with IFEQ or IFNE")
    if len(options) != 2 or word not in (b"IFEQ", b"IFNE"):
        raise CommandError(SYNTAX_ERROR)
    record = call.record
    value = record.shown
    if value is None or (value == options[1]) != (word == b"IFEQ"):
        return 0
    record.delete()
    return 1


ROWS: Final = (
    Command(
        *("delex", -2, ("write", "fast"), 1, 1, 1, "string", "8.4.0"),
        "Deletes a key if its value matches, for example to release an advisory lock.",
        delete_if,
    ),
)
