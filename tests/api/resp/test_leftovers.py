"""Commands with several keys, of which a batch can do some and not others."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from sadik.errors import Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, versions
from tests.api.alone import Forwarded, ToldWorld, running_told
from tests.api.resp_node import OK, array, bulk, command, configuration


def run(story: Coroutine[Any, Any, None]) -> None:
    asyncio.run(story)


def test_clients_meet_in_one_batch_and_each_has_its_answer() -> None:
    async def story() -> None:
        async with running_told(configuration(limits={"value_bytes_max": 1000})) as world:
            coordinator = world.coordinator
            coordinator.has_others = coordinator.holds = True
            clients = [world.connect() for _ in range(3)]
            for number, client in enumerate(clients):
                client.send(command(b"MSET", b"k%d" % number, b"1", b"l%d" % number, b"2"))
            await world.settle()
            assert coordinator.submitted == [6]
            assert [client.replies() for client in clients] == [[], [], []]
            coordinator.holds = False
            coordinator.release_all()
            await world.settle()
            assert [client.replies() for client in clients] == [[OK], [OK], [OK]]
            assert await clients[0].call(b"MGET", b"k0", b"l1", b"l2") == array(
                [bulk(b"1"), bulk(b"2"), bulk(b"2")]
            )
            # None of it is done.
            reply = await clients[0].call(b"MSET", b"n", b"1", b"k0", b"x" * 1001)
            assert reply.startswith(b"-LIMIT a value of 1001 bytes")
            assert await clients[1].call(b"EXISTS", b"n") == b":0\r\n"

    run(story())


def test_bytes_behind_the_last_operation_are_no_part_of_its_command() -> None:
    """The spare room of a column holds old bytes. A LOOK with a DELETE behind it would be a DEL."""

    async def story() -> None:
        async with running_told() as world:
            submit = world.coordinator.submit

            def soiled(batch: columns.Batch, *rest: Any) -> None:
                batch.kinds[batch.count : batch.count + 1] = bytes((columns.DELETE,))
                submit(batch, *rest)

            world.coordinator.submit, world.coordinator.fault = soiled, Unavailable("nothing was read")
            assert await world.connect().call(b"EXISTS", b"k") == b"-UNAVAILABLE nothing was read\r\n"

    run(story())


def fill(world: ToldWorld, *keys: bytes) -> None:
    """Store version sets of as many earlier runs as one may name.

    A batch cannot write them; a command forgets those runs first.
    """
    stored = b""
    for run_before in range(1, versions.ENTRIES_MAX + 1):
        stored = versions.event(stored, None, run_before, run_before, 0, 0, -1, b"", b"old")
    space = world.coordinator.bucket_for_write(b"0").space
    for key in keys:
        name = digest.address_name(b"0", key)
        world.coordinator.engine.put(digest.digest(name), name, stored, space)


def test_second_try_writes_only_what_is_not_done() -> None:
    """A value that another client has replaced meanwhile would come back as a sibling."""

    async def story() -> None:
        async with running_told() as world:
            coordinator = world.coordinator
            coordinator.has_others = coordinator.holds = True
            client, other = world.connect(), world.connect()
            fill(world, b"full", b"filled")
            words = (b"a", b"1", b"full", b"2", b"b", b"3", b"filled", b"4", b"full", b"5")
            client.send(command(b"MSET", *words))
            await world.settle()
            assert coordinator.submitted == [5]
            coordinator.release()
            await world.settle()
            assert client.replies() == []
            coordinator.holds = False
            assert await other.call(b"SET", b"a", b"replaced") == OK
            done = [coordinator.record(b"0", key).stored for key in (b"a", b"b")]
            coordinator.release_all()
            assert await client.wait(1) == [OK]
            assert [coordinator.record(b"0", key).stored for key in (b"a", b"b")] == done
            assert await other.call(b"MGET", b"a", b"full", b"b", b"filled") == array(
                [bulk(b"replaced"), bulk(b"5"), bulk(b"3"), bulk(b"4")]
            )

    run(story())


def test_error_of_a_second_try_says_that_other_keys_were_done() -> None:
    """Its "nothing was done" is true only of the keys that were tried again."""

    async def story() -> None:
        async with running_told() as world:
            coordinator, client = world.coordinator, world.connect()
            coordinator.has_others = True
            sent = []

            async def refuse(forwarded: Forwarded) -> bytes:
                sent.append(forwarded)
                raise Unavailable("no link; nothing was done")

            coordinator.elsewhere, coordinator.forwards = {b"far": NodeId("n2")}, refuse
            fill(world, b"far", b"near")
            assert await client.call(b"MSET", b"a", b"1", b"far", b"2", b"near", b"3") == (
                b"-UNAVAILABLE no link; nothing was done; other keys of it may have been applied\r\n"
            )
            assert await client.call(b"MSET", b"a", b"1", b"far", b"2") == (
                b"-UNAVAILABLE no link; nothing was done; other keys of it may have been applied\r\n"
            )
            # All of it is tried again, so this is true of all.
            assert await client.call(b"MSET", b"far", b"2") == b"-UNAVAILABLE no link; nothing was done\r\n"
            assert [forwarded[3] for forwarded in sent] == [[b"MSET", b"far", b"2"]] * 3
            assert await client.call(b"MGET", b"a", b"near") == array([bulk(b"1"), bulk(b"3")])

    run(story())


def test_second_try_counts_as_the_same_command() -> None:
    async def story() -> None:
        async with running_told() as world:
            world.coordinator.has_others = True
            client = world.connect()
            fill(world, b"full")
            assert await client.call(b"MSET", b"a", b"1", b"full", b"2") == OK
            assert await client.call(b"MSET", b"a", b"1", b"b", b"2") == OK
            information = await client.call(b"INFO", b"stats")
            assert b"total_commands_processed:2\r\n" in information

    run(story())
