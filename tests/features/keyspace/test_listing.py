"""A listing returns each key exactly once, at a cost that depends only on the listed bucket."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from sadik.comms.messages import Kind, decoded, encode
from sadik.errors import InvalidRequest, ProtocolError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.node.keyspace import cursors, local_scan
from sadik.node.keyspace.listing import BucketPage
from sadik.node.keyspace.messages import ScanReply, ScanRequest
from tests.api.resp_harness import decode
from tests.api.resp_node import OK
from tests.features.keyspace.scenarios import write_keys
from tests.node.cluster import SET, Cluster, run


async def fill(cluster: Cluster, bucket: bytes, count: int) -> set[bytes]:
    keys = [b"%b-%d" % (bucket, number) for number in range(count)]
    replies = await cluster.answer(cluster.submit("n1", [(SET, key, b"v") for key in keys], bucket=bucket))
    assert all(reply.ok for reply in replies)
    await cluster.wait_until(cluster.equal)
    return set(keys)


async def pages(cluster: Cluster, name: str, bucket: bytes, count: int) -> list[BucketPage]:
    """Return all pages of a bucket, and check that no key appears twice."""
    found = [await cluster.node(name).listing.page(bucket, 0, count)]
    while found[-1].cursor:
        found.append(await cluster.node(name).listing.page(bucket, found[-1].cursor, count))
    keys = [key for page in found for key in page.keys]
    assert len(set(keys)) == len(keys)
    return found


def keys_of(found: list[BucketPage]) -> set[bytes]:
    return {key for page in found for key in page.keys}


def record_scan_requests(cluster: Cluster) -> list[str]:
    """Return a list that records the target node of each SCAN request from now on."""
    scanned_nodes: list[str] = []
    for name in cluster.names:
        peers: Any = cluster.node(name).peers

        def call(node: NodeId, kind: Kind, *rest: Any, call: Any = peers.call, **named: Any) -> Any:
            if kind == Kind.SCAN:
                scanned_nodes.append(str(node))
            return call(node, kind, *rest, **named)

        peers.call = call
    return scanned_nodes


def test_a_small_or_empty_bucket_is_listed_in_one_page_with_few_requests() -> None:
    """Even with other buckets and more nodes than replicas, not every partition range costs a request."""

    async def scenario() -> None:
        async with Cluster(6) as cluster:
            await fill(cluster, b"0", 300)
            few = await fill(cluster, b"few", 7)
            scanned_nodes = record_scan_requests(cluster)
            partitions = cluster.node("n1").members.view.layout.partitions
            for bucket, keys in ((b"few", few), (b"none", set())):
                for name in cluster.names:
                    scanned_nodes.clear()
                    (page,) = await pages(cluster, name, bucket, 10)
                    assert set(page.keys) == keys
                    assert len(scanned_nodes) <= (len(cluster.names) - 1) * partitions.bit_length()

    run(scenario())


def test_a_node_that_holds_all_partitions_sends_no_scan_requests() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = await fill(cluster, b"0", 100)
            scanned_nodes = record_scan_requests(cluster)
            assert keys_of(await pages(cluster, "n2", b"0", 7)) == keys
            assert scanned_nodes == []

    run(scenario())


@pytest.mark.parametrize("bits", [4, 9, 44])
def test_pages_of_any_size_give_each_key_once(bits: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keys that share a cursor are returned in the same page."""
    monkeypatch.setattr(cursors, "POSITION_BITS", bits)

    async def scenario() -> None:
        async with Cluster(5, partitions=8) as cluster:
            keys = await fill(cluster, b"0", 400)
            for count in (1, 3, 50, 399, 400, 5000):
                found = await pages(cluster, "n4", b"0", count)
                assert keys_of(found) == keys
                if bits == 44:
                    assert max(len(page.keys) for page in found) <= count
                    assert len(found) <= 1 + 400 / (count * 0.6)

    run(scenario())


def test_a_long_listing_yields_to_the_event_loop() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            await fill(cluster, b"0", 5000)
            turns = 0

            async def count_turns() -> None:
                nonlocal turns
                while True:
                    turns += 1
                    await asyncio.sleep(0)

            counting = asyncio.create_task(count_turns())
            (page,) = await pages(cluster, "n1", b"0", 5000)
            counting.cancel()
            assert len(page.keys) == 5000
            assert turns >= 5000 // 512

    run(scenario())


def test_long_keys_end_a_page_early() -> None:
    """A thousand keys of 64 KiB would make an HTTP response of 192 MiB."""

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            keys = {b"%03d" % number + bytes(30_000) for number in range(100)}
            replies = await cluster.answer(cluster.submit("n1", [(SET, key, b"") for key in keys]))
            assert all(reply.ok for reply in replies)
            found = await pages(cluster, "n1", b"0", 1000)
            assert keys_of(found) == keys
            assert max(sum(map(len, page.keys)) for page in found) <= local_scan.PAGE_BYTES + 30_003

    run(scenario())


def test_flushed_keys_are_skipped_within_one_page() -> None:
    """A node that may hold values newer than a flush keeps the hidden records. Clients must not notice."""

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            node = cluster.node("n1")
            await fill(cluster, b"0", 1500)
            timestamp = node.hybrid.last
            assert (await cluster.set("n1", b"late", b"v")).ok
            space = node.buckets.get(b"0").space
            node.buckets.advance_flushed_at(b"0", timestamp)
            assert node.buckets.get(b"0").space == space
            (page,) = await pages(cluster, "n1", b"0", 2)
            assert page.keys == [b"late"]
            assert await node.keyspace.random_key(b"0") == b"late"

    run(scenario())


def test_listing_works_with_nodes_of_the_previous_version() -> None:
    """In a rolling upgrade, old nodes count the records of all buckets, and ignore the partition list."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            await fill(cluster, b"other", 200)
            keys = await fill(cluster, b"0", 200)
            for name in ("n2", "n3", "n4"):
                node = cluster.node(name)

                async def serve(peer: NodeId, payload: bytes, node: Any = node) -> bytes:
                    request = decoded(payload, ScanRequest)
                    page = node.engine.scan(request.after, request.stop, request.count)
                    bucket = node.buckets.get(request.bucket)
                    found = [entry for entry in page if entry.space == bucket.space]
                    assert all(versions.newest(entry.value, 0, 0) for entry in found)
                    last = b""
                    if len(page) == request.count:
                        last = (int.from_bytes(page[-1].digest) | ((1 << 65) - 1)).to_bytes(16)
                    return encode(ScanReply([entry.name[len(bucket.prefix) + 2 :] for entry in found], last))

                del node.peers._served_kinds[Kind.SCAN]
                node.peers.serve(Kind.SCAN, serve)
            for name in ("n1", "n2"):
                assert keys_of(await pages(cluster, name, b"0", 20)) == keys
            # The request format of such a node is still served.
            reply = await cluster.node("n1").peers.call(
                NodeId("n5"), Kind.SCAN, encode([b"0", b"", b"\xff" * 16, 10_000]), timeout_ms=1000
            )
            held = {key for key in keys if "n5" in cluster.preference(key)[:3]}
            assert set(decoded(reply, ScanReply).keys) == held

    run(scenario())


def test_an_unreachable_partition_ends_a_page_and_fails_the_next() -> None:
    """A missing reply must not be mistaken for an empty partition."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            keys = await fill(cluster, b"0", 300)
            name = cluster.node("n1").members.view.preference(0, 3)[0]
            node = cluster.node(name)
            view = node.members.view
            lost = next(p for p in range(1 << view.partition_bits) if name not in view.preference(p, 3))
            await cluster.isolate(name)
            page = await node.listing.page(b"0", 0, len(keys))
            assert set(page.keys) == {key for key in keys if view.partition_of(cluster.digest(key)) < lost}
            with pytest.raises(Unavailable, match=f"no replica of partition {lost} "):
                await node.listing.page(b"0", page.cursor, len(keys))

    run(scenario())


def test_a_scan_request_with_an_invalid_partition_list_is_refused() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            assert await cluster.connect("n2").call(b"SET", b"k", b"v") == OK
            for partitions in (b"\xff\xff", b"\1\0\1\0", b"\1"):
                request = ScanRequest(b"0", b"", b"\xff" * 16, 10, partitions)
                with pytest.raises(ProtocolError):
                    await cluster.node("n1").peers.call(
                        NodeId("n2"), Kind.SCAN, encode(request), timeout_ms=1000
                    )

    run(scenario())


def test_a_collection_is_listed_once_and_only_if_it_has_a_live_element() -> None:
    """This holds on every node, and with a TYPE filter. Counters are listed as strings."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            client = cluster.connect("n1")
            for number in range(40):
                await client.call(b"SADD", b"set %d" % number, b"a", b"b", b"c")
                await client.call(b"HSET", b"hash %d" % number, b"a", b"1", b"b", b"2")
                await client.call(b"INCR", b"counter %d" % number)
                if number % 2:
                    await client.call(b"SREM", b"set %d" % number, b"a", b"b", b"c")
                    await client.call(b"DEL", b"hash %d" % number)
            sets, hashes, counters = (
                [b"%s %d" % (kind, number) for number in range(0, 40, step)]
                for kind, step in ((b"set", 2), (b"hash", 2), (b"counter", 1))
            )
            for name in cluster.names:
                found = [key for page in await pages(cluster, name, b"0", 7) for key in page.keys]
                assert sorted(found) == sorted([*sets, *hashes, *counters])
                for kind, keys in ((b"set", sets), (b"HASH", hashes), (b"string", counters), (b"zset", [])):
                    reply = await cluster.connect(name).call(b"SCAN", b"0", b"COUNT", b"1000", b"TYPE", kind)
                    assert sorted(decode(reply)[1]) == sorted(keys)

    run(scenario())


@pytest.mark.parametrize("bits", [44, 12])
def test_scan_with_count_one_terminates_and_its_cursors_fit_javascript_numbers(
    bits: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client that rounded a cursor would loop forever. With ``bits`` 12, many keys share a cursor."""
    monkeypatch.setattr(cursors, "POSITION_BITS", bits)

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            keys = await write_keys(cluster, "n1", 300)
            found: list[bytes] = []
            cursor = steps = 0
            while not steps or cursor:
                page = await cluster.node("n2").listing.page(b"0", cursor, 1)
                assert page.cursor == int(float(page.cursor)) < 1 << 53
                assert page.cursor > cursor or not page.cursor
                found += page.keys
                cursor, steps = page.cursor, steps + 1
            assert sorted(found) == sorted(keys)
            assert (steps >= 300) == (bits == 44)

    run(scenario())


def test_scan_gives_every_key_of_the_cluster_once_from_any_node() -> None:
    """SCAN visits all partitions, on whichever node, and keeps no state between pages."""

    async def scenario() -> None:
        async with Cluster(5) as cluster:
            keys = await write_keys(cluster, "n1", 300)
            for name in cluster.names:
                coordinator = cluster.node(name)
                found: list[bytes] = []
                cursor = 0
                while True:
                    page = await coordinator.listing.page(b"0", cursor, 25)
                    found += page.keys
                    cursor = page.cursor
                    if not cursor:
                        break
                assert sorted(found) == sorted(keys)
            # While a node is down, the other replicas list its partitions.
            await cluster.kill("n3")
            found, cursor = [], 0
            while True:
                page = await cluster.node("n1").listing.page(b"0", cursor, 100)
                found += page.keys
                cursor = page.cursor
                if not cursor:
                    break
            assert sorted(found) == sorted(keys)

    run(scenario())


def test_dbsize_counts_a_key_once_however_many_replicas_it_has() -> None:
    """The count is approximate while replicas differ, and precise on an idle cluster."""

    async def scenario() -> None:
        for nodes in (3, 5):
            async with Cluster(nodes) as cluster:
                await write_keys(cluster, "n1", 200)
                for name in cluster.names:
                    assert await cluster.connect(name).call(b"DBSIZE") == b":200\r\n"
                assert await cluster.node("n2").keyspace.random_key(b"0") is not None

    run(scenario())


def test_a_cursor_beyond_the_maximum_is_refused() -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            scan, end = cluster.node("n1").listing.page, 1 << cursors.CURSOR_BITS
            assert (await scan(b"0", end - 1, 1)).cursor == 0
            with pytest.raises(InvalidRequest, match="invalid cursor"):
                await scan(b"0", end, 1)

    run(scenario())


def test_a_node_whose_page_ends_where_it_began_fails_the_listing() -> None:
    """A client would get the same cursor forever."""

    async def serve_without_advancing(peer: NodeId, payload: bytes) -> bytes:
        return encode(ScanReply([], decoded(payload, ScanRequest).after))

    async def scenario() -> None:
        async with Cluster(4, spares=1) as cluster:
            await fill(cluster, b"0", 10)
            for name in ("n1", "n2", "n3"):
                del cluster.node(name).peers._served_kinds[Kind.SCAN]
                cluster.node(name).peers.serve(Kind.SCAN, serve_without_advancing)
            with pytest.raises((ProtocolError, Unavailable), match="outside the requested range"):
                await cluster.node("n4").listing.page(b"0", 1000, 10)

    run(scenario())


def test_a_listing_advances_through_a_node_with_finer_positions() -> None:
    """Earlier versions end a page right after its last key."""

    async def scenario() -> None:
        async with Cluster(2, spares=1) as cluster:
            keys = await fill(cluster, b"0", 40)
            lister = cluster.node("n1").listing
            list_local = lister._list_local

            async def end_early(request: ScanRequest) -> object:
                listed = await list_local(request)
                return listed._replace(last=listed.last and max(listed.found))

            lister._list_local = end_early  # type: ignore[method-assign, assignment]
            assert keys_of(await pages(cluster, "n2", b"0", 1)) == keys

    run(scenario())
