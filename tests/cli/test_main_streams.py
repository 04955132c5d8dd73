"""Exit codes when standard input or output fails."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.cli.scripted_node import Answer, problem


def run(scripted, *arguments, **streams):
    command = [sys.executable, "-m", "sadik.cli.main", "--node", scripted.address, *arguments]
    return subprocess.run(command, stderr=subprocess.PIPE, text=True, timeout=60, check=False, **streams)


def test_write_whose_output_pipe_is_closed_is_not_reported_as_refused(scripted):
    """Exit code 1 guarantees that nothing was changed, so a script would retry."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(204, headers={"X-Sadik-Context": "abc"}))
    reader, writer = os.pipe()
    os.close(reader)
    result = run(scripted, "put", "key", "value", stdout=writer)
    os.close(writer)
    assert (len(scripted.asked), result.returncode) == (1, 3)


def test_unreadable_input_is_a_usage_error_and_not_an_unknown_outcome(scripted):
    """No request is sent. Reading /proc/self/mem at offset 0 fails with EIO, like a bad disk."""
    with open("/proc/self/mem", "rb") as broken:
        result = run(scripted, "put", "key", "--file", "-", stdin=broken, stdout=subprocess.PIPE)
    assert scripted.asked == []
    assert (result.returncode, "--file: cannot read" in result.stderr) == (2, True)


@pytest.mark.parametrize(("outcome", "code"), [("unknown", 3), ("refused", 1)])
def test_failure_keeps_its_exit_code_if_the_json_cannot_be_written(scripted, outcome, code):
    """Standard output is on a full disk, but the node's response still decides the exit code."""
    scripted.on("PUT", "/v1/kv/0/key", problem(503, "UNAVAILABLE", "too few replicas", outcome=outcome))
    with open("/dev/full", "wb") as full:
        result = run(scripted, "--json", "put", "key", "value", stdout=full)
    assert (result.returncode, result.stderr.count("\n")) == (code, 1)


@pytest.mark.parametrize(
    ("arguments", "closed", "code"),
    [
        (("put", "key", "value"), [1], 3),
        (("put", "key", "value"), [0, 1, 2], 3),
        (("put", "key", "value"), [0, 2], 0),
        (("status",), [1], 1),
        (("status",), [2], 0),
        (("nonsense",), [1, 2], 2),
    ],
)
def test_exit_codes_with_closed_standard_streams(scripted, arguments, closed, code):
    """``>&-`` and ``2>&-``: lost output is treated like a full disk, and a lost warning is ignored."""
    scripted.on("PUT", "/v1/kv/0/key", Answer(204, headers={"X-Sadik-Context": "abc"}))
    scripted.on("GET", "/v1/status", {"node": "n1"})
    command = [sys.executable, "-m", "sadik.cli.main", "--node", scripted.address, *arguments]
    closing = " ".join(f"{number}>&-" for number in closed)
    result = subprocess.run(
        ["sh", "-c", f'"$@" {closing}', "sh", *command],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (result.returncode, "Traceback" in result.stderr) == (code, False), result.stderr


@pytest.mark.parametrize(("redirection", "code"), [(">/dev/full", 1), (">&-", 1), ("2>/dev/full", 0)])
def test_exit_code_of_node_help_if_a_stream_cannot_be_written(redirection, code):
    command = f'"$0" -m sadik.cli.node --help {redirection}'
    result = subprocess.run(
        ["sh", "-c", command, sys.executable], capture_output=True, text=True, timeout=60, check=False
    )
    assert (result.returncode, result.stderr.count("\n")) == (code, code)


def test_read_whose_output_cannot_be_written_exits_with_1(scripted):
    """Exit code 3 is only for writes."""
    scripted.on("GET", "/v1/status", {"node": "n1"})
    with open("/dev/full", "wb") as full:
        assert run(scripted, "status", stdout=full).returncode == 1
