"""Invariants of whole clusters under seeded faults.

During the faults, every reply is truthful. After healing, every acknowledged write is present or was causally
replaced (D2), no refused write is present (D3), all replicas are equal (C1), and no dot identifies two values
(D1).
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from typing import NamedTuple

import pytest

from sadik.commands.execution.sibling_values import SiblingValues
from sadik.errors import InvalidRequest, SadikError
from sadik.ids import NodeId
from sadik.node.quorums.options import RequestOptions
from sadik.sim.runtime.files import SimFiles
from tests.node.cluster import (
    GET,
    SET,
    Cluster,
    Ledger,
    Operation,
    Request,
    RunningNode,
    run,
)


def test_anti_entropy_repairs_writes_of_a_coordinator_killed_between_its_sends() -> None:
    """One replica has the write and the other does not. There is no hint, and the key may never be read, so
    only anti-entropy finds it."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            rng = random.Random(1)
            reached = 0
            for number in range(100):
                coordinator, other, missed = rng.sample(cluster.names, 3)
                cluster.network.cut_one_way(NodeId(coordinator), NodeId(missed))
                request = cluster.submit(coordinator, [(SET, b"key-%d" % number, b"v%d" % number)])
                for _ in range(20):
                    if cluster.holds(other, b"key-%d" % number):
                        reached += 1
                        break
                    await cluster.turns(1)
                disk = cluster.crash(coordinator)
                assert not cluster.holds(missed, b"key-%d" % number)
                assert not request.done or request.replies[0] is not None
                cluster.network.heal()
                await cluster.restart(coordinator, files=disk)
            assert reached == 100
            await cluster.wait_until(cluster.no_hints)
            assert len(cluster.differences()) > 50
            for name in cluster.names:
                await cluster.repair(name)
                if name == "n1":
                    repaired = cluster.node(name).anti_entropy.statistics().total.keys_repaired
                    assert repaired > 0
            assert cluster.equal(), cluster.differences()
            for name in cluster.names:
                assert len(cluster.local_replica(name)) == 100

    run(scenario())


def test_cluster_full_of_expired_values_frees_space_by_itself() -> None:
    """Removing an expired value writes the rest of its version set, which must also work on a full disk."""

    async def scenario() -> None:
        sizes = {"value_bytes_max": 1 << 17, "set_bytes_max": 1 << 18}
        async with Cluster(3, engine="log", storage={"segment_bytes_max": 1 << 20}, limits=sizes) as cluster:
            for disk in cluster.disks.values():
                disk.capacity_bytes = 6 << 20
            client = cluster.connect("n1")
            count = 0
            for size in (50_000, 100):
                while await client.call(b"SET", b"k%d" % count, bytes(size), b"EX", b"30") == b"+OK\r\n":
                    count += 1
            assert count > 50
            # Garbage collection runs once a minute.
            await cluster.pass_s(150)
            assert min(disk.unused_bytes() for disk in cluster.disks.values()) > 4 << 20
            assert await client.call(b"SET", b"k", bytes(50_000)) == b"+OK\r\n"

    run(scenario())


def test_periodic_anti_entropy_makes_replicas_equal() -> None:
    """Without a request, it repairs within a cycle or two what neither hints nor read repair reach."""

    async def scenario() -> None:
        async with Cluster(3, engine="log", exchange_interval_ms=2000) as cluster:
            keys = [b"key-%d" % number for number in range(200)]
            await cluster.answer(cluster.submit("n1", [(SET, key, b"v") for key in keys]))
            cluster.crash("n2")
            await cluster.restart("n2", files=SimFiles())
            assert cluster.local_replica("n2") == {}
            await cluster.wait_until(cluster.equal, "all are equal", within_s=10.0)
            assert len(cluster.local_replica("n2")) == 200
            # Once the replicas are equal, it repairs nothing.
            before = [
                cluster.node(name).anti_entropy.statistics().total.keys_repaired for name in cluster.names
            ]
            await cluster.pass_s(6.0)
            after = [cluster.node(name).anti_entropy.statistics() for name in cluster.names]
            assert [statistics.total.keys_repaired for statistics in after] == before
            assert sum(statistics.rounds for statistics in after) > 3

    run(scenario())


def test_anti_entropy_repairs_the_loss_of_a_hint_store() -> None:
    """Hints are an optimization: without them the owner still gets the writes, only later."""

    async def scenario() -> None:
        async with Cluster(3, engine="log") as cluster:
            await cluster.kill("n3")
            keys = [b"key-%d" % number for number in range(100)]
            assert all(
                reply.ok
                for reply in await cluster.answer(cluster.submit("n1", [(SET, k, b"v") for k in keys]))
            )
            disk = cluster.crash("n1")
            for path in disk.paths():
                if "/hints/" in path:
                    disk.remove(path)
            await cluster.restart("n1", files=disk)
            assert cluster.hints("n1") == {}
            await cluster.restart("n3")
            await cluster.pass_s(1.0)
            assert cluster.local_replica("n3") == {}
            await cluster.settle()
            assert len(cluster.local_replica("n3")) == 100

    run(scenario())


# Seeded histories.


class Written(NamedTuple):
    """A client's write: its reported outcome, and the values that the client had seen before it."""

    outcome: str
    replaced: frozenset[bytes]
    is_delete: bool = False


class History:
    """All writes by key and value. Each value is written once, and a delete has a unique name as its value.

    Attributes:
        outcomes: The number of writes with each outcome.
    """

    def __init__(self) -> None:
        self.outcomes: Counter[str] = Counter()
        self._writes: dict[bytes, dict[bytes, Written]] = {}

    def note(self, key: bytes, value: bytes, written: Written) -> None:
        self._writes.setdefault(key, {})[value] = written
        self.outcomes[written.outcome] += 1

    def _covered(self, writes: dict[bytes, Written], present: set[bytes]) -> set[bytes]:
        """Values that are present, or that a present value has replaced, directly or transitively."""
        found: set[bytes] = set()
        waiting = sorted(present)
        waiting += [
            value for value, write in writes.items() if write.is_delete and write.outcome != "refused"
        ]
        while waiting:
            value = waiting.pop()
            if value not in found:
                found.add(value)
                waiting += sorted(writes[value].replaced) if value in writes else []
        return found

    def check(self, key: bytes, present: set[bytes], *, exact: bool) -> None:
        """Check the values of a key once the cluster has settled.

        Args:
            exact: The replaced values are known exactly, so none of them may be present.
        """
        writes = self._writes.get(key, {})
        assert present <= set(writes), f"{key!r}: never written: {present - set(writes)}"
        refused = {value for value in present if writes[value].outcome == "refused"}
        assert not refused, f"{key!r}: refused, and there: {refused}"
        acknowledged = {value for value, write in writes.items() if write.outcome == "ok"}
        lost = acknowledged - self._covered(writes, present)
        assert not lost, f"{key!r}: acknowledged, and lost: {sorted(lost)}; there are {sorted(present)}"
        if exact:
            replaced = {old for value in acknowledged for old in writes[value].replaced}
            assert not replaced & present, f"{key!r}: replaced, and there again: {sorted(replaced & present)}"


class Pending(NamedTuple):
    """A batch that was submitted, with (key, value) of its writes."""

    life: RunningNode
    request: Request
    operations: list[Operation]
    notes: list[tuple[bytes, bytes]]


class Campaign:
    """Random requests and faults on one cluster.

    One node at a time dies: its process (``kill``), its machine (``power``, which keeps or loses unsynced
    data at random), or once its disk too (``wipe``).

    Some keys are written by blind SETs, which replace whatever their coordinator holds. Others are written as
    over HTTP, where a write replaces exactly the values in its context.
    """

    def __init__(self, cluster: Cluster, seed: int, death: str) -> None:
        self._cluster = cluster
        self.death = death
        self.rng = random.Random(seed)
        self.history = History()
        self.ledger = Ledger()
        self.plain = [b"plain-%d" % number for number in range(4)]
        self.exact = [b"exact-%d" % number for number in range(4)]
        self._open: list[Pending] = []
        self._clients: dict[asyncio.Task[None], RunningNode] = {}
        self._begun: dict[bytes, list[bytes]] = {}
        self._number = 0
        self._down = ""

    def _value(self) -> bytes:
        self._number += 1
        return b"value %d" % self._number

    # Requests.

    def submit(self, name: str) -> None:
        """Submit blind SETs and GETs in one batch."""
        operations: list[Operation] = []
        notes = []
        for key in self.rng.choices(self.plain, k=self.rng.randint(1, 4)):
            if self.rng.random() < 0.4:
                operations.append((GET, key, b""))
                continue
            value = self._value()
            operations.append((SET, key, value))
            notes.append((key, value))
            self._begun.setdefault(key, []).append(value)
        self._open.append(
            Pending(self._cluster.running[name], self._cluster.submit(name, operations), operations, notes)
        )

    def _begin(self, name: str, key: bytes, *, blind: float = 0.4) -> None:
        coroutine = self.client(self._cluster.running[name], self._cluster.plain(name), key, blind)
        self._clients[self._cluster.loop.create_task(coroutine)] = self._cluster.running[name]

    async def client(self, life: RunningNode, values: SiblingValues, key: bytes, blind: float) -> None:
        """Read a key and write it with the context. With the probability ``blind``, skip the read."""
        value = self._value()
        options = RequestOptions(timeout_ms=600)
        choice = self.rng.random()
        written = Written("unknown", frozenset(), is_delete=choice < 0.15)
        context: bytes | None = None
        try:
            if choice < 1 - blind:
                read = await values.read(b"0", key, options)
                context = read.context or None
                written = written._replace(replaced=frozenset(sibling.payload for sibling in read.siblings))
        except (SadikError, OSError):
            return
        try:
            if written.is_delete:
                await values.delete(b"0", key, context=context, options=options)
            else:
                await values.write(b"0", key, value, context=context, metadata=b"", options=options)
            outcome = "ok"
        except asyncio.CancelledError:
            # A dead node may never answer.
            self.history.note(key, value, written)
            raise
        except (SadikError, OSError) as error:
            outcome = "unknown" if getattr(error, "maybe_applied", True) else "refused"
            if isinstance(error, InvalidRequest):
                outcome = "refused"
        if life.files.dead:
            outcome = "unknown"
        self.history.note(key, value, written._replace(outcome=outcome))

    def collect(self) -> None:
        """Record the outcomes of answered requests. Those on a dead node are unknown."""
        still_open = []
        for pending in self._open:
            if not pending.request.done and not pending.life.files.dead:
                still_open.append(pending)
                continue
            replies = [
                reply
                for (kind, _, _), reply in zip(pending.operations, pending.request.replies, strict=True)
                if kind == SET
            ]
            for (key, value), reply in zip(pending.notes, replies, strict=True):
                # It replaced its coordinator's value, which may be any write that began before this one
                # ended.
                replaced = frozenset(self._begun[key]) - {value}
                outcome = "unknown"
                if reply is not None and not reply.unknown:
                    outcome = "ok" if reply.ok else "refused"
                self.history.note(key, value, Written(outcome, replaced))
        self._open = still_open
        for task in [task for task in self._clients if task.done()]:
            del self._clients[task]
            task.result()

    # Faults.

    async def fault(self) -> None:
        """Inject a fault, or end one."""
        cluster, rng = self._cluster, self.rng
        kind = rng.random()
        if kind < 0.25:
            first, second = (NodeId(name) for name in rng.sample(cluster.names, 2))
            cluster.network.cut_one_way(first, second)
            if rng.random() < 0.5:
                cluster.network.cut_one_way(second, first)
        elif kind < 0.5:
            cluster.network.heal()
        elif not self._down:
            self._down = rng.choice(cluster.names)
            disk = cluster.crash(self._down)
            if self.death == "power":
                disk.power_cut(rng)
        else:
            name, self._down = self._down, ""
            files = None
            if self.death == "wipe":
                self.death, files = "kill", SimFiles()
            await cluster.restart(name, files=files, agreed=False, offset_ms=rng.choice((0, 0, -150, 150)))
            # Bugs are most likely while a restarted node may lack data that it once had.
            polls_left = rng.choice((0, 60))
            while polls_left and not any(
                cluster.sees(name, other) for other in cluster.names if other != name
            ):
                polls_left -= 1
                await cluster.pass_s(0.01)
            for key in self.exact:
                self._begin(name, key, blind=0.8)

    # The scenario.

    async def run(self, steps: int) -> None:
        cluster, rng = self._cluster, self.rng
        cluster.delay = lambda: rng.choice((0.0, 0.0002, 0.001, 0.005))
        for _ in range(steps):
            live = sorted(cluster.running)
            for _ in range(rng.randint(1, 3)):
                self.submit(rng.choice(live))
            for _ in range(rng.randint(0, 3)):
                self._begin(rng.choice(live), rng.choice(self.exact))
            if rng.random() < 0.3:
                await self.fault()
            await cluster.pass_s(rng.choice((0.0, 0.002, 0.01, 0.1, 0.4)))
            self.collect()
            self.ledger.look(cluster)
        await self.end()

    async def end(self) -> None:
        """Heal all faults, wait for the open requests, and check the history."""
        cluster = self._cluster
        cluster.delay = None
        cluster.network.heal()
        if self._down:
            await cluster.restart(self._down, agreed=False)
        await cluster.wait_until(
            lambda: all(task.done() or life.files.dead for task, life in self._clients.items())
        )
        await cluster.wait_until(
            lambda: all(pending.request.done or pending.life.files.dead for pending in self._open)
        )
        self.collect()
        for task in self._clients:
            task.cancel()
        await cluster.settle()
        self.ledger.look(cluster)
        for key in self.plain + self.exact:
            for name in cluster.preference(key)[:3]:
                self.history.check(key, set(cluster.values(name, key)), exact=key in self.exact)
            record = await cluster.read(self.rng.choice(cluster.names), key, options=RequestOptions(r=3))
            assert not isinstance(record, SadikError)
            found = {value.payload for value in record.siblings()}
            self.history.check(key, found, exact=key in self.exact)


async def campaign(nodes: int, seed: int, death: str, steps: int) -> None:
    storage = {"sync": "always" if death == "power" else "interval"}
    async with Cluster(nodes, engine="log", seed=seed, partitions=8, storage=storage) as cluster:
        workload = Campaign(cluster, seed, death)
        await workload.run(steps)
        assert workload.history.outcomes["ok"] > steps // 2, workload.history.outcomes


@pytest.mark.sampled
@pytest.mark.parametrize("death", ["kill", "power", "wipe"])
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", [1, 2])
def test_acknowledged_writes_survive_cuts_and_crashes_in_any_order(nodes: int, death: str, seed: int) -> None:
    """One node at a time may die, and links break at random. No reply is false, and all replicas converge."""
    run(campaign(nodes, seed, death, 30))


@pytest.mark.torture
@pytest.mark.parametrize("seed", range(100, 300))
def test_acknowledged_writes_survive_cuts_and_crashes_over_many_seeds(seed: int) -> None:
    """The same, with more seeds and longer runs."""
    run(campaign(3 + seed % 4, seed, ("kill", "power", "wipe")[seed % 3], 120))
