"""Commands that clients open and close connections with: HELLO, AUTH, SELECT, PING, QUIT.

If clients must log in, only AUTH, HELLO, QUIT and RESET (flag ``no_auth``) run before the log-in.
SELECT n chooses bucket ``n``, and SADIK.USE chooses any bucket. A log-in as ``user~bucket`` chooses one, too.
Clients repeat their log-in on each connection of a pool.
"""

from __future__ import annotations

from typing import Final

from sadik.api.resp.commands.server_side import server_of
from sadik.commands.core.arguments import (
    SYNTAX_ERROR,
    as_text,
    option_word,
    parse_integer,
    wrong_arity_error,
)
from sadik.commands.core.call import Call
from sadik.commands.core.command import REDIS_VERSION, Command
from sadik.commands.core.session import CommandError, Session
from sadik.commands.core.values import OK, Reply, Status
from sadik.commands.handlers import transactions
from sadik.commands.handlers.keyspace.keys import selected_bucket
from sadik.errors import Overloaded
from sadik.features.access.permissions import OPERATOR, Permission, User, refuse_spare

_PRINTABLE: Final = bytes(range(0x21, 0x7F))


def ping(call: Call) -> Reply:
    """PING [message]."""
    if len(call.arguments) > 2:
        raise wrong_arity_error("ping")
    if call.session.only_listens:
        return [b"pong", *(call.arguments[1:] or [b""])]
    return Status("PONG") if len(call.arguments) == 1 else call.arguments[1]


def echo(call: Call) -> Reply:
    """ECHO message."""
    return call.arguments[1]


def quit_(call: Call) -> Reply:
    """QUIT: later input is not read."""
    call.session.close_after_reply = True
    return OK


def reset(call: Call) -> Reply:
    """RESET: restores the connection's initial state, except for the library name."""
    session = call.session
    server_of(call).tracking.stop(session)
    transactions.leave(session)
    server_of(call).monitors.leave(session)
    server_of(call).pubsub.leave(session)
    session.protocol = 2
    session.home = session.bucket = b"0"
    session.quorums = None
    session.failed_settings.clear()
    session.name = b""
    if session.reply_mode != "skipping":
        session.reply_mode = "on"
    session.authenticated = not server_of(call).password_required
    session.user = OPERATOR
    return Status("RESET")


def select(call: Call) -> Reply:
    """SELECT number."""
    call.session.bucket = selected_bucket(call.session, call.arguments[1])
    return OK


async def auth(call: Call) -> Reply:
    """AUTH [user] password."""
    if len(call.arguments) > 3:
        raise CommandError(SYNTAX_ERROR)
    if len(call.arguments) == 2 and not server_of(call).password_required:
        raise CommandError(
            "ERR AUTH <password> called without any password configured for the default user. "
            "Are you sure your configuration is correct?"
        )
    user = call.arguments[1] if len(call.arguments) == 3 else b"default"
    await _authenticate(call, user, call.arguments[-1])
    return OK


async def _authenticate(call: Call, login_name: bytes, password: bytes) -> None:
    # No user name contains a tilde, and URLs need not escape it.
    name, names_bucket, bucket = login_name.partition(b"~")
    if names_bucket:
        # Reading the properties checks the name, and creates nothing.
        server_of(call).node.buckets.properties(bucket)
        refuse_spare(bucket)
    # If no password is required, the default user may give any.
    user: User | None = OPERATOR
    if name != b"default" or server_of(call).password_required:
        try:
            user = await server_of(call).log_in(call.session, name, password)
        except Overloaded:
            # Pipelined commands must not run as the previous user, or in that user's bucket.
            call.session.authenticated = False
            raise
    if user is None:
        raise CommandError("WRONGPASS invalid username-password pair or user is disabled.")
    call.session.user = user
    call.session.authenticated = True
    call.session.home = bucket if names_bucket else b"0"
    if names_bucket:
        call.session.bucket = bucket


async def hello(call: Call) -> Reply:
    """HELLO [2 | 3 [AUTH user password] [SETNAME name]]: all or nothing."""
    session = call.session
    protocol = session.protocol
    if len(call.arguments) > 1:
        protocol = parse_integer(call.arguments[1], "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    server_of(call).sentinel.check_handshake(session)
    credentials, name = hello_options(call.arguments[2:])
    if credentials is not None:
        await _authenticate(call, *credentials)
    if not session.authenticated:
        raise CommandError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> "
            "AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol "
            "version at the same time"
        )
    if name is not None:
        session.name = name
    session.protocol = protocol
    return greeting(session)


def hello_options(arguments: list[bytes]) -> tuple[tuple[bytes, bytes] | None, bytes | None]:
    credentials: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    at = 0
    while at < len(arguments):
        word, operands = option_word(arguments[at]), arguments[at + 1 : at + 3]
        if word == b"AUTH" and len(operands) == 2:
            credentials = (operands[0], operands[1])
            at += 3
        elif word == b"SETNAME" and operands:
            name = check_client_name(operands[0])
            at += 2
        else:
            raise CommandError(f"ERR Syntax error in HELLO option '{as_text(arguments[at])}'")
    return credentials, name


def is_printable(value: bytes) -> bool:
    """True for text that can stand in a line of CLIENT LIST: ASCII without spaces or control characters."""
    return not value.translate(None, _PRINTABLE)


def check_client_name(name: bytes) -> bytes:
    """Return the name. Raises ``CommandError`` if it would break the lines of CLIENT LIST."""
    if not is_printable(name):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


def greeting(session: Session) -> dict[str, Reply]:
    return {
        "server": "redis",
        "version": REDIS_VERSION,
        "proto": session.protocol,
        "id": session.id,
        "mode": "standalone" if session.cluster is None else "cluster",
        "role": "master",
        "modules": [],
    }


_NO_AUTH_FLAGS: Final = ("noscript", "loading", "stale", "fast", "no_auth")
_FAST_FLAGS: Final = ("loading", "stale", "fast")
_GROUP: Final = "connection"

ROWS: Final = (
    Command(
        *("ping", -1, ("fast",), 0, 0, 0, _GROUP, "1.0.0", "Returns PONG, or the given message.", ping),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        "echo",
        2,
        _FAST_FLAGS,
        0,
        0,
        0,
        _GROUP,
        "1.0.0",
        "Echoes the given message.",
        echo,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        "quit",
        -1,
        _NO_AUTH_FLAGS,
        0,
        0,
        0,
        _GROUP,
        "1.0.0",
        "Closes the connection.",
        quit_,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *(
            "reset",
            1,
            _NO_AUTH_FLAGS,
            0,
            0,
            0,
            _GROUP,
            "6.2.0",
            "Resets the connection to its initial state.",
            reset,
        ),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *(
            "select",
            2,
            _FAST_FLAGS,
            0,
            0,
            0,
            _GROUP,
            "1.0.0",
            "Selects the bucket with the given database number.",
            select,
        ),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("auth", -2, _NO_AUTH_FLAGS, 0, 0, 0, _GROUP, "1.0.0", "Logs in."),
        awaited=auth,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        "hello",
        -1,
        _NO_AUTH_FLAGS,
        0,
        0,
        0,
        _GROUP,
        "6.0.0",
        "Chooses RESP2 or RESP3.",
        awaited=hello,
        right=Permission.AUTHENTICATED,
    ),
)
