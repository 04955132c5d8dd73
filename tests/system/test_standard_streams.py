"""A node whose standard error is broken still starts, serves, and exits with 0 on a graceful stop."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.system.cluster_harness import ClusterNode, free_ports, wait_until


def full() -> None:
    os.dup2(os.open("/dev/full", os.O_WRONLY), 2)


def closed() -> None:
    os.close(2)


def all_closed() -> None:
    os.closerange(0, 3)


def pipe_without_reader() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    os.dup2(writer, 2)


@pytest.mark.deep
@pytest.mark.parametrize("spoil", [full, closed, all_closed, pipe_without_reader])
def test_node_runs_with_a_broken_standard_error(tmp_path: Path, spoil: Callable[[], None]) -> None:
    """Also, no socket or data file of the node takes over a standard file descriptor."""
    resp, http, peer = free_ports(3)
    command = [sys.executable, "-m", "sadik.cli.node", "--data", str(tmp_path / "data")]
    for listener, port in (("--resp", resp), ("--http", http), ("--peer", peer)):
        command += [listener, f"127.0.0.1:{port}"]
    with subprocess.Popen(command, preexec_fn=spoil) as process:
        node = ClusterNode("", tmp_path, process=process, resp_port=resp)

        try:
            wait_until(lambda: node.command(b"SET", b"k", b"v") == b"+OK", 30, "a write is acknowledged")
            targets = [os.readlink(f"/proc/{process.pid}/fd/{number}") for number in range(3)]
            assert not any(target.startswith(("socket:", str(tmp_path))) for target in targets), targets
            process.terminate()
            assert process.wait(30) == 0
        finally:
            process.kill()
