"""Hinted handoff starts as soon as the owner is back, and is retried until the owner has the hints.

While the owner is in the layout, no other node gets them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from sadik.env.backoff import Backoff
from sadik.errors import Unavailable
from sadik.ids import NodeId
from sadik.kernels import versions
from sadik.node.data.items import Item
from sadik.node.repair.hints import handoff as hint_replay
from sadik.node.repair.hints.handoff import HintedHandoff, sets_to_send
from sadik.node.repair.hints.store import HintStore
from sadik.node.repair.oversized import OversizedSets
from sadik.node.throttle import Throttle, ThrottleController
from sadik.storage.engine import Engine
from sadik.storage.log_engine import LogEngine
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import HandClock
from tests.node import cluster as nodes
from tests.node.hint_cases import (
    B,
    C,
    add_keys,
    balance,
    item_of,
    key_of,
    name_of,
    set_of,
    store_on,
    take_all,
)

A, D = NodeId("a"), NodeId("d")
REFUSED = 5


class FakeView(NamedTuple):
    """The nodes of the layout, and which of them are up."""

    nodes: tuple[NodeId, ...]
    up: tuple[bool, ...]
    sites: tuple[int, ...]


def view_with(*up: NodeId, down: Sequence[NodeId] = ()) -> FakeView:
    nodes = (*up, *down)
    return FakeView(nodes, (True,) * len(up) + (False,) * len(down), (0,) * len(nodes))


class LoopClock:
    """Monotonic time comes from the event loop, for backoff. The wall clock is frozen."""

    def wall_ms(self) -> int:
        return HandClock().wall_ms()

    def monotonic_ns(self) -> int:
        return int(asyncio.get_running_loop().time() * 1e9)


class Cluster:
    """Hinted handoff with fake peers.

    Attributes:
        taken: The version sets that each node has merged, by name.
        refuse: Pairs of a node and a name that it refuses.
        gate: Pushes wait for it.
        in_flight, most, bytes_most: Unanswered pushes, their peak number, and the largest push.
    """

    def __init__(self, engine: Engine | None = None) -> None:
        self.store: HintStore = store_on(engine if engine is not None else MemoryEngine(), HandClock())
        self.local: dict[bytes, bytes | None] = {}
        self.taken: dict[NodeId, dict[bytes, bytes]] = {}
        self.away: list[NodeId] = []
        self.refuse: list[tuple[NodeId, bytes]] = []
        self.primaries = [A, B, C, D]
        self.pushes = 0
        self.in_flight = self.most = self.bytes_most = 0
        self.gate = asyncio.Event()
        self.gate.set()
        self.on_push: Callable[[NodeId], Awaitable[None]] | None = None
        self.replay = HintedHandoff(
            self.store,
            oversized=OversizedSets(MemoryEngine(), 64 << 20),
            push=self.push,
            local_sets=self.local_sets,
            primaries_of=lambda digest, name: self.primaries,
            clock=LoopClock(),
            throttle=Throttle(ThrottleController(LoopClock(), lambda: 0)),
        )

    def local_sets(self, digests: Sequence[bytes], bytes_max: int) -> list[bytes | None]:
        found: list[bytes | None] = []
        size = 0
        for digest in digests:
            encoded = self.local.get(digest, b"")
            size += len(encoded or b"")
            if found and size > bytes_max:
                break
            found.append(encoded)
        return found

    async def push(self, node: NodeId, items: Sequence[Item]) -> bytes:
        self.pushes += 1
        self.in_flight += 1
        self.most = max(self.most, self.in_flight)
        self.bytes_most = max(self.bytes_most, sum(len(item[2]) for item in items))
        try:
            await self.gate.wait()
            if node in self.away:
                raise Unavailable(f"{node} is away")
            if self.on_push is not None:
                await self.on_push(node)
        finally:
            self.in_flight -= 1
        status = bytearray()
        for _, name, encoded in items:
            if (node, name) in self.refuse:
                status.append(REFUSED)
            else:
                self.taken.setdefault(node, {})[name] = encoded
                status.append(0)
        return bytes(status)

    def keep(self, *numbers: int) -> None:
        """Store these records in the local replica."""
        for number in numbers:
            self.local[key_of(number)] = set_of(number)


@contextlib.asynccontextmanager
async def running(cluster: Cluster) -> AsyncIterator[Cluster]:
    cluster.replay.start()
    try:
        yield cluster
    finally:
        await cluster.replay.stop()


async def until(condition: Callable[[], bool]) -> None:
    """Poll until the condition holds."""
    async with asyncio.timeout(20):
        while True:
            if condition():
                return
            await asyncio.sleep(0.002)


# What is sent


def test_key_only_hint_delivers_the_current_version_set():
    """It contains what the owner missed, and all writes since the hint."""
    store = store_on(MemoryEngine(), HandClock())
    add_keys(store, B, [1])
    later = versions.merge(set_of(1), set_of(1, actor=2, timestamp=2))
    assert sets_to_send(take_all(store, B), lambda digests, bytes_max: [later], 1 << 20) == [later]


def test_hint_with_a_key_and_a_value_is_sent_as_their_merge():
    """The owner needs both the version set in the hint and the one in the local replica."""
    store = store_on(MemoryEngine(), HandClock())
    add_keys(store, B, [1])
    store.add_sets(B, [item_of(1)])
    local = set_of(1, actor=2, timestamp=2)
    sets = sets_to_send(take_all(store, B), lambda digests, bytes_max: [local], 1 << 20)
    assert sets == [versions.merge(set_of(1), local)]


def test_unreadable_local_record_is_not_treated_as_absent():
    """An absent record completes its hint, but a disk error does not."""
    store = store_on(MemoryEngine(), HandClock())
    add_keys(store, B, [1, 2])
    hints = take_all(store, B)
    assert sets_to_send(hints, lambda digests, bytes_max: [b"", None], 1 << 20) == [b"", None]


def test_hint_that_cannot_be_merged_is_kept():
    """The local version set is malformed. A read of it would be refused, and so is its delivery."""
    store = store_on(MemoryEngine(), HandClock())
    add_keys(store, B, [1])
    store.add_sets(B, [item_of(1)])
    assert sets_to_send(take_all(store, B), lambda digests, bytes_max: [b"rubbish"], 1 << 20) == [None]


def test_packet_is_bounded_in_bytes():
    """256 keys of a megabyte each must not be read, held and sent at once."""
    cluster = Cluster()
    cluster.keep(*range(10))
    add_keys(cluster.store, B, range(10))
    cluster.store.add_sets(B, [item_of(number) for number in range(10, 20)])
    remaining = take_all(cluster.store, B)
    size, sent = len(set_of(1)), []
    while remaining:
        sets = sets_to_send(remaining, cluster.local_sets, 3 * size)
        assert 1 <= len(sets) <= 4
        sent += sets
        remaining = remaining[len(sets) :]
    assert sorted(sent) == sorted(map(set_of, range(20)))


# When, and to whom


def test_z10_delivery_begins_at_once_when_the_owner_is_back():
    """Riak's handoff waited a quarter of an hour behind another timer."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.keep(*range(600))
            cluster.replay.on_view(view_with(A, C, down=[B]))
            add_keys(cluster.store, B, range(600))
            await asyncio.sleep(0)
            assert cluster.pushes == 0
            began = asyncio.get_running_loop().time()
            cluster.replay.on_view(view_with(A, B, C))
            await until(lambda: cluster.pushes > 0)
            assert asyncio.get_running_loop().time() - began < 1
            await until(lambda: not cluster.store.owners())
            assert cluster.taken == {B: {name_of(number): set_of(number) for number in range(600)}}

    asyncio.run(scenario())


def test_hints_added_while_the_owner_is_up_are_delivered_soon():
    """After a lost frame or a full queue the owner never went down, so no node-up event follows."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.replay.on_view(view_with(A, B))
            await asyncio.sleep(0)
            cluster.store.add_sets(B, [item_of(1)])
            await until(lambda: not cluster.store.owners())
            assert cluster.taken[B] == {name_of(1): set_of(1)}

    asyncio.run(scenario())


def test_nothing_is_sent_without_a_view_or_to_a_node_that_is_down():
    """The layout decides where hints go. Until it is known, all nodes would seem to have left."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.store.add_sets(B, [item_of(1)])
            cluster.store.add_sets(C, [item_of(1)])
            assert not await cluster.replay.wait(0.05)
            cluster.replay.on_view(view_with(A, C, down=[B]))
            await until(lambda: list(cluster.store.owners()) == [B])
            assert list(cluster.taken) == [C]

    asyncio.run(scenario())


def test_z9_hints_from_before_a_restart_are_delivered(tmp_path):
    """Riak's fallbacks forgot after a restart that they had data to hand off."""

    async def scenario() -> None:
        engine = LogEngine.open(f"{tmp_path}/hints")
        async with running(Cluster(engine)) as cluster:
            cluster.replay.on_view(view_with(A, down=[B]))
            cluster.store.add_sets(B, [item_of(1)])
        engine.close()
        engine = LogEngine.open(f"{tmp_path}/hints")
        async with running(Cluster(engine)) as cluster:
            cluster.replay.on_view(view_with(A, B))
            await until(lambda: not cluster.store.owners())
            assert cluster.taken == {B: {name_of(1): set_of(1)}}
        engine.close()

    asyncio.run(scenario())


# Failures


def test_hint_is_kept_until_the_owner_acknowledges_it():
    """After a missing reply or a refusal the hint is retried, and at worst sent twice."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.store.add_sets(B, [item_of(1), item_of(2)])
            cluster.away = [B]
            cluster.refuse = [(B, name_of(2))]
            cluster.replay.on_view(view_with(A, B))
            await until(lambda: cluster.pushes > 0)
            assert cluster.store.statistics().present == 2
            cluster.away = []
            await until(lambda: cluster.store.statistics().present == 1)
            assert list(cluster.taken[B]) == [name_of(1)]
            cluster.refuse = []
            await until(lambda: not cluster.store.owners())
            statistics = cluster.replay.statistics()
            assert (statistics.failures >= 1, statistics.refused >= 1) == (True, True)
            assert (cluster.store.statistics().delivered, balance(cluster.store)) == (2, 0)

    asyncio.run(scenario())


def test_backoff_grows_during_failures_and_resets_when_the_owner_is_back(monkeypatch):
    """A failing node is not retried hundreds of times per second, but a restarted one is retried at once."""
    monkeypatch.setattr(hint_replay, "_PAUSES", Backoff(10, 30_000))

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.store.add_sets(B, [item_of(1)])
            cluster.away = [B]
            cluster.replay.on_view(view_with(A, B))
            progress = cluster.replay._deliveries
            await until(lambda: B in progress and progress[B].backoff_step >= 5)
            assert cluster.pushes < 10
            cluster.away = []
            cluster.replay.on_view(view_with(A, down=[B]))
            cluster.replay.on_view(view_with(A, B))
            await until(lambda: not cluster.store.owners())

    asyncio.run(scenario())


def test_hanging_push_times_out(monkeypatch):
    """It would block the deliveries to its owner forever."""
    monkeypatch.setattr(hint_replay, "PUSH_TIMEOUT_S", 0.01)

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.gate.clear()
            cluster.store.add_sets(B, [item_of(1)])
            cluster.replay.on_view(view_with(A, B))
            await until(lambda: cluster.replay.statistics().failures > 0)
            cluster.gate.set()
            await until(lambda: not cluster.store.owners())

    asyncio.run(scenario())


def test_a_bug_in_one_delivery_does_not_end_the_others(caplog):
    """The error is logged with the owner's name, and the delivery is retried."""

    async def scenario() -> None:
        async def fail(node: NodeId) -> None:
            if node == B and cluster.pushes < 3:
                raise ZeroDivisionError("a bug")

        async with running(Cluster()) as cluster:
            cluster.on_push = fail
            cluster.store.add_sets(B, [item_of(1)])
            cluster.store.add_sets(C, [item_of(1)])
            cluster.replay.on_view(view_with(A, B, C))
            await until(lambda: not cluster.store.owners())

    asyncio.run(scenario())
    assert "hinted handoff to node b failed with an internal error" in caplog.text


def test_a_hint_added_during_its_delivery_is_delivered_again():
    """The version set in flight lacks the newer write."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.gate.clear()
            cluster.store.add_sets(B, [item_of(1)])
            cluster.replay.on_view(view_with(A, B))
            await until(lambda: cluster.in_flight > 0)
            cluster.store.add_sets(B, [item_of(1, actor=2, timestamp=2)])
            cluster.gate.set()
            await until(lambda: not cluster.store.owners())
            merged = versions.merge(set_of(1), set_of(1, actor=2, timestamp=2))
            assert cluster.taken[B] == {name_of(1): merged}

    asyncio.run(scenario())


def test_hints_in_flight_at_shutdown_are_kept():
    """They may not have arrived, so the next start sends them again."""

    async def scenario() -> None:
        cluster = Cluster()
        cluster.gate.clear()
        async with running(cluster):
            cluster.store.add_sets(B, [item_of(1)])
            cluster.replay.on_view(view_with(A, B))
            await until(lambda: cluster.in_flight > 0)
        assert cluster.in_flight == 0
        assert [hint.name for hint in take_all(cluster.store, B)] == [name_of(1)]

    asyncio.run(scenario())


# Owners that leave


def test_hints_for_a_node_that_has_left_go_to_the_primaries_of_the_key():
    """They may be the last copies, so they are removed only when all primaries have them."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.primaries = [A, C, D]
            cluster.store.add_sets(B, [item_of(1), item_of(2)])
            cluster.refuse = [(D, name_of(2))]
            cluster.replay.on_view(view_with(A, C, D))
            await until(lambda: cluster.store.statistics().present == 1)
            assert name_of(2) in cluster.taken[A]
            cluster.refuse = []
            await until(lambda: not cluster.store.owners())
            for node in (A, C, D):
                assert cluster.taken[node] == {name_of(1): set_of(1), name_of(2): set_of(2)}
            assert B not in cluster.taken

    asyncio.run(scenario())


def test_hints_for_a_former_replica_of_the_key_go_to_the_primaries():
    """It is still in the layout, with other partitions."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.primaries = [A, C, D]
            cluster.store.add_sets(B, [item_of(1)])
            cluster.replay.on_view(view_with(A, B, C, D))
            await until(lambda: not cluster.store.owners())
            assert cluster.taken == {node: {name_of(1): set_of(1)} for node in (A, C, D)}

    asyncio.run(scenario())


def test_redirected_hints_do_not_block_the_owners_other_hints():
    """Most hints for B now belong to other nodes, one of which is down."""

    async def scenario() -> None:
        cluster = Cluster()
        cluster.away = [D]
        moved = {name_of(number) for number in range(2000)}
        cluster.replay._primaries_of = lambda digest, name: [A, C, D] if name in moved else [A, B, C]
        async with running(cluster):
            cluster.store.add_sets(B, [item_of(number) for number in range(2200)])
            cluster.replay.on_view(view_with(A, B, C, down=[D]))
            await until(lambda: len(cluster.taken.get(B, {})) == 200)
            assert cluster.store.statistics().present == 2000

    asyncio.run(scenario())


def test_a_key_without_primaries_keeps_its_hint():
    """An empty list of primaries must not count as "all primaries have acknowledged"."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.primaries = []
            cluster.store.add_sets(B, [item_of(1)])
            cluster.replay.on_view(view_with(A))
            await until(lambda: cluster.replay.statistics().rounds > 1)
            assert cluster.store.statistics().present == 1

    asyncio.run(scenario())


def test_z17_hints_delivered_to_a_leaving_node_also_go_to_the_primaries():
    """Scylla delivered hints to a node that was leaving, and lost them with it."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.gate.clear()
            cluster.store.add_sets(B, [item_of(1)])
            cluster.replay.on_view(view_with(A, B, C, D))
            await until(lambda: cluster.in_flight > 0)
            cluster.primaries = [A, C, D]
            cluster.replay.on_view(view_with(A, C, D))
            cluster.gate.set()
            await until(lambda: not cluster.store.owners())
            assert all(cluster.taken[node] == {name_of(1): set_of(1)} for node in (A, C, D))
            assert cluster.store.statistics().delivered == 1

    asyncio.run(scenario())


# Bounds


def test_deliveries_are_bounded():
    """A returning node is not overloaded, and the sender holds only a few packets in memory."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.gate.clear()
            value = versions.event(b"", (), 1, 1, payload=bytes(10_000))
            cluster.primaries = owners = [NodeId(f"n{number}") for number in range(7)]
            for owner in owners:
                cluster.store.add_sets(
                    owner, [(key_of(number), name_of(number), value) for number in range(700)]
                )
            cluster.replay.on_view(view_with(A, *owners))
            most = hint_replay.OWNERS_MAX * hint_replay.PACKETS_MAX
            await until(lambda: cluster.in_flight == most)
            assert len(cluster.replay.statistics().delivering) == hint_replay.OWNERS_MAX
            cluster.gate.set()
            await until(lambda: not cluster.store.owners())
            assert cluster.most == most
            assert cluster.bytes_most <= hint_replay.PACKET_BYTES_MAX + len(value)
            assert cluster.replay.statistics().items == 7 * 700

    asyncio.run(scenario())


# Waiting


def test_wait_ends_when_the_hints_present_at_its_start_are_delivered():
    """It ignores hints added meanwhile, or a busy node could never be taken out of service."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            added = 0

            async def add_more_hints(node: NodeId) -> None:
                nonlocal added
                added += 1
                cluster.store.add_sets(B, [item_of(1000 + added), item_of(1)])

            cluster.on_push = add_more_hints
            assert await cluster.replay.wait(0)
            cluster.store.add_sets(B, [item_of(number) for number in range(50)])
            cluster.replay.on_view(view_with(A, B))
            assert await cluster.replay.wait(10)
            assert set(map(name_of, range(50))) <= set(cluster.taken[B])
            assert cluster.store.statistics().present > 0
            cluster.on_push = None

    asyncio.run(scenario())


def test_wait_cuts_a_long_backoff_short():
    """While a caller waits, failed deliveries are retried every second."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            cluster.store.add_sets(B, [item_of(1)])
            cluster.away = [B]
            cluster.replay.on_view(view_with(A, B))
            await until(
                lambda: B in cluster.replay._deliveries and cluster.replay._deliveries[B].rounds_begun > 0
            )
            await until(lambda: not cluster.replay.statistics().delivering)
            cluster.replay._deliveries[B].due_ns = 1 << 62
            cluster.away = []
            assert await cluster.replay.wait(10)

    asyncio.run(scenario())


def test_wait_for_undeliverable_hints_times_out():
    """One hint is for a node that stays down, and the other needs an unreadable local record."""

    async def scenario() -> None:
        async with running(Cluster()) as cluster:
            add_keys(cluster.store, C, [1])
            cluster.local[key_of(1)] = None
            cluster.store.add_sets(B, [item_of(1)])
            cluster.replay.on_view(view_with(A, C, down=[B]))
            assert not await cluster.replay.wait(0.2)
            assert cluster.store.statistics().present == 2
            assert cluster.replay.statistics().unreadable > 0

    asyncio.run(scenario())


@pytest.mark.deep
def test_a_hundred_thousand_keys_are_delivered_in_seconds(tmp_path: Path):
    """A node that was down for a minute must catch up quickly."""

    async def scenario() -> None:
        engine = LogEngine.open(f"{tmp_path}/hints", partitions=65536)
        async with running(Cluster(engine)) as cluster:
            for first in range(0, 100_000, 500):
                add_keys(cluster.store, B, range(first, first + 500))
            cluster.keep(*range(100_000))
            began = asyncio.get_running_loop().time()
            cluster.replay.on_view(view_with(A, B))
            await until(lambda: not cluster.store.owners())
            assert asyncio.get_running_loop().time() - began < 20
            assert len(cluster.taken[B]) == 100_000
        engine.close()

    asyncio.run(scenario())


def test_a_hint_of_an_unreadable_record_does_not_wait_for_the_next_exchange():
    async def scenario() -> None:
        async with nodes.Cluster(3) as cluster:
            await cluster.isolate("n3", "n1", "n2")
            assert (await cluster.set("n1", b"k", b"v")).ok
            engine, digest = cluster.node("n1").engine, cluster.digest(b"k")
            engine.remove(digest)
            engine.spoil(digest)
            await cluster.heal()
            await cluster.wait_until(cluster.no_hints, within_s=10)
            assert cluster.values("n3", b"k") == [b"v"]

    nodes.run(scenario())
