"""``sadik moves`` and ``sadik commit --wait``: following a rebalancing, interactively and from scripts."""

from __future__ import annotations

import json
import os
import pty
import signal
import subprocess
import sys

import pytest

from sadik.cli import moves
from sadik.cli.output import tables
from tests.cli.scripted_node import LAYOUT, MOVED, MOVES, Answer, problem, rows


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Poll with almost no delay."""
    monkeypatch.setattr(moves, "_POLL_S", 0.01)


def test_progress_and_the_nodes_involved_are_shown(sadik, scripted, monkeypatch):
    """The output fits 80 columns even with large numbers. A node that neither sends nor receives is
    omitted."""
    monkeypatch.setenv("COLUMNS", "80")
    limited = {**MOVES, "waits_for": "node n3 is down", "bytes_per_second_max": 100 << 20}
    scripted.on("GET", "/v1/moves", limited)
    result = sadik("moves")
    assert result.code == 0
    lines = result.out.splitlines()
    assert max(map(len, lines)) <= 80
    expected = "layout 3, copying: 4,000 of 16,000 partitions, 250.0 GiB of 1000.0 GiB, 100.0 MiB/s"
    assert " ".join(lines[:2]).replace("  ", " ") == expected
    assert lines[2].endswith(" 25%, 2h 8m left")
    assert lines[3:5] == ["waiting: node n3 is down", "limit: 100.0 MiB/s for each node"]
    assert [line.split()[0] for line in lines[5:]] == ["node", "n4"]
    assert lines[6].split()[1:4] == ["yes", "4,000/16,000", "1,234,567,890"]


def test_errors_of_nodes_are_shown(sadik, scripted):
    """This includes a node that is down, about which nothing else is known."""
    down = {**MOVES["nodes"][0], "node": "n3", "up": False, "error": "node n3 is down"}
    scripted.on("GET", "/v1/moves", {**MOVES, "nodes": [down]})
    assert sadik("moves").out.splitlines()[-1] == "n3: node n3 is down"
    scripted.on("GET", "/v1/moves", {**MOVES, "partitions_total": 0, "nodes": [{**down, "error": ""}]})
    first, head, row = rows(sadik("moves").out)
    assert (first, head[0], row[:2]) == (["layout", "3,", "copying"], "node", ["n3", "no"])


def test_cleanup_and_completion_of_a_rebalancing_are_described(sadik, scripted):
    """The cleanup phase shows how many partitions the former replicas still hold."""
    surplus = [{**MOVES["nodes"][0], "surplus": 12}]
    scripted.on("GET", "/v1/moves", {**MOVED, "running": True, "nodes": surplus}, MOVED)
    expected = "layout 3, settled: 12 partitions to delete on their old nodes"
    assert sadik("moves").out.splitlines()[0] == expected
    assert (
        sadik("moves").out == "layout 3: no rebalancing in progress; 1,234,567,890 keys copied, 1000.0 GiB\n"
    )


def test_rate_limit_accepts_size_units(sadik, scripted):
    """An invalid limit is refused without a request."""
    scripted.on("POST", "/v1/moves", MOVES)
    scripted.on("GET", "/v1/moves", MOVES)
    assert sadik("moves", "--rate-max", "50MiB").code == 0
    assert scripted.asked[0].json() == {"bytes_per_second_max": 50 << 20}
    result = sadik("moves", "--rate-max", "fast")
    assert (result.code, result.err.startswith("sadik: --rate-max must be ")) == (2, True)
    assert len(scripted.asked) == 2


def test_watch_returns_when_the_rebalancing_ends(sadik, scripted):
    """Only the final state is printed, in JSON too."""
    scripted.on("GET", "/v1/moves", MOVES, MOVES, MOVED)
    result = sadik("moves", "--watch", "--json")
    assert (result.code, json.loads(result.out), result.err) == (0, MOVED, "")
    assert sadik("moves", "--watch") == (0, f"{tables.moved(MOVED)}\n", "")


def test_commit_wait_follows_the_rebalancing(sadik, scripted, monkeypatch):
    """The layout is printed first: it is committed however the wait ends. Progress lines follow for logs."""
    monkeypatch.setattr(moves, "_LINE_S", 0.0)
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    scripted.on("GET", "/v1/moves", MOVES, MOVED)
    result = sadik("commit", "3", "--wait")
    assert (result.code, result.out.splitlines()[0][:9]) == (0, "layout 2:")
    first, last = result.err.splitlines()
    assert first.startswith("layout 3, copying: 4,000 of 16,000 partitions")
    assert last == "layout 3: no rebalancing in progress; 1,234,567,890 keys copied, 1000.0 GiB"


def test_briefly_unreachable_node_does_not_end_the_wait(sadik, scripted):
    """The node may be restarting while the others continue the rebalancing."""
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    away = problem(503, "UNAVAILABLE", "starting")
    scripted.on("GET", "/v1/moves", MOVES, Answer(cut=True), away, MOVES, MOVED)
    assert sadik("commit", "3", "--wait").code == 0


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ({**MOVES, "waits_for": "node n3 is down"}, "node n3 is down"),
        (MOVES, "no node reports a reason"),
        (problem(503, "UNAVAILABLE", "nobody answers"), "nobody answers"),
    ],
)
def test_stalled_rebalancing_ends_the_wait(sadik, scripted, monkeypatch, answer, reason):
    """It exits with 1 and the reason, so that a script does not hang indefinitely."""
    monkeypatch.setattr(moves, "_TIMEOUT_S", 0.1)
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    scripted.on("GET", "/v1/moves", MOVES, answer)
    result = sadik("commit", "3", "--wait")
    assert result.code == 1
    rest = "Rebalancing resumes automatically when it can."
    assert result.err == f"no progress for five minutes: {reason}. {rest}\n"


def test_reverted_layout_is_not_reported_as_done(sadik, scripted):
    """A revert creates a new layout version."""
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    scripted.on("GET", "/v1/moves", MOVES, {**MOVED, "version": 4})
    result = sadik("commit", "3", "--wait")
    assert (result.code, result.err) == (1, "layout 4 has replaced layout 3\n")


def test_node_without_the_moves_endpoint_ends_the_wait(sadik, scripted):
    """The node runs an older version, so waiting cannot help."""
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    result = sadik("commit", "3", "--wait")
    assert (result.code, "is it running an older version?" in result.err) == (1, True)


def test_interrupting_the_progress_bar_says_that_the_rebalancing_continues(scripted):
    """Ctrl-C only stops watching, and sends no command to the cluster."""
    scripted.on("GET", "/v1/moves", MOVES)
    ours, theirs = pty.openpty()
    environment = {**os.environ, "SADIK_NODE": scripted.address, "COLUMNS": "120", "TERM": "xterm"}
    command = [sys.executable, "-m", "sadik.cli.main", "moves", "--watch"]
    with subprocess.Popen(
        command,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=theirs,
        # If the tests run in the background, SIGINT is ignored, and the child would inherit that.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        os.close(theirs)
        seen = b""
        while b" 25%" not in seen:
            seen += os.read(ours, 1 << 16)
        process.send_signal(signal.SIGINT)
        while b"interrupted" not in seen:
            seen += os.read(ours, 1 << 16)
        assert process.wait() == 130
    os.close(ours)
    assert b"rebalancing continues" in seen
    assert [request.method for request in scripted.asked] == ["GET"] * len(scripted.asked)
