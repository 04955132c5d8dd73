"""Unmodified Redis Sentinel clients fail over when their node is killed or paused.

Each program in ``sentinel_programs`` uses the options from the manual. For each number on its input it writes
a key, retries until that succeeds, and prints the number. Several programs run at once.
"""

from __future__ import annotations

import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from tests.certificates import Authority
from tests.system import processes
from tests.system.apps.conftest import HOST, needs_package
from tests.system.apps.programs import Program, fetch, running
from tests.system.cluster_harness import Cluster, ClusterNode, wait_until
from tests.system.conftest import NodeStarter, needs

pytestmark = pytest.mark.deep

SOURCES = Path(__file__).with_name("sentinel_programs")
NAME = "mymaster"
SECRET = "the-secret-of-all-nodes"


@pytest.fixture
def secret_options(tmp_path: Path) -> list[str]:
    (path := tmp_path / "secret").write_text(SECRET)
    return ["--secret-file", str(path)]


def master_of(cluster: Cluster, asked: ClusterNode, password: str | None = None) -> ClusterNode | None:
    with redis.Redis(HOST, asked.resp_port, password=password) as client:
        found = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)
    return next((node for node in cluster.nodes if found and node.resp_port == int(found[1])), None)


def agreed_master(cluster: Cluster, password: str | None = None) -> ClusterNode:
    """Wait until all nodes are ready and name the same master, and return it."""

    def agreed() -> ClusterNode | None:
        first, *others = (master_of(cluster, node, password) for node in cluster.nodes)
        is_ready = all(node.ready() for node in cluster.nodes)
        return first if is_ready and all(other is first for other in others) else None

    return wait_until(agreed, 30, "all nodes name one master")


def write_with_all(programs: dict[str, Program], number: int, witness: ClusterNode) -> None:
    start_s = time.monotonic()

    def write(name: str) -> str:
        programs[name].send(number)
        assert programs[name].receive() == number, name
        return f"{name} {time.monotonic() - start_s:.1f} s"

    with ThreadPoolExecutor(len(programs)) as pool:
        print(f"write {number}:", ", ".join(pool.map(write, programs)))
    with redis.Redis(HOST, witness.resp_port, password=SECRET) as client:
        assert client.mget([f"{name}:{number}" for name in programs]) == [b"done"] * len(programs)


def check_kill_and_freeze(
    tmp_path: Path, secret_options: list[str], commands: dict[str, list[object]], **environment: str
) -> None:
    with Cluster(tmp_path, 3, options=secret_options) as cluster, ExitStack() as stack:
        for node in cluster.nodes:
            node.secret = SECRET
        cluster.start()
        cluster.join(cluster.nodes[1:])
        arguments = [SECRET, *(node.resp_port for node in cluster.nodes)]
        programs = {
            name: stack.enter_context(running(*command, *arguments, **environment))
            for name, command in commands.items()
        }
        write_with_all(programs, 1, cluster[0])

        killed = agreed_master(cluster, SECRET)
        killed.kill()
        write_with_all(programs, 2, cluster.running()[0])
        killed.start()

        frozen = agreed_master(cluster, SECRET)
        frozen.pause()
        try:
            write_with_all(programs, 3, next(node for node in cluster.nodes if node is not frozen))
        finally:
            frozen.resume()


@needs("npm")
@needs_package("celery")
@pytest.mark.timeout(600)
def test_clients_fail_over_when_their_node_is_killed_or_paused(
    tmp_path: Path, bullmq: Path, secret_options: list[str]
) -> None:
    commands: dict[str, list[object]] = {
        "redis-py": [sys.executable, SOURCES / "redis_py_writer.py"],
        "celery": [sys.executable, SOURCES / "celery_writer.py"],
        "ioredis": ["node", SOURCES / "ioredis_writer.js"],
    }
    check_kill_and_freeze(tmp_path, secret_options, commands, NODE_PATH=str(bullmq / "node_modules"))


@needs("go")
@pytest.mark.torture
@pytest.mark.timeout(600)
def test_go_redis_fails_over_when_its_node_is_killed_or_paused(
    tmp_path: Path, secret_options: list[str]
) -> None:
    """The first build of the library takes most of a minute, even without optimization."""
    source = shutil.copytree(SOURCES / "go", tmp_path / "go")
    fetch("go", "build", "-gcflags=github.com/redis/...=-N -l", "-o", "writer", ".", cwd=source)
    check_kill_and_freeze(tmp_path, secret_options, {"go-redis": [source / "writer"]})


def test_stopping_a_multi_process_master_announces_a_switch_between_shared_ports(tmp_path: Path) -> None:
    with Cluster.form(tmp_path, 3, options=processes.options(2)) as cluster:
        wait_until(
            lambda: all(len(processes.live_processes(cluster[0], node.name)) == 2 for node in cluster.nodes),
            processes.TIMEOUT_S,
            "all processes are up",
        )
        old = agreed_master(cluster)
        other = next(node for node in cluster.nodes if node is not old)
        with redis.Redis(HOST, other.resp_port) as client, client.pubsub() as messages:
            messages.subscribe("+switch-master")
            assert messages.get_message(timeout=30)["type"] == "subscribe"
            assert old.stop() == 0
            name, *addresses = messages.get_message(timeout=30)["data"].decode().split()
        ports = [str(node.resp_port) for node in cluster.nodes]
        assert name == NAME
        assert addresses[::2] == [HOST, HOST]
        assert {*addresses[1::2]} < {*ports}
        wait_until(lambda: master_of(cluster, other) in cluster.running(), 30, "a live node is the master")


def test_sentinel_works_with_tls_and_custom_master_names(start_node: NodeStarter, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    ca = authority.files.cert
    node = start_node(*authority.issue().options(ca), "--resp-sentinel-names", "cache,jobs")
    tls = {"ssl": True, "ssl_ca_certs": ca}
    with redis.Sentinel([(HOST, node.resp_port)], sentinel_kwargs=tls, **tls) as sentinel:
        with sentinel.master_for("jobs") as master, sentinel.slave_for("jobs") as replica:
            assert master.set("greeting", "hello")
            assert replica.get("greeting") == b"hello"
        with pytest.raises(redis.sentinel.MasterNotFoundError):
            sentinel.discover_master(NAME)
