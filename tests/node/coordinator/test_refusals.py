"""Operations that a batch refuses, or leaves to the slow path because they exceed the read limit together."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from sadik.errors import Misrouted, StorageFull
from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.node.coordinator.quorum_errors import set_refusal_errors
from sadik.node.coordinator.refusals import leave_slow_path_buckets
from sadik.node.coordinator.writes import encode_put
from tests.node.cluster import GET, SET, Cluster, run
from tests.node.store import pending_batch_of


async def prepare(cluster: Cluster) -> None:
    """Limit n1's reads to 1 MiB at once, and give it a newer value of k than the others, with no hints."""
    assert (await cluster.set("n2", b"k", b"old")).ok
    for number in range(4):
        assert (await cluster.set("n1", b"big%d" % number, b"x" * 500_000)).ok
    await cluster.pass_s(0.1)
    stale = cluster.holds("n2", b"k")
    assert (await cluster.set("n1", b"k", b"new")).ok
    await cluster.pass_s(0.1)
    cluster.put("n2", b"k", stale)
    cluster.put("n3", b"k", stale)
    cluster.node("n1").store.read_bytes_max = 1 << 20


def test_read_before_a_write_that_is_left_to_the_slow_path_is_answered() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await prepare(cluster)
            client = cluster.connect("n1")
            client.send(
                b"GET k\r\n", *[b"GET big%d\r\n" % n for n in range(4)], b"SET k next\r\n", b"GET k\r\n"
            )
            replies = await client.wait(7)
            assert replies[0] == b"$3\r\nnew\r\n"
            assert replies[5:] == [b"+OK\r\n", b"$4\r\nnext\r\n"]

    run(scenario())


def test_batch_over_the_read_limit_releases_its_memory() -> None:
    """With n3 down the answer of n2 is the last one."""

    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await prepare(cluster)
            await cluster.kill("n3")
            many = [(GET, b"big%d" % number, b"") for number in range(4)]
            cluster.submit("n1", [(GET, b"k", b""), *many, (SET, b"k", b"next")], stops=[1, 6])
            await cluster.pass_s(60)
            batches = cluster.node("n1").batches
            assert (len(batches), batches.bytes_held) == (0, 0)

    run(scenario())


def test_read_does_not_see_an_earlier_write_that_the_disk_refuses() -> None:
    def refuse(*arguments: object) -> int:
        raise StorageFull("no room")

    async def scenario() -> None:
        async with Cluster(1) as cluster:
            assert (await cluster.set("n1", b"k", b"old")).ok
            cluster.engines["n1"].write_batch = refuse  # type: ignore[method-assign]
            client = cluster.connect("n1")
            client.send(b"SET k new\r\nGET k\r\n")
            written, read = await client.wait(2)
            assert b"no room" in written
            assert read == b"$3\r\nold\r\n"

    run(scenario())


def test_quorum_option_of_one_request_does_not_apply_to_the_next() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.isolate("n1")
            assert (await cluster.set("n1", b"k", b"v", w=1)).ok
            assert (await cluster.set("n1", b"k", b"v", w=1)).ok
            assert (await cluster.set("n1", b"k", b"w")).refused

    run(scenario())


@pytest.mark.parametrize(("position", "error"), [(0, StorageFull), (3, Misrouted)])
def test_only_a_primary_gives_its_full_disk_as_the_reason(position: int, error: type[Exception]) -> None:
    """Any other node was the wrong one to ask, so the sender must route the write again."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            coordinator = cluster.node(cluster.preference(b"k")[position])
            coordinator.health.write_error = StorageFull("no room")
            batch = pending_batch_of((SET, b"k")).batch
            batch.status[0] = columns.FAILED
            set_refusal_errors(batch, coordinator.batches.routes, None, coordinator.health)
            assert isinstance(batch.errors[0], error)

    run(scenario())


def test_the_last_write_of_a_record_is_not_one_that_is_left_for_a_resolver() -> None:
    """A bucket has two spans if a client of another bucket sends in between."""
    batch, name = columns.Batch(), digest.address_name(b"0", b"k")
    for kind in (columns.CONTEXT_GET, columns.CONTEXT_PUT, SET):
        batch.append(kind, name, b"" if kind == columns.CONTEXT_GET else encode_put(b"", b"v"))
    batch.digests[: 16 * batch.count] = digest.digest(name) * batch.count
    batch.link()
    bucket = SimpleNamespace(properties=SimpleNamespace(resolver="some"), is_paused=False)
    batch.spans = [SimpleNamespace(first=first, stop=stop, bucket=bucket) for first, stop in ((0, 2), (2, 3))]
    leave_slow_path_buckets(batch, True)
    assert list(batch.routing) == [columns.HERE, columns.HERE, columns.END]
    assert memoryview(batch.latest).cast("i")[0] == 1
