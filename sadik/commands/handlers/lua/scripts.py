"""The commands EVAL and SCRIPT, and their variants. ``script_run.py`` runs a script.

This module is compiled (``scripts.pxd``).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from sadik.commands.core.arguments import option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import AwaitedHandler, Command, Handler
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply
from sadik.commands.handlers.lua.script_flags import NO_WRITES, flags_of
from sadik.commands.handlers.lua.script_run import ScriptRun
from sadik.commands.monitoring.monitor_text import with_next_script
from sadik.features.access.permissions import Permission
from sadik.features.transactions.interface import COORDINATOR, LIST_READER

_NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."


def evaluate(by_name: bool, read_only: bool, call: Call) -> Reply:
    """EVAL script numkeys [key ...] [argument ...], EVALSHA with a SHA-1, and their _RO forms."""
    words, scripts = call.arguments, call.server.scripts
    if call.session.is_monitored:
        call.job.calls = with_next_script(call.job.calls)
    count = parse_integer(words[2])
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if count > len(words) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    source = scripts.source(words[1]) if by_name else words[1]
    if source is None:
        source = call.fetched(words[1], partial(scripts.find, words[1]))
    if source is None:
        raise CommandError(_NO_SCRIPT)
    name = scripts.load(source)
    if source.startswith(b"#") and (flags := flags_of(source)) is not None:
        if read_only and NO_WRITES not in flags:
            raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
        read_only = NO_WRITES in flags
    return ScriptRun(call, scripts, words[3 : 3 + count], read_only).reply(name, words[3 + count :])


def load(call: Call) -> Reply:
    """SCRIPT LOAD script: its SHA-1."""
    return call.server.scripts.load(call.arguments[2])


def show(call: Call) -> Reply:
    """SCRIPT SHOW sha1: the text of a script that this node knows."""
    source = call.server.scripts.source(call.arguments[2])
    if source is None:
        raise CommandError(_NO_SCRIPT)
    return source


async def exists(call: Call) -> Reply:
    """SCRIPT EXISTS sha1 [sha1 ...]: 1 for each script that any node knows."""
    scripts = call.server.scripts
    return [0 if await scripts.find(name) is None else 1 for name in call.arguments[2:]]


async def flush(call: Call) -> Reply:
    """SCRIPT FLUSH [ASYNC | SYNC]: all nodes forget all scripts."""
    if [option_word(argument) for argument in call.arguments[2:]] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    await call.server.scripts.forget(everywhere=not call.session.from_node)
    return OK


def kill(call: Call) -> Reply:
    """SCRIPT KILL: always an error, because the node reads no command while a script runs."""
    raise CommandError("NOTBUSY No scripts in execution right now.")


_GROUP: Final = "scripting"


def _row(name: str, since: str, summary: str) -> Command:
    read_only = name.endswith("_ro")
    use = "readonly" if read_only else "write"
    return Command(
        *(name, -3, (use, "noscript", "stale", "no_mandatory_keys", "movablekeys"), 0, 0, 0, _GROUP, since),
        summary,
        partial(evaluate, "sha" in name, read_only),
        count_at=2,
        target=0,
        need=LIST_READER if read_only else COORDINATOR,
    )


def _part(
    name: str,
    arity: int,
    since: str,
    summary: str,
    handler: Handler | None = None,
    awaited: AwaitedHandler | None = None,
    right: Permission = Permission.AUTHENTICATED,
) -> Command:
    return Command(
        f"script|{name}",
        arity,
        ("noscript",),
        0,
        0,
        0,
        _GROUP,
        since,
        summary,
        handler,
        awaited=awaited,
        right=right,
    )


_SCRIPT: Final = (
    _part("exists", -3, "2.6.0", "Tells which scripts are cached.", awaited=exists),
    _part("flush", -2, "2.6.0", "Empties the script cache.", awaited=flush, right=Permission.OPERATE),
    _part("kill", 2, "2.6.0", "Always fails: scripts end at their timeout.", kill),
    _part("load", 3, "2.6.0", "Caches a script for EVALSHA.", load),
    _part("show", 3, "8.0.0", "Shows a cached script's source.", show),
)

ROWS: Final = (
    _row("eval", "2.6.0", "Runs a script."),
    _row("evalsha", "2.6.0", "Runs a cached script."),
    _row("eval_ro", "7.0.0", "Runs a read-only script."),
    _row("evalsha_ro", "7.0.0", "Runs a cached read-only script."),
    container("script", _GROUP, "2.6.0", "Manages the script cache.", _SCRIPT),
)
