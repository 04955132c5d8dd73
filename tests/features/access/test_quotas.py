"""Limits of users and buckets over whole clusters, in virtual time."""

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
def test_shares_make_up_the_limit_and_no_more(limit: int, wanted: list[int]) -> None:
    """Whatever is wanted where: what nodes allow is what is wanted, up to the limit, and fair."""
    shares = [fair_share(limit, wanted[:number] + wanted[number + 1 :]) for number in range(len(wanted))]
    allowed = sum(min(share, want) for share, want in zip(shares, wanted, strict=True))
    assert allowed == pytest.approx(min(limit, sum(wanted)))
    assert min(shares) >= limit / len(wanted) * (1 - 1e-9)


def test_a_node_alone_has_the_whole_limit() -> None:
    assert fair_share(100, []) == 100
    assert fair_share(100, [0, 30, 10]) == 60
    assert fair_share(100, [1000, 10]) == 45


def quotas_of(cluster: Cluster) -> list[Quotas]:
    """Those of all nodes."""
    cluster.connect("n1")
    found = [life.quotas for life in cluster.lives.values()]
    assert None not in found
    return found  # type: ignore[return-value]


async def ask(quotas: Quotas, rate: int, seconds: int) -> list[int]:
    """How many of ``rate`` requests a second pass, in each second. Whoever is refused asks again at once."""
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
def test_a_tenant_has_its_rate_once_wherever_it_asks(rates: Sequence[int], settled: int) -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(requests_per_second=LIMIT))
            quotas = quotas_of(cluster)
            await cluster.pass_s(3)
            passed = await asyncio.gather(
                *(ask(each, rate, 8) for each, rate in zip(quotas, rates, strict=True))
            )
            # The first two seconds are those in which the nodes have not heard of each other's clients.
            assert all(sum(second) <= 2 * LIMIT * len(rates) for second in zip(*passed, strict=True))
            rates_then = [sum(each[2:]) / len(each[2:]) for each in passed]
            assert sum(rates_then) == pytest.approx(LIMIT, rel=0.05)
            assert rates_then[0] == pytest.approx(settled, rel=0.05)

    run(scenario())


def test_others_take_over_what_a_dead_node_had() -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(requests_per_second=LIMIT))
            quotas = quotas_of(cluster)
            await cluster.pass_s(2)
            await asyncio.gather(*(ask(each, 1000, 4) for each in quotas))
            cluster.crash("n3")
            passed = await asyncio.gather(*(ask(each, 1000, 9) for each in quotas[:2]))
            assert [second[-1] for second in passed] == pytest.approx([150, 150], rel=0.05)

    run(scenario())


def test_a_command_with_many_keys_counts_against_those_behind_it() -> None:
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
            assert not allowance.room()
            await cluster.pass_s(0.2)
            assert allowance.room()
            # A moment has passed between the look and the refusal.
            assert allowance.refuse(1).retry_after_ms == 1

    run(scenario())


async def fill(cluster: Cluster, bucket: bytes, keys: Sequence[int], length: int = 10_000) -> None:
    """Write values behind the limits, as they are checked where clients come in."""
    operations = [(SET, b"%d" % key, bytes(length)) for key in keys]
    assert all(reply.ok for reply in await cluster.answer(cluster.submit("n1", operations, bucket=bucket)))


def is_full(quotas: Quotas, user: str = "", bucket: bytes = BUCKET) -> bool:
    allowance = quotas.allowance(user, bucket)
    return allowance is not None and allowance.is_full


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_bytes_of_a_bucket_count_once_whatever_its_copies(nodes: int) -> None:
    async def scenario() -> None:
        async with Cluster(nodes, has_limits=True, engine="log") as cluster:
            cluster.node("n1").buckets.set_properties(BUCKET, BucketProperties(bytes_max=1_000_000))
            quotas = quotas_of(cluster)
            await fill(cluster, BUCKET, range(90))
            await cluster.pass_s(3)
            assert [is_full(each) for each in quotas] == [False] * nodes
            for each in quotas:
                assert each.usage(b"b" + BUCKET)["use"]["bytes"] == pytest.approx(910_000, rel=0.02)
            await fill(cluster, BUCKET, range(90, 110))
            await cluster.pass_s(3)
            assert [is_full(each) for each in quotas] == [True] * nodes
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
            for each in quotas:
                assert each.usage(b"b" + BUCKET)["use"]["bytes"] == pytest.approx(202_000, rel=0.02)

    run(scenario())


def test_a_user_holds_what_is_in_the_buckets_that_the_user_may_write() -> None:
    async def scenario() -> None:
        async with Cluster(3, has_limits=True) as cluster:
            quotas = quotas_of(cluster)
            account = Account("ann", 1, read=(b"*",), write=(b"ann-*",), bytes_max=100_000)
            cluster.node("n2").users.put(account)
            await fill(cluster, b"ann-1", range(5))
            await fill(cluster, b"other", range(50))
            await cluster.pass_s(3)
            assert not any(is_full(each, "ann", b"ann-1") for each in quotas)
            # One that comes later counts as well.
            await fill(cluster, b"ann-2", range(6))
            await cluster.pass_s(3)
            assert all(is_full(each, "ann", b"ann-1") for each in quotas)
            assert not any(is_full(each, "ben", b"ann-1") for each in quotas)
            cluster.node("n1").users.put(Account("ann", 2, write=(b"ann-1",), bytes_max=100_000))
            await cluster.pass_s(3)
            assert not any(is_full(each, "ann", b"ann-1") for each in quotas)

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


def test_documents_without_limits_are_those_of_earlier_versions() -> None:
    """They know no such fields, and nodes compare sums of what they have."""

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
