"""A whole node in the test's process: real server, coordinator and log engine over a simulated disk.

Clients are fake transports, so a test controls what arrives together, which clients read, and when an fsync
runs. Nothing sleeps: the clock is manual, and the event loop only runs what is ready.
"""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from sadik.api.full_node import FullNode
from sadik.api.resp.connection import RespConnection
from sadik.api.resp.information import ServerInfo
from sadik.api.resp.server import RespServer
from sadik.commands.monitoring.instruments import RespInstruments
from sadik.comms.dial import Dial
from sadik.comms.links import Links
from sadik.comms.transport import Identity
from sadik.config import LimitsConfig, LogConfig, NodeConfig, RespConfig, StorageConfig
from sadik.env.clock import Clock
from sadik.env.worker import Done, Work
from sadik.errors import StorageFailed
from sadik.features.access.quotas import Quotas
from sadik.features.access.users import Account
from sadik.metrics.registry import Registry
from sadik.node.data.records import Record
from sadik.node.environment import Environment
from sadik.node.maintenance import Compaction
from sadik.settings import Address
from sadik.sim.runtime.files import SimFiles
from sadik.sim.runtime.outside import EPOCH_MS, SeededEntropy
from sadik.storage.engine import Engine
from sadik.storage.log_engine import LogEngine
from sadik.storage.memory_engine import MemoryEngine
from tests.api.login_parts import logins
from tests.clocks import HandClock

DIRECTORY = "/data"
OK = b"+OK\r\n"
NIL = b"$-1\r\n"
_TURNS_MAX = 20_000
"""Turns of the event loop before a reply counts as missing; none takes more than a few hundred."""
SECRET = b"the secret of the nodes"
PASSWORD = b"a good password"


class HandWorker:
    """Runs blocking work on request, or at the end of the turn if ``by_hand`` is off."""

    def __init__(self, *, by_hand: bool = False) -> None:
        self.by_hand = by_hand
        self.waiting: list[tuple[Work, Done]] = []

    def submit(self, work: Work, done: Done) -> None:
        self.waiting.append((work, done))
        if not self.by_hand:
            asyncio.get_running_loop().call_soon(self._run_next)

    def compute(self, work: Work, done: Done) -> None:
        work()
        done(None)

    def run(self) -> None:
        """Run the oldest job and report its completion."""
        self.work()()

    def _run_next(self) -> None:
        # Closing the node may have run it already.
        if self.waiting:
            self.run()

    def work(self) -> Callable[[], None]:
        """Run the oldest job, and return a function that reports its completion."""
        work, done = self.waiting.pop(0)
        error: OSError | None = None
        try:
            work()
        except OSError as caught:
            error = caught
        return lambda: done(error)

    def close(self) -> None:
        while self.waiting:
            self.run()


class NoLinks(Links):
    """The links of a standalone node, which need no socket and no timer."""

    async def start(self) -> Address:
        return NodeConfig().peer

    async def stop(self) -> None:
        """No link is open."""

    def _open(self, dial: Dial, attempt: int) -> None:
        raise AssertionError("a standalone node must not dial a peer")


class FakeTransport(asyncio.Transport):
    """The server's side of a connection whose client may or may not read.

    Attributes:
        received: The bytes that the client has read.
        unsent: The bytes that it has not read yet.
        unsent_max: The high-water mark of ``unsent``.
        taking: Whether the client is reading.
        finished: The server has closed its side.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol, number: int) -> None:
        super().__init__(
            {"peername": ("127.0.0.1", 40_000 + number % 20_000), "sockname": ("127.0.0.1", 7379)}
        )
        self._loop = loop
        self._protocol = protocol
        self._high = 64 * 1024
        self._paused = False
        self._ended = False
        self.received = bytearray()
        self.unsent = bytearray()
        self.unsent_max = 0
        self.taking = True
        self.reading = True
        self.closing = False
        self.aborted = False
        self.finished = False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        assert high is not None
        self._high = high

    def get_write_buffer_size(self) -> int:
        return len(self.unsent)

    def write(self, data: Any) -> None:
        if self.closing:
            return
        assert not self.finished, "a write after the end"
        self.unsent += data
        self.unsent_max = max(self.unsent_max, len(self.unsent))
        if self.taking:
            self.take()
        elif len(self.unsent) > self._high and not self._paused:
            self._paused = True
            self._protocol.pause_writing()

    def take(self) -> None:
        """The client reads all pending bytes."""
        self.received += self.unsent
        self.unsent.clear()
        if self._paused:
            self._paused = False
            self._protocol.resume_writing()
        if self.closing:
            self._end()

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.finished = True

    def is_reading(self) -> bool:
        return self.reading

    def is_closing(self) -> bool:
        return self.closing

    def close(self) -> None:
        self.closing = True
        if not self.unsent:
            self._end()

    def abort(self) -> None:
        self.closing = self.aborted = True
        self.unsent.clear()
        self._end()

    def _end(self) -> None:
        if not self._ended:
            self._ended = True
            self._loop.call_soon(self._protocol.connection_lost, None)


class Client:
    """One client of the in-process node."""

    def __init__(self, server: RespServer, number: int) -> None:
        self.connection = RespConnection(server)
        self.transport = FakeTransport(asyncio.get_running_loop(), self.connection, number)
        self.connection.connection_made(self.transport)
        self._taken: list[bytes] = []

    def send(self, *pieces: bytes) -> None:
        """Deliver bytes as the event loop would: each piece separately, all in one turn."""
        for piece in pieces:
            self.connection.data_received(piece)

    def shut_writing(self) -> None:
        """shutdown(SHUT_WR): nothing more will come, but replies are still read."""
        if not self.connection.eof_received():
            self.transport.close()

    def replies(self) -> list[bytes]:
        """The complete replies received so far."""
        data = bytes(self.transport.received)
        at = 0
        while (end := reply_end(data, at)) is not None:
            self._taken.append(data[at:end])
            at = end
        del self.transport.received[:at]
        return list(self._taken)

    async def wait(self, count: int) -> list[bytes]:
        """The replies, once there are ``count``; fewer when the connection is closed before."""
        for _ in range(_TURNS_MAX):
            replies = self.replies()
            if len(replies) >= count or self.closed:
                return replies
            await asyncio.sleep(0)
        raise AssertionError(f"{len(self.replies())} replies of {count}")

    async def wait_until_read(self) -> None:
        """A socket that the node does not read from delivers nothing."""
        for _ in range(_TURNS_MAX):
            if self.transport.reading or self.closed:
                return
            await asyncio.sleep(0)
        raise AssertionError("the node does not read any more")

    async def call(self, *words: bytes) -> bytes:
        """One command; its reply."""
        before = len(self.replies())
        self.send(command(*words))
        replies = await self.wait(before + 1)
        assert len(replies) == before + 1
        return replies[-1]

    @property
    def closed(self) -> bool:
        """True once the client has read everything up to the end of the connection."""
        return self.connection.lost or (self.transport.finished and not self.transport.unsent)


class World:
    """A node and its clients; real sockets may connect to ``address``."""

    def __init__(
        self,
        node: FullNode,
        server: RespServer,
        address: Address,
        clock: HandClock,
        worker: HandWorker,
    ) -> None:
        self.node = node
        self.address = address
        self.server = server
        self.clock = clock
        self.worker = worker
        self._connected = 0

    def record(self, key: bytes, bucket: bytes = b"0") -> Record:
        """The node's record of a key."""
        (record,) = self.node.store.records([(self.node.buckets.get(bucket), key)]).values()
        return record

    def store(self, record: Record) -> None:
        """Store a changed record without a command."""
        self.node.store.commit([record])

    def connect(self) -> Client:
        self._connected += 1
        return Client(self.server, self._connected)

    async def settle(self) -> None:
        """Run what is ready, until nothing is left that any input could still cause."""
        await settle(self.server)


def configuration(
    *,
    resp: dict[str, Any] | None = None,
    storage: dict[str, Any] | None = None,
    limits: dict[str, Any] | None = None,
    **node: Any,
) -> NodeConfig:
    """A node's options, on port 0."""
    return NodeConfig(
        data_directory=DIRECTORY,
        resp=RespConfig(listen=Address("127.0.0.1", 0), **(resp or {})),
        storage=StorageConfig(**(storage or {})),
        limits=LimitsConfig(**(limits or {})),
        log=LogConfig(level="error"),
        **node,
    )


async def start_world(
    config: NodeConfig,
    *,
    files: SimFiles,
    clock: HandClock,
    worker: HandWorker,
    seed: int,
    segment_bytes_max: int | None = None,
) -> World:
    """Start a serving node; the caller must stop it.

    Args:
        segment_bytes_max: Overrides the option, whose minimum is one MiB.
    """
    entropy = SeededEntropy(seed)

    def opener(name: str) -> Callable[..., Engine]:
        def open_engine(*_: object) -> Engine:
            if config.storage.engine == "memory":
                return MemoryEngine()
            return LogEngine.open(
                f"{DIRECTORY}/{name}",
                files=files,
                clock=clock,
                entropy=entropy,
                partitions=16,
                segment_bytes_max=segment_bytes_max or config.storage.segment_bytes_max,
                reserve_bytes=None if segment_bytes_max is None else 0,
            )

        return open_engine

    def make_transport(config: NodeConfig, identity: Identity) -> NoLinks:
        return NoLinks(
            identity,
            None,
            config.peers,
            clock=clock,
            entropy=entropy,
            payload_bytes_max=64 << 20,
        )

    environment = Environment(
        open_engine=opener("log"),
        open_hint_engine=opener("hints"),
        files=files,
        clock=clock,
        entropy=entropy,
        worker=worker,
        make_links=make_transport,
    )
    node = FullNode.open(config, environment)
    peer = await node.listen()
    server = resp_server(node, clock, "n")
    address = await server.start()
    try:
        node.start(peer=str(peer), resp=str(address), http="")
    except BaseException:
        # A simulated power cut may hit the node's first writes.
        await server.stop(0)
        raise
    return World(node, server, address, clock, worker)


async def settle(server: RespServer) -> None:
    """Run what is ready, and then the work of input that was waiting for its turn."""
    for _ in range(2):
        for _ in range(50):
            await asyncio.sleep(0)
        # Polled: a turn has no event of its own, and it may wait a moment for what is in flight.
        while server.batcher.window.ready_queue:  # noqa: ASYNC110
            await asyncio.sleep(0)


def resp_server(node: FullNode, clock: Clock, node_id: str, quotas: Quotas | None = None) -> RespServer:
    """The RESP server of a node. It does not listen yet."""
    info = ServerInfo(
        node_id=node_id, cluster="c", started_ms=clock.wall_ms(), run_id="0" * 40, data_directory=DIRECTORY
    )
    return RespServer(
        node,
        node.config,
        clock=clock,
        instruments=RespInstruments(Registry()),
        server_info=info,
        logins=logins(node.config.secret, node, clock),
        quotas=quotas,
    )


@asynccontextmanager
async def running(
    config: NodeConfig | None = None,
    *,
    files: SimFiles | None = None,
    clock: HandClock | None = None,
    worker: HandWorker | None = None,
    seed: int = 1,
) -> AsyncIterator[World]:
    """A node that serves; closed at the end, as far as the disk still allows."""
    worker = worker or HandWorker()
    failures: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
    world = await start_world(
        config or configuration(),
        files=files or SimFiles(),
        clock=clock or HandClock(EPOCH_MS),
        worker=worker,
        seed=seed,
    )
    try:
        yield world
    finally:
        worker.by_hand = False
        while worker.waiting:
            worker.run()
        await world.server.stop(0)
        writable = world.node.engine.statistics().writable
        try:
            await world.node.close()
        except StorageFailed:
            assert not writable
    assert not failures, failures


def command(*words: bytes) -> bytes:
    """A command as clients send it."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def bulk(value: bytes | None) -> bytes:
    """A bulk reply of RESP2, nil for None."""
    return b"$-1\r\n" if value is None else b"$%d\r\n%b\r\n" % (len(value), value)


def array(items: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(items) + b"".join(items)


def reply_end(data: bytes, at: int) -> int | None:
    """The end of the reply that begins at ``at``; None while it is incomplete."""
    end = data.find(b"\r\n", at)
    if end < 0:
        return None
    kind, text = data[at : at + 1], data[at + 1 : end]
    end += 2
    if kind in b"$=" and text != b"-1":
        end += int(text) + 2
        return end if end <= len(data) else None
    if kind in b"*~%>" and text != b"-1":
        next_end: int | None = end
        for _ in range(int(text) * (2 if kind == b"%" else 1)):
            if next_end is None:
                return None
            next_end = reply_end(data, next_end)
        return next_end
    assert kind in b"+-:_$*#,(", data[at : at + 80]
    return end


def cut(rng: random.Random, data: bytes, pieces_max: int = 6) -> list[bytes]:
    """``data`` in up to ``pieces_max`` pieces."""
    cuts = sorted(rng.randrange(len(data) + 1) for _ in range(rng.randrange(pieces_max)))
    return [data[start:stop] for start, stop in zip([0, *cuts], [*cuts, len(data)], strict=True)]


async def turns(count: int) -> None:
    """Some turns of the event loop, much less than a millisecond."""
    for _ in range(count):
        await asyncio.sleep(0)


def pubsub_reply(*items: bytes | int | None) -> bytes:
    """A message or confirmation in RESP2."""
    return array([b":%d\r\n" % item if isinstance(item, int) else bulk(item) for item in items])


def run_with_client(scenario: Callable[[World, Client], Coroutine[Any, Any, None]], **options: Any) -> None:
    async def main() -> None:
        async with running(configuration(**options)) as world:
            await scenario(world, world.connect())

    asyncio.run(main())


def run_with_secret(scenario: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        async with running(configuration(secret=SECRET)) as world:
            await scenario(world)

    asyncio.run(main())


async def add_user(world: World, name: str, **permissions: tuple[bytes, ...]) -> None:
    password_hash = await world.server.logins.hash_password(PASSWORD)
    await world.server.logins.store(Account(name, 0, password_hash, **permissions))


@contextmanager
def node_in_thread() -> Iterator[str]:
    """The address of a node whose event loop is in a thread."""
    ready: threading.Event = threading.Event()
    shared: dict[str, Any] = {}

    async def serve() -> None:
        async with running() as world:
            shared.update(address=str(world.address), loop=asyncio.get_running_loop(), over=asyncio.Event())
            ready.set()
            await shared["over"].wait()

    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    assert ready.wait(20)
    try:
        yield shared["address"]
    finally:
        shared["loop"].call_soon_threadsafe(shared["over"].set)
        thread.join()


def compact(node):
    """One step of compaction; True if there is more to do."""
    return Compaction(
        node.engine, node.sync, node.throttle_controller, 0, node.config.storage.segment_bytes_max
    ).step()
