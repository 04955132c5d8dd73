"""The commands EVAL and SCRIPT, and their variants. ``api/resp/scripts.py`` runs the scripts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from sadik.api.resp.commands.arguments import option_word, parse_integer
from sadik.api.resp.commands.call import AwaitedHandler, Call, Command, CommandError, Handler
from sadik.api.resp.commands.containers import container
from sadik.api.resp.commands.services import Request
from sadik.api.resp.values import OK, Reply
from sadik.node.rights import Right

_NO_SCRIPT: Final = "NOSCRIPT No matching script. Please use EVAL."


def evaluate_here(call: Call, *, read_only: bool) -> Reply:
    """EVAL and its three variants, for a script that this node knows and that needs only its KEYS.

    Raises:
        NeedsMore: The script is not of this kind, and must run alone.
    """
    scripts = call.server.scripts
    keys, arguments = _split(call)
    by_name = call.arguments[0][4:7].lower() == b"sha"
    name = call.arguments[1].lower() if by_name else scripts.store.load(call.arguments[1])
    return scripts.run_on(Request(call.session, name, keys, arguments, read_only), call.records, call.now_ms)


async def evaluate(call: Call, *, read_only: bool) -> Reply:
    """EVAL and EVAL_RO script numkeys [key ...] [argument ...]."""
    keys, arguments = _split(call)
    name = call.server.scripts.store.load(call.arguments[1])
    return await call.server.scripts.run(Request(call.session, name, keys, arguments, read_only))


async def evaluate_known(call: Call, *, read_only: bool) -> Reply:
    """EVALSHA and EVALSHA_RO sha1 numkeys [key ...] [argument ...]."""
    keys, arguments = _split(call)
    name = await call.server.scripts.store.find(call.arguments[1])
    if name is None:
        raise CommandError(_NO_SCRIPT)
    return await call.server.scripts.run(Request(call.session, name, keys, arguments, read_only))


def _split(call: Call) -> tuple[list[bytes], list[bytes]]:
    count = parse_integer(call.arguments[2])
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if count > len(call.arguments) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    return call.arguments[3 : 3 + count], call.arguments[3 + count :]


def load(call: Call) -> Reply:
    """SCRIPT LOAD script: its SHA-1."""
    return call.server.scripts.store.load(call.arguments[2])


def show(call: Call) -> Reply:
    """SCRIPT SHOW sha1: the text of a script that this node knows."""
    source = call.server.scripts.store.source(call.arguments[2])
    if source is None:
        raise CommandError(_NO_SCRIPT)
    return source


async def exists(call: Call) -> Reply:
    """SCRIPT EXISTS sha1 [sha1 ...]: 1 for each script that any node knows."""
    scripts = call.server.scripts
    return [0 if await scripts.store.find(name) is None else 1 for name in call.arguments[2:]]


async def flush(call: Call) -> Reply:
    """SCRIPT FLUSH [ASYNC | SYNC]: all nodes forget all scripts."""
    if [option_word(argument) for argument in call.arguments[2:]] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    await call.server.scripts.store.forget(everywhere=not call.session.from_node)
    return OK


def kill(call: Call) -> Reply:
    """SCRIPT KILL: always an error, because the node reads no command while a script runs."""
    raise CommandError("NOTBUSY No scripts in execution right now.")


_GROUP: Final = "scripting"


def _row(name: str, since: str, summary: str, awaited: Callable[..., Awaitable[Reply]]) -> Command:
    read_only = name.endswith("_ro")
    use = "readonly" if read_only else "write"
    return Command(
        *(name, -3, (use, "noscript", "stale", "no_mandatory_keys", "movablekeys"), 0, 0, 0, _GROUP, since),
        summary,
        partial(evaluate_here, read_only=read_only),
        awaited=partial(awaited, read_only=read_only),
        count_at=2,
    )


def _part(
    name: str,
    arity: int,
    since: str,
    summary: str,
    handler: Handler | None = None,
    awaited: AwaitedHandler | None = None,
    right: Right = Right.ANYONE,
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
    _part("exists", -3, "2.6.0", "Tells which scripts are known.", awaited=exists),
    _part("flush", -2, "2.6.0", "Forgets all scripts.", awaited=flush, right=Right.OPERATE),
    _part("kill", 2, "2.6.0", "Always an error: a script ends by itself.", kill),
    _part("load", 3, "2.6.0", "Keeps a script for EVALSHA.", load),
    _part("show", 3, "8.0.0", "The text of a script.", show),
)

ROWS: Final = (
    _row("eval", "2.6.0", "Runs a script.", evaluate),
    _row("evalsha", "2.6.0", "Runs a script that is known.", evaluate_known),
    _row("eval_ro", "7.0.0", "Runs a script that reads.", evaluate),
    _row("evalsha_ro", "7.0.0", "Runs a known script that reads.", evaluate_known),
    container("script", _GROUP, "2.6.0", "Scripts that clients have sent.", _SCRIPT),
)
