"""Pushes and pops that arrive together run as one command, and each gets its own reply."""

from __future__ import annotations

import pytest

from sadik.api.resp.replies import bulk, encode
from sadik.comms.messages import Kind
from tests.api.resp.test_forwarded import counted
from tests.api.resp.test_waiting import served
from tests.api.resp_harness import decode
from tests.api.resp_node import command
from tests.api.typed_replies import words
from tests.node.cluster import cluster, run


def pipeline(*lines):
    return b"".join(command(*words(line)) for line in lines)


@pytest.mark.parametrize("nodes", [1, 3])
def test_each_push_of_many_clients_gets_the_length_that_it_has_made(nodes):
    """There are more clients than one commit has elements."""

    async def story():
        async with cluster(nodes) as one:
            reader = (await served(one))["n1"]
            clients = [one.connect(one.names[-1]) for _ in range(600)]
            for number, client in enumerate(clients):
                client.send(command(b"RPUSH", b"l", b"%d" % number))
            lengths = [decode((await client.wait(1))[0]) for client in clients]
            values = decode(await reader.call(b"LRANGE", b"l", b"0", b"-1"))
            assert [values[length - 1] for length in lengths] == [b"%d" % number for number in range(600)]

    run(story())


def test_pushes_of_several_clients_are_one_message_and_count_as_their_commands():
    async def story():
        async with cluster(3) as one:
            first, (key,) = (await served(one))["n1"], one.keys_of(["n2"])
            for _ in range(2):
                await first.call(b"LPUSH", key, b"v")
            clients, found = [one.connect("n3") for _ in range(3)], counted(one)
            for client in clients:
                client.send(command(b"LPUSH", key, b"v") * 4)
            replies = [reply for client in clients for reply in await client.wait(4)]
            assert replies == [encode(length, 2) for length in range(3, 15)]
            assert (found[Kind.CALLS], found[Kind.SETS]) == (1, 2)
            assert b"cmdstat_lpush:calls=12," in await clients[0].call(b"INFO", b"commandstats")

    run(story())


def test_pops_beyond_the_end_get_the_null_of_their_protocol():
    async def story():
        async with cluster(1) as one:
            old, new = one.connect("n1"), one.connect("n1")
            await new.call(b"HELLO", b"3")
            await old.call(b"RPUSH", b"l", b"a", b"$-1\r\n")
            old.send(command(b"LPOP", b"l") * 3)
            new.send(command(b"LPOP", b"l"))
            assert (await old.wait(4))[1:] == [bulk(b"a"), bulk(b"$-1\r\n"), b"$-1\r\n"]
            assert (await new.wait(2))[1] == b"_\r\n"

    run(story())


@pytest.mark.parametrize("nodes", [1, 3])
def test_pops_that_do_not_fit_into_one_commit_run_afterwards(nodes):
    async def story():
        async with cluster(nodes) as one:
            values = [bytes([number]) * 400_000 for number in range(7)]
            for client in (await served(one)).values():
                await client.call(b"RPUSH", b"l", *values)
                client.send(command(b"LPOP", b"l") * 8)
                assert (await client.wait(9))[1:] == [*map(bulk, values), b"$-1\r\n"]

    run(story())


def test_a_push_that_is_too_large_fails_alone_and_in_its_place():
    async def story():
        async with cluster(1, limits={"value_bytes_max": 1024}) as one:
            client = one.connect("n1")
            client.send(pipeline("rpush l a", "rpush l b", f"rpush l {'c' * 1025}", "rpush l d", "rpop l"))
            assert [reply[:6] for reply in await client.wait(5)] == [
                *(encode(1, 2), encode(2, 2), b"-LIMIT", encode(3, 2), bulk(b"d")[:6])
            ]

    run(story())


def test_each_command_gets_the_error_of_the_key():
    async def story():
        async with cluster(1) as one:
            client = one.connect("n1")
            await client.call(b"SET", b"k", b"v")
            client.send(command(b"RPOP", b"k") * 3)
            assert [reply[:10] for reply in (await client.wait(4))[1:]] == [b"-WRONGTYPE"] * 3
            assert b"errorstat_WRONGTYPE:count=3" in await client.call(b"INFO", b"errorstats")

    run(story())
