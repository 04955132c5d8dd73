"""Anti-entropy without a network: corruptible stores, exchanges between two, and rounds among several."""

from __future__ import annotations

import asyncio
import contextlib
from array import array
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec
from hypothesis import strategies as st

from sadik.causality.clock import HybridClock
from sadik.comms.messages import BULK, Kind
from sadik.ids import NodeId
from sadik.kernels import digest, versions
from sadik.members.layout import Layout
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties, BucketRegistry
from sadik.node.data.items import Item
from sadik.node.data.store import Store
from sadik.node.data.trees import Trees
from sadik.node.repair.anti_entropy import messages as messages
from sadik.node.repair.anti_entropy.comparison import MerkleComparison, PageCopier
from sadik.node.repair.anti_entropy.local_replica import LocalReplica
from sadik.node.repair.anti_entropy.messages import Begin, decode_exchange_request
from sadik.node.repair.anti_entropy.responder import ExchangeResponder
from sadik.node.repair.anti_entropy.rounds import AntiEntropy
from sadik.node.repair.anti_entropy.statistics import ExchangeProgress
from sadik.node.repair.oversized import OversizedSets
from sadik.node.throttle import Throttle, ThrottleController
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.engine import Entry
from sadik.storage.memory_engine import MemoryEngine, MemoryStore
from sadik.storage.record_store import Record, Unreadable
from tests.clocks import NOON, HandClock
from tests.members.layouts import layout_of, nodes_of
from tests.node.store import build_trees

BASE_TIMESTAMP = NOON << 16
BUCKET = b"three"
LAST = b"\xff" * 16
PEER = NodeId("peer")
junk: st.SearchStrategy[Any] = st.recursive(
    st.none() | st.integers(-(2**63), 2**64 - 1) | st.binary(max_size=40) | st.sampled_from(["", "text"]),
    lambda inner: st.lists(inner, max_size=4),
    max_leaves=6,
)
Handler = Callable[[NodeId, bytes], bytes | Awaitable[bytes]]


class Disk(MemoryEngine):
    """A memory engine whose records can be corrupted. Rewriting a record repairs it.

    Attributes:
        doubtful: The engine may have lost records that it does not know of.
        refusing: The read errors may be transient.
        spaceless: The engine does not know the space of an unreadable record.
    """

    def __init__(self) -> None:
        super().__init__(_CorruptibleStore(self))
        self.corrupt: set[bytes] = set()
        self.doubtful = False
        self.refusing = False
        self.spaceless = False

    def is_rotten(self, digest: bytes) -> bool:
        return digest in self.corrupt and not self.refusing

    @property
    def in_doubt(self) -> bool:
        return self.doubtful

    def accept_loss(self) -> int:
        self.doubtful = False
        return 0


class _CorruptibleStore(MemoryStore):
    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self.disk = disk

    def fetch(self, digests: Iterable[bytes]) -> Iterator[Record | Unreadable | None]:
        keys = list(digests)
        for key, record in zip(keys, super().fetch(keys), strict=True):
            yield Unreadable("rotten") if key in self.disk.corrupt else record

    def walk(self, after: bytes, stop: bytes, count: int, bytes_max: int, space: int = 0) -> list[Entry]:
        return [
            entry._replace(space=0 if self.disk.spaceless else entry.space, name=b"", value=None)
            if entry.digest in self.disk.corrupt
            else entry
            for entry in super().walk(after, stop, count, bytes_max, space)
        ]

    def apply(self, changes: Sequence[tuple[bytes, Record | None]]) -> None:
        super().apply(changes)
        self.disk.corrupt.difference_update(key for key, _ in changes)


def address(key: int, bucket: bytes = BUCKET) -> bytes:
    return digest.digest(name_of(key, bucket))


def name_of(key: int, bucket: bytes = BUCKET) -> bytes:
    return digest.address_name(bucket, b"key %d" % key)


def value(actor: int, timestamp: int, payload: bytes = b"x", *, flags: int = 0) -> versions.Value:
    return versions.Value(actor, BASE_TIMESTAMP + timestamp, flags, 0, -1, b"", payload)


def single_value(actor: int, timestamp: int, payload: bytes = b"x") -> bytes:
    """A version set of one value."""
    return versions.encode([(actor, BASE_TIMESTAMP + timestamp)], [value(actor, timestamp, payload)])


class Side:
    """One node: its store, its Merkle trees, and both roles of an exchange.

    The buckets "two" and "three" have N=2 and N=3.
    """

    def __init__(self, seed: int = 0, *, partition_bits: int = 3) -> None:
        self.engine = Disk()
        self.buckets = BucketRegistry(self.engine)
        for name, n in ((b"two", 2), (b"three", 3)):
            self.buckets.set_properties(name, BucketProperties(n=n))
        wall = HandClock()
        self.store = Store(
            self.engine,
            self.buckets,
            clock=wall,
            hybrid=HybridClock(wall, node="a"),
            entropy=SeededEntropy(seed),
            read_bytes_max=1 << 20,
            horizon=0,
            clock_offset_max_ms=500,
        )
        self.trees = Trees(partition_bits)
        self.store.trees = self.trees
        self.layout = 7
        self.facts = b"facts"
        self.without_purgeable: Callable[[bytes, bytes], bytes] = lambda name, stored: stored
        self.local_replica = LocalReplica(
            self.engine,
            self.buckets.get,
            self.trees,
            self.merge,
            lambda name, stored, by_age=False: self.without_purgeable(name, stored),
            OversizedSets(self.engine, 64 << 20),
        )
        self.answers = ExchangeResponder(self.local_replica, self.begin)
        self.build()

    def begin(self) -> Begin:
        return Begin(self.layout, self.facts)

    def build(self) -> None:
        build_trees(self.trees, self.engine, self.buckets)

    def merge(self, items: Sequence[Item]) -> bytes:
        return bytes(self.store.merge_items(items))

    def put(self, key: int, stored: bytes, bucket: bytes = BUCKET) -> None:
        """Merge a version set into the store, as a write from another node does."""
        self.merge([(address(key, bucket), name_of(key, bucket), stored)])

    def fill(self, keys: Iterable[int], payload: bytes = b"x") -> None:
        """Store a first write of each key, which is identical on every side."""
        numbers = list(keys)
        for at in range(0, len(numbers), 1000):
            part = numbers[at : at + 1000]
            self.merge([(address(key), name_of(key), single_value(1, key, payload)) for key in part])

    def lose(self, key: int) -> None:
        """Remove a record from the engine and the trees, as after a restart with a lost log tail."""
        stored = self.engine.get(address(key)) or b""
        self.engine.remove(address(key))
        self.trees.update(
            3, 1, address(key), array("Q", [versions.fingerprint(address(key), stored)]), array("Q", [0])
        )

    def get(self, key: int, bucket: bytes = BUCKET) -> bytes | None:
        """What is stored; None when it cannot be read."""
        if address(key, bucket) in self.engine.corrupt:
            return None
        return self.engine.get(address(key, bucket)) or b""

    def contents(self) -> dict[bytes, int]:
        """The fingerprint of each key, except for keys without values."""
        found = {
            entry.digest: versions.fingerprint(entry.digest, entry.value or b"")
            for entry in self.engine.scan(b"", LAST, 1 << 30)
        }
        return {key: fingerprint for key, fingerprint in found.items() if fingerprint}

    def roots(self, n: int = 3) -> bytes:
        return self.trees.roots(n, array("I", range(self.trees.partitions)))


class DirectExchange:
    """An exchange from ``asker`` to ``asked``.

    It records all messages in order in ``payloads``, and the asker's requests separately.

    Attributes:
        on_pause: Called at each pause, with the number of earlier pauses.
        distort: Transforms each reply in transit.
        pushed: Keys that the asker pushed.
    """

    def __init__(self, asker: Side, asked: Side) -> None:
        self.asker = asker
        self.asked = asked
        self.payloads: list[bytes] = []
        self.requests: list[bytes] = []
        self.pauses = 0
        self.pages: PageCopier | None = None
        self.pushed: list[bytes] = []
        self.progress = ExchangeProgress()
        self.on_pause: Callable[[int], None] = lambda count: None
        self.distort: Callable[[bytes], bytes] = lambda reply: reply
        self.shared: Callable[[int], Sequence[int]] = lambda n: range(asker.trees.partitions)

    def run(self) -> ExchangeProgress:
        """Run the whole exchange synchronously, which works because nothing in it waits."""
        comparison = MerkleComparison(
            self.asker.local_replica,
            begin=self.asker.begin(),
            shared=lambda n: self.shared(n),
            progress=self.progress,
            call=self._call,
            push=self._push,
            pause=self._pause,
            pages=self.pages,
        )
        with contextlib.suppress(StopIteration):
            comparison.run().send(None)
            raise AssertionError("it waits")
        return self.progress

    async def _call(self, payload: bytes) -> bytes:
        reply = self.asked.answers.answer(decode_exchange_request(payload))
        self.requests.append(payload)
        self.payloads += [payload, reply]
        return self.distort(reply)

    async def _pause(self) -> None:
        self.on_pause(self.pauses)
        self.pauses += 1

    async def _push(self, items: list[Item]) -> bytes:
        self.pushed += [key for key, _, _ in items]
        self.payloads.append(b"".join(name + stored for _, name, stored in items))
        return bytes(0 if status < 2 else status for status in self.asked.merge(items))

    @property
    def wire_bytes(self) -> int:
        return sum(len(payload) for payload in self.payloads)


def deleted(actor: int, timestamp: int) -> bytes:
    return versions.encode(
        [(actor, BASE_TIMESTAMP + timestamp)], [value(actor, timestamp, b"", flags=versions.TOMBSTONE)]
    )


def seen_only(actor: int, timestamp: int) -> bytes:
    """The version set that garbage collection leaves of an expired value."""
    return versions.encode([(actor, BASE_TIMESTAMP + timestamp)], [])


def mutations(reply: bytes, draw: st.DataObject) -> bytes:
    """Draw a corrupted reply: random bytes, a message of another shape, or a nearly correct one."""
    kind = draw.draw(st.sampled_from(["bytes", "shape", "flip", "cut", "fields"]))
    if kind == "bytes":
        return draw.draw(st.binary(max_size=60))
    if kind == "shape":
        return msgspec.msgpack.encode(draw.draw(junk))
    if kind == "cut":
        return reply[: draw.draw(st.integers(0, len(reply)))]
    if kind == "flip":
        at = draw.draw(st.integers(0, len(reply) - 1))
        return reply[:at] + bytes((draw.draw(st.integers(0, 255)),)) + reply[at + 1 :]
    fields = msgspec.msgpack.decode(reply)
    at = draw.draw(st.integers(0, len(fields) - 1))
    old = fields[at]
    if isinstance(old, bytes) and old:
        cut = draw.draw(st.integers(0, len(old)))
        fields[at] = draw.draw(
            st.sampled_from([old[cut:], old + old, old[cut:] + old[:cut], bytes(len(old))])
        )
    else:
        fields[at] = draw.draw(junk)
    return msgspec.msgpack.encode(fields)


def varied() -> tuple[Side, Side]:
    """Two sides that differ in every way, so that an exchange takes all its steps."""
    left, right = Side(1, partition_bits=1), Side(2, partition_bits=1)
    for side in (left, right):
        side.fill(range(20))
    left.put(1, single_value(2, 50))
    right.put(1, single_value(3, 50))
    right.put(2, deleted(2, 50))
    right.put(30, single_value(1, 30))
    left.put(31, single_value(1, 31))
    right.put(32, seen_only(1, 32))
    left.put(32, single_value(1, 32))
    right.engine.corrupt = {address(3)}
    right.trees.rebuild()
    right.build()
    return left, right


def packed_uint32(*numbers: int) -> bytes:
    return messages.pack(numbers, 4)


class DirectPeers:
    """One node's peer interface, which calls the handlers of the other nodes directly."""

    def __init__(self, cluster: ExchangeCluster, node: NodeId) -> None:
        self._cluster = cluster
        self._node = node

    def serve(self, kind: int, handler: Handler) -> None:
        assert kind == Kind.EXCHANGE
        self._cluster.handlers[self._node] = handler

    async def call(self, node: NodeId, kind: int, payload: bytes, *, timeout_ms: int, lane: int) -> bytes:
        assert (kind, lane) == (Kind.EXCHANGE, BULK)
        assert timeout_ms > 0
        await asyncio.sleep(0)
        self._cluster.calls.append((self._node, node))
        self._cluster.on_call(node)
        answer = self._cluster.handlers[node](self._node, payload)
        return answer if isinstance(answer, bytes) else await answer


class Hints:
    """A fake hint store for all nodes: the targets with pending hints, and the number of lost hints."""

    def __init__(self) -> None:
        self.waiting: set[str] = set()
        self.losses = 0


class ExchangeCluster:
    """Nodes with a store and an anti-entropy service each.

    Attributes:
        calls: (asker, asked) of each EXCHANGE call.
        on_call: Called with the asked node before each call is answered. If it raises, the call fails.
    """

    def __init__(self, count: int = 3, *, interval_ms: int = 0, **options: Any) -> None:
        self.layout = layout_of(nodes_of(count), partitions=8)
        self.names = self.layout.names
        self.handlers: dict[NodeId, Handler] = {}
        self.calls: list[tuple[NodeId, NodeId]] = []
        self.on_call: Callable[[NodeId], None] = lambda node: None
        self.sides = {name: Side(number) for number, name in enumerate(self.names)}
        self.services: dict[NodeId, AntiEntropy] = {}
        self.hints = Hints()
        for number, (name, side) in enumerate(self.sides.items()):
            self.services[name] = AntiEntropy(
                side.local_replica,
                me=name,
                push=self._push,
                peers=DirectPeers(self, name),
                clock=HandClock(),
                entropy=SeededEntropy(number),
                interval_ms=interval_ms,
                pause_ms=0,
                copies=side.buckets.replica_counts_of,
                buckets_digest=lambda side=side: side.facts,
                hints=self.hints,
                sync_data=partial(asyncio.sleep, 0),
                throttle=Throttle(ThrottleController(HandClock(), lambda: 0)),
                refill=lambda *exchange: None,
                accept_lost_regions=partial(_accept_loss, side.engine),
                **options,
            )
        self.show(self.layout, self.names)

    def show(self, layout: Layout, up: Collection[NodeId]) -> None:
        for name, service in self.services.items():
            service.on_view(View(layout.version, layout, name, up))

    async def _push(self, node: NodeId, items: Sequence[Item], reason: str) -> bytes:
        assert reason == "exchange"
        await asyncio.sleep(0)
        return bytes(0 if status < 2 else status for status in self.sides[node].merge(items))

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(30):
            # The condition has no event to wait on.
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    async def stop(self) -> None:
        for service in self.services.values():
            await service.stop()

    async def repair(self, name: NodeId, partition: int | None = None) -> None:
        """Ask one node for a repair, and wait for its end."""
        service = self.services[name]
        service.repair(partition)
        assert service.statistics().running
        await self.until(lambda: not service.statistics().running)


def run(scenario: Callable[[ExchangeCluster], Awaitable[None]], **options: Any) -> None:
    async def main() -> None:
        cluster = ExchangeCluster(**options)
        for service in cluster.services.values():
            service.start()
        try:
            await scenario(cluster)
        finally:
            await cluster.stop()

    asyncio.run(main())


async def _accept_loss(engine) -> None:
    engine.accept_loss()
