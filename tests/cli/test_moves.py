"""``sadik moves`` and ``sadik commit --wait``: how data moves, as people and scripts follow it."""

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
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Looks follow each other at once."""
    monkeypatch.setattr(moves, "_POLL_S", 0.01)


def test_progress_and_the_nodes_it_concerns_are_shown(sadik, scripted, monkeypatch):
    """In 80 columns, also where the numbers are large; a node that neither gets nor gives is left out."""
    monkeypatch.setenv("COLUMNS", "80")
    limited = {**MOVES, "waits_for": "node n3 is down", "bytes_per_second_max": 100 << 20}
    scripted.on("GET", "/v1/moves", limited)
    ran = sadik("moves")
    assert ran.code == 0
    lines = ran.out.splitlines()
    assert max(map(len, lines)) <= 80
    told = "layout 3, copying: 4,000 of 16,000 partitions, 250.0 GiB of 1000.0 GiB, 100.0 MiB/s"
    assert " ".join(lines[:2]).replace("  ", " ") == told
    assert lines[2].endswith(" 25%, 2h 8m left")
    assert lines[3:5] == ["waiting: node n3 is down", "limit: 100.0 MiB/s for each node"]
    assert [line.split()[0] for line in lines[5:]] == ["node", "n4"]
    assert lines[6].split()[1:4] == ["yes", "4,000/16,000", "1,234,567,890"]


def test_what_is_wrong_with_a_node_is_told(sadik, scripted):
    """Also of one that is down, of which nothing else is known."""
    down = {**MOVES["nodes"][0], "node": "n3", "up": False, "error": "node n3 is down"}
    scripted.on("GET", "/v1/moves", {**MOVES, "nodes": [down]})
    assert sadik("moves").out.splitlines()[-1] == "n3: node n3 is down"
    scripted.on("GET", "/v1/moves", {**MOVES, "partitions_total": 0, "nodes": [{**down, "error": ""}]})
    first, head, row = rows(sadik("moves").out)
    assert (first, head[0], row[:2]) == (["layout", "3,", "copying"], "node", ["n3", "no"])


def test_rest_of_a_move_is_told_in_words(sadik, scripted):
    """What the old replicas still have, and the end."""
    surplus = [{**MOVES["nodes"][0], "surplus": 12}]
    scripted.on("GET", "/v1/moves", {**MOVED, "running": True, "nodes": surplus}, MOVED)
    told = "layout 3, settled: 12 partitions to delete on their old nodes"
    assert sadik("moves").out.splitlines()[0] == told
    assert (
        sadik("moves").out == "layout 3: no rebalancing in progress; 1,234,567,890 keys copied, 1000.0 GiB\n"
    )


def test_limit_is_written_as_other_sizes_are(sadik, scripted):
    """And what the nodes would refuse is not even asked."""
    scripted.on("POST", "/v1/moves", MOVES)
    scripted.on("GET", "/v1/moves", MOVES)
    assert sadik("moves", "--rate-max", "50MiB").code == 0
    assert scripted.asked[0].json() == {"bytes_per_second_max": 50 << 20}
    ran = sadik("moves", "--rate-max", "fast")
    assert (ran.code, ran.err.startswith("sadik: --rate-max must be ")) == (2, True)
    assert len(scripted.asked) == 2


def test_watching_ends_with_the_move(sadik, scripted):
    """One answer in the end, for programs too; the way there is no part of it."""
    scripted.on("GET", "/v1/moves", MOVES, MOVES, MOVED)
    ran = sadik("moves", "--watch", "--json")
    assert (ran.code, json.loads(ran.out), ran.err) == (0, MOVED, "")
    assert sadik("moves", "--watch") == (0, f"{tables.moved(MOVED)}\n", "")


def test_commit_waits_for_the_data(sadik, scripted, monkeypatch):
    """The layout comes first: it is committed whatever becomes of the wait. A line now and then for logs."""
    monkeypatch.setattr(moves, "_LINE_S", 0.0)
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    scripted.on("GET", "/v1/moves", MOVES, MOVED)
    ran = sadik("commit", "3", "--wait")
    assert (ran.code, ran.out.splitlines()[0][:9]) == (0, "layout 2:")
    first, last = ran.err.splitlines()
    assert first.startswith("layout 3, copying: 4,000 of 16,000 partitions")
    assert last == "layout 3: no rebalancing in progress; 1,234,567,890 keys copied, 1000.0 GiB"


def test_node_that_is_away_for_a_moment_does_not_end_the_wait(sadik, scripted):
    """It may start again; the others go on moving."""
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
def test_move_that_stands_still_ends_the_wait(sadik, scripted, monkeypatch, answer, reason):
    """With code 1 and the reason, so that a script does not hang until somebody looks."""
    monkeypatch.setattr(moves, "_TIMEOUT_S", 0.1)
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    scripted.on("GET", "/v1/moves", MOVES, answer)
    ran = sadik("commit", "3", "--wait")
    assert ran.code == 1
    rest = "Rebalancing resumes automatically when it can."
    assert ran.err == f"no progress for five minutes: {reason}. {rest}\n"


def test_layout_that_was_taken_back_is_not_called_done(sadik, scripted):
    """Going back makes a version of its own."""
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    scripted.on("GET", "/v1/moves", MOVES, {**MOVED, "version": 4})
    ran = sadik("commit", "3", "--wait")
    assert (ran.code, ran.err) == (1, "layout 4 has replaced layout 3\n")


def test_node_that_does_not_know_moves_ends_the_wait(sadik, scripted):
    """An older version: no patience helps."""
    scripted.on("POST", "/v1/layout/commit", LAYOUT)
    ran = sadik("commit", "3", "--wait")
    assert (ran.code, "is it running an older version?" in ran.err) == (1, True)


def test_terminal_shows_a_bar_and_interrupting_it_says_that_the_move_goes_on(scripted):
    """Ctrl-C is a look away, no order to the cluster."""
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
        # Whoever runs the tests in the background has it ignored, and so would this process.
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
    assert [asked.method for asked in scripted.asked] == ["GET"] * len(scripted.asked)
