"""Real nodes whose data is not in the page cache, or is overwritten faster than compaction's rate limit."""

from __future__ import annotations

import os
import random
import threading

import pytest

from benchmarks.compare.cold_data import drop_from_page_cache, read_bytes
from tests.system.cluster_harness import Cluster, wait_until

pytestmark = pytest.mark.deep


def log_bytes(node):
    return node.metric("sadik_storage_stored_bytes")


@pytest.mark.parametrize("keys", [150_000, pytest.param(1_500_000, marks=pytest.mark.torture)])
def test_startup_reads_the_data_about_once_although_the_page_cache_holds_a_quarter(tmp_path, keys):
    with Cluster.form(tmp_path, 2) as cluster:
        first, node = cluster.nodes
        for start in range(0, keys, 500):
            words = [word for number in range(start, start + 500) for word in (b"%d" % number, bytes(200))]
            assert first.command(b"MSET", *words) == b"+OK"
        assert first.command(b"SET", b"mortal", b"1", b"EX", b"3600") == b"+OK"
        size = log_bytes(node)
        node.stop()
        drop_from_page_cache(node.directory)
        node.start(wait=False)
        ended = threading.Event()

        def limit_cache():
            dropped_at = 0
            while not ended.wait(0.01):
                if (now := read_bytes(node.pid)) - dropped_at > size / 4:
                    dropped_at = now
                    drop_from_page_cache(node.directory, node.pid)

        (thread := threading.Thread(target=limit_cache)).start()
        try:
            node.wait_ready_line()
            before = read_bytes(node.pid)
            wait_until(lambda: node.metric("sadik_trees_built") == 1024, 300, "the trees are built")
        finally:
            ended.set()
            thread.join()
        if (total := read_bytes(node.pid)) < size / 2:
            pytest.skip("the file system keeps its files in memory")
        assert total - before < 2 * size
        assert node.metric("sadik_major_page_faults_total") < keys / 20
        assert b"expires=1" in node.command(b"INFO", b"keyspace")
        assert node.repair()["keys_repaired"] == 0


def test_a_thread_fetches_cold_keys(node):
    keys = [b"%d" % number for number in range(200)]
    assert set(node.pipeline([(b"SET", key, key * 4000) for key in keys])) == {b"+OK"}
    expected = node.pipeline([(b"GET", key) for key in keys])
    drop_from_page_cache(node.directory, node.pid)
    # Until the node's bitmaps expire, it assumes that the pages are still cached.
    ticks = node.metric("sadik_loop_lag_seconds_count")
    wait_until(lambda: node.metric("sadik_loop_lag_seconds_count") > ticks + 45, 30, "two seconds pass")
    before, faults = read_bytes(node.pid), node.metric("sadik_major_page_faults_total")
    assert [node.command(b"GET", key) for key in keys] == expected
    if read_bytes(node.pid) == before:
        pytest.skip("the file system keeps its files in memory")
    wait_until(lambda: node.metric("sadik_cold_reads_total") > 100, 10, "the reads are counted")
    assert node.metric("sadik_major_page_faults_total") - faults < 20


def test_writers_slow_down_before_compaction_falls_behind(start_node):
    node = start_node(
        *("--segment-bytes-max", "1MiB", "--value-bytes-max", "64KiB", "--set-bytes-max", "256KiB"),
        *("--compaction-bytes-per-second", "1MiB"),
    )
    value, count, rng = os.urandom(16_000), 2000, random.Random(1)

    def write(numbers):
        commands = [(b"SET", b"%d" % number, value) for number in numbers]
        assert set(node.pipeline(commands, depth=20)) == {b"+OK"}
        return log_bytes(node)

    # Idle compaction looks for work once a second, so it must have begun before the measurement.
    write(range(count))
    write(rng.choices(range(count), k=count))
    wait_until(lambda: log_bytes(node) < 1.8 * count * len(value), 30, "compaction begins")
    peak = max(write(rng.choices(range(count), k=500)) for _ in range(40))
    assert peak < 2.5 * count * len(value)
