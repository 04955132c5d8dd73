"""Metrics of the RESP server; INFO shows them too.

This module is compiled (``instruments.pxd``).
"""

from __future__ import annotations

import re
from collections import Counter
from typing import Final

from sadik.commands.core.values import Failure
from sadik.commands.monitoring.client_errors import ClientErrors
from sadik.commands.monitoring.statistics import CommandStatistics, SlowLog
from sadik.env.on_demand import OnDemand
from sadik.errors import Overloaded
from sadik.metrics.children import CounterChild
from sadik.metrics.instruments import COUNTS, SECONDS
from sadik.metrics.registry import Registry
from sadik.node.buckets.bucket import Bucket

KINDS: Final = frozenset(
    [
        *("BADCONTEXT", "BUSY", "CLOCK", "CONDITION", "CORRUPT", "CROSSSLOT", "ERR", "EXECABORT", "INTERNAL"),
        *("INVALIDOBJ", "LIMIT", "LOADING", "MOVED", "NOAUTH", "NOPERM", "NOPROTO", "NOSCRIPT", "NOTBUSY"),
        *("OOM", "QUOTA", "STORAGE", "THROTTLED", "UNAVAILABLE", "WRONGPASS", "WRONGTYPE"),
        *("BUSYGROUP", "BUSYKEY", "NOGROUP", "NOQUORUM", "UNBLOCKED"),
    ]
)
"""The error codes that Sadik itself returns."""
INVENTED_MAX: Final = 128
"""The maximum number of other error codes that INFO counts by name. Scripts may invent any number.

Such a code may be a stored value, and every user may read the Prometheus metrics. The metrics therefore count
it as ERR.
"""
_KIND: Final = re.compile(r"([A-Za-z][A-Za-z0-9_]{0,30}) ")

_OPERATOR_COMMANDS: Final = ("sadik.bucket|set", "config|set")
"""These changes can be refused while all clients are served, so they do not count as client errors."""


class RespInstruments:
    """The instruments of one RESP server; the batcher adds a whole batch to them at once.

    Attributes:
        client_errors: The HTTP server counts its errors there, too.
        command_stats: The statistics of each command, since startup or CONFIG RESETSTAT.
        slow_log: The commands that took longest, for SLOWLOG.
        operations_s, input_s, output_s: Commands, and bytes from and to clients, in the last whole second.
    """

    def __init__(self, registry: Registry) -> None:
        self._commands = registry.counter(
            "sadik_resp_commands_total", "Commands run, by name.", labels=("command",)
        )
        self._errors = registry.counter(
            "sadik_resp_errors_total",
            "Error replies, by error code, including those for rejected commands. Custom codes from scripts "
            "count as `ERR`.",
            labels=("code",),
        )
        self.client_errors = ClientErrors(registry)
        outcomes = registry.counter(
            "sadik_resp_replies_total", "Replies to commands, by outcome: ok or error.", labels=("outcome",)
        )
        self.ok_replies = outcomes.labels("ok")
        self.error_replies = outcomes.labels("error")
        looked_up = registry.counter(
            "sadik_resp_lookups_total", "Keys read by commands, by outcome: hit or miss.", ("outcome",)
        )
        self.hits = looked_up.labels("hit")
        self.misses = looked_up.labels("miss")
        connections = registry.counter(
            "sadik_resp_connections_total",
            "Client connections, by outcome: accepted, refused (too many connections), cut_off (the client "
            "did not read its replies).",
            labels=("fate",),
        )
        self.accepted = connections.labels("accepted")
        self.refused = connections.labels("refused")
        self.cut_off = connections.labels("cut_off")
        self.protocol_errors = registry.counter(
            "sadik_resp_protocol_errors_total", "Connections closed because of a RESP protocol error."
        ).child
        volume = registry.counter(
            "sadik_resp_bytes_total", "Bytes read from and written to clients.", labels=("direction",)
        )
        self.bytes_in = volume.labels("in")
        self.bytes_out = volume.labels("out")
        self.latency = registry.histogram(
            "sadik_resp_request_seconds",
            "Request latency, from reading the request to sending its reply, including the wait for a "
            "quorum.",
            SECONDS,
        ).child
        self.batch_operations = registry.histogram(
            "sadik_resp_batch_operations", "Fast-path operations per batch.", COUNTS
        ).child
        self._invented = Counter[str]()
        self.command_stats: dict[str, CommandStatistics] = OnDemand(
            lambda name: CommandStatistics(self._commands.labels(name))
        )
        self.slow_log = SlowLog()
        self.operations_s = self.input_s = self.output_s = 0.0
        self._rated = (0, 0, 0, 0)
        self.expired_at_reset = 0
        self._at_reset: dict[CounterChild, int] = {}

    # Counting.

    def count_lookups(self, bucket: Bucket, hits: int, misses: int) -> None:
        """Count the keys that reads have found, and have not found."""
        self.hits.value += hits
        self.misses.value += misses
        bucket.hits += hits
        bucket.misses += misses

    def failed(self, name: str, reply: Failure, *, is_sent: bool = True) -> None:
        """Count an error reply to a command that ran."""
        self.command_stats[name].failed += 1
        self.error(reply, is_sent=is_sent and name not in _OPERATOR_COMMANDS)

    def rejected(self, name: str, reply: Failure, count: int = 1, *, is_sent: bool = True) -> None:
        """Count error replies to a command that did not run; ``name`` is empty for an unknown one."""
        if name:
            self.command_stats[name].rejected += count
        self.error(reply, count, is_sent=is_sent)

    def error(self, reply: Failure, count: int = 1, *, is_sent: bool = True) -> None:
        """Count an error reply that was given ``count`` times.

        Args:
            is_sent: Count it in ``client_errors`` too. False for a command of an HTTP request, whose response
                the HTTP server counts, and for ``_OPERATOR_COMMANDS``.
        """
        matched = _KIND.match(reply.value)
        kind = "ERR" if matched is None else matched[1]
        if kind not in KINDS:
            if kind in self._invented or len(self._invented) < INVENTED_MAX:
                self._invented[kind] += count
            kind = "ERR"
        self.error_replies.value += count
        self._errors.labels(kind).value += count
        if is_sent:
            self.client_errors.add(kind, count)

    def refuse_connection(self, reply: Failure) -> None:
        """Count a connection rejected at the connection limit. As in Redis, its error code is ERR."""
        self.refused.value += 1
        self.error(reply, is_sent=False)
        self.client_errors.add(Overloaded.code)

    # For INFO.

    def rate(self, now_ns: int) -> None:
        """Update the rates of commands and bytes per second, over the time since the last call."""
        totals = (now_ns, self.commands_processed, self.bytes_in.value, self.bytes_out.value)
        seconds = (now_ns - self._rated[0]) / 1e9
        if seconds > 0:
            # CONFIG RESETSTAT may have come in between.
            self.operations_s, self.input_s, self.output_s = (
                max(now - before, 0) / seconds
                for now, before in zip(totals[1:], self._rated[1:], strict=True)
            )
        self._rated = totals

    @property
    def commands_processed(self) -> int:
        """Commands that ran since the start, or since CONFIG RESETSTAT."""
        return sum(stats.calls for stats in self.command_stats.values())

    def errors(self, *, with_invented: bool = True) -> dict[str, int]:
        """The error replies by code, since the start or since CONFIG RESETSTAT.

        Args:
            with_invented: Names the codes that scripts have invented. Otherwise they count as ERR.
        """
        counts = {code: self.since_reset(child) for (code,), child in self._errors.children()}
        if with_invented and self._invented:
            counts |= {"ERR": counts["ERR"] - self._invented.total(), **self._invented}
        return {code: count for code, count in counts.items() if count}

    def since_reset(self, counter: CounterChild) -> int:
        """A counter's growth since the start or since CONFIG RESETSTAT."""
        return counter.value - self._at_reset.get(counter, 0)

    def reset_also(self, counter: CounterChild) -> None:
        """Reset one more counter for INFO. Call this after ``reset``."""
        self._at_reset[counter] = counter.value

    def reset(self, expired: int) -> None:
        """Start INFO's counters again (CONFIG RESETSTAT); those of Prometheus never fall.

        Args:
            expired: Expired keys that the node has removed so far.
        """
        self.expired_at_reset = expired
        self._invented.clear()
        counters = (self.accepted, self.refused, self.bytes_in, self.bytes_out, self.hits, self.misses)
        self._at_reset = {counter: counter.value for counter in counters}
        self._at_reset |= {child: child.value for _, child in self._errors.children()}
        self.command_stats.clear()
