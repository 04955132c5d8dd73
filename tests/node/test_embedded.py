"""Nodes as a library, on a real event loop with loopback sockets."""

from __future__ import annotations

import asyncio
import re
import socket
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import wraps
from pathlib import Path

import pytest

from docs.example.sadik_example.engine import SqliteEngine
from docs.example.sadik_example.hash import blake2b
from sadik import parts
from sadik.api.full_node import FullNode
from sadik.comms.tcp import Tcp
from sadik.config import Address, build
from sadik.env.awaiting import until
from sadik.env.worker import ThreadWorker
from sadik.errors import InvalidRequest, StorageFull, Unavailable, WrongFormat
from sadik.metrics import Registry, expose
from sadik.node.embedded import form_cluster, open_node
from sadik.node.environment import Environment
from sadik.node.joining import join_cluster
from sadik.node.policies import Policies, ReadRepair

PAGE = Path(__file__).parents[2] / "docs" / "study" / "embedding.md"
LONG_TIMEOUTS = {"partitions": 8, "peer_timeout_ms": 60_000, "request_timeout_ms": 60_000}
CHECKED_RUN = """
import asyncio, gc, logging, os, signal, sys, threading
import prometheus_client

def state():
    loggers = logging.getLogger(), logging.getLogger("sadik")
    return (
        [signal.getsignal(number) for number in signal.valid_signals()],
        [(logger.level, logger.handlers[:], logger.propagate) for logger in loggers],
        (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count(), sys.getswitchinterval()),
        [family.name for family in prometheus_client.REGISTRY.collect()],
        asyncio.get_running_loop().get_exception_handler(),
        dict(os.environ),
    )

def print(value, show=print):
    assert state() == before
    show(value)

async def checked(main):
    global before
    before = state()
    await main
    assert state() == before
    assert asyncio.all_tasks() == {asyncio.current_task()}, asyncio.all_tasks()
    for _ in range(3000):
        timers = [timer for timer in asyncio.get_running_loop()._scheduled if not timer.cancelled()]
        if not timers:
            break
        await asyncio.sleep(0.01)
    assert not timers, timers
    for thread in set(threading.enumerate()) - {threading.current_thread()}:
        thread.join(30)
        assert not thread.is_alive(), thread
    layers = "sadik.features", "sadik.commands", "sadik.api"
    upper = [name for name in sys.modules if name.startswith(layers)]
    assert not upper, upper

asyncio.run = lambda main, run=asyncio.run: run(checked(main))
"""


def on_real_loop(test):
    return wraps(test)(lambda **arguments: asyncio.run(test(**arguments)))


async def assert_open_fails(opening, error, text):
    threads = set(threading.enumerate())
    with pytest.raises(error, match=text):
        async with opening:
            pass
    assert "sadik-sync" not in [thread.name for thread in set(threading.enumerate()) - threads]


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@asynccontextmanager
async def open_full_node(name, *, data, seeds=()):
    addresses = {"peer": Address("127.0.0.1", 0), "seed_node": tuple(map(Address.parse, seeds))}
    config = build({"node_id": name, "data": str(data), **addresses})
    with closing(ThreadWorker(asyncio.get_running_loop().call_soon_threadsafe)) as worker:
        environment = Environment(worker=worker)
        node = FullNode.open(config, environment, await join_cluster(config, environment))
        node.address = str(await node.listen())
        node.start(peer=node.address)
        yield node
        await node.close()


@pytest.mark.deep
def test_documented_program_runs_on_the_core_and_leaves_nothing_behind(tmp_path):
    program = re.search(r"```py\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
    assert len(program.splitlines()) <= 30
    command = [sys.executable, "-W", "error", "-c", CHECKED_RUN + program]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stderr
    assert not re.search("Traceback|ResourceWarning", result.stderr), result.stderr
    assert result.stdout.splitlines() == re.findall(r"print.*# (.*)", program)
    assert not list(tmp_path.iterdir())


@pytest.mark.deep
@on_real_loop
async def test_parts_are_passed_as_objects(tmp_path):
    dialled, hashed, registry, policy = set(), set(), Registry(), ReadRepair()

    class Recording(Tcp):
        async def connect(self, address, protocol):
            dialled.add(str(address))
            await super().connect(address, protocol)

    def recording_hash(data):
        hashed.add(bytes(data))
        return blake2b(data)

    def last_nodes(task):
        return [list(range(len(task.nodes)))[::-1]] * task.partitions

    own = {"peer": "own://127.0.0.1:0", "transport": Recording, "hash": recording_hash, **LONG_TIMEOUTS}
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        a = await enter(
            open_node(
                "a", placement=last_nodes, registry=registry, policies=Policies(read_repair=policy), **own
            )
        )
        others = [
            await enter(open_node(name, seeds=[a.address], data=tmp_path / name, engine=SqliteEngine, **own))
            for name in "bcd"
        ]
        await form_cluster(a, *others)
        for number in range(20):
            await a.put(b"key-%d" % number, b"v", w=3)
        assert (await a.get(b"key-7")).values == [b"v"]
        assert a.address in dialled
        assert any(data.endswith(b"key-7") for data in hashed)
        assert [node.engine.count(node.buckets.get(b"0").space) for node in others] == [20] * 3
        assert isinstance(others[0].engine, SqliteEngine)
        assert re.search(rb"sadik_(quorum_operations|forwarded\w*)_total\S* [1-9]", expose(registry, "")[0])
        assert a.policies.read_repair is policy
        assert "custom" not in parts.HASHES.names()


@pytest.mark.deep
@on_real_loop
async def test_directory_reopens_only_with_the_same_parts(tmp_path):
    own = {"data": tmp_path, "engine": SqliteEngine, "hash": blake2b, **LONG_TIMEOUTS}
    async with open_node("a", **own) as node:
        await node.put(b"key", b"v")
    await assert_open_fails(open_node("a", **own | {"engine": None}), WrongFormat, "sqliteengine")
    await assert_open_fails(open_node("a", **own | {"hash": None}), WrongFormat, "hash 'custom'")
    await assert_open_fails(
        open_node("a", **own | {"hash": lambda data: blake2b(data)[::-1]}),
        WrongFormat,
        "does not match the cluster",
    )
    async with open_node("a", **own) as node:
        await form_cluster(node)
        assert (await node.get(b"key")).values == [b"v"]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("founder", "other", "text"),
    [(open_full_node, open_node, "this node lacks"), (open_node, open_full_node, "created without features")],
)
@on_real_loop
async def test_other_features_are_refused_before_anything_is_written(tmp_path, founder, other, text):
    text += ".*: access, .*strong-consistency"
    async with founder("a", data=tmp_path / "a") as node:
        await assert_open_fails(other("b", data=tmp_path / "b", seeds=[node.address]), WrongFormat, text)
        assert node.members.present() == {"a"}
        assert node.identity.hash == "blake3-128+slots" + ("+features=" if founder is open_node else "")
    assert not files_in(tmp_path / "b")
    before = files_in(tmp_path)
    await assert_open_fails(other("a", data=tmp_path / "a"), WrongFormat, text)
    assert files_in(tmp_path) == before


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"colour": 1}, "unknown option 'colour'"),
        ({"processes": 2}, "only to sadik-node"),
        ({"seeds": "a"}, "seeds must be a list"),
        ({"peer": "nowhere"}, "peer must be HOST:PORT"),
        ({"engine": "log", "data": None}, "'data' argument .* is required"),
        ({"engine": dict}, "KeyValueEngine"),
        ({"transport": dict}, "must be a subclass"),
        ({"hint_age_ms": "1 week"}, "hint_age_ms must be 1s to"),
        ({"policies": ReadRepair}, "invalid policy .* an instance of"),
        ({"policies": [ReadRepair(), ReadRepair()]}, "two were given"),
        ({"registry": {}}, "registry must be a sadik.metrics.Registry"),
        ({"join_timeout_ms": "1s"}, "join_timeout_ms must be a number"),
        ({"secret": 7}, "secret must be bytes or text"),
        ({"hash": len}, "16 bytes"),
        ({"placement": "absent"}, "unknown placement 'absent'"),
    ],
)
@on_real_loop
async def test_invalid_arguments_write_nothing(tmp_path, arguments, text):
    await assert_open_fails(open_node("a", **{"data": tmp_path, **arguments}), InvalidRequest, text)
    assert not any(files_in(tmp_path).values())


@pytest.mark.deep
@on_real_loop
async def test_failed_start_releases_the_directory(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        await assert_open_fails(
            open_node("a", data=tmp_path, seeds=[address], join_timeout_ms=50), Unavailable, address
        )
        await assert_open_fails(open_node("a", data=tmp_path, peer=address), OSError, "in use")
    assert asyncio.all_tasks() == {asyncio.current_task()}
    async with open_node("a", data=tmp_path) as node:
        assert await node.put(b"key", b"v")


@pytest.mark.deep
@on_real_loop
async def test_failed_layout_change_names_its_cause():
    async with open_node("a", placement=lambda task: 1 / 0, await_layout=True, **LONG_TIMEOUTS) as node:
        for request in (node.get(b"key", timeout_ms=10), node.put(b"key", b"v", timeout_ms=10)):
            with pytest.raises(Unavailable):
                await request
        with pytest.raises(Unavailable, match="waiting for b to join the cluster of node a"):
            await node.add_nodes("b", timeout_ms=10)
        with pytest.raises(InvalidRequest, match="ZeroDivisionError"):
            await form_cluster(node)
        assert not node.members.state.staged


@on_real_loop
async def test_memory_limit_applies_to_the_process(monkeypatch):
    monkeypatch.setattr("sadik.env.platforms.private_bytes", lambda: 2 << 30)
    async with open_node("a", memory_max=1 << 30, **LONG_TIMEOUTS) as node:
        assert await until(lambda: node.store.memory.is_full, 60_000)
        with pytest.raises(StorageFull):
            await node.put(b"key", b"v")


@on_real_loop
async def test_arguments_may_have_their_natural_forms():
    registry, policy = Registry(), ReadRepair()
    options = {
        "hint_age_ms": "1h",
        "value_bytes_max": "2MiB",
        "secret": "a secret of the nodes",
        **LONG_TIMEOUTS,
    }
    async with open_node("a", registry=registry, policies=policy, **options) as a:
        assert (a.config.peers.hint_age_ms, a.config.limits.value_bytes_max) == (3_600_000, 2 << 20)
        assert a.policies.read_repair is policy
        assert b"sadik_" in expose(registry)[0]
        await assert_open_fails(open_node("b", registry=registry), InvalidRequest, "pass a new Registry")
        async with open_node("b", seeds=[a], **options) as b:
            await form_cluster([a, b])
            assert [(member.name, member.address, member.in_layout) for member in a.list_members()] == [
                ("a", a.address, True),
                ("b", b.address, True),
            ]
