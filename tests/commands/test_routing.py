"""Command routing: a write is forwarded to its key's coordinator, and any node runs reads."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import pytest

from sadik.commands.core.replies import encode
from sadik.commands.core.values import unpack
from sadik.comms.messages import Kind
from sadik.env.awaiting import result_of
from sadik.errors import Unavailable
from sadik.features.transactions.calls import CallsOfClient
from sadik.node.buckets.registry import BucketProperties
from tests.api.resp_node import NIL, OK, Client, array, bulk, command
from tests.commands.messages import (
    Forwarded,
    counted,
    fill_disk_after_one_commit,
    served,
)
from tests.node.cluster import Cluster, run

REPLY_1 = b":1\r\n"


class Setup(NamedTuple):
    """Three nodes, a client of n1, and one key that each node coordinates."""

    one: Cluster
    client: Client
    forwarded: Forwarded
    near: bytes
    remote: bytes
    third: bytes


async def spread(cluster: Cluster, bucket: bytes = b"0") -> None:
    """Keep a coordinator per partition, even after cross-partition transactions."""
    await cluster.node("n1").bucket_changes.set_properties(bucket, BucketProperties(updates="spread"))
    await cluster.wait_until(
        lambda: len({cluster.node(name).buckets.digest() for name in cluster.names}) == 1
    )


def run_scenario(scenario: Callable[[Setup], Awaitable[None]], bucket: bytes = b"0") -> None:
    async def main() -> None:
        async with Cluster(3, limits={"request_timeout_ms": 4321}) as cluster:
            client, keys = (await served(cluster))["n1"], [b"k%d" % number for number in range(50)]
            own = [
                next(key for key in keys if cluster.preference(key, bucket)[0] == name)
                for name in cluster.names
            ]
            await spread(cluster, bucket)
            await scenario(Setup(cluster, client, Forwarded(cluster, "n1"), *own))

    run(main())


# One key.


def test_write_is_forwarded_as_a_whole_command_to_its_coordinator() -> None:
    """It carries its bucket and protocol version. Reads are not forwarded."""

    async def scenario(setup: Setup) -> None:
        _, client, forwarded, local, remote, _ = setup
        client.send(
            command(b"HELLO", b"3")
            + command(b"SELECT", b"5")
            + command(b"GETSET", remote, b"value")
            + command(b"SETRANGE", local, b"0", b"x")
        )
        assert (await client.wait(4))[2:] == [b"_\r\n", REPLY_1]
        assert await client.call(b"GETRANGE", remote, b"0", b"2") == bulk(b"val")
        assert await client.call(b"MGET", remote, local) == array([bulk(b"value"), bulk(b"x")])
        assert forwarded.sent == [("n2", b"5", 3, [b"GETSET", remote, b"value"], 4321)]

    run_scenario(scenario, b"5")


def test_timeout_of_a_command_applies_to_its_forwarding() -> None:
    """A client that sets a timeout of 50 ms gets its error after 50 ms."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            client, forwarded = (await served(cluster))["n1"], Forwarded(cluster, "n1")
            key = next(key for i in range(99) if "n1" not in cluster.preference(key := b"k%d" % i)[:3])
            words = [b"SADIK.PUT", key, b"", b"v", b"TIMEOUT_MS", b"50", b"TTL_MS", b"9"]
            # A connection with client-side caching runs such a put in its handler.
            await client.call(b"HELLO", b"3")
            await client.call(b"CLIENT", b"TRACKING", b"ON")
            assert (await client.call(*words)).startswith(b"$")
            assert [(sent.words, sent.timeout_ms) for sent in forwarded.sent] == [(words, 50)]
            cluster.cut("n1")
            began_s = cluster.loop.time()
            assert b"may have been applied" in await cluster.connect("n1").call(*words)
            assert cluster.loop.time() - began_s < 0.11

    run(scenario())


def test_forwarded_command_blocks_only_its_own_client() -> None:
    """All later replies to that client wait for the forwarded command's reply."""

    async def scenario(setup: Setup) -> None:
        cluster, client, forwarded, local, remote, third = setup
        forwarded.gate = asyncio.Event()
        client.send(command(b"GETDEL", remote) + command(b"ECHO", b"x") + command(b"SET", local, b"1"))
        await cluster.pass_s(0.1)
        assert client.replies() == []
        assert await cluster.connect("n1").call(b"GET", third) == NIL
        forwarded.gate.set()
        assert await client.wait(3) == [NIL, bulk(b"x"), OK]

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("failure", "reply"),
    [
        (
            Unavailable("the link to n2 broke", maybe_applied=True),
            b"-UNAVAILABLE the link to n2 broke; it may have been applied\r\n",
        ),
        (
            Unavailable("nothing came back; may have been applied", maybe_applied=True),
            b"-UNAVAILABLE nothing came back; may have been applied\r\n",
        ),
        (Unavailable("no link to n2; nothing was done"), b"-UNAVAILABLE no link to n2; nothing was done\r\n"),
        (ZeroDivisionError("secret"), b"-INTERNAL internal error; it may have been applied\r\n"),
    ],
)
def test_forwarding_failure_says_whether_the_command_may_have_been_applied(
    failure: Exception, reply: bytes
) -> None:
    """Clients retry only what certainly had no effect. The connection stays usable."""

    async def scenario(setup: Setup) -> None:
        setup.forwarded.instead["n2"] = failure
        assert await setup.client.call(b"SETRANGE", setup.remote, b"0", b"v") == reply
        assert await setup.client.call(b"SETRANGE", setup.near, b"0", b"v") == REPLY_1

    run_scenario(scenario)


def test_forwarded_command_is_forwarded_again_only_if_it_is_an_update() -> None:
    """An update that ran at a node other than its coordinator would break the order of its key."""

    async def scenario(setup: Setup) -> None:
        cluster, client, forwarded, _, remote, third = setup

        async def run_command(bucket: bytes, protocol: int, words: list[bytes]) -> bytes:
            clients = [CallsOfClient(bucket, protocol, [words])]
            (reply,) = unpack(await result_of(partial(cluster.call_service("n1").run_calls, clients, None)))
            return encode(reply, protocol)

        assert await run_command(b"3", 2, [b"append", remote, b"value"]) == b":5\r\n"
        assert await run_command(b"3", 3, [b"GETDEL", third]) == b"_\r\n"
        assert await run_command(b"3", 2, [b"MSET", remote, b"1", third, b"2"]) == OK
        assert await run_command(b"3", 2, [b"NONSENSE"]) == (
            b"-ERR unknown command 'NONSENSE', with args beginning with: \r\n"
        )
        assert (await run_command(b"3", 2, [b"APPEND", remote])).startswith(b"-ERR wrong number")
        assert [(sent.node, sent.words[0]) for sent in forwarded.sent] == [
            ("n2", b"append"),
            ("n3", b"GETDEL"),
        ]
        assert await client.call(b"SELECT", b"3") == OK
        assert await client.call(b"MGET", remote, third) == array([bulk(b"1"), bulk(b"2")])

    run_scenario(scenario, b"3")


# Several keys.


async def in_exec(client: Client, *words: bytes) -> bytes:
    """Run a command inside MULTI and EXEC, and return its reply. Sent alone, it would take the fast path."""
    count = len(client.replies()) + 3
    client.send(command(b"MULTI") + command(*words) + command(b"EXEC"))
    return (await client.wait(count))[-1].removeprefix(b"*1\r\n")


def test_write_of_several_keys_is_split_by_coordinator() -> None:
    """Each node gets its keys in their order, repetitions included."""

    async def scenario(setup: Setup) -> None:
        _, client, forwarded, local, remote, third = setup
        words = [b"MSET", local, b"1", remote, b"2", third, b"3", remote, b"5", local, b"6"]
        assert await in_exec(client, *words) == OK
        assert await client.call(b"MGET", local, remote, third) == array([bulk(b"6"), bulk(b"5"), bulk(b"3")])
        forwarded.sent.clear()
        assert await in_exec(client, b"UNLINK", local, remote, third, remote) == b":3\r\n"
        assert sorted((sent.node, sent.words) for sent in forwarded.sent) == [
            ("n2", [b"UNLINK", remote, remote]),
            ("n3", [b"UNLINK", third]),
        ]

    run_scenario(scenario)


def test_one_failed_part_fails_the_whole_command() -> None:
    """If other parts were applied, or may have been, the error says so."""

    async def scenario(setup: Setup) -> None:
        _, client, forwarded, local, remote, third = setup
        refused = Unavailable("no link; nothing was done")
        unknown = Unavailable("the link broke", maybe_applied=True)
        unknown_reply = b"-UNAVAILABLE the link broke; it may have been applied\r\n"
        forwarded.instead = {"n2": refused}
        assert await in_exec(client, b"DEL", remote, third) == (
            b"-UNAVAILABLE no link; nothing was done; writes to the other keys may have been applied\r\n"
        )
        forwarded.instead = {"n2": refused, "n3": unknown}
        assert await in_exec(client, b"DEL", remote, third) == unknown_reply
        assert await in_exec(client, b"DEL", remote, third, local) == unknown_reply
        forwarded.instead = {"n2": refused, "n3": refused}
        assert await in_exec(client, b"DEL", remote, third) == b"-UNAVAILABLE no link; nothing was done\r\n"

    run_scenario(scenario)


def test_command_whose_keys_are_on_several_nodes_counts_once() -> None:
    """The forwarded parts do not count as client commands."""

    async def scenario(setup: Setup) -> None:
        cluster, client, _, local, remote, _ = setup
        await client.call(b"MSET", local, b"v", remote, b"v")
        assert await in_exec(client, b"DEL", local, remote) == b":2\r\n"
        assert [
            instance.server.instruments.command_stats["del"].calls for instance in cluster.running.values()
        ] == [
            1,
            0,
            0,
        ]

    run_scenario(scenario)


def test_malformed_write_of_several_keys_is_not_forwarded() -> None:
    """Otherwise half of it would be applied."""

    async def scenario(setup: Setup) -> None:
        _, client, forwarded, local, remote, _ = setup
        reply = await client.call(b"MSET", local, b"1", remote)
        assert reply == b"-ERR wrong number of arguments for 'mset' command\r\n"
        assert (await client.call(b"DEL", remote, b"k" * 65536)).startswith(b"-ERR key must be")
        assert forwarded.sent == []
        assert await client.call(b"GET", local) == NIL

    run_scenario(scenario)


@pytest.mark.parametrize("line", ["COPY SOURCE DESTINATION REPLACE", "BITOP OR DESTINATION SOURCE"])
def test_command_runs_at_the_coordinator_of_its_destination(line: str) -> None:
    """That node reads the sources, whichever node coordinates them."""

    async def scenario(setup: Setup) -> None:
        _, client, forwarded, local, remote, third = setup
        await client.call(b"SET", third, b"v")
        for source, destination in (third, local), (local, remote):
            words = line.encode().replace(b"SOURCE", source).replace(b"DESTINATION", destination).split()
            assert await client.call(*words) == REPLY_1
            assert await client.call(b"GET", destination) == bulk(b"v")
        assert [(sent.node, sent.words) for sent in forwarded.sent] == [("n2", words)]

    run_scenario(scenario)


def test_rename_that_fails_half_way_leaves_both_keys_and_says_so() -> None:
    async def scenario(setup: Setup) -> None:
        cluster, client, forwarded, local, remote, third = setup
        await client.call(b"SET", remote, b"v")
        forwarded.instead = dict.fromkeys(("n2", "n3"), Unavailable("it is away"))
        fill_disk_after_one_commit(cluster.node("n1"))
        reply = await client.call(b"RENAME", remote, local)
        assert reply.startswith(b"-OOM the disk is full")
        assert b"may have been applied: the new key was written, and the old key may still exist" in reply
        assert await client.call(b"MGET", remote, local) == b"*2\r\n" + bulk(b"v") * 2
        assert await client.call(b"RENAME", local, third) == b"-UNAVAILABLE it is away\r\n"
        assert await client.call(b"GET", local) == bulk(b"v")

    run_scenario(scenario)


# EXEC.


def test_exec_runs_in_order_across_nodes() -> None:
    """A forwarded command runs before later ones of the EXEC, and after earlier ones."""

    async def scenario(setup: Setup) -> None:
        cluster, client, forwarded, local, remote, _ = setup
        forwarded.gate = asyncio.Event()
        client.send(
            command(b"MULTI")
            + command(b"SET", local, b"1")
            + command(b"DEL", remote)
            + command(b"APPEND", local, b"2")
            + command(b"SELECT", b"1")
            + command(b"SETEX", local, b"100", b"x")
            + command(b"SELECT", b"0")
            + command(b"DEL", remote)
            + command(b"SADIK.GET", b"none", b"R", b"9")
            + command(b"GET", local)
            + command(b"EXEC")
        )
        await cluster.pass_s(0.1)
        assert (len(forwarded.sent), cluster.values("n1", local)) == (1, [b"1"])
        forwarded.gate.set()
        refusal, none = b"-ERR r=9 exceeds the bucket's replica count (3)\r\n", b":0\r\n"
        replies = [OK, none, b":2\r\n", OK, OK, OK, none, refusal, bulk(b"12")]
        assert (await client.wait(11))[-1] == array(replies)

    run_scenario(scenario)


async def executed(client, *commands):
    before = len(client.replies())
    client.send(b"".join(command(*words) for words in [[b"MULTI"], *commands, [b"EXEC"]]))
    return (await client.wait(before + len(commands) + 2))[-1]


@pytest.mark.parametrize("first", ["INCR K", "SET K v", "HSET K f v", "ZADD K 1 m"])
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_write_and_its_expiry_are_one_message_and_one_commit(first, nodes):
    """So no key is left without its TTL if the client's node dies between the two commands."""

    async def scenario():
        async with Cluster(nodes) as cluster:
            client, (key,) = cluster.connect("n1"), cluster.keys_of(["n2"])
            messages = counted(cluster)
            words = [key if word == "K" else word.encode() for word in first.split()]
            reply = await executed(client, words, [b"EXPIRE", key, b"100"], [b"TTL", key])
            assert reply.endswith(b":1\r\n:100\r\n")
            assert (messages[Kind.CALLS], messages[Kind.SETS]) == (1, 2)

    run(scenario())


def test_a_write_in_exec_waits_for_the_previous_write_at_another_coordinator():
    async def scenario():
        async with Cluster(3) as cluster:
            (slow,), (quick,) = cluster.keys_of(["n2"]), cluster.keys_of(["n3"])
            await served(cluster)
            await spread(cluster)
            messages = counted(cluster)
            cluster.delay = lambda: 0.02
            client = cluster.connect("n1")
            commands = [b"MULTI"], [b"INCR", slow], [b"INCR", quick], [b"EXEC"]
            client.send(b"".join(command(*words) for words in commands))
            await cluster.wait_until(lambda: messages[Kind.CALLS] == 2)
            assert cluster.holds("n1", slow)
            assert not cluster.holds("n3", quick)
            assert (await client.wait(4))[-1] == array([b":1\r\n"] * 2)

    run(scenario())


def test_replies_that_exceed_one_message_all_arrive():
    async def scenario():
        async with Cluster(3) as cluster:
            client, (key,) = cluster.connect("n1"), cluster.keys_of(["n2"])
            value = b"v" * 600_000
            assert await client.call(b"SET", key, value) == OK
            commands = [[b"APPEND", key, b"1"], *[[b"GET", key]] * 4, [b"APPEND", key, b"2"]]
            replies = [b":600001\r\n", *[bulk(value + b"1")] * 4, b":600002\r\n"]
            assert await executed(client, *commands) == array(replies)

    run(scenario())
