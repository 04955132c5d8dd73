"""A waiting client hears of an element, whichever nodes come and go."""

from __future__ import annotations

import pytest

from sadik.comms.messages import Kind
from tests.api.resp_harness import decode
from tests.api.typed_replies import blocked_client
from tests.commands.messages import served
from tests.node.cluster import cluster, run


@pytest.mark.parametrize("dead", [1, 3])
def test_a_client_is_served_when_the_primaries_of_its_key_have_died(dead):
    """With all three primaries dead, stand-ins keep the list."""

    async def story():
        async with cluster(6) as one:
            clients, order = await served(one), one.preference(b"q")
            client = await blocked_client(one, order[5], "blpop q 0")
            for name in order[:dead]:
                one.crash(name)
            await one.pass_s(1)
            assert await clients[order[4]].call(b"RPUSH", b"q", b"a") == b":1\r\n"
            assert decode((await client.wait(1))[0]) == [b"q", b"a"]
            assert await clients[order[4]].call(b"LLEN", b"q") in (b":0\r\n", b":1\r\n")
            await one.pass_s(0.1)
            assert await clients[order[4]].call(b"LLEN", b"q") == b":0\r\n"

    run(story())


def test_the_watches_of_a_dead_node_are_dropped():
    async def story():
        async with cluster(3) as one:
            await served(one)
            first, second, _ = one.preference(b"q")
            await blocked_client(one, second, "blpop q 0")
            assert len(one.node(first).watches) == 1
            one.crash(second)
            await one.wait_until(lambda: not len(one.node(first).watches))

    run(story())


def test_a_malformed_watch_is_logged_and_dropped(caplog):
    async def story():
        async with cluster(2) as one:
            one.node("n1").peers.send("n2", Kind.WATCH, 1, (b"junk",))
            await one.pass_s(0.01)
            assert "node n1 sent a malformed WATCH" in caplog.text
            assert not len(one.node("n2").watches)

    run(story())
