"""The fsync policy: decides when the engine syncs, and which writes wait for that.

Writers pass the engine's *ticket*, the sequence number of their write. There are three modes:

* ``always``: a write is acknowledged after a sync, so a power cut loses none. One sync serves all writes that
  came before its start (group commit).
* ``interval``: a write is acknowledged at once, and a sync begins every ``interval_ms``. A power cut may lose
  the writes since the start of the last finished sync.
* ``never``: a write is acknowledged at once, and no timer syncs it. A power cut may lose all that the
  operating system has not written yet.

In every mode, a crash of the process alone loses no acknowledged write. After a failed sync nothing is
acknowledged any more: waiting writers get an error that says that the outcome is unknown, and the engine
rejects writes until it is opened again.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Literal

from sadik.env.awaiting import result_of
from sadik.env.clock import Clock
from sadik.env.worker import Mutex, Worker, attempt
from sadik.errors import StorageFailed
from sadik.storage.engine import Engine, SyncRequest

SyncMode = Literal["always", "interval", "never"]
Waiter = Callable[[StorageFailed | None], None]


class _PendingSync:
    """A sync request that runs once, on the first thread that needs it."""

    def __init__(self, engine: Engine, request: SyncRequest) -> None:
        self._engine, self._request = engine, request
        self._mutex = Mutex()
        self._has_run = self._is_reported = False
        self._error: Exception | None = None

    def run(self) -> None:
        """Run the request, or wait for the thread that does. Every caller gets its error."""
        with self._mutex:
            if not self._has_run:
                try:
                    self._request.run()
                except Exception as error:  # noqa: BLE001
                    self._error = error
                self._has_run = True
        if self._error is not None:
            raise self._error

    def report(self, error: OSError | None) -> None:
        """Tell the engine the outcome, once."""
        if not self._is_reported:
            self._is_reported = True
            self._engine.sync_done(self._request, error)


class SyncService:
    """Runs an engine's syncs off the event loop, one at a time.

    There are three ways to wait for a ticket. ``durable`` waits if a sync must precede the acknowledgement,
    ``secure`` waits unless the mode is ``never``, and ``on_disk`` always waits.

    Attributes:
        is_always_awaited: The mode is ``always``.
        is_awaited: Writes are acknowledged only after a sync, in that mode or under backpressure.
        on_sync: Called with (seconds, error) after each sync, for metrics.
    """

    def __init__(
        self, engine: Engine, worker: Worker, clock: Clock, mode: SyncMode, interval_ms: int
    ) -> None:
        self._engine = engine
        self._worker = worker
        self._clock = clock
        self._mode = mode
        self.is_awaited = self.is_always_awaited = mode == "always"
        self._interval_s = interval_ms / 1000
        self._running: _PendingSync | None = None
        self._began_ns = 0
        self._needs_another_sync = False
        self._waiters: deque[tuple[int, Waiter]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._idle = asyncio.Event()
        self._idle.set()
        self._failed: StorageFailed | None = None
        self.on_sync: Callable[[float, OSError | None], None] = lambda seconds, error: None

    def start(self) -> None:
        """Start the timer of the mode ``interval``."""
        if self._mode == "interval":
            self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._tick)

    def set_backpressure(self, is_on: bool) -> None:
        """Make writes wait for their sync in every mode, which limits clients to the speed of the disk."""
        self.is_awaited = is_on or self.is_always_awaited

    def pending(self, ticket: int) -> bool:
        """Whether a write with this ticket still waits for a sync before it may be acknowledged."""
        return self.is_awaited and ticket > self._engine.durable_ticket

    def at_risk(self, ticket: int) -> bool:
        """Whether a write is not synced yet, so that a sender must still keep its own copy.

        The mode ``never`` promises no sync, and always gives False.
        """
        return self._mode != "never" and ticket > self._engine.durable_ticket

    async def secure(self, ticket: int) -> None:
        """Return once the write is not ``at_risk``. Raises as ``on_disk``."""
        if self.at_risk(ticket):
            await self.on_disk(ticket)

    def wait(self, ticket: int, waiter: Waiter) -> None:
        """Call ``waiter`` once a ticket is durable, or with the error of a failed sync.

        Callers must give their tickets in rising order.
        """
        if self._failed is not None:
            waiter(self._failed)
            return
        self._waiters.append((ticket, waiter))
        self._begin()

    async def durable(self, ticket: int) -> None:
        """Return once a write may be acknowledged.

        Raises:
            StorageFailed: A sync has failed.
        """
        if self.pending(ticket):
            await self.on_disk(ticket)

    async def on_disk(self, ticket: int) -> None:
        """Return once a write survives a power cut, whatever the mode.

        Raises:
            StorageFailed: A sync has failed.
        """
        if ticket <= self._engine.durable_ticket:
            return
        await result_of(partial(self.wait, ticket))

    async def all_on_disk(self) -> None:
        """Return once all earlier writes survive a power cut. Raises as ``on_disk``."""
        # A sync that is already running may have begun before the last write, so wait for one more.
        for _ in range(1 if self._running is None else 2):
            if self._running is None:
                self._begin()
            if self._running is not None:
                await self._idle.wait()
        if self._failed is not None:
            raise self._failed

    async def stop(self) -> None:
        """Wait for the running sync; then make everything durable.

        Raises:
            StorageFailed: A sync failed, this one or one before: not all that was written is durable.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._running is not None:
            await self._idle.wait()
        if self._failed is None:
            self._begin()
            while self._running is not None:
                await self._idle.wait()
        if self._failed is not None:
            raise self._failed

    def sync_soon(self) -> None:
        """Begin a sync now, or right after the one that runs."""
        self._begin()

    def sync_now(self) -> None:
        """Block the event loop until all earlier writes are durable. Raises ``StorageFailed``.

        Use this instead of ``Engine.sync``, which must not overlap a background sync.
        """
        if self._running is not None:
            self._running.report(attempt(self._running.run))
        try:
            self._engine.sync()
        except StorageFailed as error:
            self._failed = StorageFailed(str(error), maybe_applied=True)
            raise

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._tick)
        self._begin()

    def _begin(self) -> None:
        if self._running is not None:
            self._needs_another_sync = True
            return
        if self._failed is not None:
            return
        request = self._engine.sync_begin()
        if request is None:
            return
        self._running = _PendingSync(self._engine, request)
        self._needs_another_sync = False
        self._idle.clear()
        self._began_ns = self._clock.monotonic_ns()
        self._worker.submit(self._running.run, self._finished)

    def _finished(self, error: OSError | None) -> None:
        request, self._running = self._running, None
        assert request is not None, "a sync finished that was never started"
        request.report(error)
        self.on_sync((self._clock.monotonic_ns() - self._began_ns) / 1e9, error)
        self._idle.set()
        if error is not None:
            self._failed = StorageFailed(f"sync failed: {error}; the outcome is unknown", maybe_applied=True)
        if self._failed is not None:
            waiting, self._waiters = self._waiters, deque()
            for _, waiter in waiting:
                waiter(self._failed)
            return
        durable = self._engine.durable_ticket
        while self._waiters and self._waiters[0][0] <= durable:
            self._waiters.popleft()[1](None)
        if self._needs_another_sync or self._waiters:
            self._begin()
