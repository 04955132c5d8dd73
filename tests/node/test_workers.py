"""Background work runs once, reports its progress, and returns its results."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from sadik.node.background import BackgroundJob, BackgroundRunner, BackgroundWorker, computed, wait_all
from sadik.node.throttle import Throttle, ThrottleController
from sadik.sim.runtime.outside import NodeClock
from tests.api.resp_node import HandWorker
from tests.network import in_virtual_time, pass_ms


def limited(bytes_per_second):
    clock = NodeClock(asyncio.get_running_loop(), 0)
    return clock, Throttle(ThrottleController(clock, lambda: 0), bytes_per_second_max=bytes_per_second)


@in_virtual_time
async def test_a_job_reports_progress_only_while_it_has_work():
    (clock, throttle), step = limited(1000), Mock(return_value=True)
    runner = BackgroundRunner(clock)
    await pass_ms(1000)
    runner.start(BackgroundJob("shown", step, 60, throttle, 1000, lambda: 0.25))
    runner.start(BackgroundJob("hidden", step, 60, throttle, 1000))
    await pass_ms(10_000)
    assert runner.progress() == [("shown", 25, pytest.approx(30_000, abs=10))]
    step.return_value = False
    await pass_ms(3000)
    assert runner.progress() == []
    await runner.stop()
    step.reset_mock()
    await pass_ms(120_000)
    step.assert_not_called()


@in_virtual_time
async def test_a_worker_starts_again_only_after_it_has_ended():
    class Worker(BackgroundWorker):
        _run = AsyncMock()

    worker = Worker("once")
    for runs in (1, 2):
        worker.start()
        worker.start()
        await pass_ms(1)
        assert worker._run.await_count == runs


@in_virtual_time
async def test_an_error_is_raised_once_all_concurrent_work_has_ended():
    assert await wait_all([computed(HandWorker().submit, lambda: 7)]) == [7]
    slow = asyncio.create_task(pass_ms(50))
    with pytest.raises(OSError, match="broken"):
        await wait_all([computed(HandWorker().submit, Mock(side_effect=OSError("broken"))), slow])
    assert slow.done()


@pytest.mark.parametrize(("size", "rest_s"), [(5000, 5), (1 << 20, 30)])
@in_virtual_time
async def test_a_throttled_reply_leaves_before_its_caller_times_out(size, rest_s):
    clock, throttle = limited(1000)
    began_ms = clock.wall_ms()
    throttle.count(0, size)
    await throttle.rest_before_reply()
    assert round((clock.wall_ms() - began_ms) / 1000) == rest_s
