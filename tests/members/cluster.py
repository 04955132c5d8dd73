"""The membership of a few nodes over simulated links, without the rest of a node.

The links run in virtual time. The membership has a manual clock, and gossips only when the test begins a
round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from sadik.comms.links import GRACE_MS, PAUSES
from sadik.comms.messages import DATA
from sadik.comms.peers import Peers
from sadik.comms.transport import Identity
from sadik.config import ClusterConfig
from sadik.errors import ProtocolError, StorageError, StorageFull
from sadik.ids import NodeId
from sadik.members.bootstrap import JoinAnswer, NodeInfo, SeedLinks, join
from sadik.members.layout_change import LayoutChange
from sadik.members.membership import Membership
from sadik.members.summary import TableSummary
from sadik.settings import Address
from sadik.sim.runtime.outside import NodeClock, SeededEntropy
from tests.clocks import HandClock
from tests.network import ScriptedNetwork, SimulatedLinks, pass_ms

CLUSTER_ID = "c" * 32
CONFIG = ClusterConfig(gossip_interval_ms=3_600_000)

NAMES = ("amber", "birch", "cedar", "dahlia", "elder")


def at_once(work: Callable[[], object], done: Callable[[None], None]) -> None:
    """Run a computation synchronously."""
    work()
    done(None)


class _SeedLinks(SeedLinks, SimulatedLinks):
    """Simulated links that also serve a node without an identity record."""


class End(Peers):
    """One process's end of the network. Its host is its address, because two processes may share a node id.

    Attributes:
        calls: (node, kind, length) of each call that it has made.
        refusals: The reasons for which other nodes refused its links.
    """

    def __init__(self, network: ScriptedNetwork, identity: Identity, port: int) -> None:
        self.network = network
        self.address = Address("127.0.0.1", port)
        self.host = str(self.address)
        self.calls: list[tuple[NodeId, int, int]] = []
        self.refusals: list[str] = []
        self.transport = _SeedLinks(
            network,
            self.address,
            identity,
            None,
            CONFIG,
            host=self.host,
            clock=NodeClock(network.loop),
            entropy=SeededEntropy(port),
            payload_bytes_max=1 << 20,
        )
        super().__init__(self.transport)

    @property
    def links(self) -> dict[NodeId, Identity]:
        """The nodes that it is linked with."""
        return {node: link.identity for node, link in self.transport._up[DATA].items()}

    @property
    def wanted(self) -> dict[NodeId, Address]:
        """The nodes that it dials."""
        return {node: dial.address for (node, _), dial in self.transport._dials.items()}

    async def call(self, node: NodeId, kind: int, payload: bytes, **options: Any) -> bytes:
        self.calls.append((node, kind, len(payload)))
        return await super().call(node, kind, payload, **options)

    async def cut(self, other: End) -> None:
        """Cut the path to another process. Both notice at once."""
        self.network.cut(self.host, other.host)
        self.network.reset(self.host, other.host)
        await pass_ms(0)

    async def crash(self) -> None:
        """End all links, and free the address."""
        await pass_ms(0)
        self.network.crash(self.host)
        await self.transport.stop()
        await pass_ms(0)


async def settle() -> None:
    """Wait until every node has dialled again."""
    await pass_ms(PAUSES.longest_ms + 2 * GRACE_MS)


class Disk(dict[str, bytes]):
    """The values that a node persists across restarts."""

    def __init__(self) -> None:
        super().__init__()
        self.full = False

    def store(self, name: str, data: bytes) -> None:
        if self.full:
            raise StorageError("no room")
        self[name] = data


class Runner:
    """One process of a node."""

    def __init__(
        self,
        network: ScriptedNetwork,
        name: str,
        *,
        port: int,
        clock: HandClock,
        disk: Disk | None = None,
        directory: int | None = None,
        actor: int | None = None,
        founder: bool = False,
        await_layout: bool = False,
        seeds: tuple[int, ...] = (),
        shared: tuple[object, ...] = (),
        peer: str = "",
    ) -> None:
        node = NodeId(name)
        self.disk = Disk() if disk is None else disk
        entropy = SeededEntropy(port)
        info = NodeInfo(
            cluster="test",
            cluster_id=CLUSTER_ID,
            node=node,
            directory=port if directory is None else directory,
            actor=int.from_bytes(entropy.random_bytes(8), "big") if actor is None else actor,
            founder=founder,
            await_layout=await_layout,
            partitions=16,
            hash="blake3-128",
            host=name,
            zone="z1",
            capacity=100,
        )
        identity = Identity("test", CLUSTER_ID, node, info.actor, info.directory)
        self.end = End(network, identity, port)
        self.members = Membership(
            info,
            CONFIG,
            peers=self.end,
            transport=self.end.transport,
            clock=clock,
            entropy=entropy,
            stored=dict(self.disk),
            store=self.disk.store,
            compute=at_once,
            shared=shared,  # type: ignore[arg-type]
            seeds=tuple(Address("127.0.0.1", seed) for seed in seeds),
        )
        self.members.set_addresses(peer=peer or f"127.0.0.1:{port}", resp="127.0.0.1:1", http="127.0.0.1:2")
        self.members.start()
        self._on_not_admitted = self.end.transport.on_not_admitted
        self.end.transport.on_not_admitted = self._note_refusal
        self._starting = asyncio.create_task(self.end.transport.start())

    def _note_refusal(self, node: NodeId, reason: str) -> None:
        self.end.refusals.append(reason)
        self._on_not_admitted(node, reason)

    @property
    def states(self) -> dict[str, str]:
        return {member["node"]: member["state"] for member in self.members.members()}


class SharedWords:
    """A grow-only set of words."""

    def __init__(self, name: str, *words: str) -> None:
        self.name = name
        self.summary = TableSummary()
        self.words: set[str] = set()
        self._export = b""
        for word in words:
            self.add(word)

    def add(self, word: str) -> None:
        self.words.add(word)
        self.summary.put(word.encode(), word.encode())
        self._export = b""

    def digest(self) -> bytes:
        return self.summary.digest()

    def export(self, keys: Iterable[bytes] | None = None) -> bytes:
        if keys is not None:
            return b" ".join(sorted(keys))
        if not self._export:
            self._export = " ".join(sorted(self.words)).encode()
        return self._export

    def merge(self, data: bytes) -> bool:
        if data == b"full":
            raise StorageFull("no room")
        if not data.isascii():
            raise ProtocolError("not words")
        new = set(data.decode().split()) - self.words
        for word in new:
            self.add(word)
        return bool(new)


async def idle(*runners: Runner) -> None:
    """Wait until no gossip is in flight."""
    for _ in range(10_000):
        await pass_ms(1)
        if all(len(runner.members._tasks) <= 1 for runner in runners):
            return
    raise AssertionError("exchanges do not end")


async def started(count: int, *, clock: HandClock, network: ScriptedNetwork, **more: object) -> list[Runner]:
    """``count`` nodes that know of each other; the first is founder and seed."""
    runners = [Runner(network, NAMES[0], port=100, clock=clock, founder=True, **more)]  # type: ignore[arg-type]
    for number in range(1, count):
        runners.append(
            Runner(network, NAMES[number], port=100 + number, clock=clock, seeds=(100,), **more)  # type: ignore[arg-type]
        )
    await agreed(runners)
    return runners


async def agreed(runners: list[Runner]) -> None:
    """Run rounds of gossip until all nodes have the same members and layout."""
    await settle()
    for _ in range(40):
        await pass_ms(2 * GRACE_MS)
        await idle(*runners)
        if len({(r.members._table.digest(), r.members.state.digest()) for r in runners}) == 1:
            return
        for runner in runners:
            await runner.members.round()
    raise AssertionError("they do not agree")


async def committed(runners: list[Runner]) -> None:
    """Commit a layout of all nodes, and settle it."""
    first = runners[0].members
    for runner in runners[1:]:
        first.stage(LayoutChange("join", runner.members.me))
    await first.commit(first.plan())
    await idle(*runners)
    await moved(*runners)


async def moved(*runners: Runner) -> None:
    """Advance the layout through its rebalancing steps, as if all data had been copied."""
    first = runners[0].members
    while not first.state.layout.is_settled:
        first.advance(first.state.layout)
        await idle(*runners)


async def ended(*runners: Runner) -> None:
    for runner in runners:
        await runner.members.stop()


async def ask_seeds(
    network: ScriptedNetwork,
    seeds: tuple[int, ...],
    on_wait: Callable[[int], None] = lambda attempt: None,
    *,
    node: str = "fern",
    port: int = 900,
) -> JoinAnswer:
    """The answer to the JOIN of a new node. ``on_wait`` is called before each of its pauses."""
    joiner = End(network, Identity("test", "", NodeId(node), 9, 0), port)
    await joiner.transport.start()
    waits: list[float] = []

    async def pause(seconds: float) -> None:
        on_wait(len(waits))
        waits.append(seconds)
        assert len(waits) < 100
        await pass_ms(1000 * seconds)

    answer = await join(
        NodeId(node),
        peers=joiner,
        transport=joiner.transport,
        seeds=[Address("127.0.0.1", seed) for seed in seeds],
        entropy=SeededEntropy(1),
        pause=pause,
    )
    await joiner.crash()
    return answer
