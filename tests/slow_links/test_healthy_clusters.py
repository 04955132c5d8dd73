"""A healthy cluster works however far apart its nodes are, because its timeouts grow with the RTT."""

from __future__ import annotations

import asyncio

import pytest

from tests.commands.nodes import OK, Error
from tests.slow_links.sites import Sites, at_distance


def test_a_pop_gets_its_job_at_every_node() -> None:
    async def scenario(sites: Sites) -> None:
        for name in sites.names:
            client = await sites.connect(name)
            assert await client("RPUSH", "q", "a", "b") == 2
            assert [await client("LPOP", "q") for _ in range(3)] == ["a", "b", None]

    at_distance(1500, scenario)


@pytest.mark.parametrize("round_trip_ms", [600, 1500])
def test_a_whole_collection_is_read_in_one_round_trip(round_trip_ms: int) -> None:
    async def scenario(sites: Sites) -> None:
        client = await sites.connect("n1")
        assert await client("HSET", "h", "f", "v") == 1
        await sites.rest()
        assert await sites.counted(client("HGETALL", "h")) == (["f", "v"], 1)

    at_distance(round_trip_ms, scenario)


@pytest.mark.parametrize("round_trip_ms", [550, 1500])
@pytest.mark.parametrize("keys", [0, 1])
def test_bucket_can_be_converted_to_strong_consistency(round_trip_ms: int, keys: int) -> None:
    async def scenario(sites: Sites) -> None:
        client = await sites.connect("n1")
        if keys:
            assert await client("SET", "n", "1") == OK
        reply = await client("SADIK.BUCKET", "SET", '{"consistent": true}')
        assert not isinstance(reply, Error), reply
        assert await (await sites.connect("n2"))("INCR", "n") == keys + 1

    at_distance(round_trip_ms, scenario)


def test_strongly_consistent_bucket_elects_new_leaders() -> None:
    async def scenario(sites: Sites) -> None:
        client = await sites.connect("n1")
        assert not isinstance(await client("SADIK.BUCKET", "SET", '{"consistent": true}'), Error)
        await sites.rest()
        sites.cluster.nodes["n3"].kill()
        await sites.rest(1)
        for number in range(16):
            client.send(["INCR", f"n{number}"])
        assert [await client.take() for _ in range(16)] == [1] * 16

    at_distance(1500, scenario)


def test_timeouts_adapt_to_links_that_become_slow() -> None:
    async def scenario(sites: Sites) -> None:
        # In steps, because a node that is silent for the peer timeout counts as down.
        for round_trip_ms in (700, 1500):
            sites.set_round_trip(round_trip_ms)
            await asyncio.sleep(10)
        for name in sites.names:
            client = await sites.connect(name)
            assert await client("RPUSH", "q", "a") == 1
            assert await client("LPOP", "q") == "a"

    at_distance(2, scenario)


def test_explicit_request_timeout_is_not_extended() -> None:
    async def scenario(sites: Sites) -> None:
        for name in sites.names:
            client = await sites.connect(name)
            for command in (["SADIK.GET", "k"], ["SADIK.PUT", "k", "", "v"]):
                reply, round_trips = await sites.counted(client(*command, "TIMEOUT_MS", "300"))
                assert isinstance(reply, Error), reply
                assert round_trips == 0.2

    at_distance(1500, scenario)


def test_a_message_reaches_a_subscription_that_is_confirmed() -> None:
    async def scenario(sites: Sites) -> None:
        subscriber, publisher = await sites.connect("n1"), await sites.connect("n2")
        confirmation, round_trips = await sites.counted(subscriber("SUBSCRIBE", "news"))
        assert (confirmation, round_trips) == (["subscribe", "news", 1], 1)
        await publisher("PUBLISH", "news", "first")
        assert await subscriber.take() == ["message", "news", "first"]

    at_distance(1500, scenario)


def test_a_partial_proof_completes_at_the_longest_round_trip():
    async def scenario(sites):
        sites.cut(["n4"], ["n1", "n2", "n3"])
        await asyncio.sleep(30)
        client = await sites.connect("n1")
        await client("MSET", *map(str, range(40)))
        nodes = [sites.cluster.nodes[name].node for name in ("n1", "n2", "n3")]
        assert any(node.hints.has_sets for node in nodes)
        await sites.until(
            lambda: all(node.store.census and node.store.census.proven for node in nodes), "a proof"
        )

    at_distance(1500, scenario, nodes=4)
