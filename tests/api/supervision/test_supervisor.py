"""Real multi-process nodes: starts, crashes, stops, and changes of the process count."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.cluster_load import Load, missing, value_of
from tests.system.processes import TIMEOUT_S, children, is_gone, kill_whole, live_processes, options

pytestmark = [pytest.mark.deep, pytest.mark.timeout(400)]

KEYS = [b"key%d" % number for number in range(2000)]


def fill(node: ClusterNode) -> None:
    assert set(node.pipeline([(b"SET", key, value_of(key)) for key in KEYS])) == {b"+OK"}


def failed_start(node: ClusterNode, *more: str) -> tuple[int, str]:
    """Exit code and log of a start that fails."""
    command = [sys.executable, "-m", "sadik.cli.node", *node.arguments(), *more]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    return done.returncode, done.stderr


def test_a_process_that_dies_is_started_again_and_none_outlives_the_supervisor(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, options=options(3)) as cluster:
        node = cluster[0].start()
        assert (live_processes(node, "n1"), node.layout()["step"]) == (["n1", "n1~2", "n1~3"], "settled")
        fill(node)
        with Load([node], b"load", connections=6, rate=500) as load:
            for index, number in ((0, signal.SIGKILL), (1, signal.SIGTERM)):
                before = children(node)
                os.kill(before[index], number)
                wait_until(
                    lambda old=before: len({*children(node)} - {*old}) == 1, TIMEOUT_S, "a new process"
                )
                assert len({*children(node)} & {*before}) == 2
                wait_until(lambda: not missing(node, KEYS), TIMEOUT_S, "all keys are served")
                load.wait_for(100)
        kill_whole(node)
        # The directory knows the number of processes.
        node.options = options(None)
        node.start()
        wait_until(lambda: not missing(node, [*KEYS, *load.acknowledged()]), TIMEOUT_S, "nothing is lost")
        pids = children(node)
        os.kill(node.pid, signal.SIGHUP)
        assert (len(pids), node.stop()) == (3, 0)
        assert all(map(is_gone, pids))
        assert node.log.read_text().count(" ready: ") == 2


def test_single_process_directory_scales_up_and_down_again(tmp_path: Path) -> None:
    """Both changes are interrupted by kill -9 while clients write."""
    with Cluster(tmp_path, 1, options=options(None)) as cluster:
        node = cluster[0].start()
        assert children(node) == []
        fill(node)
        assert node.stop() == 0
        written = [*KEYS]

        def change(count: int, version: int) -> None:
            # The rate limit keeps the rebalancing going until the node is killed.
            node.options = [*options(count), "--move-rate-max", "1KiB"]
            node.start()
            wait_until(lambda: node.layout()["version"] == version, TIMEOUT_S, "rebalancing has begun")
            with Load([node], b"load%d" % count, rate=300) as load:
                load.wait_for(50)
                assert node.layout()["step"] == "copying"
                kill_whole(node)
                node.options = options(None)
                node.start()
                cluster.wait_settled(version, TIMEOUT_S)
                load.wait_for(50)
            written.extend(load.acknowledged())
            wait_until(lambda: not missing(node, written), TIMEOUT_S, "nothing is lost")

        change(3, 2)
        assert node.stop() == 0
        change(1, 3)
        wait_until(lambda: live_processes(node, "n1") == ["n1"], TIMEOUT_S, "the spare processes are gone")
        assert node.stop() == 0
        assert sorted(os.listdir(node.directory)) == ["BIRTH", "LOCK", "LOCK-processes", "hints", "log"]
        node.start()
        assert (children(node), missing(node, written)) == ([], [])


def test_starts_that_are_refused(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, options=options(2)) as cluster:
        node = cluster[0]
        with socket.create_server((node.host, node.http_port)):
            code, log = failed_start(node)
        assert (code, "(see --http)" in log, (node.directory / "BIRTH").exists()) == (5, True, False)
        node.start()
        assert failed_start(node)[0] == 3
        code, log = failed_start(node, "--data", str(tmp_path / "other"))
        assert (code, "(see --resp)" in log) == (5, True), "another node must not share the port"
        assert node.stop() == 0
        (node.directory / "process-2" / "log" / "FORMAT").write_text("sadik log 999\n")
        code, log = failed_start(node)
        assert (code, "process 2 exited with code 4; stopping the node" in log) == (4, True)
        shutil.rmtree(node.directory / "process-2")
        code, log = failed_start(node)
        assert (code, "process-2 is missing or empty" in log) == (4, True)
        node.options.append("--accept-loss")
        node.start()
        wait_until(node.ready, TIMEOUT_S, "the node serves")
        fill(node)


def test_a_process_that_hangs_is_killed_and_started_again(tmp_path: Path) -> None:
    impatient = (
        "import sys; from sadik.api.supervision import supervisor; from sadik.cli import node; "
        "supervisor.SILENT_BEATS_MAX = 8; sys.exit(node.main(sys.argv[4:]))"
    )
    with Cluster(tmp_path, 1, options=options(2)) as cluster:
        node = cluster[0]
        node.wrapper = [sys.executable, "-c", impatient]
        fill(node.start())
        stopped = children(node)[1]
        os.kill(stopped, signal.SIGSTOP)
        wait_until(lambda: is_gone(stopped), TIMEOUT_S, "the process is killed")
        wait_until(lambda: not missing(node, KEYS), TIMEOUT_S, "all keys are served")
        assert "process 2 is unresponsive; killing it" in node.log.read_text()
