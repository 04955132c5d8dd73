"""Lists, and lists as queues of jobs. ``types.py`` says how a handle sends its calls."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final

from sadik.arguments import as_bytes
from sadik.client.answers import Key
from sadik.client.types import Handle, check_whole, ranks_of
from sadik.errors import Unavailable

_WAIT_MS: Final = 1000
"""The length of one blocking pop. A node that stays silent for much longer counts as lost."""
_PAUSE_S: Final = 0.1


class List(Handle):
    """A list. No push is lost, but both sides of a network partition may pop the same element."""

    async def push_left(self, *elements: Key) -> int:
        """Add elements at the left end, one after the other. Returns the new length."""
        return await self._write(int, b"LPUSH", *_values(elements)) if elements else await self.size()

    async def push_right(self, *elements: Key) -> int:
        """Add elements at the right end. Returns the new length."""
        return await self._write(int, b"RPUSH", *_values(elements)) if elements else await self.size()

    async def pop_left(self, count: int = 1) -> list[bytes]:
        """Remove up to ``count`` elements at the left end."""
        return await self._pop(b"LPOP", count)

    async def pop_right(self, count: int = 1) -> list[bytes]:
        """Remove up to ``count`` elements at the right end, the last one first."""
        return await self._pop(b"RPOP", count)

    async def size(self) -> int:
        return await self._read(int, b"LLEN")

    async def contains(self, element: Key) -> bool:
        return await self._find(int, b"LPOS", *_values([element])) is not None

    async def range(self, start: int = 0, stop: int | None = None) -> list[bytes]:
        """The elements of a slice. Negative indexes count from the right."""
        ranks = ranks_of(start, stop)
        return await self._read(list[bytes], b"LRANGE", *ranks) if ranks else []

    async def remove(self, element: Key) -> int:
        """Remove all elements with this value, and return their number."""
        return await self._write(int, b"LREM", b"0", *_values([element]))

    async def trim(self, start: int, stop: int | None) -> None:
        """Keep only the elements of a slice."""
        await self._write(bytes, b"LTRIM", *(ranks_of(start, stop) or (b"1", b"0")))

    async def _pop(self, name: bytes, count: int) -> list[bytes]:
        check_whole(count, "count")
        return await self._write(list[bytes] | None, name, b"%d" % count) or []  # type: ignore[arg-type]


class Queue(Handle):
    """Jobs in the order of their arrival. ``async for`` waits for jobs until its loop is left.

    A job leaves the queue when a worker receives it. If a node dies at that moment, the job may be lost.
    In a strongly consistent bucket the loop then raises ``Unavailable`` with ``maybe_applied``.
    """

    async def put(self, *jobs: Key) -> int:
        """Add jobs, and return the number of waiting jobs."""
        return await self._write(int, b"RPUSH", *_values(jobs)) if jobs else await self.size()

    async def size(self) -> int:
        return await self._read(int, b"LLEN")

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        async with aclosing(self.pages()) as pages:
            async for page in pages:
                for job in page:
                    yield job

    async def pages(self) -> AsyncGenerator[list[bytes]]:
        """Yield each job as a one-item list, or an empty list after a second without a job.

        A cluster that is down counts as an empty queue.

        The pops have connections of their own, because other requests would wait behind them.
        """
        cluster = self._cluster.clone()
        await cluster.open()
        waiting = Queue(cluster, self._bucket, self.key, _WAIT_MS + cluster.limits.timeout_ms)
        try:
            while True:
                yield await waiting._next()
        finally:
            await cluster.close()

    async def _next(self) -> list[bytes]:
        try:
            reply = await self._ask(b"BLPOP", [b"%.3f" % (_WAIT_MS / 1000)], writes=True)
        except Unavailable as error:
            if error.maybe_applied and self._cluster.is_strong:
                raise
            # An eventually consistent queue stays available. The failed pop may have taken a job.
            await asyncio.sleep(_PAUSE_S)
            return []
        return reply[1:] if isinstance(reply, list) else []


def _values(elements: tuple[Key, ...] | list[Key]) -> list[bytes]:
    return [as_bytes(element, "an element") for element in elements]
