"""The event log of a run: its hash and its readable lines."""

from __future__ import annotations

from typing import Any

from sadik.sim.records.trace import EventLog

CLIENT, NODE = "127.9.0.3", "n1"


def event_log(*details: object, at_s: float = 1.0, sink: list[str] | None = None) -> EventLog:
    trace = EventLog(lambda: at_s, None if sink is None else sink.append)
    trace.note("fault", *details)
    trace.touched(NODE, "write", "/data/log", 10)
    trace.sent(CLIENT, NODE, 1, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", False)
    return trace


def test_hash_identifies_the_sequence_of_events() -> None:
    """It is the same with and without a sink for the readable lines."""
    first = event_log("crash", "n1")
    assert first.events == 3
    assert event_log("crash", "n1").hexdigest() == first.hexdigest()
    assert event_log("crash", "n1", sink=[]).hexdigest() == first.hexdigest()
    others = {event_log("crash", "n2").hexdigest(), event_log("crash", "n1", at_s=1.5).hexdigest()}
    assert len(others | {first.hexdigest()}) == 3


def test_events_after_stop_are_ignored() -> None:
    trace = event_log("crash")
    before = trace.hexdigest()
    trace.stop()
    trace.note("fault", "late")
    trace.touched(NODE, "write", "/data/log", 10)
    trace.sent(CLIENT, NODE, 1, b"late", False)
    assert (trace.events, trace.hexdigest()) == (3, before)


def test_lines_name_clients_and_omit_resp_length_prefixes() -> None:
    lines: list[str] = []
    trace = event_log("crash", b"k\xff", sink=lines)
    trace.tell("note", "for readers alone")
    assert [line.split(maxsplit=1)[1] for line in lines] == [
        "fault    crash k\\xff",
        "disk     n1 write /data/log 10",
        "send     c2 > n1  GET k",
        "note     for readers alone",
    ]
    assert trace.hexdigest() == event_log("crash", b"k\xff").hexdigest()


def test_invalid_frame_is_logged_without_an_error() -> None:
    lines: list[str] = []
    trace = EventLog(lambda: 0.0, lines.append)
    trace.sent("n1", "n2", 1, b"\x00" * 64, True)
    assert "64 bytes" in lines[0]


def test_each_detail_of_a_message_or_a_disk_operation_changes_the_hash() -> None:
    events: list[tuple[Any, ...]] = [
        *(("a", "b", 1, b"data", True), ("a", "b", -1, b"data", True), ("a", "b", 1, b"atad", True)),
        *(("a", "write", "/x", 1), ("b", "write", "/x", 1), ("a", "sync", "/x", 1), ("a", "write", "/y", 1)),
        *(("a", "write", "/x", 2), ("aw", "rite", "/x", 1)),
    ]
    hashes = set()
    for event in events:
        trace = EventLog(lambda: 1.0)
        (trace.sent if len(event) == 5 else trace.touched)(*event)
        hashes.add(trace.hexdigest())
    assert len(hashes) == len(events)
