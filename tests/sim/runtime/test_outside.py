"""Clocks, randomness and the worker of a simulated node."""

from __future__ import annotations

import asyncio
import errno

from sadik.sim.runtime.loop import VirtualLoop, run
from sadik.sim.runtime.outside import EPOCH_MS, NodeClock, SeededEntropy, SimWorker, true_ms


def test_wall_clock_offset_does_not_affect_the_monotonic_clock() -> None:
    loop = VirtualLoop()

    async def scenario() -> None:
        right, wrong = NodeClock(loop), NodeClock(loop, 300)
        assert (right.wall_ms(), wrong.wall_ms()) == (EPOCH_MS, EPOCH_MS + 300)
        before = wrong.monotonic_ns()
        await asyncio.sleep(1)
        wrong.offset_ms = -200
        assert wrong.wall_ms() == EPOCH_MS + 800
        assert wrong.monotonic_ns() - before == right.monotonic_ns() - before == 10**9
        assert true_ms(loop) == EPOCH_MS + 1000

    run(scenario(), lambda: loop)


def test_seed_determines_the_random_bytes() -> None:
    first, again, other = (SeededEntropy(seed).random_bytes(16) for seed in ("a", "a", "b"))
    assert first == again != other


def test_worker_runs_jobs_sequentially() -> None:
    """Each job completes after its duration and reports its error. Closing completes the rest at once."""
    loop = VirtualLoop()
    done: list[tuple[str, float, OSError | None]] = []

    def fail() -> None:
        raise OSError(errno.EIO, "sync")

    async def scenario() -> None:
        began_s = loop.now_s
        worker = SimWorker(loop, lambda: 0.5)

        def note(name: str, error: OSError | None) -> None:
            done.append((name, loop.now_s - began_s, error))

        worker.submit(lambda: None, lambda error: note("first", error))
        worker.submit(fail, lambda error: note("second", error))
        await asyncio.sleep(2)
        worker.submit(lambda: None, lambda error: note("last", error))
        worker.close()
        await asyncio.sleep(2)

    run(scenario(), lambda: loop)
    assert [(name, at_s) for name, at_s, _ in done] == [("first", 0.5), ("second", 1.0), ("last", 2.0)]
    assert [error and error.errno for *_, error in done] == [None, errno.EIO, None]
