"""Real nodes with a memory limit under stress: long queues, slow subscribers and full caches."""

from __future__ import annotations

import contextlib
import json
import uuid

import pytest
import redis

from tests.system.cluster_harness import encode, get, running, wait_until

pytestmark = pytest.mark.deep

MOVE_DUE_JOBS = """
local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1])
redis.call('zremrangebyrank', KEYS[1], 0, #due - 1)
for first = 1, #due, 100 do
  redis.call('rpush', KEYS[2], unpack(due, first, math.min(first + 99, #due)))
end
return due
"""


@contextlib.contextmanager
def serving(directory, *options):
    with running(directory, options) as node, redis.Redis(port=node.resp_port, protocol=2) as client:
        yield node, client


def troubles(node):
    return " ".join(problem["text"] for problem in json.loads(get(node, "/v1/overview"))["troubles"])


def test_a_script_moves_a_backlog_of_due_jobs(tmp_path):
    with serving(tmp_path, "--memory-max", "700MiB") as (_, client):
        for _ in range(12):
            client.zadd("delayed", {f"{uuid.uuid4()}{'j' * 960}{uuid.uuid4()}": 1 for _ in range(1000)})
        assert len(client.eval(MOVE_DUE_JOBS, 2, "delayed", "queue", 5)) == 12_000
        assert (client.zcard("delayed"), client.llen("queue")) == (0, 12_000)
        many = "local t = {} for i = 1, 7997 do t[i] = i end return redis.call('rpush', 'l', unpack(t))"
        assert client.eval(many, 0) == 7997
        assert client.lrange("l", 0, -1) == [b"%d" % number for number in range(1, 7998)]


@pytest.mark.parametrize(
    "script",
    [
        "local t = {} for i = 1, 200000 do t[i] = -i end while true do table.sort(t) end",
        "local t = {} for i = 1, 4000000 do t[i] = i % 1001 end while true do table.sort(t) end",
        "local s = string.rep('x', 2^23) while true do s:upper() end",
    ],
)
def test_a_script_that_spends_its_time_in_libraries_is_stopped_in_time(tmp_path, script):
    with serving(tmp_path, "--resp-script-max-ms", "500") as (node, client):
        before = client.info("cpu")["used_cpu_user"]
        with pytest.raises(redis.ResponseError, match="longer than 500 ms"):
            client.eval(script, 0)
        assert client.info("cpu")["used_cpu_user"] - before < 1.5
        assert "a script that timed out" in troubles(node)


def test_subscribers_that_do_not_read_are_evicted_so_that_writes_succeed(tmp_path):
    with serving(tmp_path, "--memory-max", "200MiB") as (node, client), contextlib.ExitStack() as stack:
        for number in range(40):
            subscriber = stack.enter_context(node.connect())
            subscriber.sendall(encode(b"SUBSCRIBE", b"%d" % number))
            subscriber.recv(100)
        for number in range(6000):
            client.publish(str(number % 40), bytes(100_000))
            assert client.set("k", number)
        assert client.info("stats")["evicted_clients"] > 20
        assert "disconnected clients" in troubles(node)


def test_the_largest_value_can_be_read(tmp_path):
    with serving(tmp_path, "--value-bytes-max", "100MiB") as (_, client):
        assert client.set("k", bytes(100 << 20))
        assert len(client.get("k")) == 100 << 20


@pytest.mark.torture
def test_a_cache_without_maxmemory_evicts_at_the_memory_limit_of_the_node(tmp_path):
    with serving(tmp_path, "--memory-max", "130MiB") as (_, client):
        client.config_set("maxmemory-policy", "allkeys-lru")
        client.set("busy", "v")
        for first in range(0, 3_000_000, 1000):
            assert client.mset(dict.fromkeys(range(first, first + 1000), b"v"))
            assert client.get("busy") == b"v"
        assert 100_000 < client.dbsize() < 2_000_000


def test_the_default_caches_of_twenty_clients_are_tracked(tmp_path):
    with serving(tmp_path, "--memory-max", "700MiB") as (node, _), contextlib.ExitStack() as stack:
        for number in range(20):
            client = stack.enter_context(redis.Redis(port=node.resp_port, protocol=3))
            client.client_tracking_on()
            client.mget([f"user:{number}:{key}" for key in range(10_000)])
        assert 'sadik_limit_hits_total{limit="tracked_keys"} 0' in get(node, "/metrics")


def test_consumer_group_reads_and_acks_do_not_abort_a_watch_on_the_stream(tmp_path):
    with serving(tmp_path) as (_, client), client.pipeline() as watcher:
        entry = client.xadd("s", {"f": "v"})
        client.xgroup_create("s", "g", 0)
        watcher.watch("s")
        assert client.xreadgroup("g", "c", {"s": ">"})
        assert client.xack("s", "g", entry) == 1
        watcher.multi()
        assert watcher.xlen("s").execute() == [1]
        watcher.watch("s")
        client.xdel("s", entry)
        watcher.multi()
        with pytest.raises(redis.WatchError):
            watcher.xlen("s").execute()


def test_publish_counts_the_subscribers_of_all_processes(tmp_path):
    with serving(tmp_path, "--processes", "2") as (node, client):

        def counts():
            return {node.command(b"PUBLISH", b"news", b"x") for _ in range(30)}

        with client.pubsub() as subscriber:
            subscriber.subscribe("news")
            subscriber.psubscribe("n*")
            assert [subscriber.get_message(timeout=5)["data"] for _ in range(2)] == [1, 2]
            assert counts() == {b":2"}
        wait_until(lambda: counts() == {b":0"}, 10, "the subscriber has left")
