"""A blocked client is woken by a new element, even if nodes fail."""

from __future__ import annotations

import pytest

from sadik.comms.messages import Kind
from tests.api.resp_harness import decode
from tests.api.typed_replies import blocked_client
from tests.commands.messages import served
from tests.node.cluster import Cluster, run


@pytest.mark.parametrize("dead", [1, 3])
def test_a_client_is_served_when_the_primaries_of_its_key_have_died(dead):
    """With all three primaries dead, fallbacks hold the list."""

    async def scenario():
        async with Cluster(6) as cluster:
            clients, order = await served(cluster), cluster.preference(b"q")
            client = await blocked_client(cluster, order[5], "blpop q 0")
            for name in order[:dead]:
                cluster.crash(name)
            await cluster.pass_s(1)
            assert await clients[order[4]].call(b"RPUSH", b"q", b"a") == b":1\r\n"
            assert decode((await client.wait(1))[0]) == [b"q", b"a"]
            assert await clients[order[4]].call(b"LLEN", b"q") in (b":0\r\n", b":1\r\n")
            await cluster.pass_s(0.1)
            assert await clients[order[4]].call(b"LLEN", b"q") == b":0\r\n"

    run(scenario())


def test_the_watches_of_a_dead_node_are_dropped():
    async def scenario():
        async with Cluster(3) as cluster:
            await served(cluster)
            first, second, _ = cluster.preference(b"q")
            await blocked_client(cluster, second, "blpop q 0")
            assert len(cluster.node(first).watches) == 1
            cluster.crash(second)
            await cluster.wait_until(lambda: not len(cluster.node(first).watches))

    run(scenario())


def test_a_malformed_watch_is_logged_and_dropped(caplog):
    async def scenario():
        async with Cluster(2) as cluster:
            cluster.node("n1").peers.send("n2", Kind.WATCH, 1, (b"junk",))
            await cluster.pass_s(0.01)
            assert "node n1 sent a malformed WATCH" in caplog.text
            assert not len(cluster.node("n2").watches)

    run(scenario())
