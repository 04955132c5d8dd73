"""Recovery from corruption: no wrong value is served, no readable one is lost, and all damage is reported."""

from __future__ import annotations

import random

import pytest

from sadik.errors import CorruptRecord, StorageError
from sadik.sim.runtime.files import Fault, SimFiles
from sadik.storage.engine import ABSENT, ERROR, STORED
from sadik.storage.log_engine import LogEngine
from sadik.storage.segment_file import LOG, SegmentHeader, segment_name
from sadik.testing.suites.engine_calls import write_batch
from tests.storage.log_scenario import DIRECTORY, as_version_1, contents, digest, open_log
from tests.storage.small_log import COUNT, FIRST, NEWEST, SNAPSHOT, outcomes, value, written

ABSENT_KEY = digest(1000)


def check_and_count_errors(engine: LogEngine) -> int:
    """Check that every way of reading gives each key's newest value or an error. Return the number of
    errors."""
    found = outcomes(engine)
    for number, answer in enumerate(found):
        assert answer in (value(number), CorruptRecord), f"key {number} answers {answer!r}"
    batch = engine.read_batch(COUNT, b"".join(map(digest, range(COUNT))))
    assert list(batch.status) == [ERROR if answer is CorruptRecord else STORED for answer in found]
    scanned = contents(engine)
    assert all(scanned.get(digest(n)) == (None if a is CorruptRecord else a) for n, a in enumerate(found))
    return found.count(CorruptRecord)


@pytest.mark.parametrize("step", [11, pytest.param(1, marks=pytest.mark.torture)])
@pytest.mark.parametrize("with_snapshot", [True, False])
def test_any_flipped_bit_of_a_sealed_segment_costs_at_most_its_own_record(
    with_snapshot: bool, step: int
) -> None:
    """Flips one bit at a time, in every byte.

    Without a snapshot a damaged header may affect more keys, but only with errors, and never silently.
    """
    files = SimFiles()
    written(files)
    size = len(files.content(FIRST))
    if not with_snapshot:
        files.remove(SNAPSHOT)
    worst = reported = 0
    for bit in range(0, size * 8, step):
        copy = files.fork()
        copy.flip(FIRST, bit // 8, 1 << bit % 8)
        engine = open_log(copy)
        errors = check_and_count_errors(engine)
        worst = max(worst, errors)
        if errors:
            assert engine.losses
            assert engine.statistics().corrupt_records
            reported += 1
        engine.put(digest(3), b"n", b"repaired")
        assert engine.get(digest(3)) == b"repaired"
    assert reported > size * 4 // step
    assert worst == 1 if with_snapshot else worst > 1


def test_damaged_header_without_a_snapshot_makes_older_and_absent_keys_unverified() -> None:
    """The record may have been any key's newest, so an older value or "absent" could be wrong."""
    files = SimFiles()
    written(files)
    files.remove(SNAPSHOT)
    # The 15th record is the newest of key 2.
    record = files.content(FIRST).index(value(2)) - len(b"name 2") - 48
    files.flip(FIRST, record + 30)
    engine = open_log(files)
    found = outcomes(engine)
    assert found == [CorruptRecord] * 3 + NEWEST[3:6] + [CorruptRecord] * 6
    with pytest.raises(CorruptRecord, match="corrupt region"):
        engine.get(ABSENT_KEY)
    assert list(engine.read_batch(1, ABSENT_KEY).status) == [ERROR]
    engine.put(digest(0), b"n", b"new")
    assert engine.get(digest(0)) == b"new"
    engine.accept_loss()
    assert engine.get(digest(2)) == b"old"
    assert list(engine.read_batch(1, ABSENT_KEY).status) == [ABSENT]
    engine.close()
    assert open_log(files).get(digest(2)) == b"old"


def test_loss_can_be_accepted_on_a_full_disk() -> None:
    """It lasts only until the next open. Found by seed default/5014425, in which a node did not start."""
    files = SimFiles()
    written(files)
    files.remove(SNAPSHOT)
    files.flip(FIRST, files.content(FIRST).index(value(2)) - len(b"name 2") - 48 + 30)
    files.capacity_bytes = sum(len(files.content(path)) for path in files.paths())
    engine = open_log(files)
    engine.accept_loss()
    assert engine.get(digest(2)) == b"old"
    engine.close()
    files.capacity_bytes = 1 << 30
    engine = open_log(files)
    with pytest.raises(CorruptRecord, match="corrupt region"):
        engine.get(digest(2))
    engine.accept_loss()
    engine.close()
    assert open_log(files).get(digest(2)) == b"old"


def test_damaged_record_still_reports_its_space() -> None:
    """Both when a read finds the damage, and when the next open does, which has no index file."""
    files = SimFiles()
    engine = open_log(files)
    engine.put(digest(1), b"name", b"A" * 10, space=7)
    files.flip(FIRST, files.content(FIRST).index(b"A" * 10) + 5)
    for _ in range(2):
        (entry,) = engine.scan(b"", b"\xff" * 16, 9)
        assert (entry.value, entry.space) == (None, 7)
        engine.close()
        assert SNAPSHOT not in files.paths()
        engine = open_log(files)


def test_damaged_body_costs_exactly_its_key() -> None:
    """The header has its own checksum, so the key is known. Its older value is not served instead."""
    files = SimFiles()
    written(files)
    files.remove(SNAPSHOT)
    offset = files.content(FIRST).index(value(4)) + 1
    files.flip(FIRST, offset)
    engine = open_log(files)
    assert outcomes(engine) == [*NEWEST[:4], CorruptRecord, *NEWEST[5:]]
    assert engine.get(ABSENT_KEY) is None
    (damage,) = engine.damages
    assert (damage.segment, damage.offset) == (1, files.content(FIRST).index(b"name 4", offset - 80) - 48)
    engine.remove(digest(4))
    assert engine.get(digest(4)) is None


def test_every_truncation_of_a_crashed_segment_is_a_prefix_of_the_history() -> None:
    """The last segment after a kill, truncated at any byte, holds the writes up to some moment."""
    files = SimFiles()
    written(files, close=False)
    data = files.content(FIRST)
    history = [{digest(k): (b"old" if k < 6 else value(k)) for k in range(n)} for n in range(COUNT + 1)]
    history += [{**history[-1], **{digest(k): value(k) for k in range(n)}} for n in range(1, 7)]
    lengths = set()
    for length in range(len(data)):
        copy = files.fork()
        copy.open(FIRST, write=True).truncate(length)
        engine = open_log(copy)
        found = contents(engine)
        assert found in history
        assert engine.losses == 0
        lengths.add(history.index(found))
        engine.put(digest(50), b"n", b"v")
        engine.close()
        assert contents(open_log(copy)) == {**found, digest(50): b"v"}
    assert lengths == set(range(len(history) - 1))


@pytest.mark.parametrize("padding", [0, 4096])
def test_batch_that_a_crash_has_cut_short_is_dropped_for_good(padding: int) -> None:
    """A killed process may have written any prefix. After a power cut, zeros may follow it."""
    files = SimFiles()
    engine = open_log(files)
    write_batch(engine, [(digest(number), b"n", b"old", 0, 0) for number in range(3)])
    old, start = contents(engine), len(files.content(FIRST))
    # The last operation has no value, and so no record.
    write_batch(engine, [(digest(number), b"n", b"new" * (number < 4), 0, 0) for number in range(1, 5)])
    new, end = contents(engine), len(files.content(FIRST))
    files.kill()
    for length in range(start, end + 1):
        copy = files.fork()
        copy.open(FIRST, write=True).truncate(length)
        copy.open(FIRST, write=True).write_at(bytes(padding), length)
        for _ in range(2):
            engine = open_log(copy)
            assert (contents(engine), engine.losses) == (new if length == end else old, 0)
            engine.close()


def test_zeros_or_garbage_behind_the_last_record_are_no_damage() -> None:
    """A file may have grown before its data arrived. Such a tail ends the log, and is not read as records."""
    for tail in (bytes(1), bytes(47), bytes(5000), b"\xff" * 300, random.Random(3).randbytes(5000)):
        files = SimFiles()
        written(files, close=False)
        files.open(FIRST, write=True).write_at(tail, len(files.content(FIRST)))
        engine = open_log(files)
        assert outcomes(engine) == NEWEST
        assert (engine.losses, engine.statistics().details["torn_bytes"]) == (0, len(tail))


@pytest.mark.parametrize("with_snapshot", [True, False])
def test_lost_header_is_found_in_the_footer_or_the_snapshot(with_snapshot: bool) -> None:
    """A segment cannot be read without its salt, so the salt is stored four times."""
    files = SimFiles()
    written(files)
    files.damage(FIRST, 0, bytes(128))
    if with_snapshot:
        files.damage(FIRST, len(files.content(FIRST)) - 136, bytes(136))
    else:
        files.remove(SNAPSHOT)
    assert outcomes(open_log(files)) == NEWEST


def test_segment_without_any_header_makes_all_keys_unverified_if_it_was_synced() -> None:
    """Without a manifest, its contents are unknown. If it was never synced, a crash may have left it so."""
    for synced in (True, False):
        files = SimFiles()
        engine = open_log(files)
        engine.put(digest(1), b"n", b"v")
        engine.sync()
        engine.put(digest(2), b"n", bytes(4000))
        if synced:
            engine.sync()
            engine.sync()
            engine.put(digest(3), b"n", bytes(4000))
            engine.sync()
            engine.put(digest(3), b"n", b"v")
        files.kill()
        as_version_1(files)
        files.damage(f"{DIRECTORY}/0000000002.segment", 0, bytes(128))
        if synced:
            files.open(f"{DIRECTORY}/0000000002.segment", write=True).truncate(4200)
        engine = open_log(files)
        assert bool(engine.losses) == synced
        if synced:
            with pytest.raises(CorruptRecord):
                engine.get(digest(1))
        else:
            assert contents(engine) == {digest(1): b"v"}


def test_damage_within_the_synced_part_is_corruption_even_without_a_footer() -> None:
    """A crash leaves no footer, but the sync marks show that a sync had covered the damaged offset."""
    files = SimFiles()
    written(files, close=False, synced=6)
    files.flip(FIRST, files.content(FIRST).index(b"name 3") + 7)
    engine = open_log(files)
    assert engine.losses == 1
    assert outcomes(engine) == NEWEST
    files = SimFiles()
    written(files, close=False, synced=COUNT)
    files.flip(FIRST, files.content(FIRST).index(value(8)) + 1)
    engine = open_log(files)
    assert outcomes(engine) == [*NEWEST[:8], CorruptRecord, *NEWEST[9:]]


def test_truncated_sealed_segment_is_not_mistaken_for_a_crash() -> None:
    """Without its footer it looks like a crash, but the next segment records its length."""
    files = SimFiles()
    engine = open_log(files)
    for number in range(COUNT):
        engine.put(digest(number), b"n", b"old")
    for number in range(COUNT):
        engine.put(digest(number), b"n", value(number))
    while not files.exists(f"{DIRECTORY}/0000000002.segment"):
        engine.put(digest(100), b"n", bytes(500))
    engine.put(digest(101), b"n", b"v")
    engine.close()
    for with_snapshot in (True, False):
        copy = files.fork()
        if not with_snapshot:
            copy.remove(SNAPSHOT)
        copy.open(FIRST, write=True).truncate(copy.content(FIRST).index(value(10)))
        engine = open_log(copy)
        found = outcomes(engine)
        assert found[10] is found[11] is CorruptRecord
        assert engine.losses
        assert engine.get(digest(101)) == b"v"
        assert (found[:10] == NEWEST[:10]) == with_snapshot


def test_swapped_or_duplicated_segment_files_change_nothing() -> None:
    """The records' sequence numbers decide, never the names or the order of files."""
    files = SimFiles()
    engine = open_log(files)
    for turn in range(300):
        engine.put(digest(turn % 40), b"n", b"%d" % turn * 10)
    engine.close()
    expected = contents(open_log(files.fork()))
    segments = [path for path in files.paths() if path.endswith(".segment")]
    assert len(segments) > 3
    swapped = files.fork()
    first, last = segments[0], segments[-1]
    swapped.rename(first, f"{first}-")
    swapped.rename(last, first)
    swapped.rename(f"{first}-", last)
    engine = open_log(swapped)
    assert (contents(engine), engine.losses) == (expected, 0)
    doubled = files.fork()
    copy = doubled.open(f"{DIRECTORY}/0000000099.segment", create=True)
    copy.write_at(files.content(first), 0)
    engine = open_log(doubled)
    assert (contents(engine), engine.losses) == (expected, 0)
    for _ in range(20):
        engine.maintain(10_000)
        engine.sync()
    assert contents(engine) == expected


def test_unreadable_blocks_are_errors_and_the_rest_is_kept() -> None:
    files = SimFiles()
    engine = open_log(files, segment_bytes=1 << 16)
    for number in range(300):
        engine.put(digest(number), b"n", b"%d" % number * 40)
    engine.close()
    files.remove(SNAPSHOT)
    files.spoil(FIRST, 9000, 9001)
    engine = open_log(files, segment_bytes=1 << 16)
    assert engine.losses
    found = contents(engine)
    assert all(
        found[key] in (None, b"%d" % n * 40) for n, key in enumerate(map(digest, range(300))) if key in found
    )
    # One block of 4096 bytes is lost. The records written after it are trusted.
    assert sum(found.get(digest(number)) is not None for number in range(300)) > 200


@pytest.mark.parametrize("seq", [(1 << 48) - 1, 1 << 63])
def test_log_that_has_run_out_of_sequence_numbers_is_refused(seq):
    files = SimFiles()
    open_log(files).close()
    as_version_1(files)
    header = SegmentHeader(99, bytes(16), 0, seq, LOG, 1)
    files.open(f"{DIRECTORY}/{segment_name(99)}", create=True).write_at(2 * header.encode(), 0)
    with pytest.raises(StorageError, match=r"sequence number \d+ in .* is out of range"):
        open_log(files)


def test_directory_that_cannot_be_read_is_not_opened_as_empty() -> None:
    """In other stores, treating any I/O error as "the file is gone" has resurrected deleted keys."""
    files = SimFiles()
    written(files)
    for kind in ("names", "open", "map", "size"):
        files.inject(Fault(kind, path="*log" if kind == "names" else "*.segment"))
        with pytest.raises(StorageError):
            open_log(files)
        assert outcomes(open_log(files)) == NEWEST
        files.kill()


def test_damaged_segment_is_quarantined_and_its_readable_records_are_copied() -> None:
    """Compaction keeps and counts the damaged file, and the lost key stays an error after reopening."""
    files = SimFiles()
    written(files)
    files.flip(FIRST, files.content(FIRST).index(value(4)) + 1)
    engine = open_log(files)
    assert engine.get(digest(5)) == value(5)
    with pytest.raises(CorruptRecord):
        engine.get(digest(4))
    for _ in range(20):
        engine.maintain(10_000)
        engine.sync()
    assert files.exists(FIRST)
    assert engine.statistics().quarantined_segments == 1
    assert engine.statistics().segments == 2
    for _ in range(2):
        assert outcomes(engine) == [*NEWEST[:4], CorruptRecord, *NEWEST[5:]]
        engine.close()
        engine = open_log(files)
    engine.put(digest(4), b"n", b"again")
    for _ in range(20):
        engine.maintain(10_000)
        engine.sync()
    assert not files.exists(FIRST)
    assert engine.get(digest(4)) == b"again"


def test_corruption_in_a_compacted_copy_is_never_mistaken_for_a_torn_tail() -> None:
    """Power fails right after compaction deleted its inputs, so the copy must have a durable footer by
    then."""
    files = SimFiles()
    engine = open_log(files)
    for number in range(10):
        engine.put(digest(number), b"n", b"live %d" % number * 9)
    for turn in range(100):
        engine.put(digest(10), b"n", b"%d" % turn * 40)
    while True:
        engine.maintain(1 << 20)
        if not files.exists(FIRST):
            break
        engine.sync()
    expected = contents(engine)
    # Directory changes may become durable on their own, when the file system commits its journal.
    files.sync_directory(DIRECTORY)
    files.power_cut(random.Random(0), "none")
    copies = [path for path in files.paths() if b"live 5" in files.content(path)]
    assert len(copies) == 1
    files.flip(copies[0], files.content(copies[0]).index(b"live 5"))
    engine = open_log(files)
    assert contents(engine) == {**expected, digest(5): None}
    with pytest.raises(CorruptRecord):
        engine.get(digest(5))
