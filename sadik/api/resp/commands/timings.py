"""SLOWLOG and LATENCY: the slowest commands, and how long commands take. ``statistics.py`` measures them."""

from __future__ import annotations

from itertools import islice
from typing import Final

from sadik.commands.core.arguments import as_text, parse_integer
from sadik.commands.core.call import Call
from sadik.commands.core.command import Command
from sadik.commands.core.containers import container
from sadik.commands.core.reply_limit import ReplyLimit
from sadik.commands.core.session import CommandError
from sadik.commands.core.values import OK, Reply, size_of
from sadik.commands.monitoring.statistics import CommandStatistics

_ENTRIES_DEFAULT: Final = 10


def slowlog_get(call: Call) -> Reply:
    """SLOWLOG GET [count]: the latest entries first; -1 asks for all."""
    if len(call.arguments) > 3:
        name = as_text(call.arguments[1])
        raise CommandError(
            f"ERR unknown subcommand or wrong number of arguments for '{name}'. Try SLOWLOG HELP."
        )
    count = _ENTRIES_DEFAULT
    if len(call.arguments) == 3:
        refusal = "ERR count should be greater than or equal to -1"
        count = parse_integer(call.arguments[2], refusal)
        if count < -1:
            raise CommandError(refusal)
    entries = call.server.instruments.slow_log.entries
    reply: Reply = [
        [
            entry.id,
            entry.at_s,
            entry.microseconds,
            list(entry.arguments),
            entry.address,
            entry.name,
        ]
        for entry in islice(entries, len(entries) if count == -1 else min(count, len(entries)))
    ]
    # Entries share the name of their client, and the reply has a copy for each.
    ReplyLimit(call.server.limits.output_bytes_max).check(size_of(reply))
    return reply


def slowlog_length(call: Call) -> Reply:
    """SLOWLOG LEN."""
    return len(call.server.instruments.slow_log.entries)


def slowlog_reset(call: Call) -> Reply:
    """SLOWLOG RESET."""
    call.server.instruments.slow_log.entries.clear()
    return OK


def latency_histogram(call: Call) -> Reply:
    """LATENCY HISTOGRAM [command ...]. A container stands for all its subcommands that have run."""
    names = [argument.decode("latin-1").lower() for argument in call.arguments[2:]]
    selected = {
        name: statistics
        for name, statistics in call.server.instruments.command_stats.items()
        if statistics.calls and (not names or name in names or name.partition("|")[0] in names)
    }
    return {name: _histogram(statistics) for name, statistics in selected.items()}


def _histogram(statistics: CommandStatistics) -> Reply:
    return {"calls": statistics.calls, "histogram_usec": dict(statistics.histogram())}


def no_events(call: Call) -> Reply:
    """LATENCY LATEST and HISTORY: no events are kept; the slow log has single commands."""
    return []


def reset_no_events(call: Call) -> Reply:
    """LATENCY RESET [event ...]."""
    return 0


_SLOW: Final = ("admin", "loading", "stale")
_ADMIN: Final = ("admin", "noscript", "loading", "stale")
_GROUP: Final = "server"

ROWS: Final = (
    container(
        "slowlog",
        _GROUP,
        "2.2.12",
        "Inspects the log of slow commands.",
        (
            Command(
                "slowlog|get",
                -2,
                _SLOW,
                0,
                0,
                0,
                _GROUP,
                "2.2.12",
                "Shows the most recent slow commands.",
                slowlog_get,
            ),
            Command(
                "slowlog|len",
                2,
                _SLOW,
                0,
                0,
                0,
                _GROUP,
                "2.2.12",
                "Counts the slow log's entries.",
                slowlog_length,
            ),
            Command(
                "slowlog|reset", 2, _SLOW, 0, 0, 0, _GROUP, "2.2.12", "Clears the slow log.", slowlog_reset
            ),
        ),
    ),
    container(
        "latency",
        _GROUP,
        "2.8.13",
        "Reports command latencies.",
        (
            Command(
                *("latency|histogram", -2, _ADMIN, 0, 0, 0, _GROUP, "7.0.0"),
                "Shows a latency histogram for each command.",
                latency_histogram,
            ),
            Command(
                *("latency|latest", 2, _ADMIN, 0, 0, 0, _GROUP, "2.8.13"),
                "Always empty: see SLOWLOG GET.",
                no_events,
            ),
            Command(
                *("latency|history", 3, _ADMIN, 0, 0, 0, _GROUP, "2.8.13"),
                "Always empty: see SLOWLOG GET.",
                no_events,
            ),
            Command(
                *("latency|reset", -2, _ADMIN, 0, 0, 0, _GROUP, "2.8.13"),
                "Always returns 0: there are no latency events to reset.",
                reset_no_events,
            ),
        ),
    ),
)
