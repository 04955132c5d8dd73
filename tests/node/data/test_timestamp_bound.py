"""A wall clock that goes back between two runs hides nothing and brings nothing back."""

from __future__ import annotations

from pathlib import Path

import pytest

from sadik.causality.clock import HybridClock
from sadik.errors import ClockError
from sadik.features.keyspace.flushing import highest_timestamps
from sadik.ids import timestamp_at
from sadik.node.buckets.registry import BucketRegistry
from sadik.node.data.store import Store
from sadik.node.data.timestamp_bound import TimestampBound
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage import LogEngine, MemoryEngine
from tests.clocks import NOON, HandClock


def run(directory: Path, now_ms: int) -> tuple[LogEngine, Store]:
    """One run of a node on a directory, with the wall clock at ``now_ms``."""
    engine = LogEngine.open(str(directory))
    wall = HandClock(now_ms)
    store = Store(
        engine,
        BucketRegistry(engine),
        clock=wall,
        hybrid=HybridClock(wall, node="a", clock_offset_max_ms=500),
        entropy=SeededEntropy(1),
        read_bytes_max=1 << 20,
        horizon=(1 << 64) - 1,
        clock_offset_max_ms=500,
    )
    return engine, store


def put(store: Store, payload: bytes) -> None:
    (record,) = store.records([(store.buckets.for_write(b"0"), b"k")]).values()
    record.put(payload)
    store.commit([record])


def greatest(store: Store) -> int:
    return max(highest_timestamps(store.engine, store.buckets.get(b"0")), default=0)


def value(store: Store) -> bytes:
    (record,) = store.records([(store.buckets.get(b"0"), b"k")]).values()
    return record.payload


@pytest.mark.parametrize("back_ms", [0, 1, 90])
def test_a_flush_hides_what_an_earlier_run_wrote_though_the_clock_went_back(
    tmp_path: Path, back_ms: int
) -> None:
    """Within the allowed clock offset, a flush right after a restart works, and so do writes after it."""
    engine, store = run(tmp_path, NOON)
    put(store, b"old")
    engine.close()
    engine, store = run(tmp_path, NOON - back_ms)
    store.buckets.truncate(b"0", store.timestamp_above(greatest(store)))
    assert value(store) == b""
    put(store, b"new")
    assert value(store) == b"new"
    engine.close()


def test_a_flush_that_could_hide_nothing_is_refused(tmp_path: Path) -> None:
    """The clock went back by an hour, so the flush could not hide the old value and must not succeed."""
    engine, store = run(tmp_path, NOON)
    put(store, b"old")
    engine.close()
    engine, store = run(tmp_path, NOON - 3_600_000)
    with pytest.raises(ClockError, match="ahead of its wall clock"):
        store.timestamp_above(greatest(store))
    assert store.bound.at_start > store.hybrid.limit()
    assert value(store) == b"old"
    engine.close()


def test_remote_flush_spares_later_writes_with_timestamps_ahead_of_the_clock(tmp_path: Path) -> None:
    """Writes to a bucket that was flushed while clocks were ahead get timestamps above that flush.

    Regression: such an update was not recognized as newer than an earlier flush at another node.
    """
    engine, store = run(tmp_path, NOON)
    store.buckets.newest_before_start = lambda: store.bound.at_start
    ahead = timestamp_at(NOON + 3_600_000)
    store.buckets.truncate(b"0", ahead)
    for payload in (b"one", b"two", b"three"):
        put(store, payload)
    store.buckets.advance_flushed_at(b"0", ahead + 2)
    assert value(store) == b"three"
    store.buckets.advance_flushed_at(b"0", ahead + 3)
    assert value(store) == b""
    engine.close()


def test_bound_is_persisted_ahead_of_the_clock_and_rarely() -> None:
    """One record per interval, not per write. The bound is above all covered timestamps, and below the
    limit."""
    engine = MemoryEngine()
    wall = HandClock(NOON)
    hybrid = HybridClock(wall, node="a", clock_offset_max_ms=500)
    bound = TimestampBound(engine, hybrid, 500)
    assert bound.at_start == 0
    bounds = set()
    for _ in range(1000):
        wall.now_ms += 1
        timestamp = hybrid.mint()
        bound.cover(timestamp)
        found = TimestampBound(engine, hybrid, 500).at_start
        assert timestamp < found < hybrid.limit()
        bounds.add(found)
    assert len(bounds) == 3


def test_restarts_with_a_flush_each_do_not_run_away_from_the_wall_clock(tmp_path: Path) -> None:
    """Killed again and again within milliseconds, a node must still be able to flush and write."""
    for number in range(30):
        engine, store = run(tmp_path, NOON + number)
        put(store, b"%d" % number)
        timestamp = store.timestamp_above(greatest(store))
        store.buckets.truncate(b"0", timestamp)
        assert value(store) == b""
        engine.close()
