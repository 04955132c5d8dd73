"""Client-side caches and keyspace notifications, on real nodes of which one is killed."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest
import redis
from redis.cache import CacheConfig

from tests.system import processes
from tests.system.apps.programs import fetch
from tests.system.cluster_harness import Cluster, wait_until
from tests.system.conftest import needs
from tests.system.slot_harness import HOST, port_of, slot_nodes, wait_for_maps

pytestmark = [pytest.mark.deep, pytest.mark.timeout(600)]

KEYS = [f"key:{number}" for number in range(12)]
Reader = Callable[[str], str]
"""Returns the value of a key, followed by ``true`` for a cache hit."""


def check_caches(cluster: Cluster, readers: list[Reader]) -> None:
    """Each new value reaches all caches, before and after the third node is killed."""

    def all_cached(value: str) -> bool:
        return {read(key) for read in readers for key in KEYS} == {f"{value} true"}

    for value, number in enumerate([0, 1, 2, 1, 0]):
        commands = [[b"SET", key.encode(), b"%d" % value] for key in KEYS]
        assert set(cluster[number].pipeline(commands)) == {b"+OK"}
        if number == 2:
            cluster[2].kill()
            wait_for_maps(cluster)
        wait_until(partial(all_cached, str(value)), 60, f"all caches have the value {value}")


def test_redis_py(tmp_path: Path) -> None:
    def read(client: redis.Redis | redis.RedisCluster, key: str) -> str:
        before, value = served(), client.get(key)
        return f"{value.decode()} {str(served() == before).lower()}"

    def served() -> list[list[bytes]]:
        replies = [node.command(b"INFO", b"commandstats") for node in cluster.running()]
        return [re.findall(rb"cmdstat_get:calls=\d+", reply) for reply in replies]

    with (
        slot_nodes(tmp_path, 3) as cluster,
        redis.Redis(HOST, cluster[0].resp_port, protocol=3, cache_config=CacheConfig()) as plain,
        redis.RedisCluster(HOST, port_of(cluster[0]), protocol=3, cache_config=CacheConfig()) as by_slots,
    ):
        check_caches(cluster, [partial(read, plain), partial(read, by_slots)])


@contextmanager
def rueidis(program: Path, port: int) -> Iterator[Reader]:
    pipe = subprocess.PIPE
    with subprocess.Popen([program, str(port)], stdin=pipe, stdout=pipe, text=True) as process:

        def read(key: str) -> str:
            print(key, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        try:
            yield read
        finally:
            process.kill()


@needs("go")
def test_rueidis(tmp_path: Path) -> None:
    """The library comes from the Go proxy, and its first build takes half a minute."""
    source = shutil.copytree(Path(__file__).with_name("cluster_clients") / "rueidis", tmp_path / "rueidis")
    fetch("go", "build", "-o", "reader", ".", cwd=source)
    with (
        slot_nodes(tmp_path, 3) as cluster,
        rueidis(source / "reader", cluster[0].resp_port) as plain,
        rueidis(source / "reader", port_of(cluster[0])) as by_slots,
    ):
        check_caches(cluster, [plain, by_slots])


def test_redirects_and_events_cross_the_processes_of_a_node(tmp_path: Path) -> None:
    with Cluster.form(tmp_path, 1, options=processes.options(2)) as cluster, ExitStack() as stack:
        node, clients = cluster[0], {}
        wait_until(lambda: len(processes.live_processes(node, node.name)) == 2, 60, "both processes are up")

        def reaches_both() -> bool:
            client = redis.Redis(HOST, node.resp_port, protocol=2, single_connection_client=True)
            clients[client.client_info()["node"]] = stack.enter_context(client)
            return len(clients) == 2

        wait_until(reaches_both, 60, "each process has a client")
        cache, listener = clients.values()
        cache.config_set("notify-keyspace-events", "Egx")
        cache.client_tracking_on(listener.client_id())
        for channel in ("__redis__:invalidate", "__keyevent@0__:expired"):
            listener.execute_command("SUBSCRIBE", channel)
        cache.mget(KEYS)
        for key in KEYS:
            cache.set(key, 1, px=100)
        messages = [str(listener.connection.read_response()[2]) for _ in KEYS * 2]
        assert sorted(messages) == sorted(
            str(payload) for key in KEYS for payload in (key.encode(), [key.encode()])
        )
