"""A key's updates stay totally ordered whichever links break, as long as the network stays connected."""

from __future__ import annotations

import asyncio
import random
from itertools import combinations

import pytest

from sadik.node.buckets.properties import BucketProperties
from tests.commands.nodes import Error, Nodes, serving
from tests.node.cluster import Cluster, run


async def started(size: int, zones: str = "") -> Nodes:
    nodes = Nodes(size, "plain")
    Cluster.__init__(nodes, size, zones=zones, limits={"request_timeout_ms": 200})
    await nodes.start()
    await nodes.wait_until(nodes.are_all_in)
    return nodes


async def increments(nodes: Nodes, key: str, names: list[str]) -> list[bool]:
    """Increment a key at all nodes at once, check the order, and return which nodes have succeeded."""
    replies = await asyncio.gather(*(nodes.caller(name)("INCR", key) for name in names))
    assert all("nothing was" in reply.text for reply in replies if isinstance(reply, Error)), replies
    numbers = sorted(reply for reply in replies if isinstance(reply, int))
    assert numbers == list(range(1, len(numbers) + 1)), replies
    return [isinstance(reply, int) for reply in replies]


@pytest.mark.parametrize(
    ("size", "broken", "serving"),
    [
        pytest.param(4, "01 02", "0123", id="the first primary reaches only a fallback"),
        pytest.param(5, "01 02", "01234", id="and all primaries are demoted"),
        pytest.param(4, "01 23", "0123", id="demoted primaries share the third one"),
        pytest.param(4, "01 02 12", "", id="no two primaries are linked"),
        pytest.param(5, "01 02 04 13 23 24", "12", id="the other primaries are three hops away"),
    ],
)
def test_a_key_has_one_coordinator_while_links_are_broken(size, broken, serving):
    """Digits are positions in the key's preference list."""

    async def scenario():
        nodes = await started(size)
        order = nodes.preference(b"id")
        for first, second in broken.split():
            nodes.cut(order[int(first)], order[int(second)])
        await nodes.pass_s(1)
        served = await increments(nodes, "id", order)
        assert "".join(str(at) for at in range(size) if served[at]) == serving
        await nodes.close()

    run(scenario())


@pytest.mark.sampled
@pytest.mark.deep
@pytest.mark.parametrize("seed", range(16))
def test_increments_return_no_duplicates_in_a_random_connected_network(seed):
    async def scenario():
        rng, size = random.Random(seed), 4 + seed % 4
        nodes = await started(size, "abababa" if seed % 3 == 0 else "")
        names, share = rng.sample(nodes.names, size), rng.choice((0.3, 0.6, 1))
        tree = {(rng.choice(names[:at]), names[at]) for at in range(1, size)}
        nodes.jitter(seed)
        for link in combinations(names, 2):
            if link not in tree and rng.random() < share:
                nodes.cut(*link)
        await nodes.pass_s(1)
        served = await asyncio.gather(*(increments(nodes, f"id{number}", names) for number in range(20)))
        assert any(map(any, served))
        await nodes.heal()
        await nodes.wait_until(nodes.are_all_in)
        await nodes.close()

    run(scenario())


def test_an_update_is_applied_once_if_the_clients_node_reaches_only_a_write_quorum():
    words = "ZINCRBY", "k", 1, "m"

    async def scenario():
        async with serving(3, "plain") as nodes:
            coordinator, other, entry = nodes.preference(b"k")
            await nodes.caller(entry)("SADIK.BUCKET", "SET", '{"r": 3}')
            await nodes.caller(entry)(*words)
            await nodes.isolate(entry, other)
            await nodes.pass_s(1)
            callers = [nodes.caller(name) for name in (other, entry)]
            # This node does not know the new R yet, so it forwards a whole command in the same turn.
            nodes.node(other).buckets.get(b"0").properties = BucketProperties()
            replies = await asyncio.gather(*(caller(*words) for caller in callers))
            assert sorted(map(float, replies)) == [2, 3]
            assert float(await nodes.caller(coordinator)("ZSCORE", "k", "m")) == 3

    run(scenario())


@pytest.mark.parametrize(
    ("write", "read", "changed"),
    [
        ("DEL k", "EXISTS k", 0),
        ("INCR k", "GET k", "2"),
        ("HDEL k f", "HEXISTS k f", 0),
        ("HSET k g v", "HEXISTS k g", 1),
        ("SADD k b", "SISMEMBER k b", 1),
    ],
)
def test_a_command_whose_read_is_refused_says_whether_it_has_written(write, read, changed):
    creation = {"H": "HSET k f v", "S": "SADD k a"}.get(write[0], "SET k 1")

    async def scenario():
        async with serving(4, "plain") as nodes:
            *primaries, entry = nodes.preference(b"k")
            await nodes.caller(entry)("SADIK.BUCKET", "SET", '{"r": 3, "pr": 3}')
            await nodes.caller(entry)(*creation.split())
            await nodes.kill(primaries[2])
            # This node does not know the read quorum yet, so only the coordinator refuses the read.
            nodes.node(entry).buckets.get(b"0").properties = BucketProperties(slots=True)
            reply = await nodes.caller(entry)(*write.split())
            await nodes.rest()
            is_applied = await nodes.caller(entry)(*read.split()) == changed
            assert reply.text.endswith("may have been applied" if is_applied else "nothing was done")

    run(scenario())
