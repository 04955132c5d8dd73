"""Commands with more keys than fit into one batch."""

from __future__ import annotations

import asyncio

import pytest

from tests.api.resp_harness import Harness
from tests.api.resp_node import OK, array, bulk, command, configuration, running
from tests.commands.messages import fill_disk_after_one_commit
from tests.node.cluster import Cluster, run

SMALL_BATCHES = configuration(resp={"batch_operations_max": 2100})
"""A configuration whose batches are smaller than the commands of these tests."""
KEYS = [b"k%d" % number for number in range(3000)]
PAIRS = [word for key in KEYS for word in (key, b"v" + key)]


@pytest.mark.parametrize("operations_max", [100, 2100, 10_000])
def test_a_command_may_name_thousands_of_keys(operations_max: int) -> None:
    async def scenario() -> None:
        async with running(configuration(resp={"batch_operations_max": operations_max})) as world:
            client = world.connect()
            assert await client.call(b"MSET", *PAIRS) == OK
            found = array([bulk(b"v" + key) for key in KEYS])
            assert await client.call(b"MGET", *KEYS) == found
            assert await client.call(b"EXISTS", *KEYS, b"none", KEYS[0]) == b":3001\r\n"
            assert await client.call(b"DEL", *KEYS[1:], KEYS[1]) == b":2999\r\n"
            assert await client.call(b"MGET", *KEYS[:2000]) == array([bulk(b"vk0"), *[bulk(None)] * 1999])

    asyncio.run(scenario())


def test_long_command_yields_to_other_clients() -> None:
    """Unsplit, an MSET of 100,000 keys took seconds, and the other nodes considered this one down."""

    async def scenario() -> None:
        async with running(SMALL_BATCHES) as world:
            client, other = world.connect(), world.connect()
            client.send(command(b"MSET", *PAIRS) + command(b"GET", KEYS[-1]))
            await asyncio.sleep(0)
            other.send(command(b"PING"))
            assert await other.wait(1) == [b"+PONG\r\n"]
            assert not client.replies()
            assert await client.wait(2) == [OK, bulk(b"v" + KEYS[-1])]

    asyncio.run(scenario())


def test_long_command_within_exec_keeps_its_order() -> None:
    async def scenario() -> None:
        async with running(SMALL_BATCHES) as world:
            client = world.connect()
            commands = [(b"SET", KEYS[7], b"before"), (b"MSET", *PAIRS), (b"GET", KEYS[7]), (b"DEL", *KEYS)]
            for words in ((b"MULTI",), *commands):
                await client.call(*words)
            replies = [OK, OK, bulk(b"vk7"), b":3000\r\n"]
            assert await client.call(b"EXEC") == array(replies)

    asyncio.run(scenario())


def test_failure_midway_says_that_earlier_parts_may_have_been_applied() -> None:
    async def scenario() -> None:
        async with running(SMALL_BATCHES) as world:
            client = world.connect()
            assert await client.call(b"MSET", *PAIRS) == OK
            fill_disk_after_one_commit(world.node)
            assert await client.call(b"DEL", *KEYS) == (
                b"-OOM the disk is full; writes to the other keys may have been applied\r\n"
            )
            # This time the first part fails, so nothing was applied.
            assert await client.call(b"DEL", *reversed(KEYS)) == b"-OOM the disk is full\r\n"

    asyncio.run(scenario())


def test_a_long_command_without_a_quorum_says_that_nothing_was_done() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            await cluster.isolate("n1")
            for name in (b"DEL", b"MGET"):
                reply = await client.call(name, *KEYS * 4)
                assert reply.startswith(b"-UNAVAILABLE")
                assert b"may have been applied" not in reply

    run(scenario())


@pytest.mark.parametrize(
    ("head", "each", "read"),
    [("HSET k", "m{} {}", "HGET"), ("ZADD k NX", "{} m{}", "ZSCORE")],
)
def test_splitting_keeps_each_element_with_its_value_or_score(
    sadik: Harness, head: str, each: str, read: str
) -> None:
    """A score precedes its member, whereas a value follows its field."""
    elements = " ".join(each.format(number, number) for number in range(3000))
    assert sadik(*f"{head} {elements}".split()) == b":3000\r\n"
    for number in (0, 1023, 1024, 2999):
        assert sadik(read, "k", f"m{number}") == bulk(b"%d" % number)


def test_a_long_command_is_counted_once_and_refused_as_a_whole() -> None:
    async def scenario() -> None:
        async with running(SMALL_BATCHES) as world:
            client = world.connect()
            too_long = bytes(world.node.config.limits.value_bytes_max + 1)
            refused = await client.call(b"MSET", *PAIRS, b"last", too_long)
            assert refused.startswith(b"-LIMIT a value of")
            assert b"may have been applied" not in refused
            assert await client.call(b"EXISTS", *KEYS) == b":0\r\n"
            assert b"total_commands_processed:2\r\n" in await client.call(b"INFO", b"stats")

    asyncio.run(scenario())


def test_the_reply_to_a_long_command_is_bounded() -> None:
    """One MGET can name the same value ten thousand times."""

    async def scenario() -> None:
        async with running(
            configuration(resp={"output_bytes_max": 1 << 20, "output_soft_bytes_max": 1 << 20})
        ) as world:
            client = world.connect()
            assert await client.call(b"SET", b"big", bytes(400)) == OK
            assert b"exceeds the output limit" in await client.call(b"MGET", *[b"big"] * 10_000)
            assert await client.call(b"MGET", *[b"big"] * 1100) == array([bulk(bytes(400))] * 1100)

    asyncio.run(scenario())
