"""CLIENT: naming, listing and closing connections.

LIST, KILL and UNBLOCK cover all nodes, because an ordinary client treats the cluster as one server. On the
Redis Cluster port they cover only this node, because such a client asks each master itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from urllib.parse import quote_from_bytes

from sadik.api.resp.commands import tracking
from sadik.api.resp.commands.handshake import check_client_name, is_printable
from sadik.api.resp.commands.server_side import other_members, server_of
from sadik.commands.core.arguments import INT64_MAX, SYNTAX_ERROR, as_text, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import NOTHING, OK, Failure, Reply, Verbatim, unwrapped
from sadik.errors import Unavailable
from sadik.features.access.permissions import Permission
from sadik.node.buckets.key_placement import DATABASES

_TYPES: Final = (b"NORMAL", b"MASTER", b"SLAVE", b"REPLICA", b"PUBSUB")


def client_id(call: Call) -> Reply:
    """CLIENT ID."""
    return call.session.id


def get_name(call: Call) -> Reply:
    """CLIENT GETNAME."""
    return call.session.name or None


def set_name(call: Call) -> Reply:
    """CLIENT SETNAME name; an empty name removes it."""
    call.session.name = check_client_name(call.arguments[2])
    return OK


def set_library(call: Call) -> Reply:
    """CLIENT SETINFO LIB-NAME | LIB-VER value."""
    option, value = option_word(call.arguments[2]), call.arguments[3]
    if option not in (b"LIB-NAME", b"LIB-VER"):
        raise CommandError(f"ERR Unrecognized option '{as_text(call.arguments[2])}'")
    if not is_printable(value):
        raise CommandError(
            f"ERR {option.decode().lower()} cannot contain spaces, newlines or special characters."
        )
    if option == b"LIB-NAME":
        call.session.library_name = value
    else:
        call.session.library_version = value
    return OK


def info(call: Call) -> Reply:
    """CLIENT INFO: this connection's line of CLIENT LIST."""
    return Verbatim(_line(call, call.session))


async def list_(call: Call) -> Reply:
    """CLIENT LIST [TYPE type | ID id [id ...]], the oldest first. A node that does not answer is left out."""
    arguments = call.arguments[2:]
    sessions = server_of(call).sessions()
    word = option_word(arguments[0]) if arguments else b""
    if word == b"TYPE" and len(arguments) == 2:
        wanted_type = _client_type(arguments[1])
        sessions = [session for session in sessions if _type_of(session) == wanted_type]
    elif word == b"ID" and len(arguments) > 1:
        wanted = {parse_integer(argument, "ERR Invalid client ID") for argument in arguments[1:]}
        sessions = [session for session in sessions if session.id in wanted]
    elif arguments:
        raise CommandError(SYNTAX_ERROR)
    lines = [_line(call, session) for session in sessions]
    for reply in (await server_of(call).ask(other_members(call), *call.arguments)).values():
        if not isinstance(reply, Failure):
            lines += as_text(unwrapped(reply)).splitlines(keepends=True)
    return Verbatim("".join(sorted(lines, key=_id_of)))


def _id_of(line: str) -> int:
    return int(line[len("id=") : line.index(" ")])


def _line(call: Call, session: Session) -> str:
    """One line of CLIENT LIST. Clients expect every field of Redis; those that Sadik does not count are 0."""
    queued, now_ms = -1 if session.queue is None else len(session.queue), call.now_ms
    fields: dict[str, str | int] = {
        "id": session.id,
        "addr": session.address,
        "laddr": session.local_address,
        "fd": -1,
        "name": session.name.decode("latin-1"),
        "age": (now_ms - session.created_ms) // 1000,
        "idle": (now_ms - (session.last_command_ms or session.created_ms)) // 1000,
        "flags": _flags_of(call, session),
        "db": int(session.bucket) if session.bucket in DATABASES else -1,
        "sub": len(session.channels),
        "psub": len(session.patterns),
        "ssub": len(session.shard_channels),
        "multi": queued,
        "qbuf": session.unread,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": 0,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": 0,
        "omem": session.unsent,
        "tot-mem": session.unread + session.unsent,
        "events": "r",
        "cmd": quote_from_bytes(session.last_command.lower(), safe="|.-_") or "NULL",
        "user": session.user.name if session.authenticated else "(none)",
        "redir": tracking.redirect_of(server_of(call).tracking.trackers.get(session.id)),
        "resp": session.protocol,
        "lib-name": session.library_name.decode("latin-1"),
        "lib-ver": session.library_version.decode("latin-1"),
        "bucket": quote_from_bytes(session.bucket),
        "node": server_of(call).node.id,
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()) + "\n"


def _flags_of(call: Call, session: Session) -> str:
    tracker = server_of(call).tracking.trackers.get(session.id)
    flags = {
        "O": session.is_monitor,
        "P": session.subscriptions > 0,
        "x": session.queue is not None,
        "b": call.server.waiting.has(session.id),
        "t": tracker is not None,
        "R": tracker is not None and tracker.is_broken,
        "B": tracker is not None and tracker.mode == "bcast",
    }
    return "".join(flag for flag, is_set in flags.items() if is_set) or "N"


def _type_of(session: Session) -> bytes:
    return b"PUBSUB" if session.subscriptions else b"NORMAL"


def _client_type(argument: bytes) -> bytes:
    word = option_word(argument)
    if word not in _TYPES:
        raise CommandError(f"ERR Unknown client type '{as_text(argument)}'")
    return word


async def kill(call: Call) -> Reply:
    """CLIENT KILL address, or CLIENT KILL filter value [filter value ...], which spares the caller."""
    server, arguments = server_of(call), call.arguments[2:]
    is_short = len(arguments) == 1
    victims = _matching_sessions(call, [b"ADDR", *arguments, b"SKIPME", b"NO"] if is_short else arguments)
    _close(call, victims)
    # An id or an address names one connection, so no other node needs to look for it.
    is_found = victims and (is_short or b"ID" in map(option_word, arguments[::2]))
    others = [] if is_found else other_members(call)
    replies = await server.ask(others, b"CLIENT", b"KILL", *([b"ADDR"] * is_short), *arguments)
    counts = {node: reply for node, reply in replies.items() if isinstance(reply, int)}
    count = len(victims) + sum(counts.values())
    if unresponsive := [node for node in others if node not in counts]:
        raise Unavailable(
            f"node {unresponsive[0]} did not respond; closed {count} connection(s) on the other nodes",
            maybe_applied=True,
        )
    if is_short and not count:
        raise CommandError("ERR No such client")
    return OK if is_short else count


def _matching_sessions(call: Call, arguments: list[bytes]) -> list[Session]:
    if len(arguments) % 2:
        raise CommandError(SYNTAX_ERROR)
    victims = server_of(call).sessions()
    skip_me = True
    for option, operand in zip(arguments[::2], arguments[1::2], strict=True):
        word, value = option_word(option), as_text(operand)
        if word == b"ID":
            number = parse_integer(operand, "ERR client-id should be greater than 0")
            if not 1 <= number <= INT64_MAX:
                raise CommandError("ERR client-id should be greater than 0")
            victims = [session for session in victims if session.id == number]
        elif word == b"TYPE":
            wanted_type = _client_type(operand)
            victims = [session for session in victims if _type_of(session) == wanted_type]
        elif word == b"ADDR":
            victims = [session for session in victims if session.address == value]
        elif word == b"LADDR":
            victims = [session for session in victims if session.local_address == value]
        elif word == b"USER":
            if not server_of(call).has_user(value):
                raise CommandError(f"ERR No such user '{value}'")
            victims = [session for session in victims if session.user.name == value]
        elif word == b"SKIPME" and option_word(operand) in (b"YES", b"NO"):
            skip_me = option_word(operand) == b"YES"
        else:
            raise CommandError(SYNTAX_ERROR)
    return [session for session in victims if not (skip_me and session.id == call.session.id)]


def _close(call: Call, victims: Sequence[Session]) -> None:
    for session in victims:
        if session.id == call.session.id:
            call.session.close_after_reply = True
        else:
            server_of(call).kill(session.id)


async def unblock(call: Call) -> Reply:
    """CLIENT UNBLOCK id [TIMEOUT | ERROR]: 1 if the connection was waiting for an element."""
    if len(call.arguments) > 4:
        raise CommandError(
            f"ERR unknown subcommand or wrong number of arguments for '{as_text(call.arguments[1])}'. "
            "Try CLIENT HELP."
        )
    reason = option_word(call.arguments[3]) if len(call.arguments) == 4 else b"TIMEOUT"
    if reason not in (b"TIMEOUT", b"ERROR"):
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if call.server.waiting.unblock(parse_integer(call.arguments[2]), fails=reason == b"ERROR"):
        return 1
    others = other_members(call)
    replies = await server_of(call).ask(others, *call.arguments)
    if 1 in replies.values():
        return 1
    if unresponsive := [node for node in others if replies.get(node) != 0]:
        raise Unavailable(
            f"node {unresponsive[0]} did not respond, and the client may be connected to it",
            maybe_applied=True,
        )
    return 0


def reply(call: Call) -> Reply:
    """CLIENT REPLY ON | OFF | SKIP: OFF and SKIP get no reply themselves."""
    word = option_word(call.arguments[2])
    if word not in (b"ON", b"OFF", b"SKIP"):
        raise CommandError(SYNTAX_ERROR)
    # SKIP while replies are off changes nothing: only ON switches them on again.
    if word != b"SKIP" or call.session.reply_mode != "off":
        call.session.reply_mode = word.decode().lower()
    return OK if word == b"ON" else NOTHING


def no_evict(call: Call) -> Reply:
    """CLIENT NO-EVICT ON | OFF."""
    accept_switch(call)
    call.session.no_evict = option_word(call.arguments[2]) == b"ON"
    return OK


def accept_switch(call: Call) -> Reply:
    """CLIENT NO-TOUCH ON | OFF: accepted, and without effect."""
    if option_word(call.arguments[2]) not in (b"ON", b"OFF"):
        raise CommandError(SYNTAX_ERROR)
    return OK


_FLAGS: Final = ("noscript", "loading", "stale")
_ADMIN: Final = ("admin", *_FLAGS)
_NOT_IN_MULTI: Final = (*_FLAGS, "no_multi")
"""Flags of CLIENT REPLY. In MULTI a missing reply would shift the other replies of EXEC."""
_GROUP: Final = "connection"

ROWS: Final = (
    container(
        "client",
        _GROUP,
        "2.4.0",
        "Inspects and manages client connections.",
        (
            Command(
                *(
                    "client|id",
                    2,
                    _FLAGS,
                    0,
                    0,
                    0,
                    _GROUP,
                    "5.0.0",
                    "Shows the ID of this connection.",
                    client_id,
                ),
                right=Permission.AUTHENTICATED,
            ),
            Command(
                *(
                    "client|getname",
                    2,
                    _FLAGS,
                    0,
                    0,
                    0,
                    _GROUP,
                    "2.6.9",
                    "Shows the name of this connection.",
                    get_name,
                ),
                right=Permission.AUTHENTICATED,
            ),
            Command(
                *(
                    "client|setname",
                    3,
                    _FLAGS,
                    0,
                    0,
                    0,
                    _GROUP,
                    "2.6.9",
                    "Sets the name of this connection.",
                    set_name,
                ),
                right=Permission.AUTHENTICATED,
            ),
            Command(
                *(
                    "client|setinfo",
                    4,
                    _FLAGS,
                    0,
                    0,
                    0,
                    _GROUP,
                    "7.2.0",
                    "Sets the client library's name or version.",
                    set_library,
                ),
                right=Permission.AUTHENTICATED,
            ),
            Command(
                *("client|info", 2, _FLAGS, 0, 0, 0, _GROUP, "6.2.0", "Describes this connection.", info),
                right=Permission.AUTHENTICATED,
            ),
            Command(
                *("client|list", -2, _ADMIN, 0, 0, 0, _GROUP, "2.4.0", "Lists the client connections."),
                awaited=list_,
            ),
            Command("client|kill", -3, _ADMIN, 0, 0, 0, _GROUP, "2.4.0", "Closes connections.", awaited=kill),
            Command(
                "client|unblock",
                -3,
                _ADMIN,
                0,
                0,
                0,
                _GROUP,
                "5.0.0",
                "Unblocks a client that is in a blocking command.",
                awaited=unblock,
            ),
            *tracking.ROWS,
            Command(
                *("client|reply", 3, _NOT_IN_MULTI, 0, 0, 0, _GROUP, "3.2.0"),
                "Switches replies off or on.",
                reply,
                right=Permission.AUTHENTICATED,
            ),
            Command(
                "client|no-evict",
                3,
                _ADMIN,
                0,
                0,
                0,
                _GROUP,
                "7.0.0",
                "Exempts the connection from maxmemory-clients.",
                no_evict,
            ),
            Command(
                *("client|no-touch", 3, _FLAGS, 0, 0, 0, _GROUP, "7.2.0"),
                "Has no effect: every read counts as an access.",
                accept_switch,
                right=Permission.AUTHENTICATED,
            ),
        ),
    ),
)
