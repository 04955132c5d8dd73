"""Requests at a node that does not hold the key: one hop to a primary, in order, and never twice."""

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
from sadik.node.coordinator.routing import node_hint
from sadik.node.quorums.options import RequestOptions
from sadik.settings import Address
from tests.api.resp_node import OK, bulk, command
from tests.node.cluster import BUCKET, GET, SET, Cluster, cluster, dots, payloads, run

KEY = b"k"


def holders(one: Cluster, key: bytes) -> list[str]:
    return [name for name in one.names if one.holds(name, key) or one.kept(name, key)]


def test_any_node_takes_any_request_and_a_primary_coordinates_it() -> None:
    """Clients need not know the layout: but what is minted, is minted where the key lives."""

    async def story() -> None:
        async with cluster(5) as one:
            keys = [b"key-%d" % number for number in range(100)]
            for name in one.names:
                replies = await one.answer(one.submit(name, [(SET, key, name.encode()) for key in keys]))
                assert all(reply.ok for reply in replies)
                replies = await one.answer(one.submit(name, [(GET, key, b"") for key in keys]))
                assert [reply.value for reply in replies] == [name.encode()] * len(keys)
            await one.wait_until(one.equal)
            for key in keys:
                primaries = one.preference(key)[:3]
                assert sorted(holders(one, key)) == sorted(primaries)
                (actor,) = {actor for actor, _ in dots(one.holds(primaries[0], key))}
                assert actor in [one.node(name).store.actor for name in primaries]

    run(story())


def test_replies_and_effects_keep_the_order_of_a_connection_through_a_forward() -> None:
    """SET then GET of one key on one connection is what a program relies on, wherever it is connected."""

    async def story() -> None:
        async with cluster(5) as one:
            for name in one.names:
                client = one.connect(name)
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
                await one.wait_until(
                    lambda client=client, wanted=wanted: len(client.replies()) >= len(wanted)
                )
                assert client.replies() == wanted

    run(story())


def test_a_write_forwarded_to_a_node_that_dies_is_unknown_and_is_not_tried_elsewhere() -> None:
    """It may have been done there. A second coordinator would write it twice, and the second one would win
    over whatever came in between.
    """

    async def story() -> None:
        async with cluster(5) as one:
            first, *_, entry = one.preference(KEY)
            one.cut(first)
            request = one.submit(entry, [(SET, KEY, b"v"), (GET, KEY, b"")])
            await one.turns(3)
            one.crash(first)
            write, read = await one.answer(request)
            assert write.unknown
            assert "may have been applied" in str(write.error)
            assert read.refused
            assert "nothing was read" in str(read.error)
            await one.pass_s(1.0)
            assert not any(one.holds(name, KEY) or one.kept(name, KEY) for name in one.lives)
            # What comes later goes to the next primary.
            assert (await one.set(entry, KEY, b"w")).ok

    run(story())


@pytest.mark.parametrize("words", [(b"INCR", KEY), (b"DEL", KEY)], ids=["INCR", "DEL"])
def test_what_a_command_reads_beside_its_write_does_not_decide_its_outcome(words: tuple[bytes, ...]) -> None:
    """INCR reads the sum behind its write, DEL what was there: the write may have been applied."""

    async def story() -> None:
        async with cluster(5) as one:
            first, *_, entry = one.preference(KEY)
            client = one.connect(entry)
            one.cut(first)
            client.send(command(*words))
            await one.turns(3)
            one.crash(first)
            (reply,) = await client.wait(1)
            assert b"may have been applied" in reply

    run(story())


def test_a_read_does_not_wait_for_one_primary_that_stands_still() -> None:
    """R others have the key: only a write must not be tried a second time."""

    async def story() -> None:
        async with cluster(5, limits={"request_timeout_ms": 5000}, peers={"peer_timeout_ms": 2000}) as one:
            first, *_, entry = one.preference(KEY)
            client = one.connect(entry)
            for _ in range(20):
                assert await client.call(b"SET", KEY, b"v") == OK
            one.cut(first)
            began_s = one.loop.time()
            assert await client.call(b"GET", KEY) == bulk(b"v")
            assert one.loop.time() - began_s < 0.3
            # Nor for one that nobody has been measured with yet, though a little longer.
            assert await one.connect(entry).call(b"GET", KEY) == bulk(b"v")
            # A write for a node that is known to be silent goes to another one, and the next read sees it.
            client.send(command(b"SET", KEY, b"w") + command(b"GET", KEY))
            *_, write, read = await client.wait(len(client.replies()) + 2)
            assert (write, read) == (OK, bulk(b"w"))

    run(story())


def test_reads_are_not_done_twice_for_long_where_a_node_has_become_slower() -> None:
    """What comes after the second read is taken in time still tells how long the node takes."""

    async def story() -> None:
        peers = {"peer_timeout_ms": 5000, "heartbeat_interval_ms": 1000}
        async with cluster(5, limits={"request_timeout_ms": 5000}, peers=peers) as one:
            entry = one.preference(KEY)[-1]
            client = one.connect(entry)
            for _ in range(20):
                assert await client.call(b"SET", KEY, b"v") == b"+OK\r\n"
                assert await client.call(b"GET", KEY) == bulk(b"v")
            one.delay = lambda: 0.1
            hedged = one.node(entry).instruments.hedged
            for _ in range(20):
                assert await client.call(b"GET", KEY) == bulk(b"v")
            assert 0 < hedged.value < 20
            before = hedged.value
            for _ in range(20):
                assert await client.call(b"GET", KEY) == bulk(b"v")
            assert hedged.value == before

    run(story())


def test_the_rest_of_a_hedged_batch_gets_its_answer() -> None:
    """Two clients' operations went in one frame: the read is given back, and the write waits for its disk."""

    async def story() -> None:
        async with cluster(5, engine="log", storage={"sync": "always"}) as one:
            entry = one.preference(KEY)[-1]
            for _ in range(20):
                assert (await one.set(entry, KEY, b"v")).ok
            for life in one.lives.values():
                life.worker.delay_s = 0.4
            request = one.submit(entry, [(GET, KEY, b""), (SET, KEY, b"w")], stops=[1, 2])
            await one.pass_s(0.2)
            assert [reply is None for reply in request.replies] == [False, True]
            again, write = await one.answer(request)
            assert again.status == columns.AGAIN
            assert write.ok
            assert one.node(entry).instruments.hedged.value == 1
            for life in one.lives.values():
                life.worker.delay_s = 0.0

    run(story())


def test_a_forward_that_is_not_answered_in_time_is_unknown() -> None:
    """The client's deadline is kept although the node in between has no say in what happens."""

    async def story() -> None:
        async with cluster(5, engine="log", storage={"sync": "always"}) as one:
            first, *_, entry = one.preference(KEY)
            one.lives[first].worker.delay_s = 3.0
            for name in one.preference(KEY)[1:3]:
                one.lives[name].worker.delay_s = 3.0
            began_s = one.loop.time()
            reply = await one.set(entry, KEY, b"v", timeout_ms=300)
            assert reply.unknown
            assert one.loop.time() - began_s < 0.5
            for life in one.lives.values():
                life.worker.delay_s = 0.0

    run(story())


def rotated(one: Cluster, name: str) -> None:
    """Make a node see every partition with the next nodes."""
    node = one.node(name)
    layout = node.members.view.layout
    count = len(layout.nodes)
    other = replace(layout, assignment=((layout.assignment + 1) % count).astype(np.uint16))
    node.takeover.on_view(View(99, other, node.id, node.members.view.nodes))


def test_two_nodes_with_different_layouts_refuse_and_nothing_is_done() -> None:
    """Who would coordinate by a layout that the other one does not have might write where nobody looks. The
    answer is "refused", so that trying again is safe.
    """

    async def story() -> None:
        # No node is demoted meanwhile, which would leave the operations to the handlers.
        async with cluster(5, peers={"peer_timeout_ms": 5000}) as one:
            keys = [b"key-%d" % number for number in range(100)]
            rotated(one, "n1")
            replies = await one.answer(one.submit("n1", [(SET, key, b"v") for key in keys]))
            wrong = [key for key, reply in zip(keys, replies, strict=True) if not reply.ok]
            assert wrong
            for key, reply in zip(keys, replies, strict=True):
                if key in wrong:
                    assert reply.refused
                    assert "in layout" in str(reply.error)
                    assert holders(one, key) == []
            client = one.connect("n1")
            reply = await client.call(b"APPEND", wrong[0], b"v")
            assert reply.startswith(b"-UNAVAILABLE")
            assert b"may have been applied" not in reply
            assert holders(one, wrong[0]) == []

    run(story())


def test_a_write_with_context_goes_to_the_replica_that_answered_the_read() -> None:
    """Its copy is the freshest the client knows of, so read-your-writes holds more often (Dynamo 5)."""

    async def story() -> None:
        async with cluster(5) as one:
            first, second, _, _, entry = one.preference(KEY)
            await one.set(first, KEY, b"v")
            read = await one.plain(second).read(b"0", KEY, RequestOptions())
            assert [value.payload for value in read.siblings] == [b"v"]

            async def write(context: bytes | None, value: bytes) -> int:
                await one.plain(entry).write(
                    b"0", KEY, value, context=context, metadata=b"", options=RequestOptions(w=3)
                )
                (actor,) = {
                    version.actor
                    for version in one.node(first)
                    .store.records([(one.node(first).buckets.get(b"0"), KEY)])[b"0", KEY]
                    .siblings()
                    if version.payload == value
                }
                return actor

            assert await write(read.context, b"w") == one.node(second).store.actor
            assert payloads(one.holds(first, KEY)) == [b"w"]
            assert await write(None, b"x") == one.node(first).store.actor
            # The hint is advice: with that node away another primary does it.
            read = await one.plain(second).read(b"0", KEY, RequestOptions())
            # Read through a node without the key, it is the replica that answered first.
            through = await one.plain(entry).read(b"0", KEY, RequestOptions())
            primaries = one.preference(KEY)[:3]
            assert decode_hint(through.context) in {node_hint(NodeId(name)) for name in primaries}
            await one.kill(second)
            assert await write(read.context, b"y") == one.node(first).store.actor

    run(story())


def test_a_node_that_is_not_in_the_layout_serves_all_requests_and_keeps_nothing() -> None:
    """It has joined, and nobody has given it a share yet: it is a way in like any other."""

    async def story() -> None:
        async with cluster(3) as one:
            one.configs["n4"] = replace(
                one.configs["n3"], node_id=NodeId("n4"), peer=Address("127.0.0.1", 7103)
            )
            one.names.append("n4")
            guest = await one.open("n4")
            await one.wait_until(lambda: one.is_linked() and guest.members.view.layout.version > 1)
            await one.wait_until(lambda: all(one.sees("n4", name) for name in ("n1", "n2", "n3")))
            keys = [b"key-%d" % number for number in range(50)]
            replies = await one.answer(one.submit("n4", [(SET, key, key) for key in keys]))
            assert all(reply.ok for reply in replies)
            replies = await one.answer(one.submit("n4", [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == keys
            client = one.connect("n4")
            assert await client.call(b"APPEND", keys[0], b"!") == b":6\r\n"
            assert await client.call(b"DEL", *keys[:10]) == b":10\r\n"
            assert await client.call(b"DBSIZE") == b":40\r\n"
            read = await one.plain("n4").read(b"0", keys[20], RequestOptions())
            await one.plain("n4").write(
                b"0", keys[20], b"w", context=read.context, metadata=b"", options=RequestOptions()
            )
            assert (await one.get("n1", keys[20])).value == b"w"
            assert one.local_replica("n4") == {}

    run(story())


def test_a_read_that_misses_its_quorum_elsewhere_says_so_and_the_others_have_their_answers() -> None:
    """The value that its coordinator has found is no answer, and the error is that of the read alone."""

    async def story() -> None:
        async with cluster(4) as one:
            await one.node("n1").bucket_changes.set_properties(BUCKET, BucketProperties(r=3))
            await one.pass_s(0.5)
            keys = one.keys_of(["n1", "n2", "n3"], 2)
            for key in keys:
                assert (await one.set("n1", key, b"v")).ok
            await one.pass_s(0.1)
            for name in ("n2", "n3"):
                one.engines[name].spoil(one.digest(keys[0]))
            operations = [(GET, keys[0], b""), (SET, keys[1], b"w"), (GET, keys[1], b"")]
            missed, write, read = await one.answer(one.submit("n4", operations))
            assert isinstance(missed.error, QuorumMissed)
            assert missed.refused
            assert write.ok
            assert read.value == b"w"

    run(story())


def test_whole_collections_are_read_where_they_are() -> None:
    """A node without them would have to fetch all elements each time, and does so only if holders fail."""

    async def story() -> None:
        async with cluster(5) as one:
            outsider = next(name for name in one.names if name not in one.preference(KEY)[:3])
            client, members = one.connect(outsider), [b"m%d" % number for number in range(3000)]
            assert await client.call(b"SADD", KEY, *members) == b":3000\r\n"
            collections, looks = one.node(outsider).collection_reader, []
            look = collections.compare

            def counted(*asked: Any) -> None:
                looks.append(asked)
                look(*asked)

            collections.compare = counted
            assert await client.call(b"SCARD", KEY) == b":3000\r\n"
            assert (await client.call(b"SMEMBERS", KEY)).startswith(b"*3000\r\n")
            assert (await client.call(b"HLEN", KEY)).startswith(b"-WRONGTYPE")
            assert not looks

            def fail(*asked: Any) -> None:
                raise Unavailable("the node stops")

            for name in one.preference(KEY)[:3]:
                one.call_service(name).run_calls = fail
            assert await client.call(b"SCARD", KEY) == b":3000\r\n"
            assert len(looks) == 1

    run(story())


def test_a_read_forwarded_to_a_node_that_dies_is_done_by_the_others() -> None:
    async def story() -> None:
        async with cluster(5) as one:
            first, *_, entry = one.preference(KEY)
            assert (await one.set(first, KEY, b"v", w=3)).ok
            client = one.connect(entry)
            one.cut(first)
            client.send(command(b"GET", KEY))
            await one.pass_s(0.01)
            one.crash(first)
            assert await client.wait(1) == [bulk(b"v")]

    run(story())


def test_a_write_that_cannot_be_sent_to_its_coordinator_goes_to_another_primary() -> None:
    async def story() -> None:
        async with cluster(5) as one:
            first, second, *_, entry = one.preference(KEY)
            peers: Any = one.node(entry).peers
            send = peers.send
            # The queue for the first primary is full.
            peers.send = lambda node, *rest, **named: node != first and send(node, *rest, **named)
            assert await one.connect(entry).call(b"SET", KEY, b"v") == OK
            assert one.values(second, KEY) == [b"v"]

    run(story())


def test_a_slow_forwarded_write_holds_up_later_ones_only_once() -> None:
    async def story() -> None:
        async with cluster(4, spares=1, peers={"peer_timeout_ms": 5000}) as one:
            await one.node("n1").bucket_changes.set_properties(b"all", BucketProperties(w=3))
            await one.pass_s(0.3)
            (key,) = one.keys_of(["n1"])
            slow = next(k for k in (b"%d" % i for i in range(99)) if one.preference(k, b"all")[0] == "n1")
            one.cut("n1", "n3")
            request = one.submit("n4", [(SET, slow, b"v")], bucket=b"all")
            await one.pass_s(0.1)
            began_s = one.loop.time()
            for _ in range(5):
                assert (await one.set("n4", key, b"v")).ok
            assert one.loop.time() - began_s < 0.05
            assert not request.done

    run(story())
