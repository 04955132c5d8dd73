"""Durability modes: when writes are acknowledged, and what a failed sync means.

The tests use a fake engine and a manually driven worker.
"""

from __future__ import annotations

import asyncio
import errno
import threading

import pytest

from sadik.env.clock import SystemClock
from sadik.env.worker import Done, Work, attempt
from sadik.errors import StorageFailed
from sadik.sim.runtime.files import SimFiles
from sadik.storage.engine import SyncRequest
from sadik.storage.service import SyncMode, SyncService
from tests.network import pass_ms, run
from tests.storage.log_scenario import digest, open_log


class FakeEngine:
    """Counts tickets; a sync makes durable what was written before it began."""

    def __init__(self) -> None:
        self.written = 0
        self.durable_ticket = 0
        self.failed: OSError | None = None

    def write(self) -> int:
        self.written += 1
        return self.written

    def sync_begin(self) -> SyncRequest | None:
        return None if self.written == self.durable_ticket else SyncRequest(self.written, lambda: None)

    def sync_done(self, request: SyncRequest, error: OSError | None) -> None:
        if error is None:
            self.durable_ticket = request.ticket
        self.failed = error

    def sync(self) -> None:
        if self.failed:
            raise StorageFailed(str(self.failed))
        self.durable_ticket = self.written


class HandWorker:
    """Runs submitted work only when the test calls ``run``."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Work, Done]] = []

    def submit(self, work: Work, done: Done) -> None:
        self.waiting.append((work, done))

    def run(self, error: OSError | None = None) -> None:
        work, done = self.waiting.pop(0)
        work()
        done(error)

    def close(self) -> None:
        assert not self.waiting


def service(mode: SyncMode, interval_ms: int = 1) -> tuple[FakeEngine, HandWorker, SyncService]:
    engine, worker = FakeEngine(), HandWorker()
    return engine, worker, SyncService(engine, worker, SystemClock(), mode, interval_ms)  # type: ignore[arg-type]


def test_one_sync_serves_all_writes_before_it_and_none_after() -> None:
    """Group commit: writes that arrive while a sync runs wait for the next one, together."""
    engine, worker, sync = service("always")
    acknowledged: list[int] = []

    def write() -> None:
        ticket = engine.write()
        assert sync.pending(ticket)
        sync.wait(ticket, lambda error: acknowledged.append(ticket))

    write()
    write()
    write()
    assert len(worker.waiting) == 1
    worker.run()
    # The sync began when only the first write had been made.
    assert acknowledged == [1]
    assert len(worker.waiting) == 1
    worker.run()
    assert acknowledged == [1, 2, 3]
    assert not worker.waiting


def test_no_write_is_acknowledged_after_a_failed_sync() -> None:
    """The OS may have dropped the pages and report the next sync as a success, so the outcomes are
    unknown."""
    engine, worker, sync = service("always")
    answers: list[StorageFailed | None] = []
    sync.wait(engine.write(), answers.append)
    sync.wait(engine.write(), answers.append)
    worker.run(OSError(errno.EIO, "failed"))
    sync.wait(engine.write(), answers.append)
    assert [answer is not None and answer.maybe_applied for answer in answers] == [True, True, True]
    assert not worker.waiting
    assert engine.failed is not None


@pytest.mark.parametrize("mode", ["interval", "never"])
def test_other_modes_do_not_wait(mode: SyncMode) -> None:
    """They acknowledge a write once the operating system has it."""
    engine, _, sync = service(mode)
    assert not sync.pending(engine.write())


def test_mode_interval_syncs_on_a_timer_and_mode_never_only_at_stop() -> None:
    """The interval's timer begins a sync when there is something to sync, and only then."""

    async def scenario(mode: SyncMode) -> tuple[int, bool]:
        engine, worker, sync = service(mode)
        begun = asyncio.Event()
        submit = worker.submit

        def submitted(work: Work, done: Done) -> None:
            submit(work, done)
            begun.set()

        worker.submit = submitted  # type: ignore[method-assign]
        sync.start()
        await pass_ms(10)
        assert not worker.waiting
        engine.write()
        await pass_ms(2)
        assert begun.is_set() == (mode == "interval")
        if mode == "interval":
            worker.run()
        await pass_ms(10)
        assert not worker.waiting
        stopping = asyncio.ensure_future(sync.stop())
        if mode == "never":
            await begun.wait()
            worker.run()
        await stopping
        return engine.durable_ticket, bool(worker.waiting)

    assert run(scenario("interval")) == (1, False)
    assert run(scenario("never")) == (1, False)


def test_stop_waits_for_the_running_sync_and_then_syncs_the_rest() -> None:
    """A clean stop loses nothing in any mode."""

    async def run() -> int:
        engine, worker, sync = service("always")
        sync.wait(engine.write(), lambda error: None)
        engine.write()
        stopping = asyncio.ensure_future(sync.stop())
        while not stopping.done():
            await asyncio.sleep(0)
            if worker.waiting:
                worker.run()
        return engine.durable_ticket

    assert asyncio.run(run()) == 2


def test_a_blocking_sync_completes_the_background_sync_first() -> None:
    engine, worker, answers = open_log(SimFiles()), HandWorker(), []
    sync = SyncService(engine, worker, SystemClock(), "always", 1)
    for number in (1, 2, 3):
        ticket = engine.put(digest(number), b"n", b"v")
        sync.wait(ticket, answers.append)
        sync.sync_now()
        assert engine.durable_ticket == ticket
    sync.wait(engine.put(digest(4), b"n", b"v"), answers.append)
    worker.run()
    assert answers == [None] * 3
    worker.run()
    assert answers == [None] * 4


def test_a_blocking_sync_gets_the_error_of_the_worker_thread() -> None:
    """A second fsync would report success although the data is lost."""
    engine, worker, sync = service("always")
    started, calls = threading.Event(), []

    def fail() -> None:
        calls.append(threading.current_thread())
        started.set()
        raise OSError(errno.EIO, "bad disk")

    engine.sync_begin = lambda: SyncRequest(1, fail)
    sync.sync_soon()
    thread = threading.Thread(target=attempt, args=worker.waiting[0][:1])
    thread.start()
    started.wait()
    with pytest.raises(StorageFailed, match="bad disk"):
        sync.sync_now()
    thread.join()
    assert (calls, engine.durable_ticket) == ([thread], 0)


def test_a_failed_blocking_sync_fails_the_waiting_writes() -> None:
    engine, worker, sync = service("always")
    answers = []

    def fail() -> None:
        raise StorageFailed("bad disk")

    engine.write()
    sync.sync_soon()
    sync.wait(engine.write(), answers.append)
    engine.sync = fail
    with pytest.raises(StorageFailed):
        sync.sync_now()
    worker.run()
    assert [error.maybe_applied for error in answers] == [True]
