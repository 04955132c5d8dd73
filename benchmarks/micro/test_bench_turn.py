"""The time that one node spends on a small batch of SETs.

Measured: a replica merges, stores and answers the sets of another coordinator. A coordinator of three nodes
routes, applies, stores and sends its clients' batch, and counts both replies. The engine is a log, values
have 100 bytes, and the caches are warm. Not measured: parsing, sockets, the event loop and syncs.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Sequence
from itertools import count as numbers
from pathlib import Path
from typing import Any

import pytest

from sadik.causality.clock import HybridClock
from sadik.comms.messages import REPLY, Kind
from sadik.comms.peers import Peers
from sadik.comms.transport import Frame
from sadik.config import NodeConfig
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, frames, packets, replica
from sadik.members.assignment import place
from sadik.members.health import MemberHealth
from sadik.members.layout import Layout
from sadik.members.layout_node import LayoutNode
from sadik.members.view import View
from sadik.metrics.registry import Registry
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.fallback import FallbackCoordinator, read_batch_of
from sadik.node.data.items import WRITE, hash_names
from sadik.node.data.store import Store
from sadik.node.data.trees import Trees
from sadik.node.health import NodeHealth
from sadik.node.instruments import CoordinatorInstruments
from sadik.node.repair.hints.store import HintStore
from sadik.node.replica.service import ReplicaService
from sadik.storage.log_engine import LogEngine
from sadik.storage.memory_engine import MemoryEngine
from sadik.storage.service import SyncService

COUNTS = pytest.mark.parametrize("count", [1, 5, 17])
PARTITIONS = 1024
KEYS = 100_000
ROUNDS = 5000
ROOM = 64 << 20
OTHER_ACTOR = 7


class FramingPeers(Peers):
    """Frames the messages for other nodes, and notes their requests."""

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        self.handlers: dict[int, Callable[[list[tuple[NodeId, Frame]]], None]] = {}
        self.on_batch = self.handlers.__setitem__
        self.next_request = numbers(1).__next__
        self.sent: list[tuple[NodeId, int]] = []
        self._writers = {node: frames.Writer(ROOM) for node in nodes}

    def is_silent(self, node: NodeId) -> bool:
        return False

    def hold(self) -> None: ...

    def flush(self) -> None:
        for writer in self._writers.values():
            writer.take()

    def send(self, node: NodeId, kind: int, request: int, parts: Sequence[bytes], lane: int = 0) -> bool:
        self.sent.append((node, request))
        return bool(self._writers[node].add(kind, request, parts, ROOM))


class Node:
    """One node of three."""

    def __init__(self, engine: LogEngine) -> None:
        members = tuple(LayoutNode(NodeId(f"n{number}"), f"h{number}") for number in range(3))
        layout, me = Layout(1, PARTITIONS, 3, members, place(members, PARTITIONS, 3)), members[0].node
        view, clock, entropy = View(1, layout, me, layout.names), SystemClock(), SystemEntropy()
        self.peers = FramingPeers(layout.names[1:])
        self.store = Store(
            engine,
            BucketRegistry(engine),
            clock=clock,
            hybrid=HybridClock(clock, node=me),
            entropy=entropy,
            read_bytes_max=ROOM,
            horizon=0,
            clock_offset_max_ms=500,
        )
        self.store.trees = Trees(PARTITIONS.bit_length() - 1)
        kept = MemoryEngine()
        hints = HintStore(kept, clock, bytes_max=1 << 20, age_ms=1 << 30)
        sync, hint_sync = (SyncService(one, None, clock, "interval", 1000) for one in (engine, kept))
        instruments = CoordinatorInstruments(Registry(process=False))
        parts = {
            "store": self.store,
            "sync": sync,
            "peers": self.peers,
            "hints": hints,
            "instruments": instruments,
        }
        fallback_node = FallbackCoordinator(self.store, hints, hint_sync, entropy)
        self.batches = BatchCoordinator(
            node=me,
            config=NodeConfig(),
            view=view,
            fallback=fallback_node,
            health=NodeHealth(me, self.store, 500, MemberHealth(clock)),
            on_layout_mismatch=lambda node: None,
            **parts,
        )
        ReplicaService(hint_sync=hint_sync, view=lambda: view, **parts)
        self._keys = numbers()

    def batch_of(self, count: int) -> columns.Batch:
        """SETs of keys in an order that looks random."""
        self.peers.sent.clear()
        batch = columns.Batch()
        for _ in range(count):
            key = b"key:%012d" % (next(self._keys) * 7919 % KEYS)
            batch.append(columns.SET, digest.address_name(b"0", key), bytes(100))
        return batch


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    engine = LogEngine.open(str(tmp_path))
    yield Node(engine)
    engine.close()


@COUNTS
def test_replica(benchmark: Any, node: Node, count: int) -> None:
    def message() -> tuple[tuple[Any, ...], dict[str, Any]]:
        batch = node.batch_of(count)
        hash_names(batch, b"")
        batch.link()
        node.store.resolve_buckets(batch)
        replica.apply(batch, read_batch_of([b""] * count), OTHER_ACTOR, *node.store.hybrid.begin(count))
        payload = packets.encode_sets(batch, array("i", range(count)), WRITE)
        return ([(NodeId("n1"), Frame(Kind.SETS, 1, payload))],), {}

    merge, flush = node.peers.handlers[Kind.SETS], node.peers.flush

    def serve(messages: list[tuple[NodeId, Frame]]) -> None:
        merge(messages)
        flush()

    benchmark.pedantic(serve, setup=message, rounds=ROUNDS)
    assert node.peers.sent == [("n1", 1)]


@COUNTS
def test_coordinator(benchmark: Any, node: Node, count: int) -> None:
    answered: list[int] = []
    stops, kind = list(range(1, count + 1)), Kind.SETS | REPLY
    submit, settle = node.batches.submit, node.peers.handlers[kind]

    def batch() -> tuple[tuple[Any, ...], dict[str, Any]]:
        answered.clear()
        return (node.batch_of(count),), {}

    def coordinate(batch: columns.Batch) -> None:
        submit(batch, stops, lambda _, runs: answered.extend(runs))
        for other, request in node.peers.sent:
            settle([(other, Frame(kind, request, b""))])

    benchmark.pedantic(coordinate, setup=batch, rounds=ROUNDS)
    assert len(answered) == count
