"""Multi-key commands of which a batch can complete only some keys."""

from __future__ import annotations

import asyncio
from typing import Any

from sadik.errors import Unavailable
from sadik.kernels import batch as columns
from tests.api.held_answers import HeldWorld, running_held
from tests.api.resp_node import OK, array, bulk, command, configuration
from tests.commands.messages import full_disk


def test_multi_key_commands_of_several_clients_share_one_batch() -> None:
    async def scenario() -> None:
        async with running_held(configuration(limits={"value_bytes_max": 1000})) as world:
            world.node.batches.has_others = world.holds = True
            clients = [world.connect() for _ in range(3)]
            for number, client in enumerate(clients):
                client.send(command(b"MSET", b"k%d" % number, b"1", b"l%d" % number, b"2"))
            await world.settle()
            assert world.submitted == [6]
            assert [client.replies() for client in clients] == [[], [], []]
            world.holds = False
            world.release_all()
            await world.settle()
            assert [client.replies() for client in clients] == [[OK], [OK], [OK]]
            assert await clients[0].call(b"MGET", b"k0", b"l1", b"l2") == array(
                [bulk(b"1"), bulk(b"2"), bulk(b"2")]
            )
            # One oversized value refuses the whole MSET.
            reply = await clients[0].call(b"MSET", b"n", b"1", b"k0", b"x" * 1001)
            assert reply.startswith(b"-LIMIT a value of 1001 bytes")
            assert await clients[1].call(b"EXISTS", b"n") == b":0\r\n"

    asyncio.run(scenario())


def test_stale_bytes_after_the_last_operation_are_not_part_of_its_command() -> None:
    """The spare capacity of a column holds old bytes. A LOOK followed by a DELETE would be a DEL."""

    async def scenario() -> None:
        async with running_held() as world:

            def submit_with_stale_byte(batch: columns.Batch, stops: list[int], done: Any) -> None:
                batch.kinds[batch.count : batch.count + 1] = bytes((columns.DELETE,))
                batch.link()
                batch.status[0], batch.errors = columns.FAILED, {0: Unavailable("nothing was read")}
                done(batch, [0])

            world.server.batcher._submit = submit_with_stale_byte
            assert await world.connect().call(b"EXISTS", b"k") == b"-UNAVAILABLE nothing was read\r\n"

    asyncio.run(scenario())


async def fill(world: HeldWorld, *keys: bytes) -> None:
    """Give the keys values too large for one batch, so that it leaves the operations after the first
    undone."""
    client = world.connect()
    for key in keys:
        assert await client.call(b"SET", key, bytes(1000)) == OK
    assert await client.call(b"CONFIG", b"RESETSTAT") == OK
    world.node.store.read_bytes_max = 1500
    world.submitted.clear()


def test_retry_writes_only_the_remaining_keys() -> None:
    """A value that another client has replaced meanwhile would come back as a sibling."""

    async def scenario() -> None:
        async with running_held() as world:
            await fill(world, b"full", b"filled")
            world.node.batches.has_others = world.holds = True
            client, other = world.connect(), world.connect()
            words = (b"a", b"1", b"b", b"3", b"full", b"2", b"filled", b"4", b"full", b"5")
            client.send(command(b"MSET", *words))
            await world.settle()
            assert world.submitted == [5]
            world.release()
            await world.settle()
            assert client.replies() == []
            world.holds = False
            assert await other.call(b"SET", b"a", b"replaced") == OK
            written = [world.record(key).encoded for key in (b"a", b"b")]
            world.release_all()
            assert await client.wait(1) == [OK]
            assert [world.record(key).encoded for key in (b"a", b"b")] == written
            assert await other.call(b"MGET", b"a", b"full", b"b", b"filled") == array(
                [bulk(b"replaced"), bulk(b"5"), bulk(b"3"), bulk(b"4")]
            )

    asyncio.run(scenario())


def test_error_of_a_retry_says_that_other_keys_may_have_been_written() -> None:
    """The error applies only to the keys that were retried."""

    async def scenario() -> None:
        async with running_held() as world:
            client = world.connect()
            await fill(world, b"full", b"filled")
            # Command handlers store records through commit_batch; batches use another path.
            world.node.store.commit_batch = full_disk
            assert await client.call(b"MSET", b"a", b"1", b"b", b"3", b"full", b"2", b"filled", b"4") == (
                b"-OOM the disk is full; writes to the other keys may have been applied\r\n"
            )
            assert await client.call(b"MGET", b"a", b"b") == array([bulk(b"1"), bulk(b"3")])

    asyncio.run(scenario())


def test_retry_counts_as_the_same_command() -> None:
    async def scenario() -> None:
        async with running_held() as world:
            world.node.batches.has_others = True
            client = world.connect()
            await fill(world, b"full", b"filled")
            assert await client.call(b"MSET", b"full", b"1", b"filled", b"2") == OK
            assert world.commits == 1
            assert await client.call(b"MSET", b"a", b"1", b"b", b"2") == OK
            information = await client.call(b"INFO", b"stats")
            # The third command is CONFIG RESETSTAT.
            assert b"total_commands_processed:3\r\n" in information

    asyncio.run(scenario())
