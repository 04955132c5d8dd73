"""Commands that one node forwards to another."""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec
import pytest

from sadik.commands.core.values import Encoded, pack
from sadik.comms.messages import Kind, encode
from sadik.env.awaiting import result_of
from sadik.errors import InvalidRequest, Misrouted, Unavailable
from sadik.features.transactions.calls import CallsOfClient, CallsRequest, WriteRequest
from tests.api.resp_node import bulk
from tests.node.cluster import Cluster, run


def test_a_read_is_forwarded_to_a_replica_and_runs_locally_if_that_fails() -> None:
    calls = []

    def fail(*arguments):
        calls.append(arguments)
        raise Unavailable("busy")

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            assert await cluster.connect("n1").call(b"SADD", b"k", b"m") == b":1\r\n"
            order = cluster.preference(b"k")
            cluster.call_service(order[0]).run_calls = fail
            assert await cluster.connect(order[4]).call(b"SMEMBERS", b"k") == b"*1\r\n" + bulk(b"m")
            assert len(calls) == 1

    run(scenario())


@pytest.mark.parametrize("payload", [pack([]), pack([1, 2]), b"garbage", pack([Encoded(b":1")])])
def test_a_malformed_reply_leaves_the_outcome_unknown(payload: bytes) -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            (key,), client = cluster.keys_of(["n2"]), cluster.connect("n1")
            cluster.call_service("n2").run_calls = lambda clients, sent, answer: answer(payload)
            reply = await client.call(b"EXPIRE", key, b"5")
            assert reply.startswith(b"-UNAVAILABLE ")
            assert reply.endswith(b"may have been applied\r\n")

    run(scenario())


def test_a_misrouted_call_is_retried_while_at_least_one_tick_remains() -> None:
    remaining_ms, end_s = [], 0.0

    def refuse(clients, sent, answer):
        remaining_ms.append(round(1000 * (end_s - asyncio.get_running_loop().time())))
        raise Misrouted("not here")

    async def scenario() -> None:
        nonlocal end_s
        async with Cluster(2) as cluster:
            cluster.call_service("n2").run_calls = refuse
            end_s = asyncio.get_running_loop().time() + 0.12
            with pytest.raises(Misrouted):
                await result_of(partial(cluster.node("n1").forwarder.forward_calls, "n2", [], 120, ()))

    run(scenario())
    assert remaining_ms == [120, 70, 20]


def test_calls_beyond_the_in_flight_limit_are_queued() -> None:
    async def scenario() -> None:
        async with Cluster(2) as cluster:
            answers, replies = [], []
            cluster.call_service("n2").run_calls = lambda clients, sent, answer: answers.append(answer)
            for _ in range(1500):
                cluster.node("n1").forwarder.forward_calls("n2", [], 5000, (), replies.append)
            for count in (512, 512, 476):
                await cluster.pass_s(0.1)
                assert len(answers) == count
                while answers:
                    answers.pop()(b"done")
            await cluster.pass_s(0.1)
            assert replies == [b"done"] * 1500

    run(scenario())


COMMANDS = """
SET k v; GETSET k w; GETDEL none; EXPIRE k 100; MSET k 1 l 2 m 3; RENAME k n; COPY n k; TYPE n
SADD s a; SMOVE s t a; SPOP t; SPOP t; SPOP t 2; SADD s 3 1 2; SORT s; SORT s BY k* GET l; SCARD s; EXISTS s t
ZADD z 1 a 2.5 b 3 c 4 d; ZRANGE z 0 -1 WITHSCORES; ZPOPMIN z; ZPOPMAX z 1; BZPOPMIN z 1
ZMPOP 1 z MIN; ZPOPMIN z; SETRANGE k -1 x
RPUSH q a b c d; LPOP q; RPOP q 1; BLPOP q 1; LMPOP 1 q LEFT; LPOP q; RPUSH e x; LRANGE e 0 -1; LPOP z
XADD x 1-1 f v; XRANGE x - +; XREAD STREAMS x 0; XREAD STREAMS x $; HSET h f v; HGETALL h; GET h; DEL h s
WATCH k; MULTI; INCR k; HGET k f; EXEC; EVAL return(redis.call('GET',KEYS[1])) 1 k; EVAL error('x') 1 k
"""


@pytest.mark.parametrize("protocol", [b"2", b"3"])
def test_forwarded_commands_have_the_replies_of_a_single_node(protocol: bytes) -> None:

    async def scenario(nodes: int) -> list[bytes]:
        async with Cluster(nodes) as cluster:
            client = cluster.connect("n1")
            await cluster.pass_s(1)
            await client.call(b"HELLO", protocol)
            lines = COMMANDS.strip().replace("\n", ";").split(";")
            return [await client.call(*words.encode().split()) for words in lines]

    assert run(scenario(5)) == run(scenario(1))


def test_a_command_that_was_routed_by_a_newer_layout_is_refused() -> None:
    async def scenario() -> None:
        async with Cluster(2) as cluster:
            cluster.server("n2")
            node, (key,) = cluster.node("n1"), cluster.keys_of(["n2"])
            clients = [CallsOfClient(b"0", 2, [[b"SET", key, b"v"]])]
            request = CallsRequest(clients, node.batches.view.layout.mark + 1, False)
            with pytest.raises(Misrouted, match="has not received the latest layout"):
                await node.peers.call("n2", Kind.CALLS, msgspec.msgpack.encode(request), timeout_ms=1000)
            assert not cluster.holds("n2", key)

    run(scenario())


@pytest.mark.parametrize(("kind", "error"), [(32, "no request of kind 32"), (Kind.WRITE, "expected a CALLS")])
def test_the_messages_for_versions_before_0_4_are_refused(kind: int, error: str) -> None:
    """Versions 0.4.0 and 0.5.0 send them while they know of such an old member."""
    payload = encode(WriteRequest(b"0", b"k", b"v", None, b"", None, None, 0, None))

    async def scenario() -> None:
        async with Cluster(2) as cluster:
            cluster.server("n2")
            with pytest.raises(InvalidRequest, match=error):
                await cluster.node("n1").peers.call("n2", kind, payload, timeout_ms=1000)
            assert (await cluster.get("n1", b"k")).value is None

    run(scenario())


def test_the_maximum_timeout_works_at_every_node() -> None:
    async def scenario() -> None:
        async with Cluster(4) as cluster:
            for client in map(cluster.connect, cluster.names):
                for words in ([b"SADIK.PUT", b"k", b"", b"v"], [b"SADIK.GET", b"k"]):
                    reply = await client.call(*words, b"TIMEOUT_MS", b"%d" % 2**48)
                    assert not reply.startswith(b"-"), reply

    run(scenario())
