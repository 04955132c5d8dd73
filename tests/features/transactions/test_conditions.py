"""Conditional writes: in messages between nodes, and as the ONLY option of SADIK.PUT and SADIK.DEL."""

from __future__ import annotations

import msgspec
import pytest

from sadik.client.replies import Parser
from sadik.comms.messages import Packed, decoded, encode
from sadik.errors import Misrouted
from sadik.features.transactions.calls import WriteReply, WriteRequest
from sadik.features.transactions.conditions import ANY, Condition
from sadik.node.quorums.options import RequestOptions
from tests.features.consistent.harness import call, replicas_of, strong_cluster
from tests.node.cluster import Cluster, run


def test_write_messages_are_compatible_with_earlier_versions():
    """The messages of earlier versions lack the last fields, ``condition`` and ``version``."""
    request = WriteRequest(b"0", b"k", b"v", None, b"", None, None, 100, None, 7)
    for message in (request, WriteReply(b"context")):
        kind = type(message)
        fields = [(field.name, field.type) for field in msgspec.structs.fields(kind)[:-1]]
        earlier = decoded(encode(message), msgspec.defstruct("Earlier", fields, bases=(Packed,), frozen=True))
        assert decoded(encode(earlier), kind) == message


def test_a_node_that_sees_the_bucket_as_eventually_consistent_refuses_a_condition():
    async def scenario():
        async with Cluster(1) as cluster:
            write = cluster.plain("n1").write
            with pytest.raises(Misrouted, match="has not yet learned that the bucket is strongly consistent"):
                await write(
                    *(b"0", b"k", b"v"),
                    context=None,
                    metadata=b"",
                    options=RequestOptions(),
                    condition=Condition(none_of=(ANY,)),
                )
            assert await call(cluster, "n1", "EXISTS", "k") == b":0\r\n"

    run(scenario())


async def context_of(cluster, name, key="k"):
    return Parser(1 << 20).feed(await call(cluster, name, "SADIK.GET", key))[0][0]


def test_the_only_option_is_enforced_through_every_node():
    async def scenario():
        async with strong_cluster(4) as cluster:
            for name in cluster.names:

                async def is_applied(command, context, only, name=name):
                    value = ["7"] if command == "PUT" else []
                    reply = await call(cluster, name, f"SADIK.{command}", "k", context, *value, "only", only)
                    assert reply.startswith((b"$", b"-CONDITION ")), reply
                    return reply.startswith(b"$")

                assert not await is_applied("PUT", "", "known")
                assert not await is_applied("DEL", "", "known")
                assert await is_applied("PUT", "", "unchanged")
                assert not await is_applied("PUT", "", "new")
                assert not await is_applied("PUT", "", "unchanged")
                seen = await context_of(cluster, name)
                assert await is_applied("PUT", seen, "unchanged")
                assert not await is_applied("PUT", seen, "unchanged")
                seen = await context_of(cluster, name)
                await call(cluster, name, "INCR", "k")
                assert not await is_applied("DEL", seen, "unchanged")
                assert await call(cluster, name, "GET", "k") == b"$1\r\n8\r\n"
                seen = await context_of(cluster, name)
                assert await is_applied("DEL", seen, "unchanged")
                assert not await is_applied("PUT", seen, "unchanged")
                assert await is_applied("PUT", "", "new")
                assert await is_applied("DEL", "", "known")
                assert await call(cluster, name, "EXISTS", "k") == b":0\r\n"

    run(scenario())


def test_invalid_conditions_write_nothing():
    async def scenario():
        async with strong_cluster(3) as cluster:
            await call(cluster, "n1", "SADD", "set", "a")
            for name in cluster.names:
                for words, start in (
                    (("SADIK.PUT", "k", "", "v", "ONLY", "old"), b"-ERR invalid or repeated ONLY"),
                    (
                        ("SADIK.PUT", "k", "", "v", "ONLY", "new", "ONLY", "new"),
                        b"-ERR invalid or repeated ONLY",
                    ),
                    (("SADIK.PUT", "k", "", "v", "ONLY"), b"-ERR option 'ONLY' has no value"),
                    (("SADIK.GET", "k", "ONLY", "new"), b"-ERR option only is not valid"),
                    (("SADIK.DEL", "set", "", "ONLY", "known"), b"-WRONGTYPE"),
                    (("SADIK.PUT", "set", "", "v", "ONLY", "new"), b"-WRONGTYPE"),
                ):
                    assert (await call(cluster, name, *words)).startswith(start), words
            assert await call(cluster, "n1", "EXISTS", "k", "set") == b":1\r\n"
            plain = cluster.connect("n1")
            await plain.call(b"SELECT", b"1")
            assert b"requires a strongly consistent bucket" in await plain.call(
                b"SADIK.PUT", b"k", b"", b"v", b"ONLY", b"NEW"
            )
            assert await plain.call(b"EXISTS", b"k") == b":0\r\n"

    run(scenario())


@pytest.mark.parametrize("words", [(b"SADIK.PUT", b"k", b"", b"v", b"ONLY", b"NEW"), (b"SETNX", b"k", b"v")])
@pytest.mark.parametrize("has_noticed", [False, True])
def test_a_stale_replica_does_not_make_a_condition_fail(words, has_noticed):
    """The connection asks for fast reads, and the majority may have deleted the key."""

    async def scenario():
        async with strong_cluster(3) as cluster:
            leader = replicas_of(cluster, b"k")[0]
            await call(cluster, leader, "SET", "k", "v")
            client = cluster.connect(leader)
            await client.call(b"SADIK.QUORUM", b"R", b"1")
            cluster.cut(leader)
            await cluster.pass_s(3 if has_noticed else 0)
            assert (await client.call(*words)).startswith(b"-UNAVAILABLE")

    run(scenario())
