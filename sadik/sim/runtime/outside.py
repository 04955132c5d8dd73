"""The clock, the randomness and the worker thread of a simulated node."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from sadik.env.worker import Done, Work
from sadik.sim.runtime.loop import START_S, VirtualLoop

EPOCH_MS: Final = 1_800_000_000_000
"""Unix time at the start of every world."""


def true_ms(loop: VirtualLoop, at_s: float | None = None) -> float:
    """The Unix time in milliseconds without clock skew, now or at the loop's time ``at_s``."""
    return EPOCH_MS + ((loop.now_s if at_s is None else at_s) - START_S) * 1000


class NodeClock:
    """The wall clock and the monotonic clock of one simulated machine.

    Attributes:
        offset_ms: How far the wall clock is off; may be changed at any time.
    """

    def __init__(self, loop: VirtualLoop, offset_ms: int = 0) -> None:
        self._loop = loop
        self.offset_ms = offset_ms

    def wall_ms(self) -> int:
        return int(EPOCH_MS + (self._loop.now_s - START_S) * 1000) + self.offset_ms

    def monotonic_ns(self) -> int:
        return int(self._loop.now_s * 1e9)


class SeededEntropy:
    """A source of random bytes that a seed determines."""

    def __init__(self, seed: int | str) -> None:
        self._rng = random.Random(seed)

    def random_bytes(self, count: int) -> bytes:
        return self._rng.randbytes(count)


class SimWorker:
    """A simulated worker thread. It runs jobs in order, each at the end of its duration.

    Args:
        takes_s: Gives the duration of the next job.
        computes_s: Gives that of the next computation or disk read. By default these take no time.
    """

    def __init__(
        self,
        loop: VirtualLoop,
        takes_s: Callable[[], float] = lambda: 0.0,
        computes_s: Callable[[], float] | None = None,
    ) -> None:
        self._loop = loop
        self._takes_s, self._computes_s = takes_s, computes_s
        self._busy_until_s = 0.0
        self._waiting: list[tuple[Work, Done]] = []

    def submit(self, work: Work, done: Done) -> None:
        self._busy_until_s = max(self._busy_until_s, self._loop.now_s) + self._takes_s()
        self._waiting.append((work, done))
        self._loop.call_at(self._busy_until_s, self._run)

    def compute(self, work: Work, done: Done) -> None:
        if self._computes_s is None:
            self._loop.call_soon(lambda: done(_run_job(work)))
        else:
            self._loop.call_later(self._computes_s(), lambda: done(_run_job(work)))

    def _run(self) -> None:
        # ``close`` may have run the job already.
        if self._waiting:
            work, done = self._waiting.pop(0)
            done(_run_job(work))

    def close(self) -> None:
        while self._waiting:
            self._run()


def _run_job(work: Work) -> OSError | None:
    try:
        work()
    except OSError as error:
        return error
    return None
