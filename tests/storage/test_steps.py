"""The log engine's steps on the simulated disk are atomic and ordered, and a dropped step never returns."""

from __future__ import annotations

import errno
import random
import struct
from contextlib import suppress

import pytest

from sadik.errors import CorruptRecord, StorageError, StorageFailed, StorageFull
from sadik.kernels import segment
from sadik.sim.runtime.files import CrashPoint, Fault, SimFiles
from sadik.storage.log_engine import LogEngine
from sadik.storage.segment_file import DATA_START, SegmentHeader, write_whole
from sadik.testing.suites.engine_calls import BatchColumns, packed
from tests.storage.log_scenario import DIRECTORY, contents, digest, open_log, segments, settle

POSITION = b"position"
PLAIN = digest(1000)
"""The key of the writes that are not steps."""
State = tuple[bytes | None, dict[bytes, bytes | None]]
"""The position, and all keys of steps."""


def state(engine: LogEngine) -> State:
    found = contents(engine)
    found.pop(PLAIN, None)
    return dict(engine.system_items()).get(POSITION), found


def batch_of(values: dict[bytes, bytes], flags: int = 0) -> BatchColumns:
    return packed([(key, b"name", value, 1, flags) for key, value in values.items()])


def step(engine: LogEngine, number: int, size: int = 100) -> int:
    """Step ``number`` writes two keys of its own."""
    values = {digest(2 * number + half): bytes([number]) * size for half in range(2)}
    return engine.write_step(batch_of(values), [], [(POSITION, b"%d" % number)])


def after(*numbers: int, size: int = 100) -> State:
    """Return the state that these calls of ``step`` leave."""
    values = {digest(2 * number + half): bytes([number]) * size for number in numbers for half in range(2)}
    return (b"%d" % numbers[-1] if numbers else None), dict(values)


def backup(engine: LogEngine, files: SimFiles) -> SimFiles:
    """Another disk with the files of a checkpoint."""
    checkpoint = engine.checkpoint()
    while not checkpoint.is_durable:
        engine.sync()
    copy = SimFiles(directories=[DIRECTORY])
    for name, path in [("FORMAT", f"{DIRECTORY}/FORMAT"), *(file[:2] for file in checkpoint.files())]:
        write_whole(copy.open(f"{DIRECTORY}/{name}", create=True), files.content(path), 0)
    checkpoint.manifest().write(copy, DIRECTORY)
    checkpoint.release()
    return copy


class Stream:
    """Runs random steps among other engine calls.

    Attributes:
        states: The states that a power cut may leave, from the last durable one to the newest.
        unsure: The state that a step which has not returned would leave.
    """

    def __init__(self, seed: int) -> None:
        self.files = SimFiles()
        self.rng = random.Random(seed)
        self.states: list[State] = [(None, {})]
        self.unsure: list[State] = []
        self.segment_bytes = self.rng.choice((4096, 4096, 1 << 15))
        self.syncs = self.rng.choice((0.02, 0.1, 0.3))
        self.may_have_lost = False

    def open(self, files: SimFiles | None = None) -> LogEngine:
        seed = self.rng.randrange(1 << 30)
        return open_log(files or self.files, seed=seed, segment_bytes=self.segment_bytes)

    def live(self, calls: int) -> None:
        """Open the engine, check its state, and make random calls. Raise the error that ends the process."""
        engine = self.open()
        found = state(engine)
        assert found in (self.states if self.may_have_lost else self.states[-1:]) + self.unsure
        assert engine.losses == 0, engine.damages
        self.states, self.unsure, self.may_have_lost = [found], [], False
        for _ in range(calls):
            try:
                self._call(engine)
            except StorageFailed:
                raise
            except StorageError:
                self.unsure = []
        assert state(engine) == self.states[-1]

    def die(self) -> None:
        self.files.clear_faults()
        if self.rng.random() < 0.6:
            self.files.power_cut(self.rng, self.rng.choice((None, "subset")))
            self.may_have_lost = True
        else:
            self.files.kill()

    def _call(self, engine: LogEngine) -> None:
        choice = self.rng.random()
        if self.rng.random() < self.syncs:
            self._sync(engine)
        elif choice < 0.6:
            self._step(engine)
        elif choice < 0.7:
            engine.put(PLAIN, b"name", self.rng.randbytes(self.rng.choice((5, 300))))
        else:
            engine.maintain(self.rng.choice((500, 1 << 14)))

    def _sync(self, engine: LogEngine) -> None:
        """Sync, sometimes with a step while the sync is in flight."""
        covered = len(self.states) - 1
        if (request := engine.sync_begin()) is not None:
            try:
                request.run()
            except OSError as error:
                engine.sync_done(request, error)
                raise StorageFailed("a sync failed") from error
            try:
                if self.rng.random() < 0.3:
                    self._step(engine)
            finally:
                with suppress(CrashPoint):
                    engine.sync_done(request, None)
        del self.states[:covered]

    def _step(self, engine: LogEngine) -> None:
        rng = self.rng
        # A few keys are written all the time. The others stay, and keep their segments from compaction.
        keys = [digest(rng.randrange(rng.choice((6, 200)))) for _ in range(rng.choice((0, 1, 3, 9)))]
        values = {key: rng.randbytes(rng.choice((5, 60, 400))) for key in keys}
        removed = [digest(rng.randrange(12)) for _ in range(rng.choice((0, 0, 2)))]
        position = rng.randbytes(30)
        left = {key: value for key, value in (self.states[-1][1] | values).items() if key not in removed}
        self.unsure = [(position, left)]
        engine.write_step(batch_of(values) if values else None, removed, [(POSITION, position)])
        self.states.append(self.unsure.pop())


def run_with_crashes(stream: Stream, *, faults: bool) -> None:
    """Run the process twelve times. Each run crashes at a random operation, often during the open."""
    files, rng = stream.files, stream.rng
    for _ in range(12):
        for _ in range(rng.randrange(4) if faults else 0):
            kind = rng.choice(("create", "write", "write", "truncate", "sync", "rename", "remove"))
            code, times = rng.choice((errno.EIO, errno.ENOSPC)), rng.choice((1, 1, 3))
            taken = rng.choice((0, 1, 50))
            files.inject(Fault(kind, code, "*", rng.randrange(12), times, taken, loses=kind == "sync"))
        operations = rng.randrange(1, rng.choice((15, 120)))
        files.crash_before(len(files.trace) + operations, taken=rng.choice((0, 47, 100, 170, 300, 700)))
        with suppress(CrashPoint, StorageError):
            stream.live(80)
        stream.die()
    stream.live(0)
    files.kill()
    engine = stream.open()
    restored = stream.open(backup(engine, files))
    assert (state(restored), restored.losses) == (stream.states[-1], 0)
    settle(engine, 10)
    engine.close()
    stream.live(0)


@pytest.mark.sampled
@pytest.mark.parametrize("faults", [False, True], ids=["sound disk", "failing disk"])
@pytest.mark.parametrize("first", range(0, 60, 20))
def test_any_crash_leaves_a_prefix_of_whole_steps_with_all_that_were_synced(first: int, faults: bool) -> None:
    for seed in range(first, first + 20):
        run_with_crashes(Stream(seed), faults=faults)


def test_head_of_a_step_has_these_bytes() -> None:
    files = SimFiles()
    engine = open_log(files)
    step(engine, 1)
    ((path, start),) = segments(files).items()
    engine.write_step(batch_of({digest(1): b"v"}), [digest(2)], [(POSITION, b"2")])
    data = files.content(path)
    codec = segment.Codec(SegmentHeader.decode(data).salt)
    records, at = [], start
    while at < len(data):
        records.append(codec.decode(data, 0, at))
        at += segment.RECORD_HEADER_BYTES + len(records[-1].name) + len(records[-1].value)
    assert [(record.seq, record.flags, record.name) for record in records] == [
        *((5, 12, b"\0step"), (6, 12, POSITION)),
        *((7, 8, b"name"), (8, 9, b"")),
    ]
    rest = data[start + 69 :]
    assert records[0].value == struct.pack("<QII", 1, len(rest), segment.crc32c(rest))


def test_hole_anywhere_in_a_step_drops_it_and_all_later_steps_but_no_other_record() -> None:
    files = SimFiles()
    engine = open_log(files)
    step(engine, 1)
    ((path, start),) = segments(files).items()
    step(engine, 2)
    stop = segments(files)[path]
    step(engine, 3)
    engine.put(PLAIN, b"name", b"behind the hole")
    files.kill()
    for at in range(start, stop, 7):
        holed = files.fork()
        holed.flip(path, at)
        engine = open_log(holed)
        assert (state(engine), engine.get(PLAIN), engine.losses) == (after(1), b"behind the hole", 0)


def cut_between_segments() -> SimFiles:
    """Steps 1 to 3 were in one segment, 4 and 5 in the next. Step 3 is lost without a trace."""
    files = SimFiles()
    engine = open_log(files)
    step(engine, 1, 500)
    engine.sync()
    step(engine, 2, 500)
    ((path, end),) = segments(files).items()
    for number in (3, 4, 5):
        step(engine, number, 500)
    assert len(segments(files)) == 2
    files.kill()
    files.open(path, write=True).truncate(end)
    files.power_cut(random.Random(0), "all")
    return files


def test_steps_after_a_lost_segment_end_stay_dropped() -> None:
    """Later steps hide the gap. Neither an open, a backup nor compaction may resurrect the dropped steps."""
    files = cut_between_segments()
    numbers = [1, 2]
    for number in range(6, 10):
        engine = open_log(files)
        assert state(engine) == state(open_log(backup(engine, files))) == after(*numbers, size=500)
        step(engine, number, 500)
        numbers.append(number)
        if number == 8:
            settle(engine)
        if number % 2:
            engine.close()
        files.kill()


def test_backup_after_a_power_cut_does_not_mistake_a_torn_tail_for_corruption() -> None:
    files = cut_between_segments()
    assert open_log(backup(open_log(files), files)).losses == 0


def test_tails_without_space_for_a_copy_keep_their_steps() -> None:
    files = cut_between_segments()
    files.inject(Fault("create", errno.ENOSPC, "*.segment"))
    engine = open_log(files)
    step(engine, 6, 500)
    engine.close()
    assert state(open_log(files)) == after(1, 2, 6, size=500)


@pytest.mark.parametrize("failed_sync", [False, True])
def test_power_cut_in_an_open_that_copies_steps_leaves_whole_ones(failed_sync: bool) -> None:
    """The steps are only in the page cache, and their copy takes several segments."""
    files = SimFiles()
    engine = open_log(files)
    for number in range(1, 9):
        step(engine, number, 700)
    if failed_sync:
        files.inject(Fault("sync", loses=True))
        with pytest.raises(StorageFailed):
            engine.sync()
    files.kill()
    prefixes = [after(*range(1, last + 1), size=700) for last in range(9)]
    probe = files.fork()
    open_log(probe)
    for seed in range(8 * len(probe.trace)):
        dying = files.fork()
        dying.inject(Fault("write", errno.ENOSPC, "*MANIFEST*", 0, 99))
        dying.crash_before(seed // 8)
        allowed = prefixes
        with suppress(CrashPoint):
            open_log(dying)
            allowed = prefixes[-1:]
        dying.clear_faults()
        dying.power_cut(random.Random(seed))
        assert state(open_log(dying)) in allowed


def test_record_of_a_refused_step_does_not_fill_a_hole_in_the_next_one() -> None:
    """Both have the same offsets and sequence numbers, and a power cut may undo the rollback."""
    files = SimFiles()
    engine = open_log(files)
    step(engine, 1)
    ((path, start),) = segments(files).items()
    files.inject(Fault("write", errno.EIO, taken=300))
    files.crash_before(len(files.trace) + 1)
    with pytest.raises(CrashPoint):
        step(engine, 2)
    refused = files.content(path)
    files = SimFiles()
    step(engine := open_log(files), 1)
    step(engine, 3)
    files.kill()
    first_key = start + 69 + 57
    files.damage(path, first_key, refused[first_key : first_key + 152])
    assert state(open_log(files)) == after(1)


def test_damage_in_proven_steps_is_an_error_and_drops_nothing() -> None:
    files = SimFiles()
    engine = open_log(files)
    step(engine, 1)
    ((path, end),) = segments(files).items()
    step(engine, 2)
    engine.sync()
    step(engine, 3)
    files.kill()
    body, header = files.fork(), files.fork()
    body.flip(path, end - 1)
    engine = open_log(body)
    assert state(engine) == (b"3", after(1, 2, 3)[1] | {digest(3): None})
    assert (engine.losses, engine.in_doubt) == (1, False)
    header.flip(path, DATA_START)
    assert open_log(header).in_doubt


def test_step_that_the_disk_refuses_to_read_is_a_loss_and_does_not_come_back() -> None:
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 16)
    step(engine, 1)
    engine.sync()
    step(engine, 2, 6000)
    (path,) = segments(files)
    files.kill()
    files.spoil(path, 9000, 9001)
    engine = open_log(files)
    assert engine.losses > 0
    with pytest.raises(CorruptRecord):
        engine.get(digest(5))
    step(engine, 3)
    engine.close()
    files._file(path).spoiled.clear()
    assert state(open_log(files)) == after(1, 3)


def test_only_steps_that_store_no_live_value_use_the_reserve() -> None:
    files = SimFiles()
    engine = open_log(files, reserve=10_000)
    step(engine, 1)
    engine.sync()
    system = [(POSITION, b"2")]
    files.capacity_bytes = sum(len(files.content(path)) for path in files.paths()) + 8000
    with pytest.raises(StorageFull):
        step(engine, 2)
    assert state(engine) == after(1)
    tombstones = batch_of({digest(2): b"tombstone"}, segment.FLAG_DEAD)
    engine.write_step(tombstones, [], system)
    files.capacity_bytes -= 5000
    with pytest.raises(StorageFull):
        engine.write_step(tombstones, [], system)
    engine.write_step(None, [digest(2)], system)
    engine.write_step(batch_of({digest(3): b""}), [digest(3)], system)
    files.kill()
    assert state(open_log(files)) == (b"2", {})


def test_position_that_is_written_over_and_over_needs_no_manifest_and_is_compacted_away() -> None:
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 16)
    # An old dead record in a segment that stays, so no later removal may be dropped.
    engine.put_many([(digest(number), b"name", bytes(600)) for number in (0, *range(100))])
    engine.close()
    engine = open_log(files, segment_bytes=1 << 16)
    step(engine, 1)
    engine.sync()
    manifest = files.content(f"{DIRECTORY}/MANIFEST")
    for number in range(5000):
        engine.write_step(None, [], [(POSITION, b"%30d" % number)])
        if number < 100:
            engine.sync()
            assert files.content(f"{DIRECTORY}/MANIFEST") == manifest
    settle(engine)
    assert sum(segments(files).values()) < 140_000
    assert int(engine.statistics().details["compacted_bytes"]) < 1000


def test_removals_of_steps_do_not_pile_up() -> None:
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 16)
    engine.put_many([(digest(number), b"name", bytes(600)) for number in (0, *range(100))])
    for first in range(1000, 9000, 50):
        keys = [digest(number) for number in range(first, first + 50)]
        engine.write_step(batch_of(dict.fromkeys(keys, b"v")), keys, [(POSITION, b"%d" % first)])
    settle(engine, 200)
    assert sum(segments(files).values()) < 200_000


def corrupt_newest_head(files: SimFiles) -> None:
    path = max(segments(files))
    files.flip(path, files.content(path).rindex(b"\0step") + 6)


def test_corrupt_newest_head_resurrects_no_dropped_step() -> None:
    files = cut_between_segments()
    engine = open_log(files)
    for number in (6, 7):
        step(engine, number, 500)
        engine.sync()
    engine.system_put(b"other", b"comes behind a mark")
    files.kill()
    corrupt_newest_head(files)
    engine = open_log(files)
    assert (contents(engine), engine.losses) == (after(1, 2, 6, 7, size=500)[1], 1)
    engine.accept_loss()
    step(engine, 8, 500)
    files.kill()
    assert state(open_log(files)) == after(1, 2, 6, 7, 8, size=500)


def test_manifest_makes_up_for_a_corrupt_head() -> None:
    """Step 2 is only in a tail, because there was no space for its copy."""
    files = cut_between_segments()
    files.inject(Fault("create", errno.ENOSPC, "*.segment"))
    engine = open_log(files)
    step(engine, 6, 500)
    engine.close()
    corrupt_newest_head(files)
    assert state(open_log(files)) == after(1, 2, 6, size=500)
