"""Server commands: INFO, TIME, and other Redis administration commands that clients send."""

from __future__ import annotations

from typing import Final

from sadik.api.resp.commands.server_side import server_of
from sadik.api.resp.information import error_counts, memory_of
from sadik.commands.core.arguments import SYNTAX_ERROR, option_word, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import NOTHING, OK, Reply, Verbatim
from sadik.features.access.permissions import Permission

_RECORD_BYTES: Final = 40
"""Memory of a key in the index, for MEMORY USAGE."""

_ON_DEMAND: Final = frozenset({b"COMMANDSTATS", b"LATENCYSTATS"})
"""Sections that INFO gives only if they are named, or with ``all`` or ``everything``."""


def info(call: Call) -> Reply:
    """INFO [section ...]: ``default`` stands for most sections, ``all`` and ``everything`` for each."""
    wanted = {option_word(argument) for argument in call.arguments[1:]} or {b"DEFAULT"}
    fields = server_of(call).information()
    fields["Memory"] |= memory_of(server_of(call).node, call.session.bucket)
    if call.session.user.may(Permission.READ_ALL):
        fields["Errorstats"] = error_counts(server_of(call).instruments, with_invented=True)
    if call.session.cluster is not None:
        port = call.session.local_address.rpartition(":")[2]
        fields["Server"] |= {"redis_mode": "cluster", "tcp_port": port}
        fields["Cluster"]["cluster_enabled"] = 1
    names = {name.upper().encode(): name for name in fields}
    if wanted & {b"ALL", b"EVERYTHING"}:
        wanted = set(names)
    elif b"DEFAULT" in wanted:
        wanted |= names.keys() - _ON_DEMAND
    sections = [
        f"# {name}\r\n" + "".join(f"{field}:{value}\r\n" for field, value in fields[name].items())
        for word, name in names.items()
        if word in wanted
    ]
    return Verbatim("\r\n".join(sections))


async def monitor(call: Call) -> Reply:
    """MONITOR: OK, and then a line for each command. As in Redis, a second MONITOR gets no reply."""
    if call.session.is_monitor:
        return NOTHING
    await server_of(call).monitors.add(call.session)
    return OK


def role(call: Call) -> Reply:
    """ROLE: the reply of a Redis master without replicas. INFO and HELLO say the same."""
    return ["master", 0, []]


def time(call: Call) -> Reply:
    """TIME: Unix seconds, and microseconds within the second, with the precision of a millisecond."""
    seconds, milliseconds = divmod(call.now_ms, 1000)
    return [b"%d" % seconds, b"%d" % (milliseconds * 1000)]


def wait(call: Call) -> Reply:
    """WAIT replicas timeout: always returns 0 immediately.

    Every write has already waited for its W replicas, and its own reply says whether they stored it.
    """
    parse_integer(call.arguments[1])
    timeout = parse_integer(call.arguments[2], "ERR timeout is not an integer or out of range")
    if timeout < 0:
        raise CommandError("ERR timeout is negative")
    return 0


def function_flush(call: Call) -> Reply:
    """FUNCTION FLUSH [ASYNC | SYNC]: OK, as there are no functions."""
    if [option_word(argument) for argument in call.arguments[2:]] not in ([], [b"ASYNC"], [b"SYNC"]):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return OK


def memory_usage(call: Call) -> Reply:
    """MEMORY USAGE key [SAMPLES count]: bytes of the record, with all siblings, and of its index entry."""
    options = call.arguments[3:]
    if options and (option_word(options[0]) != b"SAMPLES" or len(options) != 2):
        raise CommandError(SYNTAX_ERROR)
    if options and parse_integer(options[1]) < 0:
        raise CommandError(SYNTAX_ERROR)
    record = call.record
    if not record.exists:
        return None
    if record.kind:
        # A collection is reported with the size that it has when it is completely in memory.
        members = call.members(record.kind)
        return None if members is None else members.bytes_whole()
    return len(record.name) + len(record.encoded) + _RECORD_BYTES


_OPEN: Final = ("loading", "stale")
_ADMIN: Final = ("admin", "noscript", "loading", "stale")
_SERVER: Final = "server"
_SCRIPTING: Final = "scripting"

_FUNCTION: Final = (
    Command(
        *("function|flush", -2, ("noscript",), 0, 0, 0, _SCRIPTING, "7.0.0"),
        "Has no effect, because functions are not supported.",
        function_flush,
        right=Permission.AUTHENTICATED,
    ),
)
_MEMORY: Final = (
    Command(
        "memory|usage",
        -3,
        ("readonly",),
        2,
        2,
        1,
        _SERVER,
        "4.0.0",
        "Shows the size of a key in bytes.",
        memory_usage,
    ),
)

ROWS: Final = (
    Command(
        *("role", 1, ("noscript", "loading", "stale", "fast"), 0, 0, 0, _SERVER, "2.8.12"),
        "Always reports a master without replicas, because every node accepts reads and writes.",
        role,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("info", -1, _OPEN, 0, 0, 0, _SERVER, "1.0.0", "Shows the node's status and statistics.", info),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("time", 1, ("loading", "stale", "fast"), 0, 0, 0, _SERVER, "2.6.0", "Shows the node's time.", time),
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("wait", 3, ("noscript",), 0, 0, 0, "generic", "3.0.0"),
        "Always returns 0, because every write already waits for its quorum.",
        wait,
        right=Permission.AUTHENTICATED,
    ),
    Command(
        *("monitor", 1, (*_OPEN, "noscript", "no_multi"), 0, 0, 0, _SERVER, "1.0.0"),
        "Streams the commands that clients run.",
        awaited=monitor,
        right=Permission.ADMIN,
    ),
    container("function", _SCRIPTING, "7.0.0", "Redis functions, which are not supported.", _FUNCTION),
    container("memory", _SERVER, "4.0.0", "Reports the memory usage of keys.", _MEMORY),
)
