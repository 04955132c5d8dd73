"""SAVE and BGSAVE make earlier writes survive a power cut."""

from __future__ import annotations

import random

import pytest

from tests.api.resp_harness import decode
from tests.api.resp_node import NIL, OK, bulk
from tests.node.cluster import Cluster, run


@pytest.mark.parametrize(
    ("name", "reply"),
    [(b"SAVE", OK), (b"BGSAVE", b"+Background saving started\r\n"), (b"PING", b"+PONG\r\n")],
)
def test_all_nodes_keep_a_write_through_a_power_cut(name: bytes, reply: bytes) -> None:
    """PING shows that the write is lost otherwise."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "never"}) as cluster:
            client, other = cluster.connect("n1"), cluster.connect("n2")
            await client.call(b"SET", b"k", b"v")
            before = decode(await other.call(b"LASTSAVE"))
            await cluster.pass_s(1)
            assert await client.call(name) == reply
            assert (decode(await other.call(b"LASTSAVE")) > before) == (name != b"PING")
            for node in cluster.names:
                cluster.crash(node).power_cut(random.Random(1), "none")
            for node in cluster.names[1:]:
                await cluster.restart(node, agreed=False)
            await cluster.pass_s(3)
            assert await cluster.connect("n2").call(b"GET", b"k") == (NIL if name == b"PING" else bulk(b"v"))

    run(scenario())


def test_a_node_without_a_disk_does_not_claim_to_save() -> None:
    async def scenario() -> None:
        async with Cluster(1, engine="memory") as cluster:
            client = cluster.connect("n1")
            assert (
                await client.call(b"SAVE")
                == b"-ERR cannot save: the 'memory' engine stores nothing on disk\r\n"
            )
            assert await client.call(b"BGSAVE", b"NOW") == b"-ERR syntax error\r\n"

    run(scenario())


def test_save_names_a_node_that_crashes_before_confirming() -> None:
    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            client, _ = cluster.connect("n1"), cluster.connect("n3")
            cluster.call_service("n3").run_calls = lambda *_: cluster.loop.call_soon(cluster.crash, "n3")
            assert (await client.call(b"SAVE")).startswith(b"-ERR node n3 did not confirm its fsync")

    run(scenario())
