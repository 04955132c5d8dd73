"""Builds the overview's list of cluster events from the nodes' log lines.

Lines about waits and reads are omitted, and audit log lines are rewritten as sentences. The lines are parsed
as text, so those of nodes that run earlier versions are understood too.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote

from sadik.api.logs import LogEvent
from sadik.ids import NodeId

EVENTS_MAX: Final = 50
_SAME_EVENT_MS: Final = 10_000
"""Equal lines of several nodes within this time are one event. Nodes notice a failure at different times."""
_LEFT_OUT: Final = re.compile(
    r"asking .* which cluster to join|node \S+ asks for the facts of the cluster|hints for \S+ wait for "
    r"|node \S+ is asking to join the cluster|hinted handoff to node \S+ will be retried "
    r"|.*, attempt \d+: "
)
_DOWN: Final = re.compile(r"(node \S+ is down): ")
"""Matches the line about a dead node without its reason, which differs between nodes."""
_AUDIT: Final = re.compile(
    r"(?P<change>(?:POST|PUT|PATCH|DELETE) /\S+|FLUSH\w+|CONFIG SET) (?P<given>\{.*?)"
    r"(?: by (?P<user>\S+) from \S*: (?P<outcome>done|unknown))?\Z"
)
_CHANGES: Final = {
    # The log has another line for each node that joins or leaves.
    "POST /v1/layout/stage": "",
    "DELETE /v1/layout/stage": "",
    "POST /v1/layout/commit": "",
    "POST /v1/hints/wait": "",
    "DELETE /v1/checkpoints": "",
    "POST /v1/checkpoints": "a backup started on this node",
    "POST /v1/members/remove": "node {node} was removed from the cluster",
    "POST /v1/links": "the links between sites were changed",
    "POST /v1/leave": "this node left the cluster",
    "POST /v1/repair": "an anti-entropy repair was requested",
    "POST /v1/moves": "the rebalancing rate limit was set to {bytes_per_second_max} bytes per second",
    "FLUSHALL": "all databases were flushed",
    "CONFIG SET": "settings were changed",
}
_ONE_IN_PLURAL: Final = re.compile(r"(?<!\S)(1 (?:hint|key|own record|partition|process|set))e?s\b")
_SINGULARS: Final = {"are": "is", "have": "has", "their": "its", "begin": "begins", "keys": "key"}
_USERS: Final = {"add": "added", "set": "changed", "remove": "removed"}


def in_words(line: str) -> str:
    """A log line as the text of an event; empty if the line is no event."""
    if _LEFT_OUT.match(line):
        return ""
    if down := _DOWN.match(line):
        return down[1]
    if audit := _AUDIT.match(line):
        arguments: dict[str, Any] = {}
        # A long line has been cut.
        with suppress(ValueError):
            arguments = json.loads(audit["given"])
        text = _change(audit["change"].partition("?")[0], arguments)
        by = f" by {audit['user']}" if audit["user"] not in (None, "default") else ""
        return f"{text}{by}{' (outcome unknown)' * (audit['outcome'] == 'unknown')}" if text else ""
    return _in_singular(line)


def _in_singular(line: str) -> str:
    """Make a line agree with a count of 1. Logs always use the plural, so their text can be searched."""
    if (count := _ONE_IN_PLURAL.search(line)) is None:
        return line
    rest = line[count.end() :]
    if not count.start():
        # The counted noun is the subject, up to the end of its clause.
        clause = re.split(r"[:.] ", rest, maxsplit=1)[0]
        rest = " ".join(_SINGULARS.get(word, word) for word in clause.split(" ")) + rest[len(clause) :]
    return line[: count.start()] + count[1] + rest


def _change(change: str, arguments: Mapping[str, Any]) -> str:
    if change.startswith(("PUT /v1/buckets/", "PATCH /v1/buckets/")):
        return f"bucket {unquote(change.rpartition('/')[2])} was reconfigured"
    if change == "POST /v1/users":
        user = f"user {arguments['name']}" if "name" in arguments else "a user"
        return f"{user} was {_USERS.get(arguments.get('action', ''), 'changed')}"
    if change == "FLUSHDB":
        return f"bucket {', '.join(arguments.get('buckets', []))} was flushed"
    try:
        return _CHANGES.get(change, change).format_map(arguments)
    except KeyError:
        return change


def events_of(logs: Mapping[NodeId, tuple[int, Iterable[LogEvent]]]) -> list[dict[str, Any]]:
    """The latest events of all nodes, the newest first. Equal events within seconds are merged.

    Args:
        logs: For each node, the lead of its clock in milliseconds, and its events.
    """
    merged: list[dict[str, Any]] = []
    newest: dict[str, dict[str, Any]] = {}
    for time_ms, node, level, text in sorted(
        (event.time_ms - ahead_ms, node, event.level, text)
        for node, (ahead_ms, events) in logs.items()
        for event in events
        if (text := in_words(event.text))
    ):
        previous = newest.get(text)
        if previous and time_ms - previous["time_ms"] < _SAME_EVENT_MS and node not in previous["nodes"]:
            previous["nodes"].append(node)
            continue
        newest[text] = {"time_ms": time_ms, "level": level, "text": text, "nodes": [node]}
        merged.append(newest[text])
    return merged[: -EVENTS_MAX - 1 : -1]
