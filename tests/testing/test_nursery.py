"""The process that starts the nodes of a test."""

from __future__ import annotations

import os
import select
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.compare.cold_data import pidfd_open
from sadik.testing.nursery import Nursery

TESTS = """
import sys
from sadik.testing import Cluster

cluster = Cluster(1)
print(cluster.nodes["n1"].pid, flush=True)
sys.stdin.read()
"""


@pytest.mark.deep
def test_nodes_end_with_their_test() -> None:
    """Even when the process of the tests is killed."""
    command = [sys.executable, "-c", TESTS]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as tests:
        assert tests.stdout is not None
        pid = int(tests.stdout.readline())
        descriptor = pidfd_open(pid)
        tests.kill()
    try:
        assert select.select([descriptor], [], [], 30)[0] == [descriptor]
    finally:
        os.close(descriptor)


def test_a_dead_nursery_raises_on_start(tmp_path: Path) -> None:
    """The caller gets an error instead of waiting forever for a node."""
    nursery = Nursery()
    nursery._process.kill()
    nursery._process.wait()
    ours, theirs = socket.socketpair()
    with ours, theirs, open(tmp_path / "log", "wb") as log, pytest.raises(ConnectionError):
        nursery.start(["--node-id", "n1"], theirs, log.fileno())
    nursery.close()


@pytest.mark.deep
def test_a_node_that_cannot_start_exits_alone_and_logs_the_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next node still starts with its own socket and log, and ignores modules in the working
    directory."""
    (tmp_path / "random.py").write_text("raise SystemExit('not this one')")
    monkeypatch.chdir(tmp_path)
    nursery = Nursery()
    pids = []
    for number in (3, 5):
        ours, theirs = socket.socketpair()
        with ours, open(tmp_path / f"{number}.log", "wb") as log:
            with theirs:
                pids.append(nursery.start(["--partitions", str(number)], theirs, log.fileno()))
            ours.settimeout(60)
            assert ours.recv(1) == b""
        assert "partitions must be" in (tmp_path / f"{number}.log").read_text()
    nursery.close()
    assert pids[0] != pids[1]
