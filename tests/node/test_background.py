"""Background jobs survive their errors, and a stop ends them all."""

from __future__ import annotations

import asyncio

from sadik.env.backoff import Backoff
from sadik.env.clock import SystemClock
from sadik.errors import StorageFull
from sadik.node import background
from sadik.node.background import BackgroundJob, BackgroundRunner
from sadik.node.throttle import Throttle, ThrottleController


def test_job_continues_after_a_full_disk_and_after_a_bug(monkeypatch) -> None:
    """Regression: only storage errors were caught. Any other silently ended the job, and was raised by the
    node's stop, which then neither synced nor closed anything. Now every error is counted and retried after a
    backoff."""
    monkeypatch.setattr(background, "_RETRY_WAITS", Backoff(0, 0))

    async def scenario() -> tuple[int, str]:
        faults = [StorageFull("no room"), ValueError("a bug")]
        worked = asyncio.Event()

        def step() -> bool:
            if faults:
                raise faults.pop(0)
            worked.set()
            return False

        clock = SystemClock()
        runner = BackgroundRunner(clock)
        runner.start(
            BackgroundJob(
                name="weeding",
                step=step,
                idle_s=60.0,
                throttle=Throttle(ThrottleController(clock, lambda: 0)),
            )
        )
        await asyncio.wait_for(worked.wait(), 10)
        await runner.stop()
        (status,) = runner.statistics()
        return status.errors, status.last_error

    assert asyncio.run(scenario()) == (2, "a bug")
