"""Dynamo's get and put through each interface of three nodes, and plain commands to compare them with.

``benchmarks/micro/test_bench_get_and_put.py`` and the first section of the results time these loads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import aiohttp
import uvloop

from benchmarks.compare.servers import VALUE_BYTES, redis, redis_processes, sadik
from sadik.client import Client
from sadik.client.replies import ErrorReply, Parser, encode
from sadik.node.embedded import form_cluster, open_node

TASKS = 50
PIPELINE = 200
VALUE = b"x" * VALUE_BYTES
CONTEXT = "X-Sadik-Context"
PLAIN, COMMANDS, PYTHON, HTTP, EMBEDDED = OURS = (
    "`GET`, `SET`",
    "`SADIK.GET`, `SADIK.PUT`",
    "Python client",
    "HTTP",
    "embedded nodes",
)

Load = Callable[[], Awaitable[object]]


class Interface(NamedTuple):
    """``get`` and ``put`` use each key once. A put brings the context of its key's last put."""

    get: Load
    put: Load
    servers: list[int]


async def pipelined(
    stack: AsyncExitStack, port: int, keys: list[bytes], *, contexts: bool, waits: bool = False
) -> tuple[Load, Load]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    stack.callback(writer.close)
    parser, known = Parser(1 << 20), [b""] * len(keys)

    async def send(commands: list[list[bytes]], *closing: list[bytes]) -> list[Any]:
        replies: list[Any] = []
        for first in range(0, len(commands), PIPELINE):
            part = [*commands[first : first + PIPELINE], *closing]
            writer.write(b"".join(map(encode, part)))
            wanted = len(replies) + len(part)
            while len(replies) < wanted:
                replies += parser.feed(await reader.read(1 << 20) or b"closed\r\n")
        assert all(replies)
        assert ErrorReply not in map(type, replies)
        return replies

    async def put() -> None:
        if contexts:
            known[:] = await send([[b"SADIK.PUT", *pair, VALUE] for pair in zip(keys, known, strict=True)])
        else:
            await send([[b"SET", key, VALUE] for key in keys], *[[b"WAIT", b"1", b"0"]] * waits)

    return lambda: send([[b"SADIK.GET" if contexts else b"GET", key] for key in keys]), put


def concurrent(store: Any, keys: list[bytes]) -> tuple[Load, Load]:
    contexts = dict.fromkeys(keys, b"")

    async def gets(some: list[bytes]) -> None:
        for key in some:
            await store.get(key)

    async def puts(some: list[bytes]) -> None:
        for key in some:
            contexts[key] = await store.put(key, VALUE, context=contexts[key])
            assert contexts[key], "siblings remain"

    async def run(work: Callable[[list[bytes]], Awaitable[None]]) -> None:
        await asyncio.gather(*(work(keys[first::TASKS]) for first in range(TASKS)))

    return lambda: run(gets), lambda: run(puts)


class HttpStore(NamedTuple):
    session: aiohttp.ClientSession

    async def get(self, key: bytes) -> bytes:
        async with self.session.get(f"/v1/kv/0/{key.decode()}") as response:
            return await response.read()

    async def put(self, key: bytes, value: bytes, context: bytes) -> bytes:
        headers = {CONTEXT: context.decode()} if context else {}
        async with self.session.put(f"/v1/kv/0/{key.decode()}", data=value, headers=headers) as response:
            return response.headers[CONTEXT].encode()


async def start(stack: AsyncExitStack, count: int, other: tuple[str, str] | None) -> dict[str, Interface]:
    directory, enter = stack.enter_context(TemporaryDirectory()), stack.enter_async_context
    (port, *_), pids = stack.enter_context(sadik(directory))
    keys = [[b"key%d:%011d" % (row, number) for number in range(count)] for row in range(len(OURS))]
    found = {}
    if other:
        (theirs,) = stack.enter_context(redis(directory, program=other[1]))
        loads = await pipelined(stack, theirs, keys[0], contexts=False, waits=True)
        found[f"{other[0]}: `GET`, `SET` with `WAIT 1`"] = Interface(*loads, redis_processes())
    first = await enter(open_node("a"))
    await form_cluster(first, *[await enter(open_node(name, seeds=[first.address])) for name in "bc"])
    session = await enter(aiohttp.ClientSession(f"http://127.0.0.1:{port + 1}", raise_for_status=True))
    found |= {
        PLAIN: Interface(*await pipelined(stack, port, keys[0], contexts=False), pids),
        COMMANDS: Interface(*await pipelined(stack, port, keys[1], contexts=True), pids),
        PYTHON: Interface(*concurrent(await enter(Client([f"127.0.0.1:{port}"])), keys[2]), pids),
        HTTP: Interface(*concurrent(HttpStore(session), keys[3]), pids),
        EMBEDDED: Interface(*concurrent(first, keys[4]), []),
    }
    for interface in found.values():
        await interface.put()
    return found


@contextmanager
def interfaces(
    count: int, other: tuple[str, str] | None = None
) -> Iterator[tuple[asyncio.Runner, dict[str, Interface]]]:
    """Start the nodes with ``count`` keys for each interface. ``other`` is a server's name and program."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        stack = AsyncExitStack()
        try:
            yield runner, runner.run(start(stack, count, other))
        finally:
            runner.run(stack.aclose())
