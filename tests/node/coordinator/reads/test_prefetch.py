"""A prefetch reaches the live primaries of each cold record, and delays neither readers nor other calls."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace

import pytest

from sadik.errors import Unavailable
from sadik.members.view import View
from sadik.node.buckets.bucket import Bucket
from sadik.node.buckets.properties import BucketProperties
from sadik.node.coordinator.reads.prefetch import Prefetcher
from sadik.storage.cold_reads import ColdRead
from tests.members.layouts import layout_of, nodes_of
from tests.network import in_virtual_time, pass_ms
from tests.node.takeover.fakes import FakePeers
from tests.storage.cold_disk import Disk, digests_of

LAYOUT = layout_of(nodes_of(7, zones=3), 16)
ME, CALLS_MAX = LAYOUT.names[2], 64


class Node(FakePeers):
    serve_later = FakePeers.serve

    def __init__(self, down=()):
        super().__init__({*LAYOUT.names} - {*down})
        self.disk, self.view = Disk(), View(1, LAYOUT, ME, self.up)
        self._prefetcher = Prefetcher(SimpleNamespace(cold_reads=self.disk.reads), self, lambda: self.view)

    async def fetch(self, n, digests=(bytes(16),)):
        """Start a fetch in a bucket with ``n`` replicas, and return its task."""
        bucket, cold = Bucket(b"0", 1, 0, BucketProperties(n=n), True, None), ColdRead()
        cold.digests += digests
        task = asyncio.create_task(self._prefetcher.fetch(bucket, cold))
        await pass_ms(0)
        return task

    def answer_all(self, outcome=b""):
        while self.calls:
            self.answer(self.calls[0].node, outcome)


@pytest.mark.parametrize("n", [1, 3, 5, "z0=1,z2=2"])
@in_virtual_time
async def test_each_live_primary_is_asked_for_its_own_records(n):
    rng, down = random.Random(1), LAYOUT.names[3]
    node, digests = Node([down]), [rng.randbytes(16) for _ in range(1030)]
    node.up.add(down)
    task, expected = await node.fetch(n, digests), {}
    for digest in digests[:1024]:
        primaries = node.view.preference(node.view.partition_of(digest), node.view.effective_n(n), n)
        for name in {*primaries} - {ME, down}:
            expected[name] = expected.get(name, b"") + digest
    assert sorted((call.node, call.payload) for call in node.calls) == sorted(expected.items())
    node.disk.drain()
    await task


@pytest.mark.parametrize(("answers", "waited_ms"), [(5, 0), (4, 42), (0, 42)])
@in_virtual_time
async def test_a_reader_waits_for_the_replicas_at_most_as_long_as_for_its_own_disk(answers, waited_ms):
    node, time = Node(), asyncio.get_running_loop().time
    node.up.remove(LAYOUT.names[0])
    task = await node.fetch(7)
    await pass_ms(40)
    node.disk.drain()
    began_s = time()
    await pass_ms(0)
    for call in node.calls[:answers]:
        node.answer(call.node)
    await task
    assert round(1000 * (time() - began_s)) == waited_ms


@in_virtual_time
async def test_the_calls_in_flight_are_limited_and_failed_ones_free_their_slots():
    node = Node()
    node.up.remove(LAYOUT.names[0])
    for outcome in (b"", Unavailable("no answer"), b""):
        tasks = [await node.fetch(7) for _ in range(20)]
        assert len(node.calls) == CALLS_MAX
        node.answer_all(outcome)
        assert not any(task.done() for task in tasks)
        node.disk.drain()
        await asyncio.gather(*tasks)


def test_a_replica_answers_after_its_fetch_unless_the_record_is_cached_or_too_many_wait():
    node = Node()
    node.disk.cached.add(0)
    for first in (1, 101):
        answered, blocks = [], [0, *range(first, first + CALLS_MAX + 1)]
        for block in blocks:
            node.handler("n000", digests_of([block]), lambda _, block=block, to=answered: to.append(block))
        assert answered == [0, blocks[-1]]
        node.disk.drain()
        assert (sorted(answered), node.disk.cold_blocks(*blocks)) == (blocks, blocks[-1:])
