"""The recipes of docs/operations.md and docs/troubleshooting.md for lost, damaged and full nodes."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from contextlib import suppress
from itertools import count

import pytest
import redis

from tests.examples import ROOT
from tests.system.cluster_harness import wait_until
from tests.system.recipes.deployment import MARKS, TIMEOUT_S, Deployment, deployed
from tests.system.recipes.manual import Section
from tests.system.torture import stepped_node

pytestmark = [*MARKS, pytest.mark.torture]

DOWN = Section("operations.md", "While a node is down")
REPLACE = Section("operations.md", "Replace a node")
CONSISTENT = Section("operations.md", "Strongly consistent buckets")
MEMORY = Section("operations.md", "Memory")
LOST_DATA = Section("operations.md", "Disks that lose data")
ERRORS = Section("troubleshooting.md", "A client gets an error")
NO_START = Section("troubleshooting.md", "A node does not start")
REFUSALS = Section("troubleshooting.md", "An operator command fails")

AFTER_TWO_WEEKS = (
    *(sys.executable, "-c"),
    "import sys; from sadik.cli import node; from sadik.node import identity; "
    "identity.away_ms = lambda *_: 14 * 86_400_000; sys.exit(node.main(sys.argv[4:]))",
)
"""Runs a node that believes that its last run ended two weeks ago."""
WITH_FAILING_FSYNC = (
    *(sys.executable, "-c"),
    """
import errno, os, sys
from sadik.cli import node

def fdatasync(descriptor, sync=os.fdatasync, fault=sys.argv[1]):
    if os.path.exists(fault):
        raise OSError(errno.EIO, os.strerror(errno.EIO))
    sync(descriptor)

os.fdatasync = fdatasync
sys.exit(node.main(sys.argv[5:]))
""",
)
"""Runs a node whose fsyncs fail while the file in the next argument exists."""


def start_once_with(cluster: Deployment, name: str, option: str) -> None:
    node = cluster.named(name)
    node.options.append(option)
    cluster.launch(name)
    node.options.remove(option)


def test_a_node_is_rebuilt_after_a_lost_disk_and_after_the_horizon(setting):
    with deployed(setting, buckets=("0", "locks")) as cluster:
        cluster.follow(CONSISTENT.blocks[0])
        cluster.check()
        cluster.follow(REPLACE.blocks[0])
        cluster.check()

        cluster.lose("n2", "n3")
        cluster.diagnosis("Strongly consistent bucket locks has no majority")
        cluster.launch("n2", "n3")
        cluster.check()

        cluster.lose("n3")
        cluster.application.write(cluster[0])
        cluster[2].wrapper = AFTER_TWO_WEEKS
        assert "Rejoin on an empty directory" in cluster.refusal("n3")
        cluster[2].wrapper = ()
        cluster.run("rm -r sadik-data/n3")
        cluster.follow(REPLACE.blocks[0][1:])
        cluster.check()

        # The whole cluster was down.
        for node in cluster.running():
            assert node.stop() == 0
            node.wrapper = AFTER_TWO_WEEKS
        suggested = re.search(rf"({NO_START['--horizon-ms']}) (\w+)", cluster.refusal("n1"))
        for node in cluster.nodes:
            node.options += suggested.groups()
        cluster.launch("n1", "n2", "n3")
        cluster.check()


def test_an_old_snapshot_is_refused_until_the_operator_accepts_it(setting, tmp_path):
    with deployed(setting) as cluster:
        node, snapshot = cluster[2], tmp_path / "snapshot"
        assert node.stop() == 0
        shutil.copytree(node.directory, snapshot)
        cluster.launch("n3")
        cluster.check()
        wait_until(lambda: cluster[0].metric("sadik_tombstones") == 0, 300, "a purge", every_s=5)
        assert node.stop() == 0
        node.wipe()
        shutil.copytree(snapshot, node.directory)
        assert NO_START["the data directory is an old copy"] in cluster.refusal("n3")

        start_once_with(cluster, "n3", DOWN["--accept-old-copy"])
        cluster.run(ERRORS["sadik repair --all"])
        cluster.check()
        cluster.restart("n3")
        cluster.check()


def fill_segments(cluster: Deployment) -> list[str]:
    """Write three segments of ballast, and then a round of the application. Returns the ballast's keys."""
    keys = [f"ballast:{number}" for number in range(30)]
    with cluster.application.connect(cluster[0], "ballast") as client:
        for key in keys:
            assert client.set(key, "x" * 100_000)
    cluster.check()
    return keys


def lengths(cluster: Deployment, node, keys: list[str]) -> list[int | str]:
    """The length of each value, or its error's code."""
    found = []
    with cluster.application.connect(node, "ballast") as client:
        for key in keys:
            try:
                found.append(len(client.get(key) or ""))
            except redis.ResponseError as error:
                found.append(str(error).split()[0])
    return found


SMALL_SEGMENTS = (
    "--partitions",
    "64",
    "--segment-bytes-max",
    "1MiB",
    "--set-bytes-max",
    "512KiB",
    "--value-bytes-max",
    "128KiB",
)
SEGMENT = "log/0000000002.segment"


def test_lost_segments_are_fetched_from_other_replicas(setting):
    with deployed(setting, options=SMALL_SEGMENTS) as cluster:
        keys, node = fill_segments(cluster), cluster[2]
        assert node.stop() == 0
        for path in node.directory.glob(SEGMENT.replace("segment", "*")):
            path.unlink()
        cluster.launch("n3")
        cluster.run(LOST_DATA["sadik repair --all"])
        assert lengths(cluster, node, keys) == [100_000] * len(keys)
        cluster.diagnosis("its disk may be failing")
        cluster.follow(REPLACE.blocks[0])
        assert lengths(cluster, node, keys) == [100_000] * len(keys)
        cluster.check()


def test_a_single_node_gets_its_file_back_or_accepts_the_loss(setting, tmp_path):
    with deployed(setting, 1, options=SMALL_SEGMENTS) as cluster:
        keys, node, saved_segment = fill_segments(cluster), cluster[0], tmp_path / "kept"
        assert node.stop() == 0
        (node.directory / SEGMENT).rename(saved_segment)
        cluster.launch("n1")
        assert "CORRUPT" in lengths(cluster, node, keys)
        assert node.stop() == 0
        shutil.copy(saved_segment, node.directory / SEGMENT)
        cluster.launch("n1")
        assert lengths(cluster, node, keys) == [100_000] * len(keys)
        cluster.check()

        assert node.stop() == 0
        for path in node.directory.glob(SEGMENT.replace("segment", "*")):
            path.unlink()
        start_once_with(cluster, "n1", LOST_DATA["--accept-loss"])
        assert {*lengths(cluster, node, keys)} == {0, 100_000}
        assert node.stop() == 0
        cluster.launch("n1")
        cluster.check()


def fill_until_refused(cluster: Deployment, value: str, batch: int) -> None:
    with cluster.application.connect(cluster[0], "ballast") as client:  # noqa: SIM117
        with pytest.raises(redis.exceptions.OutOfMemoryError):  # noqa: PT012
            for first in count(0, batch):
                assert first < 5_000_000, "the node has no limit"
                client.mset({f"{number}": value for number in range(first, first + batch)})


def test_full_memory_is_relieved_by_a_higher_limit(setting):
    limit = MEMORY["--memory-max"]
    with deployed(setting, 1, options=("--partitions", "64", limit, "90MiB")) as cluster:
        fill_until_refused(cluster, "v", 2000)
        assert f"raise {limit}" in cluster.diagnosis("memory")
        cluster.application.read(cluster[0])
        assert cluster[0].stop() == 0
        cluster[0].options[-1] = "256MiB"
        cluster.launch("n1")
        cluster.check()


@pytest.fixture
def small_disk(tmp_path):
    """The disk of n3."""
    (disk := tmp_path / "sadik-data" / "n3").mkdir(parents=True)
    command = ["mount", "-t", "tmpfs", "-o", "size=32m", "none", disk]
    if not shutil.which("mount") or subprocess.run(command, capture_output=True).returncode:
        pytest.skip("mounting is not permitted")
    yield
    subprocess.run(["umount", "-l", disk], check=True)


def test_a_full_disk_is_relieved_by_another_node_and_a_lower_weight(small_disk, setting):
    with deployed(setting, options=SMALL_SEGMENTS) as cluster:
        keys = [str(number) for number in range(400)]
        with cluster.application.connect(cluster[0], "ballast") as client:
            for key in keys:
                assert client.set(key, "x" * 100_000)
        cluster.diagnosis("n3 is low on disk space")
        cluster.launch("n4")
        cluster.run("sadik join n4")
        cluster.run(f"{ERRORS['sadik weight']} n3 20")
        cluster.commit_plan()
        wait_until(cluster[2].ready, 4 * TIMEOUT_S, "n3 has room")
        cluster.run(f"{REFUSALS['sadik hints --wait']} --all")
        assert lengths(cluster, cluster[2], keys) == [100_000] * len(keys)
        cluster.check()


def test_a_node_whose_clock_was_ahead_needs_only_a_restart(setting):
    with deployed(setting) as cluster:
        node = cluster[2]
        node.wrapper = ("env", f"PYTHONPATH={ROOT}")
        stepped_node.prepare(node)
        cluster.restart("n3")
        clock = stepped_node.clock_file(node.directory)
        stepped_node.set_offset(clock, 3_600_000)
        with cluster.application.connect(node, "ballast") as client, suppress(redis.ResponseError):
            client.set("key", "written an hour ahead")
        cluster.diagnosis("Clock skew: n3")
        wait_until(lambda: not node.ready(), TIMEOUT_S, "n3 is degraded")
        cluster.application.write(cluster[0])

        stepped_node.set_offset(clock, 0)
        assert node.stop() == 0
        cluster.launch("n3")
        cluster.check()
        for running_node in cluster.running():
            with cluster.application.connect(running_node, "ballast") as client:
                assert client.set("key", running_node.name)
                assert client.get("key") == running_node.name


def test_a_node_accepts_writes_again_when_restarted_after_a_failed_fsync(setting, tmp_path):
    with deployed(setting) as cluster:
        node, fault = cluster[2], tmp_path / "fault"
        node.wrapper = (*WITH_FAILING_FSYNC, str(fault))
        cluster.restart("n3")
        fault.touch()
        cluster.application.write(cluster[0])
        assert "restart the node" in cluster.diagnosis("n3 is rejecting writes after a disk failure")
        fault.unlink()
        cluster.application.write(cluster[0])
        wait_until(lambda: not node.ready(), TIMEOUT_S, "n3 is degraded")
        assert ERRORS["writes are disabled until the engine is reopened"] in node.log.read_text()

        node.stop()
        cluster.launch("n3")
        cluster.check()
