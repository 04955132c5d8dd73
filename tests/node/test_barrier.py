"""A barrier waits for all earlier requests, messages and hints, and for nothing later."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from sadik.comms.messages import LANES
from sadik.errors import Unavailable
from sadik.node.barrier import Barrier
from tests.network import pass_ms, run


class Node:
    """A barrier whose probes take 10 ms."""

    node, limits = "n1", SimpleNamespace(request_extra_ms=0)

    def __init__(self):
        self.batches, self.commands, self.down, self.probes = set(), set(), set(), []
        self.hints = SimpleNamespace(has_sets=False, waiting=[])
        self.barrier = Barrier(self, self.hints, lambda: self.batches)
        self.barrier.track(lambda: self.commands)

    async def call(self, node, kind, payload, *, timeout_ms, lane):
        await pass_ms(10)
        if node in self.down:
            raise Unavailable(f"{node} is down")
        self.probes.append((node, lane))

    def drain(self, *others, without=""):
        return asyncio.ensure_future(self.barrier.drain(others, 100, without))


def test_every_drain_waits_for_earlier_batches_and_then_probes_all_lanes():
    async def scenario():
        node = Node()
        node.commands.add("blocked")
        for _ in range(3):
            node.batches, node.probes = {"earlier"}, []
            drain = node.drain("n2", "n3")
            await pass_ms(50)
            assert (drain.done(), node.probes) == (False, [])
            node.batches = {"later"}
            await drain
            assert sorted(node.probes) == [(other, lane) for other in ("n2", "n3") for lane in LANES]

    run(scenario())


@pytest.mark.parametrize(("last", "rounds"), [(["n2"], 2), (["n2", "n3"], 2), (["n2", "n4"], 3)])
def test_callers_share_only_a_drain_that_began_later_and_covers_their_nodes(last, rounds):
    async def scenario():
        node = Node()
        await asyncio.gather(node.drain("n2", "n3"), node.drain("n2", "n3"), node.drain(*last))
        assert node.probes.count(("n2", LANES[0])) == rounds

    run(scenario())


def test_a_drain_that_ignores_the_hints_for_a_node_does_not_serve_other_callers():
    async def scenario():
        node = Node()
        node.hints.has_sets, node.hints.waiting = True, ["n3"]
        with pytest.raises(Unavailable, match="has hints"):
            await asyncio.gather(*(node.drain("n2", without=without) for without in ("n3", "n3", "")))

    run(scenario())


@pytest.mark.parametrize(
    ("obstacle", "text"), [("batches", "timed out waiting for in-flight requests"), ("down", "n2 is down")]
)
def test_a_failed_drain_counts_for_no_caller(obstacle, text):
    async def scenario():
        node = Node()
        getattr(node, obstacle).add("n2")
        for drain in [node.drain("n2") for _ in range(3)]:
            with pytest.raises(Unavailable, match=text):
                await drain

    run(scenario())


def test_requests_include_batches_commands_and_registered_work():
    async def scenario():
        node = Node()
        for work in (node.batches, node.commands):
            work.add("request")
            assert not await node.barrier.requests_ended(10)
            work.clear()
        with node.barrier.in_flight():
            assert not await node.barrier.requests_ended(10)
        assert await node.barrier.requests_ended(10)

    run(scenario())


def test_only_hints_with_values_for_included_nodes_fail_a_probe():
    node = Node()
    node.hints.waiting = ["n3"]
    run(node.barrier.probe(["n2"], 100))
    node.hints.has_sets = True
    run(node.barrier.probe(["n2"], 100, without="n3"))
    with pytest.raises(Unavailable, match="has hints"):
        run(node.barrier.probe(["n2"], 100, without="n4"))
