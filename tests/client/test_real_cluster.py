"""Session guarantees on three real nodes, with quorums that guarantee nothing (R = W = 1)."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack

import pytest
import redis

from sadik.client import Client, Session, SyncClient
from sadik.errors import Unavailable
from tests.client.fake_nodes import until
from tests.system.cluster_harness import Cluster, wait_until
from tests.system.versions import UPGRADED_IN_TURN, built

pytestmark = pytest.mark.deep


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Each test has a bucket of its own, and leaves the nodes as it found them."""
    with Cluster.form(tmp_path_factory.mktemp("sessions"), 3) as cluster:
        yield cluster


def addresses(cluster: Cluster) -> list[str]:
    return [f"127.0.0.1:{node.resp_port}" for node in cluster.nodes]


def test_many_clients_spread_their_reads(cluster):
    """Each client sends the reads of a turn to one replica, but they do not all choose the same."""

    def reads_by_node() -> list[int]:
        return [
            redis.Redis(port=node.resp_port).info("stats")["total_commands_processed"]
            for node in cluster.nodes
        ]

    async def read(client: Client, task: int) -> None:
        for number in range(40):
            await client.get(f"{task}:{number}")

    async def scenario() -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(Client(addresses(cluster))) for _ in range(12)]
            await asyncio.gather(*(read(client, task) for client in clients for task in range(20)))

    before = reads_by_node()
    # The choice follows the measured latencies, so one short round may be uneven.
    for _ in range(10):
        asyncio.run(scenario())
        reads = [after - earlier for earlier, after in zip(before, reads_by_node(), strict=True)]
        if min(reads) > sum(reads) / 10:
            break
    assert min(reads) > sum(reads) / 10 >= 12 * 20 * 40 / 10


def test_session_reads_its_writes_where_quorums_do_not(cluster):
    """Each read goes to any primary right after the write, while a node is killed and restarted."""

    async def write_and_read(session: Session, key: str, stop: asyncio.Event) -> int:
        verified = number = 0
        while not stop.is_set():
            number += 1
            value = b"%d" % number
            try:
                if await session.put(key, value, w=1, timeout_ms=2000) is None:
                    # A write with an unknown outcome has left a sibling. After this read, the next write
                    # replaces it.
                    await session.get(key, r=1, timeout_ms=2000)
                    continue
                reply = await session.get(key, r=1, timeout_ms=2000)
            except Unavailable:
                # An explicit error is allowed. A silently stale read is not.
                continue
            assert value in reply.values
            verified += 1
        return verified

    async def scenario() -> None:
        async with Client(addresses(cluster), bucket="weak") as client:
            stop = asyncio.Event()
            work = [
                asyncio.create_task(write_and_read(client.session(), f"k{number}", stop))
                for number in range(10)
            ]
            await asyncio.to_thread(cluster[1].kill)
            await asyncio.to_thread(cluster[1].start)
            stop.set()
            verified = await asyncio.gather(*work)
            # While replicas lag briefly, some reads are retried: a few percent here.
            assert min(verified) > 10, client.statistics()

    asyncio.run(scenario())
    cluster.wait_ready()


def test_session_learns_of_a_flush_from_the_reply(cluster):
    """The values that it has seen are gone permanently, so the read must not time out as stale."""

    async def scenario() -> None:
        async with Client(addresses(cluster), bucket="7") as client:
            await client.put("k", b"before")
            assert (await client.get("k")).value == b"before"
            (_, flushed) = await asyncio.to_thread(
                cluster[1].pipeline, [(b"SELECT", b"7"), (b"FLUSHDB",)], depth=1
            )
            assert flushed == b"+OK"
            assert (await client.get("k")).value is None
            await client.session().put("k", b"after")
            assert (await client.get("k")).value == b"after"
            assert client.statistics().stale == 0

    asyncio.run(scenario())


def test_paused_node_delays_only_the_requests_sent_to_it(cluster):
    """After SIGSTOP, reads go elsewhere after one timeout, and later writes do not wait for the node."""

    async def scenario() -> None:
        async with Client(addresses(cluster), bucket="stopped") as client:
            keys = [f"k{number}" for number in range(100)]
            await client.put_many(dict.fromkeys(keys, b"before"))
            cluster[1].pause()
            try:
                found = await client.get_many(keys)
                assert {reply.value for reply in found.values()} == {b"before"}
                # By now the client has detected the pause, whether or not the other nodes have.
                await client.put_many(dict.fromkeys(keys, b"meanwhile"))
                found = await client.get_many(keys)
                assert {reply.value for reply in found.values()} == {b"meanwhile"}
                assert client.statistics().unknown == 0
            finally:
                cluster[1].resume()

    asyncio.run(scenario())


def test_no_increment_is_lost_or_counted_twice(cluster):
    """Tasks increment the same counters while a node is killed and restarted.

    Each total is at least the acknowledged increments, and at most those plus the ones with an unknown
    outcome.
    """

    async def scenario() -> None:
        async with Client(addresses(cluster), bucket="counted") as client:
            done, unknown = Counter[str](), Counter[str]()
            stop = threading.Event()

            async def count(key: str) -> None:
                while not stop.is_set():
                    try:
                        await client.counter(key, timeout_ms=5000).add()
                        done[key] += 1
                    except Unavailable as error:
                        unknown[key] += error.maybe_applied

            keys = [f"k{number}" for number in range(5)]
            work = [asyncio.create_task(count(key)) for key in keys for _ in range(4)]
            for change in (cluster[1].kill, cluster[1].start, stop.set):
                goal = done.total() + 200
                await until(lambda goal=goal: done.total() >= goal)
                await asyncio.to_thread(change)
            await asyncio.gather(*work)
            for key in keys:
                assert done[key]
                assert done[key] <= await client.counter(key).value() <= done[key] + unknown[key]

    asyncio.run(scenario())


def test_idle_clients_stop_writing_to_a_frozen_node(cluster):
    """A write that reaches the node would wait for its whole timeout, and end with an unknown outcome."""
    with ExitStack() as stack:
        clients = [stack.enter_context(SyncClient(addresses(cluster)[:2], bucket="idle")) for _ in range(4)]

        def write_all(prefix: str) -> None:
            for number, client in enumerate(clients * 8):
                assert client.put(f"{prefix}{number}", b"milk", timeout_ms=3000)

        write_all("before")
        cluster[2].pause()
        stack.callback(cluster.wait_ready)
        stack.callback(cluster[2].resume)
        routers = [client._client._cluster for client in clients]
        wait_until(lambda: all(router._usable[2] is None for router in routers), 6, "the clients avoid n3")
        write_all("after")


RELEASED_PROGRAM = """
import sys
from sadik.client import SyncClient

with SyncClient(sys.argv[1:], bucket="released") as client:
    for key in map(str, range(20)):
        client.put(key, "a", context=b"")
        client.put(key, "b", context=b"")
        assert sorted(client.get(key).values) == [b"a", b"b"]
        assert client.put(key, "c") and client.get(key, r=3).values == [b"c"]
        client.delete(key)
        assert not client.get(key).values
    client.map("cart").set("milk", "1")
    assert client.statistics().layout_version and not client.statistics().refreshes_failed
"""


@pytest.mark.parametrize("commit", UPGRADED_IN_TURN)
def test_a_released_client_works_with_these_nodes(cluster, commit):
    command = [sys.executable, "-c", RELEASED_PROGRAM, *addresses(cluster)]
    subprocess.run(command, cwd=built(commit), check=True)
