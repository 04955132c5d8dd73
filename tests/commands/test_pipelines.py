"""Pipelines in a cluster: they need few messages, keep each connection's order, and report unknown
outcomes."""

from __future__ import annotations

import asyncio
import random

import pytest

from sadik.comms.messages import REPLY, Kind
from tests.api.resp_node import OK, bulk, command
from tests.commands.messages import counted, full_disk
from tests.node.cluster import Cluster, run


@pytest.mark.parametrize("nodes", [3, 6])
def test_a_pipeline_sends_one_message_to_each_node(nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes) as cluster:
            client = cluster.connect("n1")
            messages = counted(cluster)
            client.send(b"".join(command(b"SETRANGE", b"k%d" % i, b"%d" % i, b"x") for i in range(60)))
            assert await client.wait(60) == [b":%d\r\n" % (1 + i) for i in range(60)]
            assert messages[Kind.CALLS] == nodes - 1
            assert messages[Kind.CALLS | REPLY] == nodes - 1
            # Each node reads once for all of its commands, and writes once.
            assert messages[Kind.READS] + messages[Kind.SETS] <= nodes * 2 * 4

    run(scenario())


@pytest.mark.parametrize("write", [b"SET", b"SADD", b"APPEND"])
def test_writes_and_their_expiries_share_the_messages_of_a_pipeline(write):
    async def scenario():
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            messages, keys = counted(cluster), [b"k%d" % i for i in range(30)]
            client.send(b"".join(command(write, key, b"v") + command(b"EXPIRE", key, b"90") for key in keys))
            assert (await client.wait(60))[1::2] == [b":1\r\n"] * 30
            assert messages[Kind.CALLS] == 2
            assert {await client.call(b"TTL", key) for key in keys} == {b":90\r\n"}

    run(scenario())


def test_fast_path_commands_after_a_slow_path_command_are_batched_again():
    async def scenario():
        async with Cluster(3) as cluster:
            client = cluster.connect("n1")
            batches = cluster.node("n1").instruments.forwarded_out
            client.send(command(b"PERSIST", b"k") + b"".join(command(b"INCR", b"k%d" % i) for i in range(99)))
            assert await client.wait(100) == [b":0\r\n"] + [b":1\r\n"] * 99
            assert batches.value > 50

    run(scenario())


@pytest.mark.parametrize("seed", range(3))
def test_commands_on_one_key_keep_their_order(seed: int) -> None:
    """This holds whatever else is in the pipelines of this client and of others."""

    async def scenario() -> None:
        rng = random.Random(seed)
        async with Cluster(5) as cluster:
            cluster.delay = lambda: rng.uniform(0.0001, 0.003)

            async def use(number: int) -> None:
                client, values = cluster.connect(cluster.names[number % 5]), dict[bytes, bytes]()
                expected, sent = [], []
                for _ in range(120):
                    key = b"k%d-%d" % (number, rng.randrange(6))
                    word = rng.choice([b"APPEND", b"SET", b"SETRANGE", b"GETSET", b"SETNX", b"PERSIST"])
                    old = values.get(key, b"")
                    more = {b"PERSIST": [], b"SETRANGE": [b"1", b"zz"]}.get(
                        word, [b"%d" % rng.randrange(999)]
                    )
                    sent.append(command(word, key, *more))
                    if word == b"APPEND":
                        values[key] = old + more[0]
                        expected.append(b":%d\r\n" % len(values[key]))
                    elif word == b"SETRANGE":
                        values[key] = (old or b"\0")[:1] + b"zz" + old[3:]
                        expected.append(b":%d\r\n" % len(values[key]))
                    elif word in (b"SET", b"GETSET"):
                        expected.append(OK if word == b"SET" else bulk(values.get(key)))
                        values[key] = more[0]
                    else:
                        expected.append(b":%d\r\n" % (word == b"SETNX" and key not in values))
                        if word == b"SETNX":
                            values.setdefault(key, more[0])
                client.send(b"".join(sent))
                assert await client.wait(len(sent)) == expected

            await asyncio.gather(*(use(number) for number in range(8)))

    run(scenario())


BOTH_WAYS = pytest.mark.parametrize("name", [b"APPEND", b"SETRANGE"])
"""APPEND takes the fast path in a batch, and SETRANGE the slow path in a handler."""


def extension(name: bytes, key: bytes, length: int) -> bytes:
    """A command that adds a byte to a value of some length."""
    return command(name, key, *[b"%d" % length] * (name == b"SETRANGE"), b"x")


@BOTH_WAYS
def test_commands_fail_over_when_a_node_refuses_the_message(name: bytes) -> None:
    """The node's disk is full, so it applies nothing, and another replica runs the commands."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, keys = cluster.connect("n1"), cluster.keys_of(["n2"], 8)
            engine = cluster.engines["n2"]
            engine.write_batch = full_disk  # type: ignore[method-assign]
            client.send(b"".join(extension(name, key, length) for key in keys for length in (0, 1)))
            assert await client.wait(16) == [b":1\r\n", b":2\r\n"] * 8
            del engine.write_batch

    run(scenario())


@BOTH_WAYS
def test_a_lost_message_may_have_been_applied(name: bytes) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            client, (local_key,), remote_keys = (
                cluster.connect("n1"),
                cluster.keys_of(["n1"]),
                cluster.keys_of(["n2"], 3),
            )
            cluster.delay = lambda: 0.05
            client.send(b"".join(extension(name, key, 0) for key in (local_key, *remote_keys)))
            await cluster.pass_s(0.06)
            cluster.crash("n2")
            cluster.delay = None
            replies = await client.wait(4)
            assert replies[0] == b":1\r\n"
            assert all(b"may have been applied" in reply for reply in replies[1:]), replies

    run(scenario())
