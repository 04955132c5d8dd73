"""The framework for background work, and the runner that starts, stops and reports all of it.

A *worker* is a named asyncio loop. It continues after any error, is stopped when the node closes, and may
report its progress. A *job* is the simplest worker: it repeats one bounded synchronous step, and sleeps
between steps as its throttle (``throttle.py``) demands.
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from sadik.env.awaiting import end, result_of
from sadik.env.backoff import Backoff
from sadik.env.clock import Clock
from sadik.env.worker import Done, Work
from sadik.errors import SadikError
from sadik.node.throttle import Throttle
from sadik.storage.cold_reads import WAITS_MAX, ColdRead, ColdReads

log = logging.getLogger("sadik.background")


_RETRY_WAITS: Final = Backoff(1000, 60_000)
"""The wait before a failed job is retried: one second at first, and at most a minute."""


@dataclass(frozen=True, slots=True)
class BackgroundJob:
    """A job that runs in short steps on the event loop.

    Attributes:
        step: Does a bounded amount of work, and returns True if more remains. It is synchronous, so other
            tasks see only the states between steps. If it raises ``ColdRead``, it is called again once the
            data is in the page cache.
        idle_s: The wait after a step that has found nothing more to do.
        throttle: The throttle, which sets the sleep between two steps.
        step_bytes: The bytes that one step moves, for a throttle with a rate limit.
        fraction_done: Returns the progress from 0 to 1, if operators should see it.
    """

    name: str
    step: Callable[[], bool]
    idle_s: float
    throttle: Throttle
    step_bytes: int = 0
    fraction_done: Callable[[], float] | None = None


@dataclass(slots=True)
class WorkerStatus:
    """The counters of one worker since the node's start. Operators see every worker as a "job".

    Only jobs count ``steps`` and ``seconds``, which is their working time without waits.
    """

    name: str
    steps: int = 0
    errors: int = 0
    seconds: float = 0.0
    last_error: str = ""


class WorkProgress(NamedTuple):
    """The progress of long-running work. ``left_ms`` is extrapolated, and is None at the start."""

    name: str
    percent: int = 0
    left_ms: int | None = None

    @classmethod
    def of(cls, name: str, fraction: float, taken_ns: int) -> WorkProgress:
        """Estimate the progress of work from the fraction that is done, and the time that it took."""
        fraction = min(max(fraction, 0.0), 0.99)
        return cls(
            name, int(100 * fraction), int(taken_ns * (1 - fraction) / fraction / 1e6) if fraction else None
        )


class BackgroundWorker(ABC):
    """A loop that runs from ``start`` to ``stop``, or until it has nothing more to do."""

    def __init__(self, name: str) -> None:
        self.status = WorkerStatus(name)
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start the loop on the running event loop, unless it is already running."""
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._keep_running(), name=self.status.name)

    async def stop(self) -> None:
        """Cancel the loop at its next ``await``."""
        await end(self._task)

    def progress(self) -> list[WorkProgress]:
        """Return the work in progress that an operator may be waiting for."""
        return []

    @abstractmethod
    async def _run(self) -> None:
        """Run the loop. After an error this is called again."""

    def _on_error(self, error: Exception) -> float:
        """Prepare for the next call of ``_run``, and return the seconds until then."""
        return 1.0

    async def _keep_running(self) -> None:
        while True:
            try:
                return await self._run()
            except Exception as error:
                # Catch everything: a loop that ended would silently leave its work undone forever.
                self.status.errors += 1
                self.status.last_error = str(error)
                pause_s = self._on_error(error)
                # Log a traceback for a bug, but not for a disk or network error.
                trace = None if isinstance(error, SadikError | OSError) else error
                text = "job %s failed, trying again in %.0f s: %s"
                log.warning(text, self.status.name, pause_s, error, exc_info=trace)
            await asyncio.sleep(pause_s)


class _JobWorker(BackgroundWorker):
    def __init__(self, job: BackgroundJob, clock: Clock, cold_reads: ColdReads) -> None:
        super().__init__(job.name)
        self._job, self._now_ns, self._cold_reads = job, clock.monotonic_ns, cold_reads
        self._failures = 0
        # When the job last found work after being idle; None while it is idle.
        self._busy_since_ns: int | None = None

    def progress(self) -> list[WorkProgress]:
        if self._job.fraction_done is None or self._busy_since_ns is None:
            return []
        return [
            WorkProgress.of(self._job.name, self._job.fraction_done(), self._now_ns() - self._busy_since_ns)
        ]

    async def _run(self) -> None:
        job, status = self._job, self.status
        while True:
            started_ns = self._now_ns()
            try:
                has_more = self._cold_reads.run_step(job.step)
            except ColdRead as cold:
                job.throttle.count(self._now_ns() - started_ns)
                await result_of(partial(self._cold_reads.fetch, cold))
                continue
            took_ns = self._now_ns() - started_ns
            status.steps += 1
            status.seconds += took_ns / 1e9
            self._failures = 0
            if has_more:
                self._busy_since_ns = self._busy_since_ns or started_ns
                await job.throttle.rest(took_ns, job.step_bytes)
            else:
                self._busy_since_ns = None
                await asyncio.sleep(job.idle_s)

    def _on_error(self, error: Exception) -> float:
        self._failures += 1
        return _RETRY_WAITS.after(self._failures) / 1000


class BackgroundRunner:
    """All workers of a node."""

    def __init__(self, clock: Clock, cold_reads: ColdReads | None = None) -> None:
        self._clock, self._cold_reads = clock, cold_reads or ColdReads()
        self._workers: list[BackgroundWorker] = []

    def start(self, work: BackgroundJob | BackgroundWorker) -> None:
        """Start a job or a worker, which runs until ``stop``."""
        worker = _JobWorker(work, self._clock, self._cold_reads) if isinstance(work, BackgroundJob) else work
        self._workers.append(worker)
        worker.start()

    def statistics(self) -> list[WorkerStatus]:
        """One entry per worker, in order of start."""
        return [worker.status for worker in self._workers]

    def progress(self) -> list[WorkProgress]:
        return [work for worker in self._workers for work in worker.progress()]

    async def stop(self) -> None:
        await wait_all(worker.stop() for worker in reversed(self._workers))


async def computed[Result](compute: Callable[[Work, Done], None], work: Callable[[], Result]) -> Result:
    """Run work off the event loop with ``Worker.compute``, and return its result or raise its OSError."""
    results: list[Result] = []
    await result_of(partial(compute, lambda: results.append(work())))
    return results[0]


async def wait_all[Result](work: Iterable[Awaitable[Result]]) -> list[Result]:
    """Return the results of concurrent work. The first error is raised once all have ended."""
    results = []
    for outcome in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


async def read_cached[Result](cold_reads: ColdReads, read: Callable[[], Result]) -> Result:
    """Repeat a read until its data is in the page cache. No other task runs between that and the return.

    After ``WAITS_MAX`` attempts, it reads once more and blocks the event loop if the data is still cold.
    """
    for _ in range(WAITS_MAX):
        try:
            return cold_reads.attempt(read)
        except ColdRead as cold:
            await result_of(partial(cold_reads.fetch, cold))
    return read()
