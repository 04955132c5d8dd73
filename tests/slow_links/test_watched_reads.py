"""A read after WATCH sees at least the state that WATCH has marked, or EXEC overwrites an unseen write."""

from __future__ import annotations

import asyncio

import pytest

from tests.commands.nodes import OK
from tests.slow_links.zones import KEYS, across, copies

pytestmark = pytest.mark.deep

INTERSECTING = [{"r": "local", "w": "each"}, {"r": 1, "w": 2}]
STRING = "INCR #", "GET #", "SET # $"
FIELD = "HINCRBY # f 1", "HGET # f", "HSET # f $"


def words(command, key, value=0):
    return command.replace("#", key).replace("$", str(value)).split()


async def slow_down_n4(sites, quorums):
    """Let n2 hear from the other site 150 ms earlier than its neighbour n4, which holds half of the keys."""
    nodes = sites.cluster.nodes
    for name in sites.at("z0"):
        sites.cluster.network.path(nodes[name].host, nodes["n4"].host).draw_s = lambda: 0.19
    await asyncio.sleep(5)
    await sites.set_bucket(n=copies(1), **quorums)


async def race_increments(sites, commands, *, shares_connection):
    """Increment each key in both sites at once: with one command in z0, and with WATCH in z1."""
    increment, read, write = commands
    writer, watcher = await sites.connect("n1"), await sites.connect("n2")
    reader = watcher if shares_connection else await sites.connect("n2")
    for key in KEYS:
        assert await writer(*words(increment, key)) == 1
        await sites.rest(4)
        writer.send(words(increment, key))
        for _ in range(5):
            assert await watcher("WATCH", key) == OK
            value = await reader(*words(read, key))
            await watcher("MULTI")
            await watcher(*words(write, key, int(value[-1]) + 1))
            if await watcher("EXEC") is not None:
                break
        assert await writer.take() in (2, 3)
        await sites.rest(4)
        assert (await writer(*words(read, key)))[-1] == "3", key


@pytest.mark.parametrize("commands", [STRING, FIELD, ("INCR #", "MGET other #", "SET # $")], ids=str)
@pytest.mark.parametrize("quorums", [{"r": 1, "w": 1}, *INTERSECTING], ids=str)
def test_a_connection_reads_the_state_that_it_has_watched(quorums, commands):
    async def scenario(sites):
        await slow_down_n4(sites, quorums)
        await race_increments(sites, commands, shares_connection=True)

    across(scenario, 4)


@pytest.mark.parametrize("quorums", INTERSECTING, ids=str)
def test_another_connection_reads_the_string_that_was_watched(quorums):
    async def scenario(sites):
        await slow_down_n4(sites, quorums)
        await race_increments(sites, STRING, shares_connection=False)

    across(scenario, 4)


def test_watch_fails_if_the_marked_state_cannot_reach_all_readers():
    async def scenario(sites):
        await sites.set_bucket(**INTERSECTING[0])
        client = await sites.connect("n1")
        await client("SET", "k", "v")
        sites.cut(["n1"], ["n2"])
        await asyncio.sleep(5)
        assert "UNAVAILABLE" in (await client("WATCH", "k")).text
        assert await client("GET", "k") == "v"

    across(scenario, 2)


def test_a_local_read_does_not_wait_for_a_watch_of_the_same_turn():
    async def scenario(sites):
        await sites.set_bucket(**INTERSECTING[0])
        name = sites.cluster.nodes["n1"].node.routing.route(b"0", b"k") or "n1"
        watcher, reader = await sites.connect(name), await sites.connect(name)
        await watcher("SET", "k", "v")
        watcher.send(["WATCH", "k"])
        assert await sites.counted(reader("GETRANGE", "k", "0", "0")) == ("v", 0)
        assert await sites.counted(watcher.take()) == (OK, 1)

    across(scenario, 2)


def test_an_update_of_a_watched_key_and_another_one_writes_both():
    async def scenario(sites):
        client = await sites.connect("n1")
        await client("RPUSH", "{t}from", "a", "b")
        assert await client("WATCH", "{t}from") == OK
        assert await client("RPOPLPUSH", "{t}from", "{t}to") == "b"
        assert [await client("LRANGE", key, "0", "-1") for key in ("{t}from", "{t}to")] == [["a"], ["b"]]

    across(scenario, 2)
