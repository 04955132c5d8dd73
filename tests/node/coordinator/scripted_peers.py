"""A coordinator whose peers answer when a test tells them to."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from sadik.causality.clock import HybridClock
from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.config import NodeConfig
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, packets
from sadik.members.health import MemberHealth
from sadik.members.view import View
from sadik.metrics.registry import Registry
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.data.store import Store
from sadik.node.health import NodeHealth
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.quorums import selection
from sadik.node.repair.hints import HintStore
from sadik.sim.outside import EPOCH_MS
from sadik.storage.memory_engine import MemoryEngine
from sadik.storage.service import SyncService
from tests.api.resp_node import HandWorker, SeededEntropy
from tests.clocks import HandClock
from tests.members.layouts import layout_of, nodes_of

Sent = tuple[NodeId, int, int, bytes]
"""(node, kind, request, payload)."""
LAYOUT = layout_of(nodes_of(5), 16)
ME = LAYOUT.names[0]


class Others(Peers):
    """The other nodes: ``sent`` has what they were asked and have not answered."""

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
        """Answer a request: all is well, and a GET that was forwarded finds the name of its key."""
        node, kind, request, asked = self.sent.pop(number)
        if payload is None:
            payload = _answers(asked) if kind == Kind.FORWARD else b""
        self.handlers[kind | REPLY]([(node, Frame(kind | REPLY, request, payload))])


def _answers(packet: bytes) -> bytes:
    batch, _, _, _ = packets.decode_operations([packet])
    for index in range(batch.count):
        batch.answer(index, columns.OK, batch.name(index) if batch.kinds[index] == columns.GET else b"")
    return packets.encode_answers(batch, 0, batch.count)


def coordinator(others: Any, policy: Any = None) -> Batches:
    """One of five nodes, with an empty disk."""
    config, clock, engine, kept = NodeConfig(), HandClock(EPOCH_MS), MemoryEngine(), MemoryEngine()
    entropy, worker = SeededEntropy(1), HandWorker()
    store = Store(
        engine,
        BucketRegistry(engine),
        clock=clock,
        hybrid=HybridClock(clock, node=ME),
        entropy=entropy,
        read_bytes_max=1 << 20,
        horizon=0,
        clock_offset_max_ms=500,
    )
    hints = HintStore(kept, clock, bytes_max=1 << 20, age_ms=1 << 30)
    hint_sync = SyncService(kept, worker, clock, "never", 1000)
    return Batches(
        node=ME,
        config=config,
        store=store,
        sync=SyncService(engine, worker, clock, "never", 1000),
        peers=others,
        view=View(1, LAYOUT, ME, LAYOUT.names),
        hints=hints,
        fallback=FallbackCoordinator(store, hints, hint_sync, entropy),
        instruments=CoordinatorInstruments(Registry(process=False)),
        health=NodeHealth(ME, store, 500, MemberHealth(clock)),
        on_behind=lambda node: None,
        replica_selection=policy,
    )


def name_of(key: int) -> bytes:
    return digest.address_name(b"0", b"%d" % key)


def batch_of(operations: Sequence[tuple[int, int]]) -> columns.Batch:
    """A batch of (kind, key) each."""
    batch = columns.Batch()
    for kind, key in operations:
        batch.append(kind, name_of(key), b"v" if kind == columns.SET else b"")
    return batch


def value_of(batch: columns.Batch, index: int) -> bytes:
    start, length = (memoryview(one).cast("q")[index] for one in (batch.value_starts, batch.value_lengths))
    return bytes(batch.values[start : start + length])


def key_elsewhere(batches: Batches) -> int:
    """A key that another node coordinates."""
    view = batches.view
    places = selection.coordinators(view.targets(3))
    return next(
        key for key in range(1000) if places[view.partition_of(digest.digest(name_of(key)))] != view.me
    )
