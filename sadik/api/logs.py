"""Logging to standard error, one line per event, as text or JSON.

The most recent lines are kept for the cluster overview.

Repeated lines are rate-limited, because other nodes, clients and timers can trigger the same line
indefinitely. A warning is written the first time, and then once per minute with the number of suppressed
repetitions.

Clients, peers and files also control parts of a line's text. Both formats escape every unprintable character,
so no text can send commands to a terminal or forge a line of its own.
"""

from __future__ import annotations

import datetime
import json
import logging
import re
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import msgspec

from sadik.api.audit import LOGGER as AUDIT
from sadik.commands.handlers.lua.interpreter import LOGGER as SCRIPTS
from sadik.config import LogConfig
from sadik.env import standard_streams

INTERVAL_S: Final = 60.0
EQUAL_EVENTS_MAX: Final = 10
"""The most equal info lines in one interval. A node that goes down and returns causes two."""
LINES_MAX: Final = 50
"""The most different lines from one call site in one interval. Clients may control their text."""

EVENTS_MAX: Final = 30
"""The number of events kept for the overview, whatever the log level.

Lines of clients' scripts are not kept, because they would displace the node's own.
"""
_EVENT_CHARACTERS_MAX: Final = 300
_SAME_SUBJECT_MS: Final = 2000
"""An event replaces an earlier one with the same ``subject`` within this time.

Two nodes that dial each other at once see each other go down and return.
"""

# Matches the parts that are ignored when lines are compared: counts, durations and ephemeral ports.
_VARYING: Final = re.compile(r"(?<![^\s(])\d+(?:\.\d+)?(?=[\s,;:)]|\Z)|(?<=:)(?:3[2-9]|[4-6]\d)\d{3}(?!\d)")


class LogEvent(NamedTuple):
    """A log line of Sadik's own; ``level`` is info, warning, error or critical."""

    time_ms: int
    level: str
    text: str


@dataclass(slots=True)
class _CallSite:
    """The lines that one place in the code has logged since ``began_s``."""

    began_s: float
    lines: dict[str, int] = field(default_factory=dict)
    left_out: int = 0


class RepeatFilter:
    """Suppresses repeated log records.

    An admitted record gets ``left_out``, the number suppressed before it.
    """

    def __init__(self) -> None:
        self._call_sites: dict[tuple[str, int], _CallSite] = {}

    def admit(self, record: logging.LogRecord) -> bool:
        """True if a record is written. Otherwise it is counted as a repetition."""
        record.left_out = 0
        if record.levelno <= logging.DEBUG or record.name == AUDIT:
            return True
        site = self._call_sites.setdefault((record.pathname, record.lineno), _CallSite(record.created))
        if not 0 <= record.created - site.began_s < INTERVAL_S:
            site.began_s = record.created
            site.lines.clear()
        text = record.getMessage()
        if record.exc_info:
            text += repr(record.exc_info[1])
        text = _VARYING.sub("", text)
        equal = site.lines.get(text, 0)
        most = 1 if record.levelno >= logging.WARNING else EQUAL_EVENTS_MAX
        if equal >= most or (not equal and len(site.lines) >= LINES_MAX):
            site.left_out += 1
            return False
        site.lines[text] = equal + 1
        record.left_out, site.left_out = site.left_out, 0
        return True


class _Formatter(logging.Formatter):
    """A format whose lines name the process, on a node of several processes."""

    def __init__(self, process: int = 0) -> None:
        super().__init__()
        self._process = process


class _TextFormatter(_Formatter):
    def format(self, record: logging.LogRecord) -> str:
        when = _time(record)
        text = " ".join(record.getMessage().splitlines())
        if left_out := getattr(record, "left_out", 0):
            text += f" ({left_out} similar lines suppressed)"
        if record.exc_info:
            text += " | " + " | ".join(self.formatException(record.exc_info).splitlines())
        process = f"[{self._process}] " if self._process else ""
        return _printable(f"{when} {record.levelname.lower()} {record.name} {process}{text}")


class _JsonFormatter(_Formatter):
    def format(self, record: logging.LogRecord) -> str:
        event: dict[str, object] = {
            "time": _time(record),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if self._process:
            event["process"] = self._process
        event.update(getattr(record, "facts", {}))
        if left_out := getattr(record, "left_out", 0):
            event["left_out"] = left_out
        if record.exc_info:
            event["exception"] = self.formatException(record.exc_info)
        # msgspec's encoder would refuse a lone surrogate, and the line would be lost.
        line = json.dumps(msgspec.to_builtins(event), ensure_ascii=False, separators=(",", ":"))
        return _printable(line, _json_escape)


class _Handler(logging.Handler):
    """Writes lines to standard error. If lines could not be written, a later line gives their number."""

    def __init__(self, level: int) -> None:
        super().__init__()
        self.events: deque[LogEvent] = deque(maxlen=EVENTS_MAX)
        self._last_by_subject: dict[str, LogEvent] = {}
        self._written_from = level
        self._repeats = RepeatFilter()
        self._lost = 0

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if not self._repeats.admit(record):
                return
            if record.levelno >= logging.INFO and record.name.startswith("sadik.") and record.name != SCRIPTS:
                self._keep(_event(record), getattr(record, "subject", ""))
            if record.levelno < self._written_from and record.name != AUDIT:
                return
            if self._lost and self._write(_lost_lines(self._lost, record.created)):
                self._lost = 0
            if self._lost or not self._write(record):
                self._lost += 1
        except Exception:  # noqa: BLE001  A log line that cannot be formatted is no error of what logs it.
            self.handleError(record)

    def _keep(self, event: LogEvent, subject: str) -> None:
        before = self._last_by_subject.get(subject) if subject else None
        if before and event.time_ms - before.time_ms < _SAME_SUBJECT_MS and before in self.events:
            self.events.remove(before)
        if subject:
            self._last_by_subject[subject] = event
        self.events.append(event)

    def _write(self, record: logging.LogRecord) -> bool:
        return standard_streams.tell(self.format(record) + "\n")


def configure_logging(config: LogConfig) -> deque[LogEvent]:
    """Log to standard error from ``config.level`` on. Returns the live queue of the latest events."""
    level = logging.getLevelNamesMapping()[config.level.upper()]
    handler = _Handler(level)
    handler.setFormatter((_JsonFormatter if config.format == "json" else _TextFormatter)(config.process))
    logging.basicConfig(level=min(level, logging.INFO), handlers=[handler], force=True)
    # One line per request would cost more than the request.
    logging.getLogger("aiohttp.access").disabled = True
    return handler.events


def announce(text: str, config: LogConfig, level: int = logging.INFO) -> None:
    """Write a line at any log level, such as the ready line or the reason for an exit."""
    if config.format == "json":
        record = logging.LogRecord("sadik.process", level, __file__, 0, text, None, None)
        text = _JsonFormatter(config.process).format(record)
    standard_streams.tell(f"{_printable(text)}\n")


def _event(record: logging.LogRecord) -> LogEvent:
    text = _printable(" ".join(record.getMessage().split()))
    return LogEvent(int(record.created * 1000), record.levelname.lower(), text[:_EVENT_CHARACTERS_MAX])


def _python_escape(character: str) -> str:
    return ascii(character)[1:-1]


def _json_escape(character: str) -> str:
    # Bytes of a request that are not UTF-8 come as lone surrogates, which strict JSON parsers reject.
    return json.dumps(character.encode(errors="backslashreplace").decode())[1:-1]


def _printable(text: str, escape: Callable[[str], str] = _python_escape) -> str:
    """Replace each unprintable character by its escape sequence."""
    if text.isprintable():
        return text
    return text.translate(
        {ord(character): escape(character) for character in set(text) if not character.isprintable()}
    )


def _lost_lines(count: int, created: float) -> logging.LogRecord:
    text = "dropped %d log lines because standard error was not accepting output"
    record = logging.LogRecord("sadik.logs", logging.WARNING, __file__, 0, text, (count,), None)
    record.created = created
    return record


def _time(record: logging.LogRecord) -> str:
    moment = datetime.datetime.fromtimestamp(record.created, datetime.UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
