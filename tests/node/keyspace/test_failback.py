"""Which node runs the hand-over of each bucket, and when."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from itertools import pairwise
from types import SimpleNamespace

import pytest

from sadik.env.listeners import Listeners
from sadik.errors import Unavailable
from sadik.node.buckets.properties import BucketProperties
from sadik.node.keyspace.failback import Failback
from tests.network import in_virtual_time, pass_ms
from tests.node.takeover.situations import NAMES, situation

HOMES = {b"at a": "a", b"at b": "b", b"converted": "a", b"anywhere": None}
MARKS = {
    b"converted": {"b1": ("a1",)},
    b"at a": {"b1": ("a3", "a2"), "c1": ("a1",)},
    b"at b": {"c1": ("b1", "b2")},
    b"anywhere": {"b1": ("b2",), "c1": ("a2",)},
}


class Node:
    """A fake for all dependencies of the worker. A hand-over takes 100 ms, and removes its marks."""

    def __init__(self, me, ready=NAMES):
        self.node, self.view, self.site_failover, self.on_stale = me, situation(me).view, self, Listeners()
        self.marks, self.ready, self.refused, self.begun, self.is_enabled = dict(MARKS), ready, (), [], False
        self.failback = Failback(self, self, self, self)

    def enable_site_failover(self):
        self.is_enabled = True

    def get(self, name):
        return SimpleNamespace(
            properties=BucketProperties(home=HOMES[name]), is_converting=name == b"converted"
        )

    def by_bucket(self):
        return self.marks

    def all_marked(self):
        return {node for holders in self.marks.values() for nodes in holders.values() for node in nodes}

    def ready_to_return(self):
        return {*self.ready}

    @asynccontextmanager
    async def pause_and_replicate(self, request, repairing):
        assert repairing == request.returning
        self.begun.append((asyncio.get_running_loop().time(), request))
        await pass_ms(100)
        if request.bucket in self.refused:
            raise Unavailable("a node does not confirm")
        yield
        del self.marks[request.bucket]


@asynccontextmanager
async def running(node):
    node.failback.start()
    yield node
    await node.failback.stop()


@pytest.mark.parametrize(
    ("unready", "expected"),
    [
        ((), {"a1": [(b"at a", "a1 a2 a3")], "a2": [(b"anywhere", "a2 b2")], "b1": [(b"at b", "b1 b2")]}),
        (("a1", "b1", "b2"), {"a2": [(b"at a", "a2 a3"), (b"anywhere", "a2")]}),
        (("a1", "a2", "b1"), {"a3": [(b"at a", "a3")], "b2": [(b"at b", "b2"), (b"anywhere", "b2")]}),
    ],
)
@in_virtual_time
async def test_the_first_ready_node_of_each_bucket_hands_it_over_for_all_ready_ones(unready, expected):
    for me in NAMES:
        async with running(Node(me, {*NAMES} - {*unready})) as node:
            assert (node.is_enabled, len(node.failback.progress())) == (True, me != "c1")
            await pass_ms(2000)
        assert [(req.bucket, " ".join(req.returning)) for _, req in node.begun] == expected.get(me, [])
        assert len({time for time, _ in node.begun}) <= 1
        for _, request in node.begun:
            assert request.unpaused == (() if HOMES[request.bucket] else ("a1", "a2", "a3"))


@in_virtual_time
async def test_retries_back_off_until_a_success_and_a_new_mark_wakes_the_worker():
    async with running(Node("b2", ["b2"])) as node:
        for _ in range(2):
            node.refused, node.begun = [b"anywhere"], []
            await pass_ms(10_000)
            assert [request.bucket for _, request in node.begun].count(b"at b") == 1
            times = [time for time, request in node.begun if request.bucket == b"anywhere"]
            waits = [later - earlier for earlier, later in pairwise(times)]
            assert (waits[0] < 1.5, waits[-1] > 2, waits == sorted(waits)) == (True, True, True)
            node.refused = ()
            await pass_ms(20_000)
            assert node.failback.progress() == []
            node.marks = dict(MARKS)
            node.on_stale()
