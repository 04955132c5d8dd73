"""A conversion driver with a real bucket registry, and scripted members that log each request."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import msgspec
import numpy as np
from msgspec.structs import replace

from sadik.env.listeners import Listeners
from sadik.errors import Unavailable
from sadik.features.conversions.messages import Action, ConvertReply
from sadik.features.conversions.service import Conversions
from sadik.node.buckets.bucket import Conversion, ConversionPhase
from sadik.node.buckets.properties import BucketProperties
from sadik.node.keyspace.messages import PauseReply
from sadik.node.usage import Amount, NodeCapacity, Usage
from tests.clocks import HandClock
from tests.network import pass_ms
from tests.node.store import BUCKET, store_of

NODES = ("n1", "n2", "n3", "n4")
TAGS = BucketProperties(tags=True)


def fail():
    raise Unavailable("n2 does not answer")


class Members:
    """The driver on n1, and fakes of all its collaborators.

    Attributes:
        events: Steps in upper case. Announced phases and other calls are in lower case.
        hooks: By event, the functions to call at its next occurrences.
        recipients: The nodes that received the last announcement.
    """

    node = "n1"
    limits = SimpleNamespace(extra_ms=lambda trips: 0, extra_ns=lambda trips: 0)

    def __init__(self, *, has_records=True):
        self.has_records, self.has_hints, self.is_stopped = has_records, False, False
        self.events, self.hooks, self.steps, self.timeouts, self.recipients, self.changed = (
            [],
            {},
            {},
            {},
            [],
            [],
        )
        self.present, self.up, self.copy_replies = {*NODES}, {*NODES[1:]}, []
        self.capacities = dict.fromkeys(NODES, NodeCapacity("log", 0, 0, None))
        primaries = np.array([[0, 1, 2], [1, 2, 3], [2, 3, 0], [3, 0, 1]])
        self.view = SimpleNamespace(
            me=0,
            nodes=NODES,
            layout=SimpleNamespace(is_settled=True, mark=1, names=NODES),
            targets=lambda n: SimpleNamespace(primaries=primaries),
            effective_n=lambda n: 3,
        )
        self.store, self.endpoint, self.on_bucket = store_of(HandClock()), self, self.changed.append
        self.buckets = self.store.buckets
        self.bucket = self.buckets.for_write(BUCKET)
        self.on_cancel = Listeners()
        members = SimpleNamespace(view=self.view, present=lambda: self.present)
        members.has_level = lambda level: False
        members.absent = lambda: self.present - self.up
        self.driver = Conversions(members, self.store, self, self, self, self, self)
        self.buckets.on_change = self.driver.on_bucket

    @property
    def trace(self):
        return " ".join(self.events)

    @property
    def phase(self):
        return self.bucket.conversion.phase.name.lower()

    def convert(self, target=TAGS):
        return self.driver.run(BUCKET, target)

    def hear(self, phase, **changes):
        """Learn of a conversion, or of a change to the known one, as if by gossip."""
        known = self.bucket.conversion or Conversion(5, 0, 0, "n2", False, msgspec.json.encode(TAGS), 1)
        self.buckets.convert(BUCKET, replace(known, phase=ConversionPhase[phase.upper()], **changes))

    async def tick(self, after_ms=1000):
        self.store.clock.pass_ms(after_ms)
        self.driver.on_tick(self.store.clock.monotonic_ns())
        await pass_ms(100)

    async def begin(self, event):
        """Start a conversion, and return its task during an event."""
        reached = asyncio.Event()
        self.hooks[event] = [reached.set]
        task = asyncio.ensure_future(self.convert())
        await asyncio.wait_for(reached.wait(), 1)
        return task

    async def _log(self, event):
        self.events.append(event)
        assert len(self.events) < 200, "the driver loops"
        if self.hooks.get(event) and (hook := self.hooks[event].pop(0)):
            hook()
        await pass_ms(1)

    def _states(self, nodes):
        return {
            node: PauseReply(
                b"", 1, self.has_records, self.has_hints, Usage(self.capacities[node], Amount(300, 300))
            )
            for node in sorted(nodes)
        }

    # The driver's collaborators.

    def is_up(self, node):
        return node in self.up

    def stop(self):
        self.is_stopped = True

    async def hold(self, name, nodes):
        await self._log("hold")
        return self._states(nodes)

    async def sync_metadata(self, name, nodes):
        self.recipients = sorted(nodes)
        await self._log(self.phase if self.bucket.conversion else "release")
        return self._states(nodes)

    async def ask_all(self, nodes, request, *, timeout_ms):
        name = request.order.action.name
        self.steps[name], self.timeouts[name] = request.order, timeout_ms
        await self._log(name)
        reply = (
            self.copy_replies.pop(0) if name == "COPY" and self.copy_replies else ConvertReply(is_copied=True)
        )
        return {node: replace(reply, stamp=NODES.index(node)) for node in nodes}

    async def call(self, node, request, *, timeout_ms):
        assert (node, request.order.action) == (self.bucket.conversion.driver, Action.CANCEL)
        self.on_cancel(request.bucket, request.stamp)

    async def flush_paused(self, name):
        assert not self.buckets.get(name).is_strong
        await self._log("flush" if name == BUCKET else "flush-spare")

    async def wait_until_open(self, name, options):
        await self._log("open")
