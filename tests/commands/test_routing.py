"""Commands in a cluster: writes go to the node that coordinates their key, reads are made from anywhere."""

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

ONE = b":1\r\n"


class Scene(NamedTuple):
    """Three nodes, a client of n1, and one key that each node coordinates."""

    one: Cluster
    client: Client
    forwarded: Forwarded
    near: bytes
    far: bytes
    third: bytes


async def spread(cluster: Cluster, bucket: bytes = b"0") -> None:
    """Keep a coordinator for each partition, whatever transactions come."""
    await cluster.node("n1").bucket_changes.set_properties(bucket, BucketProperties(updates="spread"))
    await cluster.wait_until(
        lambda: len({cluster.node(name).buckets.digest() for name in cluster.names}) == 1
    )


def play(story: Callable[[Scene], Awaitable[None]], bucket: bytes = b"0") -> None:
    async def whole() -> None:
        async with Cluster(3, limits={"request_timeout_ms": 4321}) as cluster:
            client, keys = (await served(cluster))["n1"], [b"k%d" % number for number in range(50)]
            own = [
                next(key for key in keys if cluster.preference(key, bucket)[0] == name)
                for name in cluster.names
            ]
            await spread(cluster, bucket)
            await story(Scene(cluster, client, Forwarded(cluster, "n1"), *own))

    run(whole())


# One key.


def test_write_goes_whole_to_the_node_that_coordinates_its_key() -> None:
    """With its bucket and protocol. Reads stay."""

    async def scenario(scene: Scene) -> None:
        _, client, forwarded, near, far, _ = scene
        client.send(
            command(b"HELLO", b"3")
            + command(b"SELECT", b"5")
            + command(b"GETSET", far, b"value")
            + command(b"SETRANGE", near, b"0", b"x")
        )
        assert (await client.wait(4))[2:] == [b"_\r\n", ONE]
        assert await client.call(b"GETRANGE", far, b"0", b"2") == bulk(b"val")
        assert await client.call(b"MGET", far, near) == array([bulk(b"value"), bulk(b"x")])
        assert forwarded.sent == [("n2", b"5", 3, [b"GETSET", far, b"value"], 4321)]

    play(scenario, b"5")


def test_timeout_of_a_command_is_that_of_its_way() -> None:
    """A client that asked for 50 ms is told after 50 ms."""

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


def test_client_waits_for_the_other_node_and_nobody_else_does() -> None:
    """Its later replies come behind the reply, whatever they are."""

    async def scenario(scene: Scene) -> None:
        one, client, forwarded, near, far, third = scene
        forwarded.gate = asyncio.Event()
        client.send(command(b"GETDEL", far) + command(b"ECHO", b"x") + command(b"SET", near, b"1"))
        await one.pass_s(0.1)
        assert client.replies() == []
        assert await one.connect("n1").call(b"GET", third) == NIL
        forwarded.gate.set()
        assert await client.wait(3) == [NIL, bulk(b"x"), OK]

    play(scenario)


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
def test_failure_on_the_way_says_what_may_have_happened(failure: Exception, reply: bytes) -> None:
    """Clients try again only what surely did not happen; the connection goes on."""

    async def scenario(scene: Scene) -> None:
        scene.forwarded.instead["n2"] = failure
        assert await scene.client.call(b"SETRANGE", scene.far, b"0", b"v") == reply
        assert await scene.client.call(b"SETRANGE", scene.near, b"0", b"v") == ONE

    play(scenario)


def test_forwarded_command_goes_further_only_as_an_update_to_its_coordinator() -> None:
    """An update at another node would break the order of its key."""

    async def scenario(scene: Scene) -> None:
        one, client, forwarded, _, far, third = scene

        async def run_command(bucket: bytes, protocol: int, words: list[bytes]) -> bytes:
            clients = [CallsOfClient(bucket, protocol, [words])]
            (reply,) = unpack(await result_of(partial(one.call_service("n1").run_calls, clients, None)))
            return encode(reply, protocol)

        assert await run_command(b"3", 2, [b"append", far, b"value"]) == b":5\r\n"
        assert await run_command(b"3", 3, [b"GETDEL", third]) == b"_\r\n"
        assert await run_command(b"3", 2, [b"MSET", far, b"1", third, b"2"]) == OK
        assert await run_command(b"3", 2, [b"NONSENSE"]) == (
            b"-ERR unknown command 'NONSENSE', with args beginning with: \r\n"
        )
        assert (await run_command(b"3", 2, [b"APPEND", far])).startswith(b"-ERR wrong number")
        assert [(one.node, one.words[0]) for one in forwarded.sent] == [("n2", b"append"), ("n3", b"GETDEL")]
        assert await client.call(b"SELECT", b"3") == OK
        assert await client.call(b"MGET", far, third) == array([bulk(b"1"), bulk(b"2")])

    play(scenario, b"3")


# Several keys.


async def in_exec(client: Client, *words: bytes) -> bytes:
    """The reply to a command that EXEC runs: by itself it would be plain operations."""
    count = len(client.replies()) + 3
    client.send(command(b"MULTI") + command(*words) + command(b"EXEC"))
    return (await client.wait(count))[-1].removeprefix(b"*1\r\n")


def test_write_of_several_keys_is_split_by_coordinator() -> None:
    """Each node gets its keys in their order, repetitions included."""

    async def scenario(scene: Scene) -> None:
        _, client, forwarded, near, far, third = scene
        words = [b"MSET", near, b"1", far, b"2", third, b"3", far, b"5", near, b"6"]
        assert await in_exec(client, *words) == OK
        assert await client.call(b"MGET", near, far, third) == array([bulk(b"6"), bulk(b"5"), bulk(b"3")])
        forwarded.sent.clear()
        assert await in_exec(client, b"UNLINK", near, far, third, far) == b":3\r\n"
        assert sorted((sent.node, sent.words) for sent in forwarded.sent) == [
            ("n2", [b"UNLINK", far, far]),
            ("n3", [b"UNLINK", third]),
        ]

    play(scenario)


def test_one_failed_part_is_the_error_of_the_whole() -> None:
    """And since other parts were done, or may have been, that is what it says."""

    async def scenario(scene: Scene) -> None:
        _, client, forwarded, near, far, third = scene
        refused = Unavailable("no link; nothing was done")
        unknown = Unavailable("the link broke", maybe_applied=True)
        told = b"-UNAVAILABLE the link broke; it may have been applied\r\n"
        forwarded.instead = {"n2": refused}
        assert await in_exec(client, b"DEL", far, third) == (
            b"-UNAVAILABLE no link; nothing was done; writes to the other keys may have been applied\r\n"
        )
        forwarded.instead = {"n2": refused, "n3": unknown}
        assert await in_exec(client, b"DEL", far, third) == told
        assert await in_exec(client, b"DEL", far, third, near) == told
        forwarded.instead = {"n2": refused, "n3": refused}
        assert await in_exec(client, b"DEL", far, third) == b"-UNAVAILABLE no link; nothing was done\r\n"

    play(scenario)


def test_command_whose_keys_are_on_several_nodes_counts_once() -> None:
    """Its parts are no commands of a client."""

    async def scenario(scene: Scene) -> None:
        one, client, _, near, far, _ = scene
        await client.call(b"MSET", near, b"v", far, b"v")
        assert await in_exec(client, b"DEL", near, far) == b":2\r\n"
        assert [life.server.instruments.command_stats["del"].calls for life in one.lives.values()] == [
            1,
            0,
            0,
        ]

    play(scenario)


def test_malformed_write_of_several_keys_reaches_nobody() -> None:
    """Half of it would otherwise be done."""

    async def scenario(scene: Scene) -> None:
        _, client, forwarded, near, far, _ = scene
        reply = await client.call(b"MSET", near, b"1", far)
        assert reply == b"-ERR wrong number of arguments for 'mset' command\r\n"
        assert (await client.call(b"DEL", far, b"k" * 65536)).startswith(b"-ERR key must be")
        assert forwarded.sent == []
        assert await client.call(b"GET", near) == NIL

    play(scenario)


@pytest.mark.parametrize("line", ["COPY SOURCE DESTINATION REPLACE", "BITOP OR DESTINATION SOURCE"])
def test_command_runs_where_its_destination_is_written(line: str) -> None:
    """Its sources are read from there, whoever coordinates them."""

    async def scenario(scene: Scene) -> None:
        _, client, forwarded, near, far, third = scene
        await client.call(b"SET", third, b"v")
        for source, destination in (third, near), (near, far):
            words = line.encode().replace(b"SOURCE", source).replace(b"DESTINATION", destination).split()
            assert await client.call(*words) == ONE
            assert await client.call(b"GET", destination) == bulk(b"v")
        assert [(sent.node, sent.words) for sent in forwarded.sent] == [("n2", words)]

    play(scenario)


def test_rename_that_fails_in_between_leaves_both_keys_and_says_so() -> None:
    async def scenario(scene: Scene) -> None:
        one, client, forwarded, near, far, third = scene
        await client.call(b"SET", far, b"v")
        forwarded.instead = dict.fromkeys(("n2", "n3"), Unavailable("it is away"))
        fill_disk_after_one_commit(one.node("n1"))
        reply = await client.call(b"RENAME", far, near)
        assert reply.startswith(b"-OOM the disk is full")
        assert b"may have been applied: the new key was written, and the old key may still exist" in reply
        assert await client.call(b"MGET", far, near) == b"*2\r\n" + bulk(b"v") * 2
        assert await client.call(b"RENAME", near, third) == b"-UNAVAILABLE it is away\r\n"
        assert await client.call(b"GET", near) == bulk(b"v")

    play(scenario)


# EXEC.


def test_exec_runs_in_order_across_nodes() -> None:
    """A forwarded command runs before later ones of the EXEC, and after earlier ones."""

    async def scenario(scene: Scene) -> None:
        one, client, forwarded, near, far, _ = scene
        forwarded.gate = asyncio.Event()
        client.send(
            command(b"MULTI")
            + command(b"SET", near, b"1")
            + command(b"DEL", far)
            + command(b"APPEND", near, b"2")
            + command(b"SELECT", b"1")
            + command(b"SETEX", near, b"100", b"x")
            + command(b"SELECT", b"0")
            + command(b"DEL", far)
            + command(b"SADIK.GET", b"none", b"R", b"9")
            + command(b"GET", near)
            + command(b"EXEC")
        )
        await one.pass_s(0.1)
        assert (len(forwarded.sent), one.values("n1", near)) == (1, [b"1"])
        forwarded.gate.set()
        refusal, none = b"-ERR r=9 exceeds the bucket's replica count (3)\r\n", b":0\r\n"
        replies = [OK, none, b":2\r\n", OK, OK, OK, none, refusal, bulk(b"12")]
        assert (await client.wait(11))[-1] == array(replies)

    play(scenario)


async def executed(client, *commands):
    before = len(client.replies())
    client.send(b"".join(command(*words) for words in [[b"MULTI"], *commands, [b"EXEC"]]))
    return (await client.wait(before + len(commands) + 2))[-1]


@pytest.mark.parametrize("first", ["INCR K", "SET K v", "HSET K f v", "ZADD K 1 m"])
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_write_and_its_expiry_are_one_message_and_one_commit(first, nodes):
    """So no key stays without its expiry if the asked node dies between the two commands."""

    async def scenario():
        async with Cluster(nodes) as cluster:
            client, (key,) = cluster.connect("n1"), cluster.keys_of(["n2"])
            found = counted(cluster)
            words = [key if word == "K" else word.encode() for word in first.split()]
            reply = await executed(client, words, [b"EXPIRE", key, b"100"], [b"TTL", key])
            assert reply.endswith(b":1\r\n:100\r\n")
            assert (found[Kind.CALLS], found[Kind.SETS]) == (1, 2)

    run(scenario())


def test_a_write_begins_when_the_write_of_another_coordinator_has_ended():
    async def scenario():
        async with Cluster(3) as cluster:
            (slow,), (quick,) = cluster.keys_of(["n2"]), cluster.keys_of(["n3"])
            await served(cluster)
            await spread(cluster)
            found = counted(cluster)
            cluster.delay = lambda: 0.02
            client = cluster.connect("n1")
            commands = [b"MULTI"], [b"INCR", slow], [b"INCR", quick], [b"EXEC"]
            client.send(b"".join(command(*words) for words in commands))
            await cluster.wait_until(lambda: found[Kind.CALLS] == 2)
            assert cluster.holds("n1", slow)
            assert not cluster.holds("n3", quick)
            assert (await client.wait(4))[-1] == array([b":1\r\n"] * 2)

    run(scenario())


def test_replies_that_are_too_long_for_one_message_all_come():
    async def scenario():
        async with Cluster(3) as cluster:
            client, (key,) = cluster.connect("n1"), cluster.keys_of(["n2"])
            value = b"v" * 600_000
            assert await client.call(b"SET", key, value) == OK
            commands = [[b"APPEND", key, b"1"], *[[b"GET", key]] * 4, [b"APPEND", key, b"2"]]
            replies = [b":600001\r\n", *[bulk(value + b"1")] * 4, b":600002\r\n"]
            assert await executed(client, *commands) == array(replies)

    run(scenario())
