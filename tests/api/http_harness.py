"""A raw HTTP client on streams, and servers around the fake coordinator or a whole node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from sadik.api.http import HttpLimits, HttpServer
from sadik.api.http.routes.services import Backups
from sadik.api.logins import Logins
from sadik.api.traces import Tracer
from sadik.config import HttpConfig, NodeConfig
from sadik.env.clock import SystemClock
from sadik.env.entropy import SystemEntropy
from sadik.metrics import Registry
from sadik.settings import Address
from tests.api.fake_administration import FakeAdministration
from tests.api.fake_backups import fake_backups
from tests.api.fake_commands import FakeCommands
from tests.api.fake_coordinator import FakeCoordinator
from tests.api.login_parts import logins
from tests.api.resp_node import running

WAIT_S = 20.0
QUICK_LIMITS = HttpLimits(request_timeout_s=0.2, transfer_bytes_s_min=1 << 20, linger_s=0.2)
HOST_HEADER = b"Host: localhost\r\n"


@dataclass
class Answer:
    """One response. Header names are lower case, and the last of a repeated header wins."""

    status: int
    headers: dict[str, str]
    body: bytes = b""
    version: str = "HTTP/1.1"

    def json(self) -> Any:
        return json.loads(self.body)


class Client:
    """One connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def request(
        self,
        method: str,
        target: str | bytes,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
    ) -> Answer:
        raw = target if isinstance(target, bytes) else target.encode()
        lines = [method.encode() + b" " + raw + b" HTTP/1.1", b"Host: localhost"]
        lines += [f"{name}: {value}".encode() for name, value in (headers or {}).items()]
        if body is not None:
            lines.append(b"Content-Length: %d" % len(body))
        await self.send(b"\r\n".join(lines) + b"\r\n\r\n" + (body or b""))
        return await self.answer(head_only=method == "HEAD")

    async def send(self, data: bytes) -> None:
        self.writer.write(data)
        await asyncio.wait_for(self.writer.drain(), WAIT_S)

    async def answer(self, *, head_only: bool = False) -> Answer:
        head = await asyncio.wait_for(self.reader.readuntil(b"\r\n\r\n"), WAIT_S)
        status, *lines = head.decode().split("\r\n")
        headers = {}
        for line in filter(None, lines):
            name, _, value = line.partition(": ")
            headers[name.lower()] = value
        answer = Answer(int(status.split()[1]), headers, version=status.split()[0])
        assert "transfer-encoding" not in headers
        if not head_only and answer.status not in (100, 204, 304):
            length = int(headers["content-length"])
            answer.body = await asyncio.wait_for(self.reader.readexactly(length), WAIT_S)
        return answer

    async def closed(self) -> bool:
        """Wait for the connection to close; True if no more bytes arrived before that."""
        try:
            return await asyncio.wait_for(self.reader.read(), WAIT_S) == b""
        except ConnectionError:
            return True

    async def close(self) -> None:
        self.writer.close()
        with suppress(ConnectionError):
            await self.writer.wait_closed()


@dataclass
class Harness:
    """A running server, its coordinator and its metrics."""

    coordinator: FakeCoordinator
    cluster: FakeAdministration
    commands: FakeCommands
    backups: Backups
    server: HttpServer
    registry: Registry
    port: int
    logins: Logins
    clients: list[Client] = field(default_factory=list)

    async def connect(self) -> Client:
        client = Client(*await asyncio.open_connection("127.0.0.1", self.port))
        self.clients.append(client)
        return client

    async def request(
        self,
        method: str,
        target: str | bytes,
        headers: Mapping[str, str] | None = None,
        body: bytes | None = None,
    ) -> Answer:
        """One request on a connection of its own."""
        return await (await self.connect()).request(method, target, headers, body)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Run the event loop until the condition holds."""
        async with asyncio.timeout(WAIT_S):
            # Polls, because the server state has no event to wait on.
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    def sample(self, name: str, **labels: str) -> float:
        """A metric's value now; 0.0 where it was never counted."""
        return self.registry.prometheus.get_sample_value(name, labels) or 0.0


@asynccontextmanager
async def serving(limits: HttpLimits | None = None, secret: bytes | None = None) -> AsyncIterator[Harness]:
    """A server on a free port. On exit it must stop cleanly, with all memory released."""
    coordinator, cluster, commands = FakeCoordinator(), FakeAdministration(), FakeCommands()
    user_logins = logins(secret)
    registry = Registry(process=False)
    config = NodeConfig(secret=secret, http=HttpConfig(listen=Address("127.0.0.1", 0)))
    backups = fake_backups(cluster)
    server = HttpServer(
        coordinator,
        config,
        registry,
        run=commands.run,
        values=coordinator,
        limits=limits,
        administration=cluster,
        overview=SimpleNamespace(shared=cluster.overview, history=SimpleNamespace(document=cluster.history)),
        backups=backups,
        tracer=Tracer("n1", "default", SystemClock(), SystemEntropy()),
        logins=user_logins,
    )
    port = (await server.start()).port
    harness = Harness(coordinator, cluster, commands, backups, server, registry, port, user_logins)
    try:
        yield harness
    finally:
        for client in harness.clients:
            await client.close()
        await asyncio.wait_for(server.stop(0.5), WAIT_S)
    await harness.until(lambda: not server.connections.open)
    assert server.application.budget.used == 0


def run(
    test: Callable[[Harness], Awaitable[None]],
    limits: HttpLimits | None = None,
    secret: bytes | None = None,
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
) -> None:
    """Run one test against a server; any unhandled exception in the event loop fails it."""
    unhandled: list[dict[str, Any]] = []

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
        async with serving(limits, secret) as harness:
            await test(harness)

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(main())
    assert unhandled == []


async def send_raw(http: Harness, data: bytes) -> tuple[Client, Answer]:
    client = await http.connect()
    await client.send(data)
    return client, await client.answer()


def problem(answer: Answer) -> tuple[int, str]:
    """The status and the code of a problem document."""
    assert answer.headers["content-type"] == "application/problem+json"
    document = json.loads(answer.body)
    assert document["status"] == answer.status
    return answer.status, document["code"]


@asynccontextmanager
async def serving_node() -> AsyncIterator[int]:
    """The port of a node's HTTP server."""
    async with running() as world:
        config = NodeConfig(http=HttpConfig(listen=Address("127.0.0.1", 0)))
        server = HttpServer(
            world.node,
            config,
            Registry(process=False),
            run=world.server.run,
            values=world.server.values,
            clock=world.clock,
            logins=world.server.logins,
        )
        try:
            yield (await server.start()).port
        finally:
            await server.stop(0.5)
