"""The local background jobs of a node: compaction, garbage collection and Merkle tree construction."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from sadik.node.background import BackgroundJob
from sadik.node.data.store import Store
from sadik.node.data.trees import Trees
from sadik.node.garbage_collection.collector import Collector
from sadik.node.pace import AdmissionController, Pace
from sadik.node.repair.hints import HintStore
from sadik.storage.engine import Engine
from sadik.storage.service import SyncService

_MAINTENANCE_STEP_BYTES = 256 * 1024
_MAINTENANCE_IDLE_S = 1.0
_MAINTENANCE_SHARE_MIN = 0.2
"""The least share of time for compaction under load. If compaction falls behind, the disk fills."""
_GARBAGE_IDLE_S = 60.0
_GARBAGE_SHARE = 0.02
"""The share of time for the garbage collector's walk through all keys, which nobody waits for."""
_EXPIRED_IDLE_S = 1.0
_EXPIRED_SHARE_MIN = 0.5
"""The least share of time for expiry under load. It must keep up with the writes of clients."""
CATCH_UP_SHARE = 0.1
"""The most time for each job that follows a start or an outage, while clients send many requests."""
_TREES_IDLE_S = 1.0
_EXPIRY_IDLE_S = 60.0


def compaction_job(
    name: str, engine: Engine, sync: SyncService, admission: AdmissionController, rate: int
) -> BackgroundJob:
    pace = Pace(admission, share_min=_MAINTENANCE_SHARE_MIN, bytes_per_second_max=rate)
    return BackgroundJob(
        name, partial(compact, engine, sync), _MAINTENANCE_IDLE_S, pace, _MAINTENANCE_STEP_BYTES
    )


def compact(engine: Engine, sync: SyncService) -> bool:
    """One step of an engine's background work; True while there is more to do."""
    more = engine.maintain(_MAINTENANCE_STEP_BYTES)
    if engine.wants_sync:
        # Compaction deletes its sources only after its output is durable, in every mode. The sync takes
        # milliseconds: a wait as long as when there is nothing to do would let garbage pile up.
        sync.sync_soon()
        return True
    return more


def garbage_jobs(
    collector: Collector, hints: HintStore, admission: AdmissionController, update_horizon: Callable[[], None]
) -> Iterator[BackgroundJob]:
    def with_horizon(step: Callable[[], bool]) -> bool:
        update_horizon()
        return step()

    slow_pace = Pace(admission, share_min=_GARBAGE_SHARE, share_max=_GARBAGE_SHARE)
    walk_pace = Pace(admission, share_min=CATCH_UP_SHARE, busy_share_max=CATCH_UP_SHARE)
    for name, step, idle_s, pace in (
        ("collection", lambda: collector.step(), _GARBAGE_IDLE_S, slow_pace),
        (
            "expiry",
            lambda: collector.expire(),
            _EXPIRED_IDLE_S,
            Pace(admission, share_min=_EXPIRED_SHARE_MIN),
        ),
        ("first walk", lambda: collector.walk_first(), _EXPIRED_IDLE_S, walk_pace),
    ):
        yield BackgroundJob(name, partial(with_horizon, step), idle_s, pace)
    yield BackgroundJob("hint expiry", hints.expire, _EXPIRY_IDLE_S, Pace(admission))


def tree_job(trees: Trees, store: Store, admission: AdmissionController) -> BackgroundJob:
    def step() -> bool:
        # The steps also retire flushed spaces, which must leave the disk even if no tree is needed.
        is_needed = store.trees is not None or bool(trees.leaving)
        return is_needed and trees.build_step(store.engine, store.buckets)

    pace = Pace(admission, busy_share_max=CATCH_UP_SHARE)
    return BackgroundJob("Merkle trees", step, _TREES_IDLE_S, pace, part_done=trees.part_built)
