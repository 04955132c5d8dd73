"""Log lines become readable, deduplicated events; lines about waiting or reading are dropped."""

from __future__ import annotations

import json

import pytest

from sadik.api.logs import LogEvent
from sadik.api.overview.events import EVENTS_MAX, events_of, in_words
from sadik.ids import NodeId


def audit(change: str, given: dict[str, object], user: str = "default", outcome: str = "done") -> str:
    """A line of the audit log, as ``api/audit.py`` writes it."""
    return f"{change} {json.dumps(given, separators=(',', ':'))} by {user} from 127.0.0.1:5000: {outcome}"


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("node n3 is down: closed by the other side", "node n3 is down"),
        ("layout 2: rebalancing complete", "layout 2: rebalancing complete"),
        ("1 hints for node n3 are delivered", "1 hint for node n3 is delivered"),
        ("21 hints for node n3 are delivered", "21 hints for node n3 are delivered"),
        ("1 hints for n3 are not kept: disks are full", "1 hint for n3 is not kept: disks are full"),
        ("anti-entropy with node n2: 1 keys repaired", "anti-entropy with node n2: 1 key repaired"),
        ("layout 3: node n1 goes from 2 to 1 processes", "layout 3: node n1 goes from 2 to 1 process"),
        (
            "layout 3: changing node n1 from 2 to 1 processes",
            "layout 3: changing node n1 from 2 to 1 process",
        ),
        ("node n3 asks for the facts of the cluster", ""),
        ("node n3 is asking to join the cluster", ""),
        ("hinted handoff to node n3 will be retried in 2.0 s: n3: no answer", ""),
        ("asking 127.0.0.1:7381 which cluster to join", ""),
        ("node n3 at 127.0.0.1:7401, attempt 8: cannot be reached: Connection refused", ""),
        ("hints for n3 wait for 2.0 s: the view has changed", ""),
        (audit("POST /v1/hints/wait", {"timeout_ms": 5}), ""),
        (audit("POST /v1/layout/stage", {"action": "join", "node": "n3"}), ""),
        (audit("POST /v1/layout/commit", {"version": 2, "force": False}), ""),
        (audit("POST /v1/members/remove", {"node": "n3"}), "node n3 was removed from the cluster"),
        (
            audit("POST /v1/repair", {}, outcome="unknown"),
            "an anti-entropy repair was requested (outcome unknown)",
        ),
        (audit("POST /v1/users", {"action": "add", "name": "ann"}, "bob"), "user ann was added by bob"),
        (audit("PUT /v1/buckets/a%20b", {"n": 2}), "bucket a b was reconfigured"),
        (audit("PATCH /v1/buckets/a%20b", {"w": 2}), "bucket a b was reconfigured"),
        (audit("FLUSHDB", {"buckets": ["shop"]}, "ann"), "bucket shop was flushed by ann"),
        (audit("CONFIG SET", {"slowlog-max-len": "7"}), "settings were changed"),
        (audit("POST /v1/later", {}), "POST /v1/later"),
        # An audit line that was truncated because it was too long.
        (audit("POST /v1/users", {"action": "set", "name": "x" * 300})[:300], "a user was changed"),
    ],
)
def test_log_lines_become_event_texts(line: str, words: str) -> None:
    assert in_words(line) == words


def test_line_logged_by_several_nodes_at_once_is_one_event() -> None:
    """Newest first, by the reader's clock; a node that goes down twice yields two events."""
    down, minute = "node n3 is down", 60_000
    logs = {
        NodeId("n1"): (0, [LogEvent(1000, "info", down), LogEvent(minute, "info", down)]),
        # Its clock is ahead by half a second.
        NodeId("n2"): (500, [LogEvent(1600, "info", down), LogEvent(2000, "warning", "a disk is slow")]),
    }
    assert events_of(logs) == [
        {"time_ms": minute, "level": "info", "text": down, "nodes": ["n1"]},
        {"time_ms": 1500, "level": "warning", "text": "a disk is slow", "nodes": ["n2"]},
        {"time_ms": 1000, "level": "info", "text": down, "nodes": ["n1", "n2"]},
    ]
    many = [LogEvent(number, "info", str(number)) for number in range(2 * EVENTS_MAX)]
    assert [event["time_ms"] for event in events_of({NodeId("n1"): (0, many)})] == list(
        range(2 * EVENTS_MAX - 1, EVENTS_MAX - 1, -1)
    )
