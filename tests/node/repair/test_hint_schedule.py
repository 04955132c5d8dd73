"""Hints cross each slow link one owner at a time, and their delivery yields to clients."""

from __future__ import annotations

import asyncio
from collections import Counter
from unittest.mock import create_autospec

from sadik.errors import Unavailable
from sadik.members.view import View
from sadik.node.repair.hints.handoff import HintedHandoff
from sadik.node.repair.oversized import OversizedSets
from sadik.node.throttle import Throttle
from sadik.sim.runtime.outside import NodeClock
from sadik.storage.memory_engine import MemoryEngine
from tests.network import in_virtual_time, pass_ms
from tests.node.coordinator.scripted_peers import ME, THREE_SITES
from tests.node.hint_cases import item_of, name_of, store_on

PEERS = THREE_SITES.names[1:]


class Sender:
    """A node in a three-site cluster. Each of its pushes takes a second."""

    def __init__(self, owners, count=50):
        clock, engine = NodeClock(asyncio.get_running_loop(), 0), MemoryEngine()
        self.store, self.throttle = store_on(engine, clock), create_autospec(Throttle, instance=True)
        self.received, self.pushed, self.error = Counter(), [], None
        for owner in owners:
            self.store.add_sets(owner, [*map(item_of, range(count))])
        self.replay = HintedHandoff(
            self.store,
            oversized=OversizedSets(engine, 64 << 20),
            push=self.push,
            local_sets=None,
            primaries_of=lambda digest, name: PEERS,
            clock=clock,
            throttle=self.throttle,
        )
        self.replay.start()

    async def connect(self):
        await pass_ms(1)
        self.replay.on_view(View(1, THREE_SITES, ME, THREE_SITES.names))
        await pass_ms(1)

    async def push(self, node, items):
        self.pushed.append((node, len(items)))
        if self.error:
            raise self.error
        await pass_ms(1000)
        self.received[node] += len(items)
        return bytes(len(items))


@in_virtual_time
async def test_one_node_of_each_site_is_served_at_a_time(caplog):
    caplog.set_level("INFO", "sadik.replay")
    sender = Sender(PEERS)
    await sender.connect()
    for _ in range(2):
        assert sorted(map(THREE_SITES.zones.get, sender.replay.statistics().delivering)) == ["z0", "z1", "z2"]
        await pass_ms(500)
    await pass_ms(3000)
    assert sender.received == dict.fromkeys(PEERS, 50)
    assert sorted(caplog.messages) == [f"50 hints for node {node} are delivered" for node in PEERS]
    # Remote owners begin in the middle of their hints, so that neighbours get different ones first.
    assert [node for node, count in sender.pushed if count == 50] == ["n003"]


@in_virtual_time
async def test_a_void_hint_is_removed_without_being_sent():
    sender = Sender(["n003"], 2)
    sender.store.is_void = lambda owner, name: name == name_of(0)
    await sender.connect()
    assert await sender.replay.wait(5)
    assert sender.received == {"n003": 1}
    # The throttle rests after the page is read, prepared and removed, and after no further page is found.
    assert (sender.throttle.rest.await_count, sender.throttle.count.call_count) == (4, 1)


@in_virtual_time
async def test_a_failed_push_ends_the_round_and_names_its_cause(caplog):
    caplog.set_level("INFO", "sadik.replay")
    sender = Sender(["n003"], 600)
    sender.error = Unavailable("no link")
    await sender.connect()
    await sender.connect()
    assert len(sender.pushed) == 1
    assert caplog.messages[0].endswith("n003: no link")


@in_virtual_time
async def test_a_wait_ends_once_the_present_hints_are_delivered_even_if_new_ones_arrive():
    sender = Sender(["n003"])
    waiting = asyncio.create_task(sender.replay.wait(3))
    await pass_ms(100)
    await sender.connect()
    while sender.store.waiting:
        await pass_ms(1)
    await sender.connect()
    sender.error = Unavailable("no link")
    sender.store.add_sets("n003", [item_of(99)])
    assert await waiting
