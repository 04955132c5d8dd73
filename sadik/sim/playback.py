"""Replays a recorded trace of requests against a testbed's cluster, each at its original time.

A request does not wait for earlier ones, because a slower quorum would otherwise get less load. So a client
opens another connection if all of its connections are busy. Only a ``cas`` waits, for the context of its
client's last ``gets`` of the key.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from sadik.sim.load import Client

READS: Final = ("get", "gets")
UPDATES: Final = ("add", "replace", "append", "prepend", "incr", "decr")
"""Writes that need the old value. Each is played as SET with GET, so that values still name their writes."""
OPERATIONS: Final = (*READS, "set", "cas", "put", "delete", *UPDATES)
_POOLS: Final = 128
"""The number of connection pools. Clients with higher numbers share them."""
_FILL_BYTES: Final = 1 << 20


class Traced(NamedTuple):
    """One request of a trace.

    Attributes:
        at_s: Seconds since the trace began.
        operation: One of ``OPERATIONS``.
        value_bytes: The size of the value that was written or found.
        client: Its number within its site.
    """

    at_s: float
    key: bytes
    operation: str
    value_bytes: int
    client: int
    site: int = 0


async def fill(client: Client, requests: Iterable[Traced]) -> None:
    """Write the keys that existed before the trace began, judged by each key's first request."""
    first: dict[bytes, Traced] = {}
    for request in requests:
        first.setdefault(request.key, request)
    by_size: dict[int, list[bytes]] = defaultdict(list)
    for key, request in first.items():
        if request.operation not in ("add", "put") and (
            request.value_bytes or request.operation not in READS
        ):
            by_size[request.value_bytes].append(key)
    for size, keys in by_size.items():
        step = max(1, _FILL_BYTES // (size + 1))
        for start in range(0, len(keys), step):
            await client.fill(keys[start : start + step], size)


class Playback:
    """Sends the traced requests of one site's clients.

    Args:
        new_client: Makes a connection for the client with a number. It counts its own requests.
        on_read: Gets the key of each read that was answered or has failed.
    """

    def __init__(
        self, new_client: Callable[[int], Client], on_read: Callable[[bytes], None] = lambda key: None
    ) -> None:
        self._new_client = new_client
        self._on_read = on_read
        self._idle: dict[int, list[Client]] = defaultdict(list)
        self._contexts: dict[tuple[int, bytes], asyncio.Task[bytes | None]] = {}

    async def open(self, requests: Iterable[Traced]) -> None:
        """Open the first connection of each client."""
        for number in sorted({request.client % _POOLS for request in requests}):
            self._idle[number].append(await self._idle_client(number))

    async def play(self, requests: Sequence[Traced], began_s: float) -> None:
        """Send the requests, and wait for their replies. Their times count from ``began_s``."""
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as tasks:
            for request in requests:
                if (wait_s := began_s + request.at_s - loop.time()) > 0:
                    await asyncio.sleep(wait_s)
                read = (
                    self._contexts.pop((request.client, request.key), None)
                    if request.operation == "cas"
                    else None
                )
                task = tasks.create_task(self._send(request, read))
                if request.operation == "gets":
                    self._contexts[request.client, request.key] = task

    async def _idle_client(self, number: int) -> Client:
        if self._idle[number]:
            return self._idle[number].pop()
        client = self._new_client(number)
        await client.open()
        return client

    async def _send(self, request: Traced, read: asyncio.Task[bytes | None] | None) -> bytes | None:
        """Send one request; returns the context that a ``gets`` has got."""
        context = None if read is None else await read
        _, key, operation, size, number, _ = request
        client = await self._idle_client(number % _POOLS)
        if operation == "get":
            await client.get(key)
        elif operation == "gets":
            reply = await client.read(key)
            context = None if reply is None else reply.context
        elif operation == "delete":
            await client.delete(key)
        elif operation in UPDATES:
            await client.swap(key, size)
        elif operation == "put" or context is not None:
            await client.put(key, context or b"", size)
        else:
            # A cas whose read is not in the trace becomes SET too. An empty context would make a false
            # sibling.
            await client.set(key, size)
        if operation in READS:
            self._on_read(key)
        self._idle[number % _POOLS].append(client)
        return context
