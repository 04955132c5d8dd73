"""Operations that a batch leaves, as together they are more than may be read at once."""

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
from tests.node.store import flight_of


async def prepare(cluster: Cluster) -> None:
    """n1 may read 1 MiB at once; of k it has a newer value than the others, whose hints are gone."""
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


def test_a_read_before_a_write_that_is_left_is_answered() -> None:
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


def test_what_such_a_batch_held_is_given_back() -> None:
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


def test_a_read_does_not_see_the_write_before_it_that_the_disk_refuses() -> None:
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


def test_the_quorum_of_one_request_is_not_that_of_the_next() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            await cluster.isolate("n1")
            assert (await cluster.set("n1", b"k", b"v", w=1)).ok
            assert (await cluster.set("n1", b"k", b"v", w=1)).ok
            assert (await cluster.set("n1", b"k", b"w")).refused

    run(scenario())


@pytest.mark.parametrize(("place", "error"), [(0, StorageFull), (3, Misrouted)])
def test_only_a_primary_gives_its_full_disk_as_the_reason(place: int, error: type[Exception]) -> None:
    """Any other node was the wrong one to ask, so the sender must route the write again."""

    async def scenario() -> None:
        async with Cluster(4) as cluster:
            coordinator = cluster.node(cluster.preference(b"k")[place])
            coordinator.health.write_error = StorageFull("no room")
            batch = flight_of((SET, b"k")).batch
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
