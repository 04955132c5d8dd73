"""redis-py and Redis' own tools on the Redis Cluster port of real nodes."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.cluster import LoadBalancingStrategy, RedisCluster
from redis.retry import Retry

from sadik import testing
from sadik.client import SyncClient
from tests.system.cluster_harness import Cluster, wait_until
from tests.system.conftest import needs
from tests.system.slot_harness import (
    HOST,
    PASSWORD,
    USER,
    forwarded_operations,
    guarded_node,
    masters_at,
    port_of,
    slot_nodes,
    wait_for_sets,
)

pytestmark = pytest.mark.deep

KEYS = [f"key:{number}" for number in range(300)]
SCRIPT = "redis.call('set', KEYS[1], ARGV[1]) return redis.call('incr', KEYS[2])"


@pytest.fixture(scope="module")
def five(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with slot_nodes(tmp_path_factory.mktemp("five"), 5) as cluster:
        yield cluster


@pytest.fixture(params=[2, 3])
def client(five: Cluster, request: pytest.FixtureRequest) -> Iterator[RedisCluster]:
    with RedisCluster(HOST, port_of(five[0]), protocol=request.param, decode_responses=True) as client:
        assert client.flushdb()
        yield client


def test_commands_of_all_types_reach_the_right_node(five: Cluster, client: RedisCluster) -> None:
    before = forwarded_operations(five)
    for key in KEYS[:40]:
        assert client.set(key, "a", ex=1000)
        assert client.append(key, "b") == 2
        assert client.get(key) == "ab"
        assert client.incr(f"count:{key}") == 1
        assert client.hset(f"hash:{key}", mapping={"a": 1, "b": 2}) == 2
        assert client.hgetall(f"hash:{key}") == {"a": "1", "b": "2"}
        assert client.sadd(f"set:{key}", "a") == 1
        assert client.spop(f"set:{key}") == "a"
        assert client.zadd(f"sorted:{key}", {"b": 2, "a": 1}) == 2
        assert client.zrange(f"sorted:{key}", 0, -1) == ["a", "b"]
        assert client.pfadd(f"seen:{key}", "a") == 1
        assert client.delete(key) == 1
    assert forwarded_operations(five) == before


def test_pipelines_and_commands_on_all_nodes(client: RedisCluster) -> None:
    with client.pipeline() as pipeline:
        for key in KEYS:
            pipeline.set(key, key).get(key)
        assert pipeline.execute()[1::2] == KEYS
    assert client.mget_nonatomic(KEYS) == KEYS
    assert sorted(client.keys(target_nodes="primaries")) == sorted(KEYS)
    assert sorted(client.scan_iter(count=20)) == sorted(KEYS)
    # A third replica may not have the last writes yet.
    assert 200 <= client.dbsize(target_nodes="primaries") <= 300
    assert client.cluster_countkeysinslot(client.keyslot(KEYS[0])) >= 1
    assert len(client.cluster_shards()) == len(client.cluster_nodes()) == 5


def test_keys_with_one_tag_change_together(client: RedisCluster) -> None:
    pytest.importorskip("lupa.lua51")
    keys = ["{cart}:owner", "{cart}:items"]
    assert client.evalsha(client.script_load(SCRIPT), 2, *keys, "Ada") == 1
    with client.pipeline(transaction=True) as pipeline:
        pipeline.incr(keys[1]).get(keys[0])
        assert pipeline.execute() == [2, "Ada"]


def test_subscriber_receives_what_any_node_publishes(client: RedisCluster) -> None:
    with client.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=60)["type"] == "subscribe"
        for node in client.get_primaries():
            client.publish("news", node.name, target_nodes=node)
            assert subscriber.get_message(timeout=60)["data"] == node.name


def test_sharded_channels_are_served_by_the_node_of_their_slot(client: RedisCluster) -> None:
    with client.pubsub() as subscriber:
        for channel in KEYS[:10]:
            node = client.get_node_from_key(channel)
            subscriber.ssubscribe(channel)
            assert subscriber.get_sharded_message(timeout=60, target_node=node)["type"] == "ssubscribe"
            assert client.spublish(channel, "hello") == 1
            message = subscriber.get_sharded_message(timeout=60, target_node=node)
            assert (message["type"], message["channel"], message["data"]) == ("smessage", channel, "hello")
        assert sorted(client.pubsub_shardchannels(target_nodes="all")) == sorted(KEYS[:10])
        assert client.pubsub_shardnumsub(KEYS[0], target_nodes="all") == [(KEYS[0], 1)]


@pytest.mark.filterwarnings("ignore:'asyncio.iscoroutinefunction' is deprecated::redis")
def test_asyncio_client_configured_to_read_from_replicas(five: Cluster) -> None:
    async def scenario() -> None:
        strategy = LoadBalancingStrategy.ROUND_ROBIN_REPLICAS
        async with redis.asyncio.RedisCluster(
            HOST, port_of(five[1]), decode_responses=True, load_balancing_strategy=strategy
        ) as client:
            await client.flushall()
            assert all(await asyncio.gather(*(client.set(key, key) for key in KEYS[:50])))
            assert [await client.get(key) for key in KEYS[:50]] == KEYS[:50]
            assert {key async for key in client.scan_iter()} == set(KEYS[:50])

    asyncio.run(scenario())


def test_sadik_client_routes_by_slots_and_hash_tags(five: Cluster) -> None:
    five[0].document("PUT", "/v1/buckets/tagged", {"tags": True})
    for bucket in ("1", "tagged"):
        with SyncClient([f"{HOST}:{five[0].resp_port}"], bucket=bucket) as client:
            before = forwarded_operations(five)
            assert [client.counter(f"{{{key}}}:visits").add(1) for key in KEYS[:50]] == [1] * 50
            assert forwarded_operations(five) == before


def output(*command: object) -> str:
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=100, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@needs("redis-cli")
def test_redis_cli(five: Cluster) -> None:
    checked = output("redis-cli", "--cluster", "check", f"{HOST}:{port_of(five[0])}")
    assert "All nodes agree about slots configuration" in checked
    assert "All 16384 slots covered" in checked
    for node in five.nodes:
        assert output("redis-cli", "-c", "-p", port_of(node), "set", "greeting", node.name) == "OK\n"
        assert five[0].command(b"GET", b"greeting") == node.name.encode()


@needs("redis-benchmark")
def test_redis_benchmark(five: Cluster) -> None:
    before = forwarded_operations(five)
    options = ["-q", "-n", 2000, "-r", 10_000, "-c", 10, "-t", "set,get,incr"]
    report = output("redis-benchmark", "--cluster", "-h", HOST, "-p", port_of(five[0]), *options)
    assert report.count("requests per second") == 3
    assert forwarded_operations(five) - before <= 60


def test_tls_and_a_user(tmp_path: Path) -> None:
    with guarded_node(tmp_path) as (port, ca):
        tls = {"ssl": True, "ssl_ca_certs": ca}
        with RedisCluster(HOST, port, username=USER, password=PASSWORD, **tls) as client:
            assert client.set("greeting", "hello")
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.flushall()
        with socket.create_connection((HOST, port), timeout=60) as plain:
            plain.sendall(b"PING\r\n")
            assert b"this node speaks TLS" in plain.recv(1000)


def test_testing_cluster_keeps_its_ports_across_a_restart() -> None:
    with testing.Cluster(1) as cluster:
        (address,) = cluster.cluster_addresses
        cluster.restart("n1")
        with RedisCluster.from_url(f"redis://{address}") as client:
            assert client.set("greeting", "hello")


@pytest.mark.timeout(600)
def test_client_follows_nodes_that_join_die_and_return(tmp_path: Path) -> None:
    """With its default settings the client sees no error, and each read returns the preceding write."""
    is_over = threading.Event()

    def work(port: int) -> float:
        pause_s, number = 0.0, 0
        with RedisCluster(HOST, port) as client:
            while not is_over.is_set():
                start_s, number = time.monotonic(), number + 1
                client.set(key := KEYS[number % len(KEYS)], number)
                assert client.get(key) == b"%d" % number
                pause_s = max(pause_s, time.monotonic() - start_s)
        return pause_s

    with slot_nodes(tmp_path, 4, spares=1) as cluster, ThreadPoolExecutor(1) as pool:
        worker = pool.submit(work, port_of(cluster[0]))
        try:
            wait_for_sets(cluster[1], 50)
            cluster.join(cluster.nodes[4:])
            start_s = time.monotonic()
            wait_for_sets(cluster[4], 100)
            joined_s = time.monotonic() - start_s
            cluster[0].kill()
            wait_for_sets(cluster[1], 200)
            assert port_of(cluster[0]) not in masters_at(cluster[1])
            cluster[0].start()
            wait_for_sets(cluster[0], 100)
        finally:
            is_over.set()
            pause_s = worker.result()
    print(f"longest pause {pause_s:.2f} s; the new node was found in {joined_s:.1f} s")


@pytest.mark.timeout(600)
def test_stopping_node_leaves_the_slot_map_before_it_waits_for_a_slow_subscriber(tmp_path: Path) -> None:
    is_over = threading.Event()

    def work(port: int) -> list[int]:
        lengths: list[int] = []
        with redis.Redis(HOST, port, retry=Retry(NoBackoff(), 0)) as client:
            while not is_over.is_set():
                lengths.append(client.rpush(key, "job"))
        return lengths

    with (
        slot_nodes(tmp_path, 3) as cluster,
        ThreadPoolExecutor(5) as pool,
        cluster[0].connect() as slow_subscriber,
    ):
        stopping, *others = cluster.nodes
        key = next(key for key in KEYS if cluster.owners(key.encode())[0] is stopping)
        slow_subscriber.sendall(b"SUBSCRIBE news\r\n")
        assert slow_subscriber.recv(1000)
        for _ in range(12):
            assert stopping.command(b"PUBLISH", b"news", bytes(1_000_000)) == b":1"
        workers = [pool.submit(work, node.resp_port) for node in others * 2]
        try:
            stopped = pool.submit(stopping.stop)
            wait_until(lambda: is_closed(port_of(stopping)), 60, "the port is closed")
            assert [masters_at(node) for node in others] == [set(map(port_of, others))] * 2
            assert not stopped.done()
            slow_subscriber.close()
            assert stopped.result() == 0
        finally:
            is_over.set()
        lengths = sorted(length for worker in workers for length in worker.result())
        assert lengths == list(range(1, len(lengths) + 1))


def is_closed(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) != 0
