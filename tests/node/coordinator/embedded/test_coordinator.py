"""Coordinator edge cases: repeated keys in a batch, large values, non-replicas, and unsynced disks."""

from __future__ import annotations

import random
from collections.abc import Sequence

from sadik.errors import LimitReached, QuorumMissed, SadikError
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import replica, versions
from sadik.members.layout import Layout
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.items import Item
from sadik.node.quorums.options import RequestOptions
from sadik.node.repair.pushes import push
from sadik.node.replica.hinted_reads import compare_with_hints
from sadik.sim.latency import Exponential
from sadik.sim.testbed import Testbed, measure, steady
from tests.node.cluster import BUCKET, GET, SET, Cluster, payloads, run


def forget_hints(cluster: Cluster, *names: str) -> None:
    """Discard hints as if they were lost, so that no replica receives the writes that it has missed."""
    for name in names:
        hints = cluster.node(name).hints
        for owner in list(hints.owners()):
            hints.delivered(hints.take(owner, b"", 1000, 1 << 20).hints)


def test_read_before_a_write_in_the_same_batch_returns_the_earlier_value() -> None:
    """Replicas merge a turn's writes before they compare its reads, and so answer with the later value."""

    async def scenario() -> None:
        for nodes in (3, 4):
            async with Cluster(nodes) as cluster:
                (key,) = cluster.keys_of(["n1"])
                assert (await cluster.set("n1", key, b"old")).ok
                get = (GET, key, b"")
                batch = [get, (SET, key, b"1"), get, (SET, key, b"2"), get]
                replies = await cluster.answer(cluster.submit("n1", batch))
                assert [reply.value for reply in replies] == [b"old", None, b"1", None, b"2"]
                (fresh,) = cluster.keys_of(["n1"], 2)[1:]
                replies = await cluster.answer(cluster.submit("n1", [(GET, fresh, b""), (SET, fresh, b"1")]))
                assert replies[0].ok
                assert replies[0].value is None

    run(scenario())


def test_a_read_before_a_write_of_the_same_batch_still_sees_what_others_wrote() -> None:
    """The missed write is newer than the local value, and the later write of the batch does not supersede
    it."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.isolate("n1")
            assert (await cluster.set("n2", b"k", b"theirs")).ok
            forget_hints(cluster, "n2")
            await cluster.heal()
            assert cluster.values("n1", b"k") == []
            replies = await cluster.answer(cluster.submit("n1", [(GET, b"k", b""), (SET, b"k", b"mine")]))
            assert replies[0].value == b"theirs"

    run(scenario())


def test_a_batch_of_reads_beyond_the_read_limit_is_answered_in_parts() -> None:
    """Reads over the limit get AGAIN: no replica is asked for them, and no answer is made up."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = [b"k%d" % number for number in range(5)]
            for key in keys:
                assert (await cluster.set("n1", key, key * 500_000)).ok
            cluster.node("n1").store.read_bytes_max = 2 << 20
            parts = []
            while keys:
                replies = await cluster.answer(cluster.submit("n1", [(GET, key, b"") for key in keys]))
                done = [reply for reply in replies if reply.status != columns.AGAIN]
                assert [reply.value for reply in done] == [key * 500_000 for key in keys[: len(done)]]
                parts.append(len(done))
                keys = keys[len(done) :]
            assert parts == [2, 2, 1]

    run(scenario())


def test_a_node_that_is_no_replica_does_not_become_one_by_reading() -> None:
    """Its copy would receive neither later writes nor deletes, and would keep the partition occupied."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            (key,) = cluster.keys_of(["n1", "n2", "n3"])
            assert (await cluster.set("n1", key, b"v")).ok
            record = await cluster.read("n4", key)
            assert not isinstance(record, SadikError)
            assert record.payload == b"v"
            await cluster.pass_s(0.2)
            assert cluster.holds("n4", key) == b""

    run(scenario())


def test_already_merged_set_is_acknowledged_only_once_it_is_synced() -> None:
    """In mode ``always``, a replica that has merged a version set must still wait for its fsync."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "always"}) as cluster:
            assert (await cluster.set("n1", b"k", b"v")).ok
            await cluster.pass_s(0.2)
            stored = cluster.holds("n1", b"k")
            actor, timestamp = versions.decode(stored)[0][0]
            newer = versions.event(
                stored, [(actor, timestamp)], actor, timestamp + 1, 0, 0, -1, b"", b"newer"
            )
            item = (cluster.digest(b"k"), b"\x010\x00\x01k", newer)
            replica_node = cluster.node("n2")
            cluster.running["n2"].worker.delay_s = 0.5
            replica_node.store.merge_items([item])
            assert replica_node.sync.pending(replica_node.store.ticket_last)
            assert await push(cluster.node("n1").peers, NodeId("n2"), [item], "exchange") == b"\0"
            assert not replica_node.sync.pending(replica_node.store.ticket_last)

    run(scenario())


def test_read_of_too_many_large_values_is_refused_before_they_are_loaded() -> None:
    """One multi-key command can name more data than fits in memory."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = [b"k%d" % number for number in range(5)]
            for key in keys:
                assert (await cluster.set("n1", key, key * 500_000)).ok
            node = cluster.node("n1")
            node.store.read_bytes_max = 2 << 20
            before = cluster.node("n2").instruments.reads_served.value
            assert (await cluster.connect("n1").call(b"PFCOUNT", *keys)).startswith(b"-LIMIT")
            # The third value passes the limit.
            assert cluster.node("n2").instruments.reads_served.value <= before + 3

    run(scenario())


def test_reads_that_wait_for_a_replica_count_towards_bytes_held() -> None:
    """An unresponsive replica must not fill the memory of the coordinators that read from it."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", b"k", b"v" * 1_000_000)).ok
            cluster.cut("n1", "n3")
            assert (await cluster.get("n1", b"k")).ok
            assert cluster.node("n1").batches.bytes_held > 1_000_000
            await cluster.heal()
            await cluster.pass_s(2.0)
            assert cluster.node("n1").batches.bytes_held == 0

    run(scenario())


def test_a_write_after_a_read_is_newer_than_what_was_read() -> None:
    """This holds even if the value came from a node whose clock is ahead, and a third node has not
    answered."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            cluster.running["n2"].clock.offset_ms = 300
            await cluster.isolate("n1", "n2")
            assert (await cluster.set("n2", b"k", b"ahead")).ok
            forget_hints(cluster, "n2")
            await cluster.heal()
            assert cluster.values("n1", b"k") == []
            cluster.cut("n1", "n3")
            assert (await cluster.get("n1", b"k")).value == b"ahead"
            assert (await cluster.set("n1", b"k", b"after")).ok
            assert (await cluster.get("n1", b"k")).value == b"after"
            await cluster.heal()

    run(scenario())


def test_failing_callback_does_not_block_the_answers_of_other_clients() -> None:
    """The replies to many batches arrive in one turn."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            ended: list[str] = []

            def broken(is_same: bool) -> None:
                ended.append("broken")
                raise ValueError("a bug")

            cluster.ask("n1", b"a", broken)
            cluster.ask("n1", b"b", lambda is_same: ended.append("fine"))
            await cluster.pass_s(0.1)
            assert ended == ["broken", "fine"]
            assert not len(cluster.node("n1").batches)

    run(scenario())


def test_a_record_in_a_last_writer_wins_bucket_has_one_value() -> None:
    """A read combines the replicas' versions as a merge would."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.node("n1").bucket_changes.set_properties(b"w", BucketProperties(lww=True))
            await cluster.pass_s(0.5)
            await cluster.isolate("n1")
            first = await cluster.update(
                "n2", b"k", lambda record: record.put(b"first", covers=()), bucket=b"w"
            )
            lone = RequestOptions(r=1, w=1)
            second = await cluster.update(
                "n1", b"k", lambda record: record.put(b"second", covers=()), bucket=b"w", options=lone
            )
            assert first is None
            assert second is None
            forget_hints(cluster, "n1", "n2", "n3")
            await cluster.heal()
            record = await cluster.read("n1", b"k", bucket=b"w")
            assert not isinstance(record, SadikError)
            assert payloads(record.encoded) == [b"second"]

    run(scenario())


def test_a_read_before_a_write_of_the_same_batch_sees_what_others_deleted() -> None:
    """A delete that was acknowledged elsewhere counts, although the batch's later write is concurrent with
    it."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert (await cluster.set("n1", b"k", b"old")).ok
            await cluster.pass_s(0.1)
            await cluster.isolate("n1")
            assert await cluster.update("n2", b"k", lambda record: record.delete()) is None
            forget_hints(cluster, "n2")
            await cluster.heal()
            assert cluster.values("n1", b"k") == [b"old"]
            replies = await cluster.answer(cluster.submit("n1", [(GET, b"k", b""), (SET, b"k", b"mine")]))
            assert replies[0].ok
            assert replies[0].value is None

    run(scenario())


def test_write_that_a_fallback_refuses_is_stored_nowhere() -> None:
    """The client is told that nothing was done, so no other fallback may have received the write.

    A read of that key in the same batch is repeated.
    """

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            key = b"k"
            order = cluster.preference(key)
            other = next(
                name
                for name in (b"o%d" % number for number in range(10_000))
                if set(cluster.preference(name)[:3]) == set(order[:3])
                and cluster.preference(name)[3] == order[3]
            )
            for name in order[:3]:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            hints = cluster.node(order[3]).hints
            add_sets, calls = hints.add_sets, 0

            def refuse_second(owner: NodeId, items: Sequence[Item]) -> int:
                nonlocal calls
                calls += 1
                if calls == 2:
                    raise LimitReached("full")
                return add_sets(owner, items)

            hints.add_sets = refuse_second  # type: ignore[method-assign]
            batch = [(SET, key, b"1"), (SET, other, b"2"), (GET, other, b""), (GET, key, b"")]
            replies = await cluster.answer(cluster.submit(order[3], batch, options=RequestOptions(w=1, r=1)))
            assert [reply.ok for reply in replies] == [True, False, False, True]
            assert isinstance(replies[1].error, LimitReached)
            assert replies[2].status == columns.AGAIN
            assert replies[3].value == b"1"
            await cluster.pass_s(0.1)
            for name in order[3:]:
                assert payloads(cluster.kept(name, key)) == [b"1"]
                assert payloads(cluster.kept(name, other)) == []

    run(scenario())


def test_replica_compares_more_data_than_its_read_limit() -> None:
    """Its version sets may be larger than the coordinator's, for example by writes of the same batch."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = [b"k%d" % number for number in range(5)]
            for key in keys:
                assert (await cluster.set("n1", key, key * 500_000)).ok
            await cluster.pass_s(0.1)
            for name in ("n2", "n3"):
                cluster.node(name).store.read_bytes_max = 2 << 20
            replies = await cluster.answer(cluster.submit("n1", [(GET, key, b"") for key in keys]))
            assert [reply.value for reply in replies] == [key * 500_000 for key in keys]
            digests = b"".join(cluster.digest(key) for key in keys)
            found = cluster.node("n2").store.compare(5, digests, bytes(40))
            # Differing sets are returned up to the limit, plus the result of one more read.
            assert found.status == bytes((replica.DIFFERENT,) * 4 + (replica.UNREADABLE,))
            offsets = memoryview(found.set_offsets).cast("q")
            sets = [bytes(found.sets[offsets[index] : offsets[index + 1]]) for index in range(5)]
            assert sets == [cluster.holds("n2", key) for key in keys[:4]] + [b""]

    run(scenario())


def test_a_replica_that_keeps_hints_compares_within_the_same_limit() -> None:
    """Otherwise a single hint would lift the limit, and a coordinator with an empty disk get everything at
    once."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            primaries = cluster.preference(b"k")[:3]
            keys = cluster.keys_of(primaries, 6)
            for key in keys:
                assert (await cluster.set(primaries[0], key, b"v" * 500_000, w=3)).ok
            replying = cluster.node(primaries[1])
            replying.store.read_bytes_max = 1 << 20
            stored = cluster.holds(primaries[1], keys[0])
            replying.hints.add_sets(NodeId("gone"), [(b"x" * 16, b"name", stored)])
            digests = b"".join(cluster.digest(key) for key in keys)
            found = replying.store.compare(len(keys), digests, bytes(48))
            hinted = compare_with_hints(replying.store, replying.hints, bytearray(digests), bytearray(48))
            assert hinted == found
            assert found.status.count(replica.UNREADABLE) == 2

    run(scenario())


def test_a_fallback_reads_no_more_at_once_than_a_primary() -> None:
    """A client can request one large value many times in a few bytes, and loading all copies would kill the
    node.

    The reads over the limit are answered afterwards, in order.
    """

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            order = cluster.preference(b"k")
            for name in order[:3]:
                cluster.crash(name)
            await cluster.wait_until(cluster.is_agreed)
            big, limit = b"v" * 100_000, 1 << 20
            assert (await cluster.set(order[3], b"k", big)).ok
            store = cluster.node(order[3]).store
            store.read_bytes_max = limit
            # First a stored value, then one that the same batch has written.
            for first in ([], [(SET, b"k", big)]):
                answered: list[int] = []
                request = cluster.submit(order[3], [*first, *[(GET, b"k", b"")] * 60])
                for reply in await cluster.answer(request):
                    answered.append(len(reply.value or b""))
                    assert reply.status in (columns.OK, columns.AGAIN)
                assert limit // 2 < sum(answered) <= limit + len(big)
            client = cluster.connect(order[3])
            client.send(*[b"GET k\r\n"] * 30, b"SET k w\r\n", b"GET k\r\n")
            assert await client.wait(32) == [b"$100000\r\n%s\r\n" % big] * 30 + [b"+OK\r\n", b"$1\r\nw\r\n"]
            keys = cluster.keys_of(order[:3], 12)
            for key in keys:
                assert (await cluster.set(order[3], key, big)).ok
            assert (await client.call(b"MGET", *keys)).startswith(b"*12\r\n$100000\r\n")
            # EXEC reads all of a command's records at once.
            for words in ((b"MULTI",), (b"MGET", *keys), (b"MGET", *keys[:5])):
                await client.call(*words)
            reply = await client.call(b"EXEC")
            assert reply.startswith(b"*2\r\n-LIMIT")
            assert b"\r\n*5\r\n$100000\r\n" in reply

    run(scenario())


def test_a_forward_by_a_newer_layout_is_not_coordinated_by_an_older_one() -> None:
    """A founder that has not heard of its cluster yet would acknowledge alone a write that needs W nodes."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            (key,) = cluster.keys_of(["n1", "n2", "n3"])
            view = cluster.node("n1").members.view
            old = Layout.founded(view.layout.nodes[0], view.layout.partitions, view.layout.replicas)
            cluster.node("n1").takeover.on_view(View(view.number + 1, old, NodeId("n1"), ()))
            reply = await cluster.set("n4", key, b"v")
            assert reply.refused
            assert cluster.holds("n1", key) == b""
            cluster.node("n1").takeover.on_view(view)
            assert (await cluster.set("n4", key, b"v")).ok

    run(scenario())


def test_node_without_a_layout_fails_reads_instead_of_answering_not_found() -> None:
    """With no known replicas the quorum would be zero, which must not count as an answer."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            coordinator = cluster.node("n3")
            view = coordinator.batches.view
            coordinator.takeover.on_view(
                View(view.number + 1, Layout.empty(view.layout.partitions), NodeId("n3"), ())
            )
            assert isinstance(await cluster.read("n3", b"k"), QuorumMissed)
            assert (await cluster.get("n3", b"k")).refused
            coordinator.takeover.on_view(view)

    run(scenario())


def test_listing_page_is_limited_to_the_bytes_that_one_turn_may_read() -> None:
    """Listing ten thousand keys of a megabyte each must not block all other clients."""

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            keys = [b"k%d" % number for number in range(40)]
            for key in keys:
                assert (await cluster.set("n1", key, key * 400_000)).ok
            coordinator = cluster.node("n1")
            page = await coordinator.listing.page(BUCKET, 0, 10_000)
            found, pages = page.keys, 1
            assert len(found) < len(keys)
            while page.cursor:
                page = await coordinator.listing.page(BUCKET, page.cursor, 10_000)
                found += page.keys
                pages += 1
            assert sorted(found) == sorted(keys)
            assert pages < 10

    run(scenario())


def test_a_founder_does_not_forget_its_cluster_in_a_power_cut() -> None:
    """With its initial layout it would serve alone, and store writes that never reach a replica."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", storage={"sync": "never"}) as cluster:
            await cluster.pass_s(0.1)
            cluster.crash("n1").power_cut(random.Random(1))
            node = await cluster.restart("n1", agreed=False)
            assert node.members.view.layout.version == 2
            await cluster.wait_until(cluster.is_agreed)

    run(scenario())


def test_writes_for_another_site_are_compressed() -> None:
    async def scenario(bed: Testbed) -> int:
        # The nodes measure that their link is slow.
        await bed.sleep(5)
        client, before = bed.client(site=0), bed.traffic_bytes()[0, 1]
        for key in (b"%d" % number for number in range(25)):
            assert await client.ask(key, b"APPEND", key, b"v" * 4000) == 4000
        return int(bed.traffic_bytes()[0, 1] - before)

    assert 0 < measure(scenario, steady(nodes=2, zones=2), link=[[Exponential(20)] * 2] * 2) < 50_000
