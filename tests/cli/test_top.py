"""``sadik top``: an overview of the whole cluster that fits the terminal and exits cleanly."""

from __future__ import annotations

import json
import os
import pty
import signal
import subprocess
import sys
import termios
from typing import Any

import pytest

from sadik.cli.top import _COLUMNS, RowOrder, _NodeRow, curves
from tests.cli.scripted_node import problem


def node(name: str, *, state: str = "alive", owners: tuple[dict[str, Any], ...] = ()) -> dict[str, Any]:
    report = {
        "requests": {"per_second": 1234.5, "p99_ms": 1.52},
        "hints": {"owners": list(owners)},
        "keys": 1_200_000,
        "status": {"keys": 5_000_000},
        "cpu": 0.42,
        "memory_bytes": 300 << 20,
        "disk_free_bytes": None if name == "n1" else 50 << 30,
        "clock_offset_ms": -3,
        "version": "1.0",
    }
    return {"node": name, "state": state, "report": report if state == "alive" else None}


OVERVIEW = {
    "cluster": "shop",
    "troubles": [
        {"level": "error", "text": "2 requests of the last minute got no quorum", "advice": "Look"},
        {"level": "warning", "text": "Node n3 is down", "advice": "Start it"},
    ],
    "total": {
        "requests": {"per_second": 2469, "p99_ms": 1.6},
        "keys": 1_800_000,
        "keys_are_all": False,
        "hints": 17,
    },
    "moves": {
        "running": True,
        "version": 3,
        "step": "copying",
        "partitions_done": 16,
        "partitions_total": 64,
        "bytes": 1 << 20,
        "bytes_total": 4 << 20,
        "bytes_per_second": 1 << 19,
        "nodes": [
            {"node": name, "partitions_done": done, "partitions_total": done * 4}
            for name, done in (("n1", 0), ("n2", 16), ("n3", 0))
        ],
    },
    "nodes": [
        node("n1", owners=({"owner": "n3", "hints": 10},)),
        node("n2", owners=({"owner": "n3", "hints": 7},)),
        node("n3", state="suspect"),
    ],
}


def test_pipe_gets_one_snapshot(sadik, scripted):
    """Cluster totals come first, then problems, then each node with the writes that it has missed."""
    scripted.on("GET", "/v1/overview", OVERVIEW)
    result = sadik("top")
    lines = result.out.splitlines()
    assert (result.code, len(scripted.asked)) == (0, 1)
    head = "shop: 2 of 3 nodes up, 2,469 requests/s, p99 1.6 ms, at least 1,800,000 keys, 17 hints"
    assert lines[:2] == [head, "layout 3, copying: 16 of 64 partitions, 1.0 MiB of 4.0 MiB, 512.0 KiB/s"]
    assert lines[2] == "error: 2 requests of the last minute got no quorum"
    words = [line.split() for line in lines[4:]]
    assert " ".join(words[0][:7]) == "node state requests/s p99 writes missed moved"
    assert " ".join(words[2]) == "n2 alive 1,234 1.5 ms 0 16/64 1,200,000 42% 300.0 MiB 50.0 GiB -3 ms 1.0"
    assert words[3] == ["n3", "suspect", "-", "-", "17", "0/0", *"------"]


def test_narrow_terminal_keeps_the_most_volatile_columns(sadik, scripted, monkeypatch):
    """No row wraps, and --wide shows all columns."""
    monkeypatch.setenv("COLUMNS", "80")
    scripted.on("GET", "/v1/overview", OVERVIEW)
    table = sadik("top").out.splitlines()[-5:]
    assert " ".join(table[0].split()[:7]) == "node state requests/s p99 writes missed moved"
    assert max(map(len, table)) <= 80
    assert "version" in table[-1]
    assert "left out" not in sadik("top", "--wide").out


def test_programs_get_the_overview(sadik, scripted):
    scripted.on("GET", "/v1/overview", OVERVIEW)
    assert json.loads(sadik("--json", "top").out) == OVERVIEW


@pytest.mark.parametrize("end", ["q", "Ctrl-C"])
def test_terminal_is_refreshed_and_its_settings_are_restored(scripted, end):
    """If the node is briefly unavailable, ``top`` shows the reason and continues."""
    restarting = problem(503, "LOADING", "the node starts again", outcome="refused")
    later = {**OVERVIEW, "cluster": "later"}
    scripted.on("GET", "/v1/overview", OVERVIEW, restarting, later)
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    environment = {**os.environ, "SADIK_NODE": scripted.address, "COLUMNS": "120", "TERM": "xterm"}
    with subprocess.Popen(
        [sys.executable, "-m", "sadik.cli.main", "top"],
        env=environment,
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        seen = b""
        for expected in (b"shop: 2 of 3", b"the node starts again", b"later: 2 of 3"):
            while expected not in seen:
                seen += os.read(ours, 1 << 16)
        if end == "q":
            os.write(ours, b"q")
        else:
            process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
    assert termios.tcgetattr(theirs) == before
    os.close(theirs)
    os.close(ours)


@pytest.mark.parametrize(
    ("column", "expected"),
    [("node", ["n1", "n2", "n3"]), ("writes missed", ["n3", "n1", "n2"]), ("disk left", ["n2", "n1", "n3"])],
)
def test_rows_are_sorted_by_any_column(sadik, scripted, column, expected):
    """The largest values come first, and nodes that report none come last."""
    scripted.on("GET", "/v1/overview", OVERVIEW)
    assert [line.split()[0] for line in sadik("top", "--sort", column).out.splitlines()[-3:]] == expected


def test_sort_order_can_be_reversed():
    nodes = [_NodeRow({"node": name}, {"cpu": cpu}, 0, None) for name, cpu in (("a", 1), ("b", 3), ("c", 2))]
    nodes.append(_NodeRow({"node": "d"}, {}, 0, None))

    def names(order):
        return "".join(row.about["node"] for row in order.sorted(nodes))

    cpu = RowOrder(next(number for number, column in enumerate(_COLUMNS) if column.title == "CPU"))
    assert (names(RowOrder()), names(RowOrder().turned())) == ("abcd", "dcba")
    assert (names(cpu), names(cpu.turned())) == ("bcad", "acbd")
    assert names(RowOrder(len(_COLUMNS) - 1).next()) == "abcd"


def test_history_of_the_last_hour_is_drawn_as_sparklines():
    """The lines cover only the period that has data, and events are marked below them."""
    nothing = [None] * 300
    history = {
        "time_ms": 1_000_000,
        "step_ms": 10_000,
        "per_second": [*nothing, *[0] * 30, *[80] * 30],
        "p99_ms": [*nothing, *[None] * 30, *[2.0] * 30],
        "failed": [*nothing, *[0] * 60],
        "marks": [
            {"time_ms": 10, "kind": "up", "name": "n1"},
            {"time_ms": 700_000, "kind": "down", "name": "n3"},
        ],
    }
    lines = [str(line).rstrip() for line in curves(history)]
    assert lines[0] == f"requests/s     {'▁' * 30}{'█' * 30} up to 80"
    assert lines[1] == f"p99            {' ' * 30}{'█' * 30} up to 2.0 ms"
    assert (lines[2][:15].rstrip(), lines[2][-7:], len(lines)) == ("last 10 min", "n3 down", 3)
    assert str(curves(history, "ab")[0]).count("b") == 30


def test_wide_shows_the_processes_of_a_node(sadik, scripted) -> None:
    whole = {**node("n1"), "state": "suspect", "processes": [node("n1"), node("n1~2", state="dead")]}
    scripted.on("GET", "/v1/overview", {**OVERVIEW, "nodes": [whole]})
    assert "n1~2" not in sadik("top").out
    rows = [line.split()[:3] for line in sadik("top", "--wide").out.splitlines()[-3:]]
    assert rows == [["n1", "suspect", "1,234"], ["n1", "alive", "1,234"], ["n1~2", "dead", "-"]]
