"""SLOWLOG: slow commands with their arguments."""

from __future__ import annotations

import asyncio

from sadik.node.quorums.options import DEFAULT
from tests.api.resp_harness import decode
from tests.api.resp_node import OK, Client, World, command, run_with_client


def test_slow_commands_are_logged() -> None:
    """A slow batch of any size gets one entry; passwords are not logged; ids continue after a reset."""

    async def scenario(world: World, client: Client) -> None:
        slow = world.server.instruments.slow_log
        await client.call(b"SET", b"k", b"v")
        assert await client.call(b"SLOWLOG", b"LEN") == b":0\r\n"
        await client.call(b"CONFIG", b"SET", b"slowlog-log-slower-than", b"0")
        await client.call(b"SLOWLOG", b"RESET")
        slow.entries.clear()
        await client.call(b"CLIENT", b"SETNAME", b"me")
        await client.call(b"AUTH", b"secret")
        before = len(client.replies())
        client.send(command(b"SET", b"k", b"v" * 200) + command(b"GET", b"k") * 9)
        await client.wait(before + 10)
        await client.call(b"MGET", *[b"k%d" % number for number in range(40)])
        entries = decode(await client.call(b"SLOWLOG", b"GET", b"2"))
        address = client.connection.session.address.encode()
        assert [entry[1:3] + entry[4:] for entry in entries] == [[1_800_000_000, 0, address, b"me"]] * 2
        assert entries[0][3][30:] == [b"k29", b"... (10 more arguments)"]
        batch = [b"SET", b"k", b"v" * 128 + b"... (72 more bytes)", b"... (9 more operations in its batch)"]
        assert entries[1][3] == batch
        assert entries[0][0] == entries[1][0] + 1
        everything = decode(await client.call(b"SLOWLOG", b"GET", b"-1"))
        assert not any(b"secret" in entry[3] for entry in everything)
        assert await client.call(b"SLOWLOG", b"RESET") == OK
        (left,) = decode(await client.call(b"SLOWLOG", b"GET"))
        assert left[3] == [b"SLOWLOG", b"RESET"]
        assert left[0] > everything[0][0]

    run_with_client(scenario)


def test_a_slow_http_read_is_answered_and_logged() -> None:
    async def scenario(world: World, client: Client) -> None:
        def read(call):
            world.clock.pass_ms(20)
            return call.record.exists

        assert await asyncio.wait_for(world.server.values.look(b"0", [b"k"], DEFAULT, read), 5) is False
        assert decode(await client.call(b"SLOWLOG", b"GET"))[0][3] == [b"SADIK.LOOK", b"k"]

    run_with_client(scenario)
