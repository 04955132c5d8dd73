"""SIGTERM and SIGHUP clean up like Ctrl-C, and give the exit code that shells report."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading

import pytest

from sadik.cli.termination import interrupting_on_termination
from sadik.testing import Cluster
from tests.cli.scripted_node import Answer, problem


def interrupted(scripted, route, answer, number, *arguments):
    """Run the program, and signal it at its first request for a route. Returns its exit code and errors."""
    requested = threading.Event()
    scripted.answers[route] = lambda _: requested.set() or answer
    program = [sys.executable, "-m", "sadik.cli.main", "--node", scripted.address, *arguments]
    with subprocess.Popen(program, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert requested.wait(60)
            process.send_signal(number)
            errors = process.communicate(timeout=20)[1]
        finally:
            process.kill()
    return process.returncode, errors.strip()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_export_removes_its_partial_file(scripted, tmp_path, number):
    endless = Answer(body=b"{}\n", headers={"X-Sadik-Cursor": "1:"})
    arguments = "export", "0", "--output", str(tmp_path / "keys")
    ended = interrupted(scripted, ("GET", "/v1/lines/0"), endless, number, *arguments)
    assert (ended, [*tmp_path.iterdir()]) == ((128 + number, "sadik: interrupted"), [])


def test_restore_does_not_wait_for_its_retries(sadik, scripted, tmp_path):
    with Cluster(nodes=1) as cluster:
        for arguments in (["put", "key", "value"], ["backup", str(tmp_path)]):
            assert sadik(*arguments, "--node", cluster.nodes["n1"].http).code == 0
    scripted.on("GET", "/v1/members", {"members": [{"node": "n1", "state": "alive", "http": ""}]})
    scripted.on("GET", "/v1/status", {"cluster_id": "another"})
    scripted.on("GET", "/v1/buckets", {"buckets": []})
    for method in ("GET", "PATCH"):
        scripted.on(method, "/v1/buckets/0", {})
    scripted.on("GET", "/v1/kv/0", {"keys": [], "cursor": None})
    busy, arguments = problem(503, "UNAVAILABLE", "n2 is down"), ("restore", "--all", str(tmp_path))
    code, errors = interrupted(scripted, ("POST", "/v1/restore"), busy, signal.SIGTERM, *arguments)
    assert (code, errors.splitlines()[-1]) == (143, "sadik: interrupted")


def test_background_job_under_nohup_ends_on_the_first_sigterm_only():
    before = {number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGINT, signal.SIGHUP)}
    try:
        with interrupting_on_termination() as received:
            signal.raise_signal(signal.SIGHUP)
            with pytest.raises(KeyboardInterrupt):
                signal.raise_signal(signal.SIGTERM)
            signal.raise_signal(signal.SIGTERM)
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    assert (received, signal.getsignal(signal.SIGTERM)) == ([signal.SIGTERM], signal.SIG_DFL)
