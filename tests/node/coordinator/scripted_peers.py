"""A coordinator whose peers answer when a test tells them to."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate, chain
from typing import Any

from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.config import NodeConfig
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets, replica, versions
from sadik.members.health import MemberHealth
from sadik.members.layout import Layout
from sadik.members.view import View
from sadik.metrics.registry import Registry
from sadik.node.buckets.registry import BucketProperties
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.fallback import FallbackCoordinator, read_batch_of
from sadik.node.data.items import Item
from sadik.node.health import NodeHealth
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums import selection
from sadik.node.quorums.options import RequestOptions
from sadik.node.repair.hints.store import HintStore
from sadik.sim.runtime.outside import EPOCH_MS
from sadik.storage.memory_engine import MemoryEngine
from sadik.storage.service import SyncService
from tests.api.resp_node import HandWorker, SeededEntropy
from tests.clocks import HandClock
from tests.members.layouts import layout_of, nodes_of
from tests.node.cluster import Request
from tests.node.store import store_of

Sent = tuple[NodeId, int, int, bytes]
"""(node, kind, request, payload)."""
LAYOUT = layout_of(nodes_of(5), 16)
ME = LAYOUT.names[0]
THREE_SITES = layout_of(nodes_of(6, zones=3), 16)


class Others(Peers):
    """Fake peers. ``sent`` holds the requests that they have not answered yet."""

    def __init__(self) -> None:
        self.sent: list[Sent] = []
        self.handlers: dict[int, Callable[[list[tuple[NodeId, Frame]]], None]] = {}
        self._request = 0

    def on_batch(self, kind: int, handler: Callable[[list[tuple[NodeId, Frame]]], None]) -> None:
        self.handlers[kind] = handler

    def is_silent(self, node: NodeId) -> bool:
        return False

    def hold(self) -> None: ...

    def flush(self) -> None: ...

    def next_request(self) -> int:
        self._request += 1
        return self._request

    def send(self, node: NodeId, kind: int, request: int, parts: Sequence[bytes], lane: int = 0) -> bool:
        self.sent.append((node, int(kind), request, b"".join(parts)))
        return True

    def answer(self, number: int, payload: bytes | None = None) -> None:
        """Answer a request, by default with success. A forwarded GET returns the name of its key."""
        node, kind, request, asked = self.sent.pop(number)
        if kind == Kind.FORWARD_QUORUMS:
            kind, asked = Kind.FORWARD, asked[4:]
        if payload is None:
            payload = _answers(asked) if kind == Kind.FORWARD else b""
        self.handlers[kind | REPLY]([(node, Frame(kind | REPLY, request, payload))])


def _answers(packet: bytes) -> bytes:
    batch, _, _, _ = packets.decode_operations([packet])
    for index in range(batch.count):
        batch.answer(index, columns.OK, batch.name(index) if batch.kinds[index] == columns.GET else b"")
    return packets.encode_answers(batch, 0, batch.count)


class Scripted:
    """A coordinator with an empty disk and manual time. ``properties`` are those of its bucket."""

    def __init__(
        self,
        layout: Layout = LAYOUT,
        down: Sequence[str] = (),
        peers: Any = None,
        policy: Any = None,
        read_repair: Any = None,
        engine: Any = None,
        **properties: Any,
    ) -> None:
        clock, hint_engine, worker = HandClock(EPOCH_MS), MemoryEngine(), HandWorker()
        self.peers = peers or Others()
        self.store = store = store_of(clock, horizon=0, engine=engine)
        if properties:
            store.buckets.set_properties(b"0", BucketProperties(**properties))
        self.hints = HintStore(hint_engine, clock, bytes_max=16 << 20, age_ms=1 << 30)
        self.instruments = CoordinatorInstruments(Registry(process=False))
        hint_sync = SyncService(hint_engine, worker, clock, "never", 1000)
        self.batches = BatchCoordinator(
            node=ME,
            config=NodeConfig(),
            store=store,
            sync=SyncService(store.engine, worker, clock, "never", 1000),
            peers=self.peers,
            view=View(1, layout, ME, {*layout.names} - {*down}),
            hints=self.hints,
            fallback=FallbackCoordinator(store, self.hints, hint_sync, SeededEntropy(2)),
            instruments=self.instruments,
            health=NodeHealth(ME, store, 500, MemberHealth(clock)),
            on_layout_mismatch=lambda node: None,
            read_repair=read_repair,
            replica_selection=policy,
        )

    def submit(self, *runs: Sequence[tuple[int, int]], **options: Any) -> Request:
        """Submit the (kind, key) pairs of some clients as one batch."""
        batch, stops = batch_of([*chain(*runs)]), [*accumulate(map(len, runs))]
        request = Request(batch.count)
        self.batches.submit(
            batch, stops, partial(request.take, stops), RequestOptions(**options) if options else None
        )
        return request

    def answer_all(self) -> None:
        while self.peers.sent:
            self.peers.answer(0)

    def tick(self, after_ms: int) -> None:
        self.store.clock.pass_ms(after_ms)
        self.batches.on_tick(self.batches.now_ns())


def coordinator(others: Any, policy: Any = None) -> BatchCoordinator:
    """One of five nodes, with an empty disk."""
    return Scripted(peers=others, policy=policy).batches


def item_of(key: int, stored: bytes) -> Item:
    return digest.digest(name_of(key)), name_of(key), stored


def version(payload: bytes, age_ms: int = 10, flags: int = 0, expires_at_ms: int = -1) -> bytes:
    """The version set of a write at another node. A newer one replaces an older one."""
    return versions.replace(b"", 1, EPOCH_MS - age_ms << 16, flags, 0, expires_at_ms, b"", payload)


def differences(*sets: bytes | None) -> bytes:
    """A replica's answer to reads, with its own sets. None stands for an unreadable record."""
    status = bytearray(replica.UNREADABLE if stored is None else replica.DIFFERENT for stored in sets)
    read = read_batch_of([stored or b"" for stored in sets])
    return packets.encode_differences(
        replica.Compared(status, bytearray(read.data), read.offsets), 0, len(sets)
    )


def name_of(key: int) -> bytes:
    return digest.address_name(b"0", b"%d" % key)


def batch_of(operations: Sequence[tuple[int, int]]) -> columns.Batch:
    """Build a batch from (kind, key) pairs."""
    batch = columns.Batch()
    for kind, key in operations:
        batch.append(kind, name_of(key), b"v" if kind == columns.SET else b"")
    return batch


def value_of(batch: columns.Batch, index: int) -> bytes:
    start, length = (
        memoryview(column).cast("q")[index] for column in (batch.value_starts, batch.value_lengths)
    )
    return bytes(batch.values[start : start + length])


def key_elsewhere(batches: BatchCoordinator) -> int:
    """A key that another node coordinates."""
    view = batches.view
    coordinators = selection.coordinators(view.targets(3))
    return next(
        key for key in range(1000) if coordinators[view.partition_of(digest.digest(name_of(key)))] != view.me
    )
