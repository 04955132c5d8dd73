"""A cluster of simulated nodes: forms it, and checks whether its layouts and replicas agree.

Profiles, the campaign, scenarios and the testbed all run on a ``SimCluster``. Its checks look directly into
the nodes' objects, without sending messages.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import permutations
from typing import Any

import msgspec

from sadik.api.full_node import FullNode
from sadik.errors import Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import digest, typed, versions
from sadik.members.layout import REPLICAS_DEFAULT
from sadik.members.layout_change import LayoutChange
from sadik.node.buckets.registry import BucketProperties
from sadik.node.quorums.options import RequestOptions
from sadik.sim.exact.steps import STRONG_BUCKET
from sadik.sim.history import StoredSet
from sadik.sim.nodes.elements import shown_elements
from sadik.sim.nodes.node import SimNode
from sadik.sim.nodes.witness import BUCKET, Witness, address_of
from sadik.sim.records.trace import EventLog
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.loop import SimulationError, VirtualLoop, run
from sadik.sim.runtime.network import Network
from sadik.sim.runtime.outside import true_ms
from sadik.sim.runtime.path import LinkConditions
from sadik.sim.shape import Shape

_POLL_S = 0.01
_BUCKETS_PER_BATCH = 200
_LAST_DIGEST = b"\xff" * 16


class NotInTime(SimulationError):
    """A condition that the simulation waited for did not hold before its deadline."""


class SimCluster:
    """Starts and stops the simulated nodes of one run, and checks whether they agree.

    Args:
        sync_s: The mean duration of an fsync, which is distributed exponentially; or a function that returns
            the duration of the next one.
        watched: Whether ``witness`` records what nodes store.

    Attributes:
        nodes: The nodes by name, in order.
        lost: The names of the nodes that never come back.
        forgets: Whether tombstones may be old enough to be purged. Each node purges them at its own time.
    """

    def __init__(
        self,
        shape: Shape,
        loop: VirtualLoop,
        trace: EventLog,
        seed: str,
        *,
        conditions: LinkConditions | None = None,
        disks: dict[str, SimFiles] | None = None,
        sync_s: float | Callable[[], float] = 0.001,
        with_http: bool = False,
        watched: bool = True,
    ) -> None:
        self.shape = shape
        self.loop = loop
        self.trace = trace
        trace.names.hasher = shape.hasher
        self.network = Network(loop, random.Random(f"{seed}/network"), trace, conditions)
        self.witness = Witness(lambda: true_ms(loop))
        syncs = _sync_time_source(sync_s, random.Random(f"{seed}/sync"))
        self.lost: list[str] = []
        self.forgets = False
        configs = {str(config.member): config for config in shape.process_configs(everybody=bool(disks))}
        self.nodes = {
            name: SimNode(
                name,
                config.peer.host,
                config,
                loop=loop,
                network=self.network,
                trace=trace,
                witness=self.witness if watched else None,
                seed=seed,
                disk=disks[name] if disks and name in disks else SimFiles(),
                sync_s=syncs,
                with_http=with_http,
            )
            for name, config in configs.items()
        }

    # Membership.

    def up(self) -> list[SimNode]:
        """The nodes that serve and are not paused, in order."""
        return [node for node in self.nodes.values() if node.up and not node.process.paused]

    def is_linked(self) -> bool:
        """Whether every node that serves has links to all others."""
        up = self.up()
        return all(
            machine.node.transport.is_up(NodeId(other.name), lane)
            for machine in up
            for other in up
            if other is not machine
            for lane in (0, 1)
        )

    def layouts(self) -> list[str]:
        """The distinct digests of the layouts that the serving nodes have."""
        return list(dict.fromkeys(str(machine.node.members.state.layout.digest) for machine in self.up()))

    def is_agreed(self) -> bool:
        """Whether nodes have links to each other and one layout, and know who is down."""
        up = self.up()
        names = {machine.name for machine in up}
        if len(self.layouts()) > 1 or not self.is_linked():
            return False
        for machine in up:
            view = machine.node.members.view
            if any((str(node) in names) != is_up for node, is_up in zip(view.nodes, view.up, strict=True)):
                return False
        return True

    def is_ready(self) -> bool:
        """Whether all nodes serve and agree, apart from the lost ones."""
        return len(self.up()) >= len(self.nodes) - len(self.lost) and self.is_agreed()

    # Stored data.

    def preference(self, key: bytes) -> list[str]:
        """The preference list of a key: the N primaries, then all other nodes of the layout."""
        view = self.up()[0].node.members.view
        partition = view.partition_of(self.shape.digest(key))
        return [str(node) for node in view.preference(partition, len(view.nodes))]

    def stored_sets(self, node: FullNode) -> dict[bytes, bytes | None]:
        """A node's version sets of bucket 0, by key; None for an unreadable record."""
        sets: dict[bytes, bytes | None] = {}
        bucket = node.buckets.get(BUCKET)
        for entry in entries_of(node.engine):
            name = bytes(entry.name)
            if not name:
                # An unreadable record has only its digest.
                name = digest.address_name(BUCKET, self._key_of_digest(bytes(entry.digest)))
            owner, key = address_of(name)
            if entry.space != bucket.space or owner != BUCKET:
                continue
            if entry.value is None:
                sets[key] = None
            elif visible := above(bucket.flushed_at, bytes(entry.value)):
                sets[key] = visible
        return sets

    def _key_of_digest(self, key_digest: bytes) -> bytes:
        """The written key that has this digest, or the digest itself if there is none."""
        for key in dict.fromkeys(minted.key for minted in self.witness.minted):
            if self.shape.digest(key) == key_digest:
                return key
        return key_digest

    def hints(self) -> int:
        """Count the hints at the serving nodes, without those for lost nodes."""
        return sum(
            share.hints
            for machine in self.up()
            for owner, share in machine.node.hints.owners().items()
            if str(owner) not in self.lost
        )

    def in_flight(self) -> int:
        """Count the unfinished batches at the serving nodes."""
        return sum(len(machine.node.batches) for machine in self.up())

    def in_doubt(self) -> list[str]:
        """The serving nodes of the layout whose engines may have lost unknown records."""
        return [
            machine.name
            for machine in self.up()
            if machine.node.engine.in_doubt and machine.node.members.view.me >= 0
        ]

    def is_moving(self) -> bool:
        """Whether any serving node still has a layout change in progress."""
        return not all(machine.node.members.state.layout.is_settled for machine in self.up())

    def differences(self, *, rot: bool) -> list[bytes]:
        """The keys whose primaries differ, or that a node holds without being a primary.

        Only serving nodes and unexpired values count (``StoredSet.lasting``).

        Args:
            rot: Whether an unreadable record counts as a difference. Nodes repair it only after a read.
        """
        up = self.up()
        held = {machine.name: self.stored_sets(machine.node) for machine in up}
        view = up[0].node.members.view
        now_ms = min(machine.clock.wall_ms() for machine in up)
        differing = []
        for key in sorted({key for holding in held.values() for key in holding}):
            key_digest = self.shape.digest(key)
            n = view.effective_n(self.shape.n)
            primaries = [str(node) for node in view.preference(view.partition_of(key_digest), n)]
            sets = [held[name].get(key, b"") for name in primaries if name in held]
            known = [encoded for encoded in sets if encoded is not None]
            is_elsewhere = any(key in held[name] for name in held if name not in primaries)
            if is_elsewhere or (rot and len(known) < len(sets)):
                differing.append(key)
            elif any(encoded != known[0] for encoded in known):
                is_typed = any(map(typed.is_typed, known))
                lasting = [
                    typed.look(encoded, 0, now_ms)
                    if is_typed
                    else StoredSet.decode(key, encoded).lasting(now_ms, forgets=self.forgets)
                    if encoded
                    else ()
                    for encoded in known
                ]
                if any(content != lasting[0] for content in lasting):
                    differing.append(key)
        return differing + self._differing_elements(now_ms)

    def _differing_elements(self, now_ms: int) -> list[bytes]:
        """The elements whose primaries differ, or that a node holds without being a primary."""
        up = self.up()
        held = {machine.name: shown_elements(machine.node, now_ms) for machine in up}
        view = up[0].node.members.view
        n = view.effective_n(self.shape.n)
        differing = []
        for name, key_digest in sorted(
            {(name, element[0]) for elements in held.values() for name, element in elements.items()}
        ):
            primaries = [str(node) for node in view.preference(view.partition_of(key_digest), n)]
            holders = {holder: elements[name][1] for holder, elements in held.items() if name in elements}
            expected = {holder for holder in primaries if holder in held}
            if holders.keys() != expected or len(set(holders.values())) > 1:
                differing.append(name)
        return differing

    # Waiting.

    async def wait_until(self, condition: Callable[[], bool], what: str, within_s: float) -> None:
        """Let time pass until a condition holds.

        Raises:
            NotInTime: The condition is still false after ``within_s``.
        """
        deadline_s = self.loop.now_s + within_s
        while not condition():
            if self.loop.now_s >= deadline_s:
                raise NotInTime(f"timed out after {within_s} s waiting until {what}")
            await asyncio.sleep(_POLL_S)

    async def wait_for(self, works: Collection[asyncio.Task[Any]], what: str, within_s: float) -> None:
        """Let time pass until the tasks are done. Their exceptions are not raised here.

        Raises:
            NotInTime: A task still runs after ``within_s``.
        """
        late = (await asyncio.wait(works, timeout=within_s))[1] if works else ()
        if late:
            raise NotInTime(f"timed out after {within_s} s waiting until {what}")

    # Start and stop.

    def start(self) -> None:
        """Start every machine."""
        for node in self.nodes.values():
            node.start()

    async def form(self, *, as_star: bool = False) -> None:
        """Bootstrap the cluster on empty disks, join the other nodes, and commit a layout without spares.

        Args:
            as_star: Let nodes link only to the founder, for a cluster that is stopped afterwards. A full mesh
                costs far more. The shape must need no data from any other node.
        """
        names = self.shape.names
        first, *others = self.nodes.values()
        if as_star:
            for sender, receiver in permutations(others, 2):
                self.network.close_path(sender.host, receiver.host)

        def have_met() -> bool:
            if len(self.up()) < len(self.nodes):
                return False
            return not first.node.members.absent() if as_star else self.is_linked()

        def have_layout() -> bool:
            if as_star:
                counts = {len(machine.node.members.present()) for machine in self.up()}
                return counts == {len(names)} and len(self.layouts()) == 1 and not self.is_moving()
            return not self.is_moving() and self.is_agreed()

        self.start()
        await self.wait_until(have_met, "the nodes have discovered each other", 60)
        await self.wait_until(lambda: first.node.members.present() >= {*names}, "all nodes are members", 60)
        if self.shape.nodes > 1:
            await self.act(first, lambda node: _join_all(node, self.shape))
        await self.wait_until(have_layout, "all nodes have the layout", 60)
        # The other nodes have joined with all of their processes.
        if self.shape.processes and (count := self.shape.processes[0]) > 1:
            await self.act(first, lambda node: node.members.commits.divide(node.members.me, count))
            await self.wait_until(
                lambda: self.is_agreed() and not self.is_moving(), "rebalancing has finished", 60
            )
        properties = BucketProperties(n=self.shape.n, r=self.shape.r or None, w=self.shape.w or None)
        if properties != BucketProperties():
            properties = msgspec.structs.replace(properties, slots=self.shape.slots or msgspec.UNSET)
            await self.act(first, lambda node: node.bucket_changes.set_properties(BUCKET, properties))
            await self.wait_until(
                lambda: all(
                    machine.node.buckets.get(BUCKET).properties == properties for machine in self.up()
                ),
                "all nodes know the bucket",
                60,
            )
        if self.shape.exact_n:
            await self.act(first, lambda node: _make_strong(node, self.shape.exact_n))
            await self.wait_until(
                lambda: self.is_agreed() and not self.is_moving(), "rebalancing has finished", 60
            )
        if self.shape.crowd:
            await self.act(first, lambda node: _create_idle_buckets(node, self.shape.crowd), 600)
            await self.wait_until(
                lambda: len({machine.node.buckets.digest() for machine in self.up()}) == 1,
                "all nodes know the filler buckets",
                600,
            )

    async def act(self, node: SimNode, work: Callable[[FullNode], Any], within_s: float = 30) -> Any:
        """Run an operator's coroutine in a node's process, and return its result."""
        task = self.loop.spawn(node.process, work(node.node), "operator")
        await self.wait_for([task], f"the operator's command on {node.name} has finished", within_s)
        return task.result()

    async def stop(self) -> None:
        """Stop all nodes in an orderly way."""
        for node in self.nodes.values():
            if node.alive:
                node.stop()
        await self.wait_until(
            lambda: not any(node.alive for node in self.nodes.values()), "all nodes have stopped", 60
        )


def _sync_time_source(time_s: float | Callable[[], float], rng: random.Random) -> Callable[[], float]:
    if not isinstance(time_s, float | int):
        return time_s
    return lambda: rng.expovariate(1 / time_s) if time_s else 0.0


async def _join_all(node: FullNode, shape: Shape) -> None:
    for number, name in enumerate(shape.names[1 : shape.nodes], 1):
        # The operator's command also counts the node's processes, and plans the whole layout each time.
        if shape.is_large and len(shape.processes) <= number < shape.nodes - 1:
            node.members.stage(LayoutChange("join", NodeId(name)))
        else:
            document = await node.administration.stage({"action": "join", "node": name})
    await node.administration.commit(document["version"], force=False)


async def _make_strong(node: FullNode, n: int) -> None:
    """Create the strongly consistent bucket, and wait until all of its partitions have leaders."""
    with suppress(Unavailable):
        await node.bucket_changes.set_properties(STRONG_BUCKET, BucketProperties(n=n, consistent=True))
    await node.strong_records.wait_until_open(STRONG_BUCKET, RequestOptions(timeout_ms=20_000))


async def _create_idle_buckets(node: FullNode, count: int) -> None:
    """Create ``count`` buckets with one key each."""
    names = [digest.address_name(b"crowd-%05d" % number, b"key") for number in range(count)]
    for first in range(0, count, _BUCKETS_PER_BATCH):
        batch = columns.Batch()
        for name in names[first : first + _BUCKETS_PER_BATCH]:
            assert batch.append(columns.SET, name, b"value")
        answered = asyncio.Event()
        node.batches.submit(batch, [batch.count], partial(_on_answered, answered))
        await answered.wait()
        assert set(batch.status[: batch.count]) == {columns.OK}, "cannot write the filler buckets"


def _on_answered(answered: asyncio.Event, batch: columns.Batch, runs: Sequence[int]) -> None:
    answered.set()


def above(flushed_at: int, encoded: bytes) -> bytes:
    """A version set without the values that a flush with the timestamp ``flushed_at`` hides."""
    if not flushed_at:
        return encoded
    entries, values = versions.decode(encoded)
    kept = [value for value in values if value.stamp > flushed_at]
    if not kept and versions.timestamp_max(encoded) <= flushed_at:
        return b""
    return encoded if len(kept) == len(values) else versions.encode(entries, kept)


def entries_of(engine: Any) -> Iterator[Any]:
    """All records of an engine."""
    after = b""
    while page := engine.scan(after, _LAST_DIGEST, 512):
        yield from page
        after = page[-1].digest


_formed: dict[Shape, dict[str, SimFiles]] = {}

FORMED_S = 60.0
"""The virtual time between the forming of a cluster and a run on copies of its disks."""


def formed_disks(shape: Shape) -> dict[str, SimFiles]:
    """Copy the disks of a newly formed and stopped cluster of this shape. Returns them by node name."""
    # An orderly stop syncs everything in each mode.
    shape = replace(shape, sync="always")
    if shape not in _formed:
        _formed[shape] = _form(shape)
    return {name: disk.fork() for name, disk in _formed[shape].items()}


@contextmanager
def without_logs() -> Iterator[None]:
    """Silence the logs of nodes within the block."""
    logger = logging.getLogger("sadik")
    before = logger.level
    logger.setLevel(logging.CRITICAL + 1)
    try:
        yield
    finally:
        logger.setLevel(before)


def _form(shape: Shape) -> dict[str, SimFiles]:
    loop = VirtualLoop(random.Random("formation"))

    async def main() -> dict[str, SimFiles]:
        trace = EventLog(loop.time)
        cluster = SimCluster(shape, loop, trace, "formation")
        # These steps move data between nodes other than the founder.
        needs_mesh = shape.n != REPLICAS_DEFAULT or shape.exact_n or shape.crowd or shape.processes
        await cluster.form(as_star=shape.is_large and not needs_mesh)
        await cluster.stop()
        return {name: node.disk for name, node in cluster.nodes.items()}

    with without_logs():
        return run(main(), lambda: loop)
