"""Libraries that store task results, scheduled jobs and rate limits."""

from __future__ import annotations

import threading
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.system.apps.conftest import HOST, needs_package

pytestmark = pytest.mark.filterwarnings("ignore")


@needs_package("celery")
def test_celery_results(url: str) -> None:
    """Sadik is only the result backend: a worker stores results, and clients wait for them by pub/sub."""
    from celery import Celery, chord, group
    from celery.contrib.testing.worker import start_worker

    app = Celery("shop", broker="memory://", backend=url)

    @app.task(name="add")
    def add(left: int, right: int) -> int:
        return left + right

    @app.task(name="total")
    def total(numbers: list[int]) -> int:
        return sum(numbers)

    @app.task(name="fail")
    def fail() -> None:
        raise ValueError("no such article")

    with start_worker(app, pool="threads", concurrency=2, perform_ping_check=False, loglevel="ERROR"):
        result = add.delay(2, 3)
        assert result.get(timeout=10) == 5
        assert result.successful()
        failed = fail.delay()
        with pytest.raises(ValueError, match="no such article"):
            failed.get(timeout=10)
        assert group(add.s(number, number) for number in range(5))().get(timeout=10) == [0, 2, 4, 6, 8]
        assert chord(add.s(number, 1) for number in range(5))(total.s()).get(timeout=10) == 15
        result.forget()
        assert app.AsyncResult(result.id).state == "PENDING"


FIRED = threading.Event()


def fire() -> None:
    FIRED.set()


def never() -> None:
    raise AssertionError


@needs_package("apscheduler")
def test_apscheduler(port: int) -> None:
    """Jobs outlive the scheduler that added them, and run when due."""
    from apscheduler.jobstores.base import ConflictingIdError, JobLookupError
    from apscheduler.schedulers.background import BackgroundScheduler

    def scheduler(**options: Any) -> BackgroundScheduler:
        instance = BackgroundScheduler(timezone=UTC)
        instance.add_jobstore("redis", host=HOST, port=port)
        instance.start(**options)
        return instance

    FIRED.clear()
    first = scheduler(paused=True)
    first.add_job(never, "interval", hours=1, id="hourly")
    first.add_job(never, "date", run_date=datetime.now(UTC) + timedelta(days=1), id="tomorrow")
    with pytest.raises(ConflictingIdError):
        first.add_job(never, "interval", hours=2, id="hourly")
    first.pause_job("hourly")
    first.shutdown()

    second = scheduler()
    assert {job.id: job.next_run_time is None for job in second.get_jobs()} == {
        "hourly": True,
        "tomorrow": False,
    }
    second.resume_job("hourly")
    second.remove_job("tomorrow")
    with pytest.raises(JobLookupError):
        second.remove_job("tomorrow")
    second.add_job(fire, "date", run_date=datetime.now(UTC), id="now", misfire_grace_time=30)
    assert FIRED.wait(10)
    second.remove_all_jobs()
    assert second.get_jobs() == []
    second.shutdown()


@needs_package("limits")
def test_limits(url: str) -> None:
    """The fixed-window and the sliding-window limiter each count with their own script."""
    from limits import parse
    from limits.storage import storage_from_string
    from limits.strategies import FixedWindowRateLimiter, SlidingWindowCounterRateLimiter

    storage = storage_from_string(url)
    assert storage.check()
    for strategy in (FixedWindowRateLimiter, SlidingWindowCounterRateLimiter):
        limiter, limit = strategy(storage), parse("5/hour")
        name = strategy.__name__
        assert [limiter.hit(limit, name, "ada") for _ in range(7)] == [True] * 5 + [False] * 2
        assert limiter.hit(limit, name, "bob", cost=4)
        assert not limiter.test(limit, name, "ada")
        assert limiter.get_window_stats(limit, name, "bob").remaining == 1
        limiter.clear(limit, name, "ada")
        assert limiter.hit(limit, name, "ada")
    assert storage.reset() >= 2
