"""Forwarding from a node without a replica of the key: one hop to a primary, in order, and never twice."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from sadik.causality.context import decode_hint
from sadik.errors import QuorumMissed, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.context_routing import node_hint
from sadik.node.quorums.options import RequestOptions
from sadik.settings import Address
from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import BUCKET, GET, SET, Cluster, dots, payloads, run

KEY = b"k"


def holders(cluster: Cluster, key: bytes) -> list[str]:
    return [name for name in cluster.names if cluster.holds(name, key) or cluster.kept(name, key)]


def test_any_node_takes_any_request_and_a_primary_coordinates_it() -> None:
    """Clients need not know the layout, but only a primary of the key mints its dots."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            keys = [b"key-%d" % number for number in range(100)]
            for name in cluster.names:
                replies = await cluster.answer(
                    cluster.submit(name, [(SET, key, name.encode()) for key in keys])
                )
                assert all(reply.ok for reply in replies)
                replies = await cluster.answer(cluster.submit(name, [(GET, key, b"") for key in keys]))
                assert [reply.value for reply in replies] == [name.encode()] * len(keys)
            await cluster.wait_until(cluster.equal)
            for key in keys:
                primaries = cluster.preference(key)[:3]
                assert sorted(holders(cluster, key)) == sorted(primaries)
                (actor,) = {actor for actor, _ in dots(cluster.holds(primaries[0], key))}
                assert actor in [cluster.node(name).store.actor for name in primaries]

    run(scenario())


def test_replies_and_effects_keep_the_order_of_a_connection_through_a_forward() -> None:
    """Programs rely on a GET seeing the preceding SET of their connection, at whichever node."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            for name in cluster.names:
                client = cluster.connect(name)
                sent, wanted = b"", []
                for number in range(30):
                    key = b"key-%d" % (number % 7)
                    value = b"%s-%d" % (name.encode(), number)
                    sent += command(b"SET", key, value) + command(b"GET", key)
                    wanted += [OK, bulk(value)]
                    if number % 5 == 0:
                        sent += command(b"APPEND", key, b"!") + command(b"GET", key)
                        wanted += [b":%d\r\n" % (len(value) + 1), bulk(value + b"!")]
                client.send(sent)
                await cluster.wait_until(
                    lambda client=client, wanted=wanted: len(client.replies()) >= len(wanted)
                )
                assert client.replies() == wanted

    run(scenario())


def test_write_forwarded_to_a_node_that_dies_has_an_unknown_outcome_and_is_not_retried() -> None:
    """The first node may have applied it. A second coordinator would write it again, and that write would win
    over any that came in between."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, *_, entry = cluster.preference(KEY)
            cluster.cut(first)
            request = cluster.submit(entry, [(SET, KEY, b"v"), (GET, KEY, b"")])
            await cluster.turns(3)
            cluster.crash(first)
            write, read = await cluster.answer(request)
            assert write.unknown
            assert "may have been applied" in str(write.error)
            assert read.refused
            assert "nothing was read" in str(read.error)
            await cluster.pass_s(1.0)
            assert not any(cluster.holds(name, KEY) or cluster.kept(name, KEY) for name in cluster.running)
            # Later writes go to the next primary.
            assert (await cluster.set(entry, KEY, b"w")).ok

    run(scenario())


@pytest.mark.parametrize("words", [(b"INCR", KEY), (b"DEL", KEY)], ids=["INCR", "DEL"])
def test_failed_read_within_a_write_command_does_not_hide_its_unknown_outcome(
    words: tuple[bytes, ...],
) -> None:
    """INCR also reads the sum after its write, and DEL the old value. The write may still have been
    applied."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, *_, entry = cluster.preference(KEY)
            client = cluster.connect(entry)
            cluster.cut(first)
            client.send(command(*words))
            await cluster.turns(3)
            cluster.crash(first)
            (reply,) = await client.wait(1)
            assert b"may have been applied" in reply

    run(scenario())


def test_read_does_not_wait_for_a_primary_that_hangs() -> None:
    """R other replicas have the key, so the read is hedged. Only a write must not be retried."""

    async def scenario() -> None:
        async with Cluster(
            5, limits={"request_timeout_ms": 5000}, peers={"peer_timeout_ms": 2000}
        ) as cluster:
            first, *_, entry = cluster.preference(KEY)
            client = cluster.connect(entry)
            for _ in range(20):
                assert await client.call(b"SET", KEY, b"v") == OK
            cluster.cut(first)
            began_s = cluster.loop.time()
            assert await client.call(b"GET", KEY) == bulk(b"v")
            assert cluster.loop.time() - began_s < 0.3
            # The same holds before any response time has been measured, though the wait is a little longer.
            assert await cluster.connect(entry).call(b"GET", KEY) == bulk(b"v")
            # A write for a node that is known to be silent goes to another one, and the next read sees it.
            client.send(command(b"SET", KEY, b"w") + command(b"GET", KEY))
            *_, write, read = await client.wait(len(client.replies()) + 2)
            assert (write, read) == (OK, bulk(b"w"))

    run(scenario())


def test_hedging_stops_soon_after_a_node_has_become_slower() -> None:
    """A reply that arrives after its read was hedged still counts as a sample of the node's response time."""

    async def scenario() -> None:
        peers = {"peer_timeout_ms": 5000, "heartbeat_interval_ms": 1000}
        async with Cluster(5, limits={"request_timeout_ms": 5000}, peers=peers) as cluster:
            entry = cluster.preference(KEY)[-1]
            client = cluster.connect(entry)
            for _ in range(20):
                assert await client.call(b"SET", KEY, b"v") == b"+OK\r\n"
                assert await client.call(b"GET", KEY) == bulk(b"v")
            cluster.delay = lambda: 0.1
            hedged = cluster.node(entry).instruments.hedged
            for _ in range(20):
                assert await client.call(b"GET", KEY) == bulk(b"v")
            assert 0 < hedged.value < 20
            before = hedged.value
            for _ in range(20):
                assert await client.call(b"GET", KEY) == bulk(b"v")
            assert hedged.value == before

    run(scenario())


def test_the_rest_of_a_hedged_batch_gets_its_answer() -> None:
    """Two clients' operations share a frame. The read gets AGAIN, and the write waits for its fsync."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", storage={"sync": "always"}) as cluster:
            entry = cluster.preference(KEY)[-1]
            for _ in range(20):
                assert (await cluster.set(entry, KEY, b"v")).ok
            for instance in cluster.running.values():
                instance.worker.delay_s = 0.4
            request = cluster.submit(entry, [(GET, KEY, b""), (SET, KEY, b"w")], stops=[1, 2])
            await cluster.pass_s(0.2)
            assert [reply is None for reply in request.replies] == [False, True]
            again, write = await cluster.answer(request)
            assert again.status == columns.AGAIN
            assert write.ok
            assert cluster.node(entry).instruments.hedged.value == 1
            for instance in cluster.running.values():
                instance.worker.delay_s = 0.0

    run(scenario())


def test_forward_that_times_out_has_an_unknown_outcome() -> None:
    """The forwarding node keeps the client's deadline, although it does not control the outcome."""

    async def scenario() -> None:
        async with Cluster(5, engine="log", storage={"sync": "always"}) as cluster:
            first, *_, entry = cluster.preference(KEY)
            cluster.running[first].worker.delay_s = 3.0
            for name in cluster.preference(KEY)[1:3]:
                cluster.running[name].worker.delay_s = 3.0
            began_s = cluster.loop.time()
            reply = await cluster.set(entry, KEY, b"v", timeout_ms=300)
            assert reply.unknown
            assert cluster.loop.time() - began_s < 0.5
            for instance in cluster.running.values():
                instance.worker.delay_s = 0.0

    run(scenario())


def rotate_layout(cluster: Cluster, name: str) -> None:
    """Give one node a layout in which every partition is assigned to the next nodes."""
    node = cluster.node(name)
    layout = node.members.view.layout
    count = len(layout.nodes)
    other = replace(layout, assignment=((layout.assignment + 1) % count).astype(np.uint16))
    node.takeover.on_view(View(99, other, node.id, node.members.view.nodes))


def test_two_nodes_with_different_layouts_refuse_and_nothing_is_done() -> None:
    """A node that coordinated by a different layout might write to nodes that no read asks.

    The request is refused, so a retry is safe.
    """

    async def scenario() -> None:
        # No node is demoted meanwhile, which would leave the operations to the handlers.
        async with Cluster(5, peers={"peer_timeout_ms": 5000}) as cluster:
            keys = [b"key-%d" % number for number in range(100)]
            rotate_layout(cluster, "n1")
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, b"v") for key in keys]))
            wrong = [key for key, reply in zip(keys, replies, strict=True) if not reply.ok]
            assert wrong
            for key, reply in zip(keys, replies, strict=True):
                if key in wrong:
                    assert reply.refused
                    assert "in layout" in str(reply.error)
                    assert holders(cluster, key) == []
            client = cluster.connect("n1")
            reply = await client.call(b"APPEND", wrong[0], b"v")
            assert reply.startswith(b"-UNAVAILABLE")
            assert b"may have been applied" not in reply
            assert holders(cluster, wrong[0]) == []

    run(scenario())


def test_a_write_with_context_goes_to_the_replica_that_answered_the_read() -> None:
    """Its copy is the freshest the client knows of, so read-your-writes holds more often (Dynamo 5)."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, second, _, _, entry = cluster.preference(KEY)
            await cluster.set(first, KEY, b"v")
            read = await cluster.plain(second).read(b"0", KEY, RequestOptions())
            assert [value.payload for value in read.siblings] == [b"v"]

            async def write(context: bytes | None, value: bytes) -> int:
                await cluster.plain(entry).write(
                    b"0", KEY, value, context=context, metadata=b"", options=RequestOptions(w=3)
                )
                (actor,) = {
                    version.actor
                    for version in cluster.node(first)
                    .store.records([(cluster.node(first).buckets.get(b"0"), KEY)])[b"0", KEY]
                    .siblings()
                    if version.payload == value
                }
                return actor

            assert await write(read.context, b"w") == cluster.node(second).store.actor
            assert payloads(cluster.holds(first, KEY)) == [b"w"]
            assert await write(None, b"x") == cluster.node(first).store.actor
            # The context's node hint is advisory: if that node is down, another primary coordinates.
            read = await cluster.plain(second).read(b"0", KEY, RequestOptions())
            # After a read through a non-replica, the hint names the replica that answered first.
            through = await cluster.plain(entry).read(b"0", KEY, RequestOptions())
            primaries = cluster.preference(KEY)[:3]
            assert decode_hint(through.context) in {node_hint(NodeId(name)) for name in primaries}
            await cluster.kill(second)
            assert await write(read.context, b"y") == cluster.node(first).store.actor

    run(scenario())


def test_node_that_is_not_in_the_layout_serves_all_requests_and_stores_nothing() -> None:
    """It has joined and has no partitions yet, but clients can use it like any other node."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.configs["n4"] = replace(
                cluster.configs["n3"], node_id=NodeId("n4"), peer=Address("127.0.0.1", 7103)
            )
            cluster.names.append("n4")
            guest = await cluster.open("n4")
            await cluster.wait_until(lambda: cluster.is_linked() and guest.members.view.layout.version > 1)
            await cluster.wait_until(lambda: all(cluster.sees("n4", name) for name in ("n1", "n2", "n3")))
            keys = [b"key-%d" % number for number in range(50)]
            replies = await cluster.answer(cluster.submit("n4", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            replies = await cluster.answer(cluster.submit("n4", [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == keys
            client = cluster.connect("n4")
            assert await client.call(b"APPEND", keys[0], b"!") == b":6\r\n"
            assert await client.call(b"DEL", *keys[:10]) == b":10\r\n"
            assert await client.call(b"DBSIZE") == b":40\r\n"
            read = await cluster.plain("n4").read(b"0", keys[20], RequestOptions())
            await cluster.plain("n4").write(
                b"0", keys[20], b"w", context=read.context, metadata=b"", options=RequestOptions()
            )
            assert (await cluster.get("n1", keys[20])).value == b"w"
            assert cluster.local_replica("n4") == {}

    run(scenario())


def test_forwarded_read_that_misses_its_quorum_fails_without_affecting_its_batch() -> None:
    """The coordinator's own value is not returned, and only that read gets the error."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=3))
            await cluster.pass_s(0.5)
            keys = cluster.keys_of(["n1", "n2", "n3"], 2)
            for key in keys:
                assert (await cluster.set("n1", key, b"v")).ok
            await cluster.pass_s(0.1)
            for name in ("n2", "n3"):
                cluster.engines[name].spoil(cluster.digest(keys[0]))
            operations = [(GET, keys[0], b""), (SET, keys[1], b"w"), (GET, keys[1], b"")]
            missed, write, read = await cluster.answer(cluster.submit("n4", operations))
            assert isinstance(missed.error, QuorumMissed)
            assert missed.refused
            assert write.ok
            assert read.value == b"w"

    run(scenario())


def test_whole_collection_reads_are_forwarded_to_a_replica() -> None:
    """A non-replica would have to fetch all elements each time, and does so only if the replicas fail."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            outsider = next(name for name in cluster.names if name not in cluster.preference(KEY)[:3])
            client, members = cluster.connect(outsider), [b"m%d" % number for number in range(3000)]
            assert await client.call(b"SADD", KEY, *members) == b":3000\r\n"
            collections, comparisons = cluster.node(outsider).collection_reader, []
            compare = collections.compare

            def counted(*asked: Any) -> None:
                comparisons.append(asked)
                compare(*asked)

            collections.compare = counted
            assert await client.call(b"SCARD", KEY) == b":3000\r\n"
            assert (await client.call(b"SMEMBERS", KEY)).startswith(b"*3000\r\n")
            assert (await client.call(b"HLEN", KEY)).startswith(b"-WRONGTYPE")
            assert not comparisons

            def fail(*asked: Any) -> None:
                raise Unavailable("the node stops")

            for name in cluster.preference(KEY)[:3]:
                cluster.call_service(name).run_calls = fail
            assert await client.call(b"SCARD", KEY) == b":3000\r\n"
            assert len(comparisons) == 1

    run(scenario())


def test_read_forwarded_to_a_node_that_dies_is_retried_at_the_other_replicas() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, *_, entry = cluster.preference(KEY)
            assert (await cluster.set(first, KEY, b"v", w=3)).ok
            client = cluster.connect(entry)
            cluster.cut(first)
            client.send(command(b"GET", KEY))
            await cluster.pass_s(0.01)
            cluster.crash(first)
            assert await client.wait(1) == [bulk(b"v")]

    run(scenario())


def test_a_write_that_cannot_be_sent_to_its_coordinator_goes_to_another_primary() -> None:
    async def scenario() -> None:
        async with Cluster(5) as cluster:
            first, second, *_, entry = cluster.preference(KEY)
            peers: Any = cluster.node(entry).peers
            send = peers.send
            # The queue for the first primary is full.
            peers.send = lambda node, *rest, **named: node != first and send(node, *rest, **named)
            assert await cluster.connect(entry).call(b"SET", KEY, b"v") == OK
            assert cluster.values(second, KEY) == [b"v"]

    run(scenario())


def test_a_slow_forwarded_write_holds_up_later_ones_only_once() -> None:
    async def scenario() -> None:
        async with Cluster(4, spares=1, peers={"peer_timeout_ms": 5000}) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"all", BucketProperties(w=3))
            await cluster.pass_s(0.3)
            (key,) = cluster.keys_of(["n1"])
            slow = next(k for k in (b"%d" % i for i in range(99)) if cluster.preference(k, b"all")[0] == "n1")
            cluster.cut("n1", "n3")
            request = cluster.submit("n4", [(SET, slow, b"v")], bucket=b"all")
            await cluster.pass_s(0.1)
            began_s = cluster.loop.time()
            for _ in range(5):
                assert (await cluster.set("n4", key, b"v")).ok
            assert cluster.loop.time() - began_s < 0.05
            assert not request.done

    run(scenario())
