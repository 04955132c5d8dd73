"""Two test environments for one suite: real TCP links, and a simulated network in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from sadik.comms.handshake import GREETING_BYTES_MAX, OutboundHandshake, keys_of
from sadik.comms.link import Link
from sadik.comms.links import Links
from sadik.comms.messages import BULK, DATA, LANES, Kind
from sadik.comms.peers import Peers
from sadik.comms.streams import StreamLinks
from sadik.comms.transport import Frame, Identity
from sadik.config import ClusterConfig
from sadik.env.certificates import Certificates
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.ids import NodeId
from sadik.kernels import frames
from sadik.settings import Address
from sadik.sim.runtime.outside import NodeClock
from sadik.sim.runtime.stream import SimulatedStream
from tests import network
from tests.network import ScriptedNetwork, SimulatedLinks, pass_ms

CLUSTER_ID = "0123456789abcdef" * 2
SECRET = b"a secret of the cluster"
PAYLOAD_BYTES_MAX = 1 << 20
TIMEOUT_S = 20
ANY_PORT = Address("127.0.0.1", 0)
TIMEOUT_MS = ClusterConfig().peer_timeout_ms
TICK_MS = 50
A, B = NodeId("a"), NodeId("b")


class Recorder:
    """A receiver that records all events and frames, in order."""

    def __init__(self) -> None:
        self.inbox = frames.Inbox(self._take)
        self.events: list[tuple[Any, ...]] = []
        self.frames: list[tuple[NodeId, int, int, int, bytes]] = []
        self.admission: Callable[[Identity], str] = lambda identity: ""

    def _take(self) -> None:
        self.frames += [(peer, lane, *frame) for peer, lane, frame in self.inbox.take()[1]]

    def on_link_up(self, peer: Identity) -> None:
        self.events.append(("up", peer.node))

    def on_link_down(self, peer: NodeId, reason: str) -> None:
        self.events.append(("down", peer, reason))

    def on_bulk_down(self, peer: NodeId, reason: str) -> None:
        self.events.append(("bulk down", peer, reason))

    def admit(self, peer: Identity) -> str:
        return self.admission(peer)

    def downs(self) -> list[str]:
        return [event[2] for event in self.events if event[0] == "down"]


class Node:
    """A transport and the record of its events."""

    def __init__(self, transport: Links, recorder: Recorder) -> None:
        self.transport = transport
        self.recorder = recorder
        self.address = Address("127.0.0.1", 0)

    @property
    def name(self) -> NodeId:
        return self.transport.identity.node

    def knows(self, other: Node) -> None:
        self.transport.connect(other.name, other.address)

    def send(self, other: Node, text: bytes, lane: int = DATA, kind: int = 16) -> bool:
        return self.transport.outbox.send(other.name, kind, 1, (text,), lane)

    def texts(self, lane: int = DATA) -> list[bytes]:
        return [item[4] for item in self.recorder.frames if item[1] == lane]


def identity(name: str, *, actor: int = 0, cluster: str = "c", cluster_id: str = CLUSTER_ID) -> Identity:
    actor = actor or int.from_bytes(name.encode(), "big")
    return Identity(cluster, cluster_id, NodeId(name), actor, actor + 1)


class World:
    """Nodes on real sockets. Heartbeats are quick and timeouts are long, because the machine may be busy."""

    def __init__(self, certificates: Certificates | None = None) -> None:
        self.clock = SystemClock()
        self.certificates = certificates
        self.config = ClusterConfig(heartbeat_interval_ms=20, peer_timeout_ms=5000)
        self.nodes: list[Node] = []

    async def node(
        self,
        who: Identity | str,
        *,
        secret: bytes | None = SECRET,
        config: ClusterConfig | None = None,
        listen: Address = ANY_PORT,
    ) -> Node:
        recorder = Recorder()
        transport = self._links(
            listen,
            identity(who) if isinstance(who, str) else who,
            secret,
            config or self.config,
            clock=self.clock,
            entropy=SystemEntropy(),
            payload_bytes_max=PAYLOAD_BYTES_MAX,
            certificates=self.certificates,
        )
        transport.set_receiver(recorder)
        node = Node(transport, recorder)
        node.address = await transport.start()
        self.nodes.append(node)
        return node

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(TIMEOUT_S):
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.002)

    async def settle(self) -> None:
        deadline_ns = self.clock.monotonic_ns() + 300_000_000
        await self.until(lambda: self.clock.monotonic_ns() >= deadline_ns)

    def _links(self, *arguments: Any, **named: Any) -> Links:
        return StreamLinks(*arguments, **named)

    async def close(self) -> None:
        for node in self.nodes:
            await node.transport.stop()


class SimulatedWorld(World):
    """Nodes with default settings in virtual time, on a network that the test can cut."""

    def __init__(self) -> None:
        super().__init__()
        self.network = ScriptedNetwork()
        self.clock = NodeClock(self.network.loop)
        self.config = ClusterConfig()

    def _links(self, *arguments: Any, **named: Any) -> Links:
        return SimulatedLinks(self.network, *arguments, **named)

    async def settle(self) -> None:
        await pass_ms(1000)


class Stranger:
    """A scripted TCP client of the peer port, which sends whatever the test wants."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.frames: list[Frame] = []
        self._cut = frames.Reader(PAYLOAD_BYTES_MAX)

    @classmethod
    async def connect(cls, address: Address) -> Stranger:
        return cls(*await asyncio.open_connection(address.host, address.port))

    async def read(self) -> Frame:
        """The next frame; EOFError when the connection has ended."""
        async with asyncio.timeout(TIMEOUT_S):
            while not self.frames:
                data = await self.reader.read(1 << 16)
                if not data:
                    raise EOFError
                self.frames += self._cut.feed(data)
        return self.frames.pop(0)

    async def ended(self) -> bool:
        """Wait until the connection closes, and discard any data before that."""
        with contextlib.suppress(ConnectionError):
            async with asyncio.timeout(TIMEOUT_S):
                while await self.reader.read(1 << 16):
                    pass
        return True

    def send(self, kind: int, payload: bytes = b"", request: int = 0) -> None:
        self.writer.write(frames.encode(kind, request, (payload,)))

    async def greet(
        self, who: Identity, secret: bytes | None = SECRET, *, lane: int = DATA, wanted: str = ""
    ) -> Frame:
        """Perform the handshake as a node does, and return the reply."""
        dialling = OutboundHandshake(who, keys_of(secret), SystemEntropy(), lane=lane, wanted=wanted)
        self.writer.write(dialling.on_challenge(await self.read()))
        return await self.read()

    @classmethod
    async def linked(cls, address: Address, who: Identity) -> Stranger:
        stranger = await cls.connect(address)
        answer = await stranger.greet(who)
        assert answer.kind == Kind.WELCOME
        return stranger

    async def close(self) -> None:
        self.writer.close()
        with contextlib.suppress(ConnectionError):
            await self.writer.wait_closed()


def run(scenario: Callable[[SimulatedWorld], Awaitable[None]]) -> None:
    """Run a scenario in a new simulated world."""

    async def main() -> None:
        await scenario(SimulatedWorld())

    network.run(main())


async def pair(world: SimulatedWorld, *names: str) -> tuple[Node, ...]:
    """Nodes that know each other, linked."""
    nodes = tuple([await world.node(name) for name in names or ("a", "b")])
    for node in nodes:
        for other in nodes:
            if other is not node:
                node.knows(other)
    await world.until(
        lambda: all(
            node.transport.is_up(other.name, lane)
            for node in nodes
            for other in nodes
            for lane in LANES
            if node is not other
        )
    )
    return nodes


def one_link(node: Node, other: Node, lane: int) -> bool:
    """Return True if the two nodes hold the two ends of the same connection."""
    ends = [node.transport._up[lane].get(other.name), other.transport._up[lane].get(node.name)]
    match ends:
        case [Link(wire=near), Link(wire=far)]:
            return near._transport.other is far._transport
        case _:
            return False


def silence(end: SimulatedStream) -> None:
    """Stop all input to one end of a connection, even a reset."""
    end.pause_reading()
    end.break_off = lambda reason: None


def hold_back(node: Node, other: Node, lane: int) -> None:
    """Stop all delivery on the current link between two nodes, even of its close."""
    for side, peer in ((node, other), (other, node)):
        silence(side.transport._up[lane][peer.name].wire._transport)


async def resting(world: SimulatedWorld) -> tuple[Node, Node]:
    """Two nodes whose bulk link is idle on both sides."""
    a, b = await pair(world)
    await pass_ms(2 * TIMEOUT_MS)
    assert a.transport._up[BULK][b.name].resting
    assert b.transport._up[BULK][a.name].resting
    return a, b


class PeerPair:
    """The ``Peers`` of nodes a and b, in virtual time."""

    def __init__(self, **options: int) -> None:
        self.network = ScriptedNetwork()
        self.clock = NodeClock(self.network.loop)
        self.transports = [self._transport(name) for name in "ab"]
        self.a, self.b = (Peers(transport, **options) for transport in self.transports)
        self.events: list[tuple[str, ...]] = []
        self.a.watch(
            lambda who: self.events.append(("up", who.node)),
            lambda node, reason: self.events.append(("down", node, reason)),
        )

    def _transport(self, name: str, actor: int = 0) -> SimulatedLinks:
        return SimulatedLinks(
            self.network,
            ANY_PORT,
            identity(name, actor=actor),
            None,
            ClusterConfig(),
            clock=self.clock,
            entropy=SystemEntropy(),
            payload_bytes_max=PAYLOAD_BYTES_MAX,
        )

    async def link(self) -> None:
        self.addresses = [await transport.start() for transport in self.transports]
        self.transports[0].connect(B, self.addresses[1])
        await until(
            lambda: all(self.a._links.is_up(B, lane) and self.b._links.is_up(A, lane) for lane in LANES)
        )

    def send(self, kind: int, text: bytes, lane: int = DATA) -> bool:
        return self.a.send(B, kind, self.a.next_request(), (text,), lane)


async def until(condition: Callable[[], object]) -> None:
    """Wait for a condition. Virtual time passes only if a hundred turns are not enough."""
    for turn in range(20_000):
        if condition():
            return
        await asyncio.sleep(0 if turn < 100 else 0.001)
    raise TimeoutError


def only_frame(data: bytes) -> Frame:
    (frame,) = frames.Reader(GREETING_BYTES_MAX).feed(data)
    return frame
