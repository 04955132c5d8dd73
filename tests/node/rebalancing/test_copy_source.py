"""The source of a partition copy: its pages are bounded, and cover the partitions without gaps."""

from __future__ import annotations

import pytest

from sadik.errors import ProtocolError
from sadik.node.rebalancing import copy_source
from sadik.node.rebalancing.copy_messages import CopyRequest, decode_request
from sadik.node.repair.anti_entropy.messages import pack
from tests.node.cluster import SET, Cluster, run
from tests.node.rebalancing.scenarios import KEYS, TWO, Fetchers, fill, missing


def test_pages_cover_all_keys_without_gaps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 7)

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            takers = Fetchers(cluster)
            await takers.fetch_partitions("n3")
            assert not missing(cluster, "n3", range(200))
            assert len(takers.asked) > 7

    run(scenario())


def test_keys_of_other_buckets_count_towards_the_page_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are not sent, but scanning a million of them for one page would delay clients."""
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 10)

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await fill(cluster, range(2))
            others = [(SET, b"%d" % key, b"") for key in range(300)]
            assert all(reply.ok for reply in await cluster.answer(cluster.submit("n1", others)))
            source, after, pages = cluster.node("n1").copy_source, b"", 0
            while page := source.page(CopyRequest(2, pack(range(16), 2), after)).last:
                after, pages = page, pages + 1
            assert pages >= 300 // 10

    run(scenario())


def test_flushed_keys_are_not_copied() -> None:
    """A large bucket's retired space is freed in steps. If all buckets had the same N, it used to be copied
    meanwhile."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(KEYS))
            node = cluster.node("n1")
            await node.bucket_changes.flush([TWO])
            assert node.buckets.retiring
            assert (await cluster.set("n1", b"new", b"new", w=2, bucket=TWO)).ok
            pages = [
                cluster.node(name).copy_source.page(CopyRequest(2, pack(range(16), 2), b""))
                for name in cluster.names
            ]
            counts = [int.from_bytes(page.packet[:4], "little") for page in pages]
            assert sorted(counts) == [0, 1, 1]

    run(scenario())


def test_values_that_fill_a_page_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_source, "PAGE_BYTES", 500)

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(30), size=400)
            takers = Fetchers(cluster)
            await takers.fetch_partitions("n3")
            assert not missing(cluster, "n3", range(30))

    run(scenario())


def test_a_page_does_not_time_out_at_a_low_rate() -> None:
    """The rate asks for a longer wait than the call's timeout, so the source replies early."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(10), size=300_000)
            takers = Fetchers(cluster)
            for name in ("n1", "n2"):
                cluster.node(name).rebalancing_throttle.limit(1000)
            began_s = cluster.loop.time()
            await takers.fetch_partitions("n3")
            assert not missing(cluster, "n3", range(10))
            assert not takers.copies["n3"].statistics.errors
            # Each value would take 300 s or more at this rate. The source waits for 30 s per page.
            assert 30 <= cluster.loop.time() - began_s < 300

    run(scenario())


def test_retired_spaces_of_a_bucket_are_not_sent() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await fill(cluster, range(200))
            for name in cluster.names:
                cluster.node(name).buckets.truncate(TWO, (1 << 64) - 1)
            takers = Fetchers(cluster)
            await takers.fetch_partitions("n3")
            assert takers.asked
            assert not takers.copies["n3"].statistics.keys

    run(scenario())


def test_requests_out_of_bounds_are_refused() -> None:
    async def scenario() -> None:
        async with Cluster(2) as cluster:
            node = cluster.node("n1")
            for partitions in ([], [16], [2, 1], [1, 1]):
                with pytest.raises(ProtocolError):
                    node.copy_source.page(CopyRequest(2, pack(partitions, 2), b""))
            for payload in (b"", b"\x93\x00\xc4\x00\xc4\x00", b"\x93\x02\xc4\x00\xc4\x01a"):
                with pytest.raises(ProtocolError):
                    decode_request(payload)

    run(scenario())


@pytest.mark.parametrize("engine", ["memory", "log"])
def test_empty_partitions_count_towards_the_page_limit(engine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_source, "PAGE_KEYS", 2)

    async def scenario() -> None:
        async with Cluster(1, engine=engine) as cluster:
            page = cluster.node("n1").copy_source.page(CopyRequest(3, pack(range(0, 16, 2), 2), b""))
            # The next page begins with partition 4.
            assert page.last == b"\x3f" + b"\xff" * 15

    run(scenario())
