"""The log engine under crashes and power cuts at every kind of disk operation, on the simulated disk."""

from __future__ import annotations

import errno
import random

import pytest

from sadik.errors import StorageError, StorageFailed
from sadik.sim.runtime.files import CrashPoint, Fault, SimFiles
from sadik.storage.log_engine import LogEngine
from tests.storage.log_scenario import KEYS, Scenario, contents, digest, open_log

TAKEN = (0, 1, 47, 48, 64, 100)
FAULTY = (
    "create",
    "write",
    "truncate",
    "sync",
    "rename",
    "remove",
    "sync_directory",
    "map",
    "free_bytes",
    "open",
    "size",
)


@pytest.mark.parametrize("first", range(0, 60, 20))
def test_kill_loses_no_accepted_write_and_power_cut_no_durable_one(first: int) -> None:
    """Several runs in a row, each crashing at a random step, including those of opening and recovery."""
    for seed in range(first, first + 20):
        files = SimFiles()
        scenario = Scenario(files, seed)
        rng = random.Random(seed)
        for _ in range(4):
            files.crash_before(len(files.trace) + rng.randrange(1, 150), taken=rng.choice(TAKEN))
            try:
                scenario.open()
                scenario.run(200)
            except CrashPoint:
                pass
            cut = rng.random() < 0.7
            if cut:
                files.power_cut(rng)
            else:
                files.kill()
            scenario.check(scenario.open(), power_cut=cut)
            files.kill()


@pytest.mark.parametrize("first", range(0, 40, 20))
def test_disk_errors_are_refusals_and_lose_nothing(first: int) -> None:
    """Any operation may fail in any way, and some runs also crash. A failed sync loses its dirty data."""
    refusals = 0
    for seed in range(first, first + 20):
        files = SimFiles()
        scenario = Scenario(files, seed)
        rng = random.Random(seed)
        for _ in range(3):
            for _ in range(rng.randrange(1, 5)):
                kind = rng.choice(FAULTY)
                code = rng.choice(
                    (errno.EIO, errno.ENOSPC, errno.EFBIG, errno.EMFILE, 0 if kind == "write" else errno.EIO)
                )
                times = rng.choice((1, 1, 2, 5))
                taken = rng.choice((0, 1, 50))
                files.inject(Fault(kind, code, "*", rng.randrange(30), times, taken, loses=kind == "sync"))
            if rng.random() < 0.3:
                files.crash_before(len(files.trace) + rng.randrange(1, 150), taken=rng.choice(TAKEN))
            refusals += _run_despite_refusals(scenario)
            files.clear_faults()
            cut = rng.random() < 0.7
            if cut:
                files.power_cut(rng)
            else:
                files.kill()
            scenario.check(scenario.open(), power_cut=cut)
            files.kill()
    assert refusals > 20


def _run_despite_refusals(scenario: Scenario) -> int:
    """Continue until the engine fails or the process crashes. Return the number of refusals."""
    refusals = 0
    try:
        while True:
            try:
                scenario.open()
                break
            except StorageError:
                refusals += 1
        for _ in range(150):
            try:
                scenario.run(1)
            except StorageFailed:
                return refusals + 1
            except StorageError:
                refusals += 1
    except CrashPoint:
        pass
    return refusals


def filled(files: SimFiles) -> tuple[LogEngine, dict[bytes, bytes | None]]:
    """An engine with several sealed segments that are mostly garbage, with removals and system values."""
    engine = open_log(files)
    rng = random.Random(5)
    expected: dict[bytes, bytes | None] = {}
    for turn in range(180):
        key = digest(rng.randrange(KEYS))
        if turn % 9 == 4:
            engine.remove(key)
            expected.pop(key, None)
        else:
            expected[key] = rng.randbytes(90)
            engine.put(key, b"name", expected[key] or b"")
        if turn % 40 == 0:
            engine.system_put(b"name %d" % (turn // 80), b"value %d" % turn)
    engine.sync()
    engine.sync()
    return engine, expected


def compact(engine: LogEngine) -> None:
    """Run all pending maintenance, with the syncs that it waits for."""
    for _ in range(60):
        while engine.maintain(600):
            pass
        engine.sync()


def test_compaction_frees_the_garbage_and_changes_nothing() -> None:
    files = SimFiles()
    engine, expected = filled(files)
    system = list(engine.system_items())
    before = engine.statistics().stored_bytes
    compact(engine)
    after = engine.statistics()
    assert contents(engine) == expected
    assert after.stored_bytes < before / 2
    assert after.stored_bytes < 3 * after.live_bytes + 4096
    engine.close()
    assert contents(open_log(files)) == expected
    files.kill()
    assert list(open_log(files).system_items()) == system


@pytest.mark.parametrize("cut", [False, True], ids=["kill", "power cut"])
def test_crash_at_any_step_of_compaction_changes_nothing(cut: bool) -> None:
    """Crash at every write, sync, create, rename and removal of a compaction, with writes torn in several
    ways."""
    files = SimFiles()
    engine, expected = filled(files)
    system = list(engine.system_items())
    files.kill()
    base = files.fork()
    probe = base.fork()
    compact(open_log(probe))
    steps = len(probe.trace)
    assert steps > 40
    assert {operation.kind for operation in probe.trace} >= {"create", "write", "sync", "rename", "remove"}
    for step in range(2, steps):
        dying = base.fork()
        dying.crash_before(step, taken=TAKEN[step % len(TAKEN)])
        with pytest.raises(CrashPoint):
            compact(open_log(dying, seed=1))
        if cut:
            dying.power_cut(random.Random(step))
        else:
            dying.kill()
        engine = open_log(dying, seed=2)
        assert contents(engine) == expected, f"died before step {step}"
        assert list(engine.system_items()) == system
        assert engine.losses == 0, engine.damages
        # Compaction can continue from the recovered state.
        compact(engine)
        assert contents(engine) == expected, f"died before step {step}, compacted again"


def test_delete_racing_compaction_stays_deleted() -> None:
    """A key is removed or written between two compaction steps. The compacted copy must not override that."""
    for moment in range(0, 60, 3):
        files = SimFiles()
        engine, expected = filled(files)
        for step in range(90):
            engine.maintain(300)
            if step == moment:
                for number in range(0, KEYS, 2):
                    engine.remove(digest(number))
                    expected.pop(digest(number), None)
                engine.put(digest(1), b"name", b"written meanwhile")
                expected[digest(1)] = b"written meanwhile"
            engine.sync()
        assert contents(engine) == expected
        files.kill()
        assert contents(open_log(files)) == expected


def test_failed_sync_refuses_writes_and_the_next_open_rewrites_the_unsynced_data() -> None:
    """After a failed sync, the OS still serves pages that are not on disk and never will be ("fsyncgate")."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"n", b"durable")
    engine.sync()
    engine.put(digest(1), b"n", b"only in memory")
    files.inject(Fault("sync", loses=True))
    with pytest.raises(StorageFailed):
        engine.sync()
    with pytest.raises(StorageFailed):
        engine.put(digest(2), b"n", b"refused")
    with pytest.raises(StorageFailed):
        engine.sync()
    assert engine.get(digest(1)) == b"only in memory"
    assert not engine.statistics().writable
    files.kill()
    engine = open_log(files)
    assert engine.get(digest(1)) == b"only in memory"
    files.power_cut(random.Random(0), "none")
    assert open_log(files).get(digest(1)) == b"only in memory"


def test_sync_on_another_thread_covers_what_was_written_before_it_began() -> None:
    files = SimFiles()
    engine = open_log(files)
    first = engine.put(digest(1), b"n", b"v")
    request = engine.sync_begin()
    assert request is not None
    second = engine.put(digest(2), b"n", b"v")
    request.run()
    engine.sync_done(request, None)
    assert first <= engine.durable_ticket < second
    engine.sync()
    assert engine.durable_ticket == second
    assert engine.sync_begin() is None
