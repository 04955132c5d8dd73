"""Cluster-wide quotas of users and buckets, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import InvalidRequest, SadikError, TooManyRequests
from sadik.features.access.quotas import Quotas, fair_share
from sadik.features.access.users import Account
from sadik.hashing.digest import BLAKE3
from sadik.node.buckets.registry import BucketProperties
from tests.node.cluster import SET, Cluster, run

BUCKET = b"shop"
LIMIT = 300


@given(st.integers(1, 10**9), st.lists(st.integers(0, 10**9), min_size=1, max_size=20))
def test_fair_shares_add_up_to_at_most_the_limit(limit: int, wanted: list[int]) -> None:
    """For any demand per node, the nodes together allow the total demand up to the limit, and each gets a
    fair share."""
    shares = [fair_share(limit, wanted[:number] + wanted[number + 1 :]) for number in range(len(wanted))]
    allowed = sum(min(share, want) for share, want in zip(shares, wanted, strict=True))
    assert allowed == pytest.approx(min(limit, sum(wanted)))
    assert min(shares) >= limit / len(wanted) * (1 - 1e-9)


def test_a_node_alone_has_the_whole_limit() -> None:
    assert fair_share(100, []) == 100
    assert fair_share(100, [0, 30, 10]) == 60
    assert fair_share(100, [1000, 10]) == 45


def quotas_of(cluster: Cluster) -> list[Quotas]:
    """The quotas of each node."""
    cluster.connect("n1")
    found = [instance.quotas for instance in cluster.running.values()]
    assert None not in found
    return found  # type: ignore[return-value]


async def offer_load(quotas: Quotas, rate: int, seconds: int) -> list[int]:
    """Offer ``rate`` requests per second, and return how many are admitted in each second. There is no
    backoff."""
    passed = []
    for _ in range(seconds):
        count = 0
        for _ in range(100):
            for _ in range(rate // 100):
                allowance = quotas.allowance("", BUCKET)
                assert allowance is not None
                with suppress(TooManyRequests):
                    allowance.take()
                    count += 1
            await asyncio.sleep(0.01)
        passed.append(count)
    return passed


@pytest.mark.parametrize(
    ("rates", "settled"), [((1000, 0, 0), 300), ((1000, 1000, 1000), 100), ((1000, 100, 0), 200)]
)
def test_a_tenant_gets_its_rate_limit_in_total_across_all_nodes(rates: Sequence[int], settled: int) -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(requests_per_second=LIMIT))
            quotas = quotas_of(cluster)
            await cluster.pass_s(3)
            passed = await asyncio.gather(
                *(offer_load(node_quotas, rate, 8) for node_quotas, rate in zip(quotas, rates, strict=True))
            )
            # During the first two seconds, the nodes do not know each other's load yet.
            assert all(sum(second) <= 2 * LIMIT * len(rates) for second in zip(*passed, strict=True))
            settled_rates = [sum(counts[2:]) / len(counts[2:]) for counts in passed]
            assert sum(settled_rates) == pytest.approx(LIMIT, rel=0.05)
            assert settled_rates[0] == pytest.approx(settled, rel=0.05)

    run(scenario())


def test_the_share_of_a_dead_node_is_redistributed() -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(requests_per_second=LIMIT))
            quotas = quotas_of(cluster)
            await cluster.pass_s(2)
            await asyncio.gather(*(offer_load(node_quotas, 1000, 4) for node_quotas in quotas))
            cluster.crash("n3")
            passed = await asyncio.gather(*(offer_load(node_quotas, 1000, 9) for node_quotas in quotas[:2]))
            assert [second[-1] for second in passed] == pytest.approx([150, 150], rel=0.05)

    run(scenario())


def test_a_command_with_many_keys_delays_later_requests() -> None:
    async def scenario() -> None:
        async with Cluster(1, has_limits=True) as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(requests_per_second=100))
            (quotas,) = quotas_of(cluster)
            allowance = quotas.allowance("", BUCKET)
            assert allowance is not None
            allowance.take(400)
            with pytest.raises(TooManyRequests, match="bucket 'shop' may make 100 requests") as refused:
                allowance.take()
            assert refused.value.retry_after_ms == pytest.approx(3100, abs=20)
            await cluster.pass_s(3)
            assert not allowance.requests_left()
            await cluster.pass_s(0.2)
            assert allowance.requests_left()
            # Capacity may return between the check and the refusal.
            assert allowance.refuse(1).retry_after_ms == 1

    run(scenario())


async def fill(cluster: Cluster, bucket: bytes, keys: Sequence[int], length: int = 10_000) -> None:
    """Write values past the quotas, which are checked only where clients connect."""
    operations = [(SET, b"%d" % key, bytes(length)) for key in keys]
    assert all(reply.ok for reply in await cluster.answer(cluster.submit("n1", operations, bucket=bucket)))


def is_full(quotas: Quotas, user: str = "", bucket: bytes = BUCKET) -> bool:
    allowance = quotas.allowance(user, bucket)
    return allowance is not None and allowance.is_full


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_bytes_of_a_bucket_count_once_for_all_replicas(nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes, has_limits=True, engine="log") as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(bytes_max=1_000_000))
            quotas = quotas_of(cluster)
            await fill(cluster, BUCKET, range(90))
            await cluster.pass_s(3)
            assert [is_full(node_quotas) for node_quotas in quotas] == [False] * nodes
            for node_quotas in quotas:
                assert node_quotas.usage(b"b" + BUCKET)["use"]["bytes"] == pytest.approx(910_000, rel=0.02)
            await fill(cluster, BUCKET, range(90, 110))
            await cluster.pass_s(3)
            assert [is_full(node_quotas) for node_quotas in quotas] == [True] * nodes
            client = cluster.connect(f"n{nodes}")
            await client.call(b"SADIK.USE", BUCKET)
            assert (await client.call(b"SET", b"one", b"more")).startswith(b"-QUOTA bucket 'shop' holds 11")
            assert (await client.call(b"GET", b"one")) == b"$-1\r\n"
            assert (await client.call(b"DEL", *(b"%d" % key for key in range(30)))) == b":30\r\n"
            await cluster.pass_s(3)
            assert (await client.call(b"SET", b"one", b"more")) == b"+OK\r\n"

    run(scenario())


def test_bytes_are_known_again_after_a_restart() -> None:
    async def scenario() -> None:
        async with Cluster(1, has_limits=True, engine="log") as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(bytes_max=100_000))
            await fill(cluster, BUCKET, range(10))
            await cluster.pass_s(1)
            cluster.crash("n1")
            await cluster.restart("n1")
            (quotas,) = quotas_of(cluster)
            await cluster.pass_s(0.1)
            assert is_full(quotas)

    run(scenario())


@pytest.mark.parametrize("copies", ["a=2", "a=1,b=2"])
def test_a_restart_while_a_site_is_down_does_not_change_the_usage(copies: str) -> None:
    async def scenario() -> None:
        async with Cluster(4, zones="aabb", has_limits=True, engine="log") as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(n=copies, bytes_max=300_000))
            await cluster.pass_s(1)
            await fill(cluster, BUCKET, range(20))
            await cluster.pass_s(2)
            await cluster.kill("n1", "n3", "n4")
            await cluster.restart("n1")
            quotas = quotas_of(cluster)
            await cluster.pass_s(12)
            for node_quotas in quotas:
                assert node_quotas.usage(b"b" + BUCKET)["use"]["bytes"] == pytest.approx(202_000, rel=0.02)

    run(scenario())


def test_a_users_usage_is_that_of_the_buckets_it_may_write() -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            quotas = quotas_of(cluster)
            account = Account("ann", 1, read=(b"*",), write=(b"ann-*",), bytes_max=100_000)
            cluster.node("n2").users.put(account)
            await fill(cluster, b"ann-1", range(5))
            await fill(cluster, b"other", range(50))
            await cluster.pass_s(3)
            assert not any(is_full(node_quotas, "ann", b"ann-1") for node_quotas in quotas)
            # A bucket that is created later counts too.
            await fill(cluster, b"ann-2", range(6))
            await cluster.pass_s(3)
            assert all(is_full(node_quotas, "ann", b"ann-1") for node_quotas in quotas)
            assert not any(is_full(node_quotas, "ben", b"ann-1") for node_quotas in quotas)
            cluster.node("n1").users.put(Account("ann", 2, write=(b"ann-1",), bytes_max=100_000))
            await cluster.pass_s(3)
            assert not any(is_full(node_quotas, "ann", b"ann-1") for node_quotas in quotas)

    run(scenario())


@pytest.mark.parametrize("limit", [0, -1, 1 << 61])
def test_limits_out_of_range_are_refused(limit: int) -> None:
    async def scenario() -> None:
        async with Cluster(1) as cluster:
            node = cluster.node("n1")
            for name in ("requests_per_second", "bytes_max"):
                with pytest.raises(InvalidRequest, match=name):
                    node.buckets.set_properties(BUCKET, BucketProperties(**{name: limit}))  # type: ignore[arg-type]
                if limit:
                    with pytest.raises(SadikError, match=name):
                        node.users.put(Account("ann", 1, **{name: limit}))  # type: ignore[arg-type]

    run(scenario())


def test_metadata_without_limits_is_encoded_as_in_earlier_versions() -> None:
    """Earlier versions lack these fields, and nodes compare digests of their metadata."""

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            node = cluster.node("n1")
            for limits, fields in (({"bytes_max": 5}, 10), ({}, 8)):
                node.users.put(Account("ann", 1, write=(b"a",), **limits))
                (row,) = msgspec.msgpack.decode(node.users.export())
                assert node.users.summary.digest() == BLAKE3.digest(msgspec.msgpack.encode(row[:fields]))
            node.buckets.set_properties(BUCKET, BucketProperties(requests_per_second=5))
            node.buckets.set_properties(BUCKET, BucketProperties(bytes_max=None, lww=True))
            (properties,) = [shared[3] for shared in msgspec.msgpack.decode(node.buckets.export([BUCKET]))]
            assert properties.keys() == {"n", "r", "w", "pr", "pw", "lww", "ttl_ms", "siblings_max"}

    run(scenario())
