"""Real nodes under too much load, long commands and a cold page cache."""

import math
import random
import re
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import redis

from benchmarks.compare.cold_data import drop_from_page_cache
from benchmarks.compare.overload import burst, requests_of
from sadik.config import NodeConfig
from sadik.testing import Cluster
from tests.system.cluster_harness import get


def major_faults(node):
    with open(f"/proc/{node.pid}/task/{node.pid}/stat") as file:
        return int(file.read().rpartition(")")[2].split()[9])


def test_a_job_queue_serves_during_a_burst_and_recovers():
    with Cluster(3) as cluster:
        ports = [int(node.resp.rpartition(":")[2]) for node in cluster.nodes.values()]
        # A test that starts on the same machine during a burst lowers the capacity that was measured before.
        for _ in range(3):
            result = burst(ports, requests_of("scripts", 3), 3, 0, 6)
            assert result.recovery_s < math.inf
            if result.share > 0.2:
                break
    assert result.share > 0.2


def test_the_slow_command_is_reported_and_not_the_commands_that_it_delays(node):
    script = "local x = 0 for i = 1, ARGV[1] do x = x + i % 7 end return redis.call('incr', KEYS[1])"
    stop = threading.Event()
    with redis.Redis(port=node.resp_port) as client, ThreadPoolExecutor(4) as pool:

        def neighbour():
            while not stop.wait(0.01):
                client.lpop("queue"), client.incr("counter")

        client.config_set("slowlog-log-slower-than", 260_000)
        for _ in range(4):
            pool.submit(neighbour)
        try:
            rounds = 4_000_000
            while not client.slowlog_len():
                client.eval(script, 1, "report", rounds := 2 * rounds)
        finally:
            stop.set()
        assert [entry["command"][:4] for entry in client.slowlog_get()] == [b"EVAL"]
    assert re.search(r"was blocked for \d+ ms by EVAL on key report in bucket 0", get(node, "/v1/overview"))


def test_a_cold_start_does_not_read_page_by_page(start_node):
    node, keys = start_node(), [f"page{number}" for number in range(400)]
    with redis.Redis(port=node.resp_port) as client:
        assert all(client.set(key, bytes(100_000)) for key in keys)
    node.stop()
    drop_from_page_cache(node.directory)
    node = start_node()
    with redis.Redis(port=node.resp_port) as client:
        assert all(len(client.get(key)) == 100_000 for key in keys)
    assert major_faults(node) < 2500, "of 10,000 pages"


@pytest.mark.parametrize("in_script", [False, True])
def test_a_cold_list_is_read_ahead(start_node, in_script):
    node, jobs = (
        start_node("--collections-bytes-max", "1MiB"),
        [b"%1000d" % number for number in range(20_000)],
    )
    with redis.Redis(port=node.resp_port) as client:
        client.rpush("jobs", *jobs)
        drop_from_page_cache(node.directory)
        before = major_faults(node)
        if in_script:
            assert client.eval("return #redis.call('lrange', KEYS[1], 0, 9999)", 1, "jobs") == 10_000
        else:
            assert client.lrange("jobs", 0, -1) == jobs
    assert major_faults(node) - before < 1000, "of 5,000 pages"


def test_a_burst_of_large_writes_succeeds_although_it_exceeds_the_peer_queue_limit():
    """Whether a write has to wait depends on timing. ``test_admission_control.py`` checks the waiting."""
    gate, value = threading.Barrier(200), bytes(1 << 20)
    assert gate.parties * len(value) > 2 * NodeConfig().peers.peer_queue_bytes_max
    # A write stays in memory until its third replica has answered. If a busy machine starves that replica,
    # the burst reaches the default limit of this memory, which refuses writes by design.
    options = ["--in-flight-bytes-max", "2GiB"]
    with Cluster(3, options=options) as cluster, ThreadPoolExecutor(200) as pool:

        def write(command, number):
            with redis.Redis.from_url(f"redis://{cluster.nodes['n1'].resp}", socket_timeout=60) as client:
                client.ping(), gate.wait(60)
                return client.execute_command(command, f"{command}{number}", value)

        for command in ("SET", "RPUSH"):
            assert {*pool.map(write, [command] * 200, range(200))} == {1}


def test_the_doctor_names_a_large_bitmap(node):
    assert node.command(b"SETBIT", b"to\x1bday", b"10000000", b"1") == b":0"
    assert "rewrote all 1220 KiB of key to%1Bday in bucket 0" in get(node, "/v1/overview")


@pytest.fixture
def small_disk(tmp_path):
    (disk := tmp_path / "data").mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=32m", "none", disk]
    if not shutil.which("mount") or subprocess.run(command, capture_output=True).returncode:
        pytest.skip("mounting is not permitted")
    yield
    subprocess.run(["umount", "-l", disk], check=True)


@pytest.mark.parametrize("way", ["DEL", "LPOP", "XTRIM", "FLUSHDB"])
def test_deleting_data_recovers_from_a_full_disk(small_disk, node, way):
    def retry(*words):
        deadline_s = time.monotonic() + 20
        while time.monotonic() < deadline_s:
            with suppress(redis.ResponseError):
                return client.execute_command(*words)
            time.sleep(0.1)
        return client.execute_command(*words)

    with redis.Redis(port=node.resp_port) as client:
        count = 0
        with suppress(redis.ResponseError):
            while True:
                pipeline = client.pipeline(transaction=False)
                for number in range(count, count := count + 100):
                    add = {"LPOP": ["RPUSH", "k"], "XTRIM": ["XADD", "k", "*", "f"]}
                    pipeline.execute_command(*add.get(way, ["SET", number]), b"%1000d" % number)
                pipeline.execute()
        keys = random.Random(1).sample(range(count), count // 2)
        for first in range(0, 1 if way == "FLUSHDB" else len(keys), 100):
            rest = {"DEL": keys[first : first + 100], "XTRIM": ["k", "MAXLEN", count - first], "FLUSHDB": []}
            retry(way, *rest.get(way, ["k", 100]))
        assert retry("SET", "new", bytes(1 << 20))
