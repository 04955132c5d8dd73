"""Clients that are blocked on an element of a list, a sorted set or a stream.

The coroutines of BLPOP, XREAD and similar commands wait here. A client waits on the node that it is connected
to, in a FIFO queue for each of its keys. The node registers one *watch* per key with the key's coordinator,
which notifies it when elements arrive (``features/collections/wakeups.py``; unrelated to WATCH). The oldest
clients in the queue then get a *turn*: permission to try an ordinary pop. A blocked client therefore costs
only memory, and no other node reserves anything for it.

A client with several keys takes an element only from its first non-empty key, and only when it has a turn at
that key. A *miss* is a wake-up after which the client got nothing.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final
from weakref import WeakValueDictionary

from sadik.commands.core.session import CommandError, Session
from sadik.env.clock import Clock
from sadik.features.collections.wakeups import Watched, Watches
from sadik.kernels import typed

_WOKEN_MAX: Final = 128
"""The most clients of one queue that try their pops at the same time."""
_MISSES_FREE: Final = 4
_PAUSE_S: Final = 0.05
"""The pause after more than ``_MISSES_FREE`` empty pops in a row. The coordinator may be mistaken."""
_KEPT_S: Final = 1.0
"""A watch retained by ``keep`` ends after this time. The next read refreshes the consumer's idle time."""
_MISSES_MAX: Final = 16
"""After this many misses a client pops without waiting for its turn: the coordinator may be mistaken."""


@dataclass(frozen=True)
class Pops[T]:
    """The extra operations of a blocking command that removes the elements that it returns.

    Attributes:
        of_any: Pops from the first non-empty key of a list of keys, atomically if possible.
        length: Returns the number of elements under a key.
        put_back: Returns elements to a key after their client has disconnected. False if that is rejected.
    """

    of_any: Callable[[list[bytes]], Awaitable[tuple[bytes, Sequence[T]] | None]]
    length: Callable[[bytes], Awaitable[int]]
    put_back: Callable[[bytes, Sequence[T]], Awaitable[bool]]


class _BlockedClient:
    """One waiting client.

    Attributes:
        since_ms: The wall clock time at which it started to wait.
        fails: The wait ends with an error (CLIENT UNBLOCK).
        turns: The queues whose keys have an element for the client.
        wakeup: Set when the client gets a turn, and at the end of the wait.
    """

    def __init__(self, since_ms: int) -> None:
        self.since_ms = since_ms
        self.is_over = self.fails = False
        self.turns: list[_WaitQueue] = []
        self.wakeup = asyncio.Event()

    def end(self) -> None:
        self.is_over = True
        self.wakeup.set()

    def end_turns(self) -> None:
        while self.turns:
            self.turns.pop().woken -= 1


class _WaitQueue:
    """The clients that wait for one key, the oldest first.

    Attributes:
        watched_ms: The ``since_ms`` that is registered with the coordinator; None if no watch is active.
        woken: The number of clients that have a turn.
        readers: The stream consumers that keep the watch active between their calls (``keep``).
    """

    def __init__(self, watch: Watched) -> None:
        # The bucket, key and collection type that the clients wait for.
        self.watched = watch
        self.waiters: OrderedDict[_BlockedClient, None] = OrderedDict()
        self.watched_ms: int | None = None
        self.woken = 0
        self.readers: set[bytes] = set()


class BlockedClients:
    """The waiting clients of one server.

    Attributes:
        count: Their number.
    """

    def __init__(self, watches: Watches, clock: Clock) -> None:
        self.count = 0
        self._watches = watches
        self._clock = clock
        self._queues: dict[Watched, _WaitQueue] = {}
        self._by_client: dict[int, _BlockedClient] = {}
        self._locks: WeakValueDictionary[tuple[bytes, ...], asyncio.Lock] = WeakValueDictionary()

    def lock_for(self, *names: bytes) -> asyncio.Lock:
        """A lock that serialises this node's multi-step commands on one element."""
        return self._locks.setdefault(names, asyncio.Lock())

    def has(self, client: int) -> bool:
        """Whether the connection with this id is blocked."""
        return client in self._by_client and not self._by_client[client].is_over

    def unblock(self, client: int, *, fails: bool) -> bool:
        """Unblock a connection as if it had timed out, or with an error. False if it is not blocked."""
        if not self.has(client):
            return False
        self._by_client[client].fails = fails
        self._by_client[client].end()
        return True

    def is_list_awaited(self, bucket: bytes, keys: Sequence[bytes]) -> bool:
        """Return True if clients of this node wait for one of these lists. A new client comes after them."""
        return bool(self._queues) and any(self._is_watched(Watched(bucket, key, typed.LIST)) for key in keys)

    def keep(self, watched_keys: Sequence[Watched], reader: bytes) -> None:
        """Keep the watches of a consumer's next wait active until they fire, for ``_KEPT_S`` at most.

        The consumer must have just found these streams empty.
        """
        queues = [self._queue_of(watch) for watch in watched_keys]
        for queue in queues:
            queue.readers.add(reader)
        asyncio.get_running_loop().call_later(_KEPT_S, self._release, queues, reader)

    def is_kept(self, watch: Watched, reader: bytes) -> bool:
        """True if no element was announced since ``keep``."""
        return self._is_watched(watch) and reader in self._queues[watch].readers

    def _release(self, queues: list[_WaitQueue], reader: bytes) -> None:
        for queue in queues:
            queue.readers.discard(reader)
            if not queue.waiters and self._queues.get(queue.watched) is queue:
                self._watch(queue)

    def _queue_of(self, watch: Watched) -> _WaitQueue:
        return self._queues.get(watch) or self._queues.setdefault(watch, _WaitQueue(watch))

    async def first[T](
        self,
        session: Session,
        watched_keys: Sequence[Watched],
        timeout_s: float,
        attempt: Callable[[bytes], Awaitable[Sequence[T]]],
        has_tried: bool = False,
        pops: Pops[T] | None = None,
    ) -> tuple[bytes, Sequence[T]] | None:
        """Wait until ``attempt`` finds something for a key, and return the key with the result.

        Returns None after the timeout, or if the client has closed its connection.

        Args:
            watched_keys: The keys to wait for, without duplicates.
            timeout_s: 0 waits forever.
            has_tried: The caller has just found all keys empty.
        """
        since_ms, begun_ns = self._clock.wall_ms(), self._clock.monotonic_ns()
        # If other clients already wait for a key, it is empty or its elements are due to them.
        keys = [] if has_tried else [watch.key for watch in watched_keys if not self._is_watched(watch)]
        result = await (first_of(keys, attempt) if pops is None or len(keys) < 2 else pops.of_any(keys))
        if result is not None:
            # A client that has only closed its side still reads this reply.
            poll_disconnect(session)
            return None if session.is_lost and pops is not None and await pops.put_back(*result) else result
        left_s = timeout_s - (self._clock.monotonic_ns() - begun_ns) / 1e9
        if session.has_ended or (timeout_s and left_s <= 0):
            return None
        waiter = _BlockedClient(since_ms)
        timer = asyncio.get_running_loop().call_later(left_s, waiter.end) if timeout_s else None
        try:
            return await self._wait(session, waiter, watched_keys, attempt, pops)
        finally:
            if timer is not None:
                timer.cancel()

    def _is_watched(self, watch: Watched) -> bool:
        return watch in self._queues and self._queues[watch].watched_ms is not None

    async def _wait[T](
        self,
        session: Session,
        waiter: _BlockedClient,
        watched_keys: Sequence[Watched],
        attempt: Callable[[bytes], Awaitable[Sequence[T]]],
        pops: Pops[T] | None,
    ) -> tuple[bytes, Sequence[T]] | None:
        queues = [self._queue_of(watch) for watch in watched_keys]
        for queue in queues:
            queue.waiters[waiter] = None
        session.on_end = waiter.end
        self.count += 1
        if session.id:
            self._by_client[session.id] = waiter
        misses = 0
        try:
            while not waiter.is_over:
                waiter.wakeup.clear()
                for queue in queues:
                    self._watch(queue)
                if misses > _MISSES_FREE:
                    await asyncio.sleep(_PAUSE_S)
                await waiter.wakeup.wait()
                length = None if pops is None or misses > _MISSES_MAX else pops.length
                # Only pops prefer earlier keys.
                tried = (
                    queues
                    if pops is not None
                    else [candidate for candidate in queues if candidate in waiter.turns]
                )
                if (result := await _use_turns(session, waiter, tried, attempt, length)) is not None:
                    poll_disconnect(session)
                    is_put_back = session.has_ended and pops is not None and await pops.put_back(*result)
                    return None if is_put_back else result
                waiter.end_turns()
                misses += 1
            if waiter.fails:
                raise CommandError("UNBLOCKED client unblocked via CLIENT UNBLOCK")
            return None
        finally:
            self.count -= 1
            self._by_client.pop(session.id, None)
            session.on_end = None
            waiter.end_turns()
            for queue in queues:
                del queue.waiters[waiter]
                self._watch(queue)

    def _watch(self, queue: _WaitQueue) -> None:
        """Register the oldest waiter with the coordinator once all turns are over, or cancel the watch."""
        watches = self._watches
        if queue.readers and queue.watched_ms is not None:
            return
        if not queue.waiters:
            del self._queues[queue.watched]
            watches.end(queue.watched)
            return
        first = next(iter(queue.waiters))
        if not queue.woken and queue.watched_ms != first.since_ms:
            queue.watched_ms = first.since_ms
            watches.begin(queue.watched, first.since_ms, partial(self._wake_clients, queue))

    def _wake_clients(self, queue: _WaitQueue, elements: int) -> None:
        """Give the first clients of a queue a turn, also those that are busy with another key."""
        queue.watched_ms = None
        queue.readers.clear()
        if not queue.waiters:
            asyncio.get_running_loop().call_soon(self._release, [queue], b"")
        for waiter in islice(queue.waiters, min(elements, _WOKEN_MAX)):
            queue.woken += 1
            waiter.turns.append(queue)
            waiter.wakeup.set()


def poll_disconnect(session: Session) -> None:
    """End the session if its HTTP client has disconnected. RESP connections do that themselves."""
    if session.is_gone is not None and session.is_gone():
        session.end(is_lost=True)


async def first_of[T](
    keys: Sequence[bytes], attempt: Callable[[bytes], Awaitable[Sequence[T]]]
) -> tuple[bytes, Sequence[T]] | None:
    """The first key for which ``attempt`` finds something, with the result."""
    for key in keys:
        if elements := await attempt(key):
            return key, elements
    return None


async def _use_turns[T](
    session: Session,
    waiter: _BlockedClient,
    queues: list[_WaitQueue],
    attempt: Callable[[bytes], Awaitable[Sequence[T]]],
    length: Callable[[bytes], Awaitable[int]] | None,
) -> tuple[bytes, Sequence[T]] | None:
    """Try a client's keys in their order, up to the last one at which it has a turn.

    Args:
        length: If given, the client leaves a non-empty key at which it has no turn to older clients.
    """
    last = max(map(queues.index, waiter.turns), default=-1)
    for queue in queues[: last + 1]:
        # The same transaction may have filled an earlier key, whose turn is still to come.
        if queue not in waiter.turns and length is not None:
            if not await length(queue.watched.key):
                continue
            if queue not in waiter.turns:
                return None
        poll_disconnect(session)
        if session.has_ended:
            return None
        if elements := await attempt(queue.watched.key):
            return queue.watched.key, elements
    return None
