"""``sadik doctor --redis``: checks a running Redis server for compatibility with Sadik.

It reports the commands, settings and keys that Sadik does not support or treats differently. The verdicts are
derived from Sadik's tables of commands and settings, so they stay current when those change.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from typing import Final, Literal, NamedTuple

from rich.text import Text

from sadik.api.resp.commands.settings import SETTABLE
from sadik.api.resp.commands.table import COMMANDS as TABLE
from sadik.cli.backup.commands import reporting_errors
from sadik.cli.output import tables
from sadik.cli.session import people
from sadik.cli.transfer.redis.scan import RedisScan
from sadik.cli.transfer.redis.server import RedisSource, RedisSourceError, RedisUrl, info_number, key_counts
from sadik.cli.transfer.redis.survey import TOGETHER_ADVICE, KeySurvey
from sadik.client.replies import ErrorReply
from sadik.commands.core.command import Command
from sadik.commands.core.containers import find
from sadik.commands.handlers.unsupported import CLUSTER_COMMANDS, refusal
from sadik.config import SETTINGS
from sadik.node.buckets.key_placement import DATABASES
from sadik.plurals import counted
from sadik.rdb import RdbKey


class Diagnosis(NamedTuple):
    """One finding about a Redis. ``calls`` is the number of calls of the commands that it names."""

    verdict: Literal["missing", "different", "operations", "unchecked"]
    names: list[str]
    detail: str
    calls: int | None = None


_HEADINGS: Final = {
    "missing": ("Not supported by Sadik:", "red"),
    "different": ("Different in Sadik:", "yellow"),
    "operations": ("Unsupported administration and replication commands:", ""),
    "unchecked": ("Not checked:", "yellow"),
}
_DIFFERENCES: Final[dict[str, Callable[[Command], bool]]] = {
    "available only on the Redis Cluster port (docs/clients.md)": lambda row: (
        row.word.partition(b"|")[0] in CLUSTER_COMMANDS
    ),
    "a script's keys must be colocated (docs/transactions.md)": lambda row: row.is_script,
    "only keys that share a coordinator are isolated (docs/transactions.md#multi)": lambda row: (
        row.group == "transactions"
    ),
    "two clients may pop the same element during a network partition (docs/consistency.md)": lambda row: (
        row.writes and (row.blocks or "pop" in row.name)
    ),
    "multi-key writes are not always atomic (docs/redis.md#several-keys)": lambda row: (
        row.writes and row.uses_data and (not row.has_one_key or row.count_at > 0)
    ),
    "both sides of a network partition may acquire an NX lock, unless the bucket is strongly consistent "
    "(docs/consistency.md)": (lambda row: row.name == "set" or row.name.endswith("nx")),
    "two clients may get the same number during a network partition (docs/consistency.md)": lambda row: (
        "incr" in row.name or "decr" in row.name
    ),
    "only one replica of each key is read (docs/redis.md#the-whole-keyspace)": lambda row: (
        row.name in ("scan", "keys", "dbsize", "randomkey")
    ),
    "use the write quorum W instead (docs/redis.md#other-commands)": lambda row: row.name.startswith("wait"),
}
"""Differences from Redis, each with a predicate on a command table row. The first match applies."""

_COUNTERPARTS: Final[dict[str, tuple[tuple[str, ...], str]]] = {
    "appendfsync": (("everysec", "no"), "start the nodes with --sync always"),
    "maxclients": (("10000",), "start the nodes with --resp-connections-max {}"),
    "maxmemory": (("0",), "CONFIG SET maxmemory limits one bucket; --memory-max limits a node"),
    "maxmemory-policy": (("noeviction",), "CONFIG SET turns one bucket into a cache (docs/caches.md)"),
    "min-replicas-to-write": (("0",), "use the bucket's write quorum W instead (docs/consistency.md)"),
    "notify-keyspace-events": (("",), "send the same CONFIG SET to any node"),
    "timeout": (("0",), "start the nodes with --resp-idle-timeout-ms {}000"),
    "tls-port": (("0",), "start the nodes with --tls-cert and --tls-key (docs/security.md)"),
    "unixsocket": (("",), "Sadik accepts only TCP connections"),
    "lua-time-limit": (("5000",), "--resp-script-max-ms sets the script timeout (docs/transactions.md)"),
    "proto-max-bulk-len": (
        (str(512 << 20),),
        f"values are limited to {tables.size(SETTINGS['value_bytes_max'].default)} (--value-bytes-max)",
    ),
}
"""For each setting the values that need no action, and the action for other values."""
_KEYS_NAMED: Final = 20
_IGNORED_SETTINGS: Final = ("lazyfree-", "save")
"""Prefixes of ignored settings. Their defaults differ between versions, and no client notices them."""


def check_redis(url: str, *, as_json: bool, reads_data: bool = True) -> int:
    """Compare a running Redis with Sadik, and print the findings. Returns the exit code."""
    with reporting_errors():
        server, calls, diagnoses = _examine(source := RedisUrl.parse(url))
        if reads_data:
            diagnoses += _data_findings(source)
    if as_json:
        findings = [finding._asdict() for finding in diagnoses]
        print(json.dumps({"server": server, "commands": calls, "findings": findings}, indent=2))
    else:
        _print(server, calls, diagnoses)
    return int(any(finding.verdict == "missing" for finding in diagnoses))


def _examine(url: RedisUrl) -> tuple[str, Counter[str], list[Diagnosis]]:
    """The server's name and version, the calls of each command, and the findings."""
    with closing(RedisSource(url)) as redis:
        info, calls = redis.info(), Counter[str]()
        for address in redis.primaries() if info.get("cluster_enabled") == "1" else [url.address]:
            with closing(RedisSource(url, address)) as primary:
                for name, statistics in primary.info(b"commandstats").items():
                    calls[name.removeprefix("cmdstat_")] += info_number(statistics, "calls")
        if not (calls := +calls):
            raise redis.failure("reports no command statistics in INFO commandstats")
        findings = [
            *_command_findings(redis, calls),
            *_content_findings(info),
            *_setting_findings(redis, info),
        ]
    product = "valkey" if "valkey_version" in info else "redis"
    return f"{product.title()} {info.get(f'{product}_version', '')} at {url.address}", calls, findings


def _command_findings(redis: RedisSource, calls: Counter[str]) -> Iterator[Diagnosis]:
    """One finding for all commands with the same verdict and reason."""
    findings: dict[tuple[str, str], Diagnosis] = {}
    for name, count in calls.most_common():
        if name == "scan" and "dump" in calls:
            # An import or an earlier check has read the keys.
            continue
        words = name.encode().split(b"|")
        if (row := find(TABLE, words)) is None:
            reason = str(refusal(words) or "").partition(": ")[2] or "no such command"
            finding = Diagnosis("operations" if _is_for_operators(redis, name) else "missing", [], reason)
        elif difference := next((text for text, fits in _DIFFERENCES.items() if fits(row)), None):
            finding = Diagnosis("different", [], difference)
        else:
            continue
        finding = findings.get((finding.verdict, finding.detail), finding)
        names = [*finding.names, name.upper().replace("|", " ")]
        findings[finding.verdict, finding.detail] = finding._replace(
            names=names, calls=(finding.calls or 0) + count
        )
    yield from findings.values()


def _is_for_operators(redis: RedisSource, name: str) -> bool:
    match redis.reply_to(b"COMMAND", b"INFO", name.encode()):
        case [[_, _, _, _, _, _, [*categories], *_]]:
            return b"@admin" in categories
    return False


def _content_findings(info: Mapping[str, str]) -> Iterator[Diagnosis]:
    if beyond := [f"database {number}" for number in key_counts({**info}) if number >= len(DATABASES)]:
        detail = f"SELECT accepts 0 to {len(DATABASES) - 1}; use a named bucket (docs/buckets.md)"
        yield Diagnosis("missing", beyond, detail)
    if info.get("number_of_functions", "0") != "0":
        yield Diagnosis("missing", ["functions"], "skipped on import; send scripts with EVAL")
    if info.get("cluster_enabled") == "1":
        yield Diagnosis("different", ["Redis Cluster"], "served on a separate port (docs/clients.md)")
    if info.get("role") == "slave":
        yield Diagnosis("unchecked", ["the primary"], "this server is a replica, so its workload differs")


def _data_findings(url: RedisUrl) -> Iterator[Diagnosis]:
    """The keys that nodes with default limits refuse, and the job queues that need their keys together."""
    survey, refused = KeySurvey(), 0
    try:
        for scanned in RedisScan(url, url.database):
            if scanned.key is None:
                continue
            reason = survey.add(b"%d" % scanned.db, scanned) if isinstance(scanned, RdbKey) else scanned.what
            if reason and (refused := refused + 1) <= _KEYS_NAMED:
                yield Diagnosis(
                    "missing", [f"key {tables.preview(scanned.key)} of database {scanned.db}"], reason
                )
    except RedisSourceError as error:
        yield Diagnosis("unchecked", ["keys"], str(error))
    if refused > _KEYS_NAMED:
        yield Diagnosis("missing", [counted(refused - _KEYS_NAMED, "more key")], "skipped on import")
    for database, queue in survey.queues.items():
        yield Diagnosis("different", [f"{queue} in database {database.decode()}"], TOGETHER_ADVICE)


def _setting_findings(redis: RedisSource, info: Mapping[str, str]) -> Iterator[Diagnosis]:
    # Each setting is asked for by its name, so no password leaves Redis.
    names = sorted(name for name in {*SETTABLE, *_COUNTERPARTS} if not name.startswith(_IGNORED_SETTINGS))
    replies = list(redis.pipeline([[b"CONFIG", b"GET", name.encode()] for name in names]))
    if isinstance(replies[0], ErrorReply):
        yield Diagnosis("unchecked", ["settings"], "Redis rejects CONFIG GET, and INFO shows only a few")
    inert = []
    for name, reply in zip(names, replies, strict=True):
        match reply:
            case [_, bytes(given)]:
                value = given.decode(errors="replace")
            case _ if name.startswith("max") and name.replace("-", "_") in info:
                value = info[name.replace("-", "_")]
            case _:
                continue
        setting, shown = SETTABLE.get(name), f"{name} {value}"
        if name in _COUNTERPARTS:
            usual, action = _COUNTERPARTS[name]
            if value not in usual:
                reason = _why_refused(name, value)
                yield Diagnosis("missing" if reason else "different", [shown], reason or action.format(value))
        elif setting is not None and setting.apply is None and value != setting.default:
            inert.append(shown)
    if inert:
        yield Diagnosis("different", inert, "no effect in Sadik")


def _why_refused(name: str, value: str) -> str:
    """The reason why CONFIG SET of Sadik refuses a value, or an empty text."""
    try:
        if name in SETTABLE:
            SETTABLE[name].parse(value)
    except ValueError as reason:
        return str(reason)
    return ""


def _print(server: str, calls: Counter[str], findings: list[Diagnosis]) -> None:
    console = people()
    total = f"{counted(calls.total(), 'call')} of {counted(len(calls), 'command')}"
    console.print(f"{tables.printable(server.encode())} reports {total}.")
    if not any(finding.verdict == "missing" for finding in findings):
        console.print(Text("Sadik supports every command that its applications have used.", style="green"))
    for verdict, (heading, style) in _HEADINGS.items():
        if listed := [finding for finding in findings if finding.verdict == verdict]:
            console.print(Text(f"\n{heading}", style=f"bold {style}"))
        for finding in listed:
            count = "" if finding.calls is None else f" ({counted(finding.calls, 'call')})"
            line = f"  {', '.join(finding.names)}{count}\n      {finding.detail}"
            console.print(tables.printable(line.encode(), kept="\n"))
