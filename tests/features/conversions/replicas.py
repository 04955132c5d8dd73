"""Conversion participants on real stores. The test drives them, and can delay or answer their calls."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from functools import cache

import msgspec

from sadik.comms.messages import Kind, decoded, encode
from sadik.features.conversions.messages import Action, ConvertRequest, Step
from sadik.features.conversions.participant import ConversionParticipant
from sadik.kernels import packets
from sadik.members.view import View
from sadik.node.background import wait_all
from sadik.node.buckets.bucket import Conversion, ConversionPhase
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.buckets.properties import BucketProperties
from sadik.node.data.items import HashedKey
from sadik.node.ranges import LAST_DIGEST
from tests.clocks import HandClock
from tests.members.layouts import layout_of, nodes_of
from tests.network import pass_ms
from tests.node.cluster import FaultyMemory, payloads
from tests.node.store import BUCKET, put, store_of

TIMESTAMP = 5
PLAIN, STRONG = BucketProperties(), BucketProperties(consistent=True)
TOGETHER = BucketProperties(together=True, partition=1)


class Replica:
    """A participant, with fakes for its links, fsyncs, throttle and strongly consistent service.

    Attributes:
        orders: The orders that it has sent to other nodes, with "push" for a push of records.
        answer: Returns a reply in place of the recipient of such an order, or None.
    """

    def __init__(self, node, layout, others):
        self.node, self.others, self.view = node, others, View(1, layout, node, layout.names)
        self.store = store_of(HandClock(), engine=FaultyMemory(), placement=KeyPlacement(layout.partitions))
        self.store.actor += 2 * self.view.me
        self.bucket = self.store.buckets.for_write(BUCKET)
        self.events, self.orders, self.answer = [], [], lambda order: None
        self.latency_ms, self.in_flight, self.is_current, self.has_all_writes = 1, 0, True, True
        self.participant = ConversionParticipant(lambda: self.view, self.store, self, self, self, self)
        self.store.buckets.on_change = self.participant.on_bucket

    def hear(self, phase, target=PLAIN):
        self.store.buckets.convert(
            BUCKET, Conversion(TIMESTAMP, phase, 0, "n", False, msgspec.json.encode(target), 1)
        )

    def ask(self, order, timestamp=TIMESTAMP):
        if isinstance(order, Action):
            order = Step(order, self.view.layout.mark, stamp=77)
        return self.participant.endpoint.call(self.node, ConvertRequest(BUCKET, timestamp, order))

    def write(self, keys, value=b"v"):
        for key in keys:
            put(self.store, key, value)

    def entry(self, key):
        (entry,) = self.store.engine.entries(HashedKey.of(self.bucket, key).digest)
        return entry

    def staged(self):
        """The live values of each key in the staged copy."""
        entries = self.store.engine.scan(b"", LAST_DIGEST, 10_000, 1 << 30, self.bucket.conversion_space_max)
        return {entry.name[len(self.bucket.prefix) + 2 :]: payloads(entry.value) for entry in entries}

    # The participant's collaborators.

    def serve(self, kind, handler):
        self.handler = handler

    async def call(self, node, kind, payload, **options):
        self.orders.append(
            order := decoded(payload, ConvertRequest).order if kind == Kind.CONVERT else "push"
        )
        assert len(self.orders) < 1000, "the sender loops"
        self.in_flight += 1
        try:
            await pass_ms(self.latency_ms)
        finally:
            self.in_flight -= 1
        if (reply := self.answer(order)) is not None:
            return reply if isinstance(reply, bytes) else encode(reply)
        if kind == Kind.REPAIRS:
            self.others[node].store.merge(packets.decode_sets([payload])[0])
            return b""
        reply = self.others[node].handler(self.node, payload)
        return reply if isinstance(reply, bytes) else await reply

    async def on_disk(self, ticket):
        self.events.append("sync prepared" if self.bucket.has_prepared_copy else "sync")

    def count(self, worked_ns, size=0, *, share_min):
        self.events.append("sent bytes" if size else "worked")

    async def rest(self):
        self.events.append("rest")
        await asyncio.sleep(0)

    async def rest_before_reply(self):
        self.events.append("rest before reply")

    def prepare(self, target, *, incarnation, timestamp):
        self.events.append(("exact", incarnation, timestamp))

    async def wait_until_current(self, name, partitions):
        return self.is_current

    def is_intact(self, name, partitions):
        return self.has_all_writes


@cache
def _layout():
    return layout_of(nodes_of(4), 8)


@asynccontextmanager
async def converting(source=TOGETHER, target=TOGETHER):
    """Four nodes that know of a conversion: the three replicas of ``TOGETHER`` in order, and another one."""
    layout, by_name = _layout(), {}
    for name in View(1, layout, layout.names[0], layout.names).preference(TOGETHER.partition, 4):
        replica = by_name[name] = Replica(name, layout, by_name)
        replica.store.buckets.set_properties(BUCKET, source)
        replica.hear(ConversionPhase.COPYING, target)
    try:
        yield [*by_name.values()]
    finally:
        for replica in by_name.values():
            replica.participant.stop()


async def steps(replicas, names):
    """Take the replicas through some steps, and return the last replies."""
    replies = []
    for name in names.split():
        replies = await wait_all(replica.ask(Action[name]) for replica in replicas)
        assert name != "COPY" or all(reply.is_copied for reply in replies)
    return replies


def keys(count):
    return [b"k%d" % number for number in range(count)]
