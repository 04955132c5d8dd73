"""The local background jobs of a node: compaction, garbage collection and Merkle tree construction.

The work itself is done by the engine, ``full_scans.py``, the garbage collector and the hint store. This
module wraps each in a ``BackgroundJob``, and chooses its *share*: the fraction of the event loop's time that
it may use (``throttle.py``). Each ``_IDLE_S`` constant is a job's sleep after it has found nothing to do.
Operators see the job names in status documents and metrics, so they must not change. "collection" is garbage
collection, and "first walk" is the first full scan after a start, which restores the expiry times.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from sadik.node.background import BackgroundJob
from sadik.node.data.store import Store
from sadik.node.data.trees import Trees
from sadik.node.full_scans import FullScans
from sadik.node.garbage_collection.collector import Collector
from sadik.node.repair.hints.store import HintStore
from sadik.node.throttle import Throttle, ThrottleController
from sadik.storage.engine import Engine
from sadik.storage.log_engine import cold_reads_of
from sadik.storage.service import SyncService

_MAINTENANCE_STEP_BYTES = 256 * 1024
_MAINTENANCE_IDLE_S = 1.0
_MAINTENANCE_SHARE_MIN = 0.2
"""The minimum share of time for compaction under load. If compaction falls behind, the disk fills."""
_DEBT_START = 1.5
_DEBT_FULL = 1.7
"""Thresholds of the compaction debt, as multiples of the live data.

Compaction is behind (in *debt*) once the log exceeds ``_DEBT_START`` times the live data plus one segment.
Its share of the time then rises, and peaks at ``_DEBT_FULL`` times the live data plus two segments.
"""
_PEAK_HALF_LIFE_NS = 60_000_000_000
"""Debt is measured against the decaying peak of the live data.

After a mass delete the log is too large, but that is not urgent, because it does not grow.
"""
_DEBT_SHARE_MAX = 0.9
_DEBT_STEP_NS_MAX = 50_000_000
_DEBT_STEPS_MAX = 256
"""In debt, one call runs up to this many steps in a row, for at most ``_DEBT_STEP_NS_MAX``."""
_DEBT_INTERVAL_NS = 100_000_000
"""The interval at which the debt is measured."""
_SYNC_POLL_NS = 2_000_000
_GARBAGE_IDLE_S = 60.0
_GARBAGE_SHARE = 0.02
"""The share of time for the garbage collector's scan of all keys, which nothing waits for."""
_EXPIRY_IDLE_S = 1.0
_EXPIRY_SHARE_MIN = 0.5
"""The minimum share of time for expiry under load. It must keep up with the writes of clients."""
CATCH_UP_SHARE = 0.1
"""The share of time for catching up after a start or an outage, under heavy client load.

A throttle uses it as ``busy_share_max`` to spare the clients, and as ``share_min`` if other work waits.
"""
_FIRST_SCAN_IDLE_S = 1.0
_TREES_IDLE_S = 1.0
_HINT_EXPIRY_IDLE_S = 60.0


class Compaction:
    """Throttles an engine's compaction, and gives it more time when it falls behind the clients' writes.

    Args:
        rate: The limit in bytes per second while compaction keeps up.
    """

    def __init__(
        self, engine: Engine, sync: SyncService, controller: ThrottleController, rate: int, segment_bytes: int
    ) -> None:
        self._engine, self._sync, self._now_ns = engine, sync, controller.clock.monotonic_ns
        self._rate, self._segment_bytes = rate, segment_bytes
        self._cold_reads = cold_reads_of(engine)
        self._throttle = Throttle(controller, share_min=_MAINTENANCE_SHARE_MIN, bytes_per_second_max=rate)
        self._debt = self._peak_bytes = 0.0
        self._measured_ns = self._ended_ns = 0

    def job(self, name: str) -> BackgroundJob:
        return BackgroundJob(name, self.step, _MAINTENANCE_IDLE_S, self._throttle, _MAINTENANCE_STEP_BYTES)

    def step(self) -> bool:
        """Do one step, or several in a row while in debt; True if there is more to do."""
        started_ns = self._now_ns()
        if started_ns - self._measured_ns >= _DEBT_INTERVAL_NS:
            self._measure_debt(started_ns)
        # A busy event loop calls this rarely, so the share must also set the length of the step.
        share = self._debt * _DEBT_SHARE_MAX
        until_ns = started_ns + min(_DEBT_STEP_NS_MAX, (started_ns - self._ended_ns) * share / (1 - share))
        maintain = partial(self._engine.maintain, _MAINTENANCE_STEP_BYTES)
        for _ in range(_DEBT_STEPS_MAX):
            has_work = self._cold_reads.in_step(maintain)
            self._ended_ns = self._now_ns()
            if not has_work or self._ended_ns >= until_ns:
                break
        wants_sync = self._engine.wants_sync
        # More CPU time does not help while compaction waits for the disk, so writers must wait for it too.
        self._sync.set_backpressure(wants_sync and self._debt == 1)
        if wants_sync:
            # In every sync mode, compaction deletes its input only after its output is durable. The fsync
            # takes milliseconds, so the job reports more work: its long idle wait would let garbage pile up.
            self._sync.sync_soon()
            if self._debt and not has_work:
                # In debt there is no rate limit, so the job would otherwise poll without sleeping.
                self._throttle.pause(_SYNC_POLL_NS)
            has_work = True
        return has_work

    def _measure_debt(self, now_ns: int) -> None:
        """Set the debt, which rises from 0 to 1 as the log grows from ``_DEBT_START`` to ``_DEBT_FULL``."""
        statistics = self._engine.statistics()
        decay = 0.5 ** ((now_ns - self._measured_ns) / _PEAK_HALF_LIFE_NS)
        self._peak_bytes = max(statistics.live_bytes, self._peak_bytes * decay)
        start = _DEBT_START * self._peak_bytes + self._segment_bytes
        span = (_DEBT_FULL - _DEBT_START) * self._peak_bytes + self._segment_bytes
        self._debt = min(1.0, max(0.0, (statistics.stored_bytes - start) / span))
        self._measured_ns = now_ns
        self._throttle.share_min = max(_MAINTENANCE_SHARE_MIN, self._debt * _DEBT_SHARE_MAX)
        rate = 0 if self._debt else self._rate
        if rate != self._throttle.bytes_per_second_max:
            self._throttle.limit(rate)


def scan_jobs(
    scans: FullScans,
    collector: Collector,
    trees: Trees,
    store: Store,
    controller: ThrottleController,
    update_horizon: Callable[[], None],
) -> Iterator[BackgroundJob]:
    """Yield the jobs of expiry and of the full scan, which is slow unless the trees or expiry need it.

    Args:
        update_horizon: Refreshes the timestamp below which tombstones may be purged. It runs before each
            step.
    """

    def with_horizon(step: Callable[[], bool]) -> bool:
        update_horizon()
        return step()

    def build_trees() -> bool:
        # This also drops the records of flushed buckets, which must happen even if no tree is needed.
        return trees.subtract_step(store.engine, store.cold_reads) or with_horizon(scans.step_trees)

    slow_throttle = Throttle(controller, share_min=_GARBAGE_SHARE, share_max=_GARBAGE_SHARE)
    expiry_throttle = Throttle(controller, share_min=_EXPIRY_SHARE_MIN)
    first_scan_throttle = Throttle(controller, share_min=CATCH_UP_SHARE, busy_share_max=CATCH_UP_SHARE)
    # The lambdas look their method up at each step, so that a test can stop those jobs on a running node.
    for name, step, idle_s, throttle in (
        ("collection", lambda: scans.step(), _GARBAGE_IDLE_S, slow_throttle),
        ("expiry", lambda: collector.expire(), _EXPIRY_IDLE_S, expiry_throttle),
        ("first walk", scans.step_first, _FIRST_SCAN_IDLE_S, first_scan_throttle),
    ):
        yield BackgroundJob(name, partial(with_horizon, step), idle_s, throttle)
    tree_throttle = Throttle(controller, busy_share_max=CATCH_UP_SHARE)
    yield BackgroundJob(
        "Merkle trees", build_trees, _TREES_IDLE_S, tree_throttle, fraction_done=trees.part_built
    )


def hint_expiry_job(hints: HintStore, controller: ThrottleController) -> BackgroundJob:
    return BackgroundJob("hint expiry", hints.expire, _HINT_EXPIRY_IDLE_S, Throttle(controller))
