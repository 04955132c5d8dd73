"""The bitmaps and the fetch queue of cold reads, with many concurrent readers."""

from __future__ import annotations

import random
from functools import partial

import pytest

from sadik.env.page_cache import BLOCK_BYTES, PageCache, ProbeProblem
from sadik.storage import cold_reads
from sadik.storage.cold_reads import ColdRead, ColdReads
from tests.storage.cold_disk import BLOCKS, SEGMENTS, Disk, digests_of

SECOND = 1_000_000_000
THREADS, QUEUED_MAX = 16, 1024


@pytest.mark.parametrize("seed", range(3))
def test_each_of_many_readers_resumes_once_and_finds_its_records_cached(seed):
    rng, disk, waiting, fetched, threads_max = random.Random(seed), Disk(), {}, 0, 0

    def resume(reader, _):
        resumed.append(waiting.pop(reader))
        if reader % 5 == 0:
            raise RuntimeError("one reader must not stop the others")

    for reader in range(400):
        resumed = []
        if reader < 150 and (cold := disk.find_cold(*rng.sample(range(SEGMENTS * BLOCKS), 3))):
            waiting[reader], fetched = [*map(int.from_bytes, cold.digests)], fetched + len(cold.digests)
            disk.reads.fetch(cold, partial(resume, reader))
        elif not waiting:
            continue
        threads_max = max(threads_max, len(disk.running))
        if rng.random() < (0.15 if reader < 150 else 1):
            disk.finish(rng.randrange(len(disk.running)))
        queries = disk.queries
        for blocks in resumed:
            assert disk.cached.issuperset(blocks)
            assert (disk.cold_blocks(*blocks), disk.queries) == ([], queries)
        assert bool(disk.running) == bool(waiting)
    assert (waiting, threads_max, disk.reads.fetched, disk.requested) == ({}, THREADS, fetched, set())


def test_the_first_free_thread_takes_the_whole_queue_in_its_order():
    disk, resumed = Disk(), []
    for block in range(THREADS + 30):
        disk.reads.fetch(disk.find_cold(block), lambda _, block=block: resumed.append(block))
    disk.finish(3)
    disk.finish(-1)
    assert (resumed, len(disk.running)) == ([3, *range(THREADS, THREADS + 30)], THREADS - 1)


def test_a_saturated_queue_drops_the_messages_of_peers_but_no_local_reader():
    disk, served = Disk(), []

    def serve(messages):
        if cold := disk.find_cold(*messages):
            disk.reads.defer_messages(cold, messages, serve)
        else:
            served.extend(messages)

    disk.cached.add(9)
    serve([1, 9, 2])
    assert served == [9]
    for _ in range(THREADS + QUEUED_MAX - 3):
        disk.reads.fetch(disk.find_cold(0))
    serve([3, 4, 9])
    assert disk.reads.is_saturated
    disk.reads.fetch(disk.find_cold(5), lambda _: serve([5]))
    disk.drain()
    assert (served, disk.reads.is_saturated) == ([9, 9, 1, 2, 3, 5], False)


def test_no_reader_resumes_and_no_read_is_deferred_after_a_stop():
    disk, resumed = Disk(), []
    for block in range(THREADS + 2):
        disk.reads.fetch(disk.find_cold(block), resumed.append)
    disk.reads.stop()
    disk.drain()
    assert (resumed, disk.cached) == ([], {*range(THREADS)})
    assert (disk.find_cold(77), disk.requested) == (None, {77})


@pytest.mark.parametrize("seed", range(3))
def test_a_range_is_admitted_if_all_of_its_blocks_are_cached(seed):
    rng, disk = random.Random(seed), Disk()
    disk.cached.update(block for block in range(SEGMENTS * BLOCKS) if rng.random() < 0.9)
    for _ in range(300):
        segment, size = rng.randrange(SEGMENTS), rng.choice([1, 2, 5, 70]) * BLOCK_BYTES
        offset = rng.randrange(BLOCKS - 71) * BLOCK_BYTES + rng.choice([0, 1, BLOCK_BYTES - 1])
        first, last = (
            segment * BLOCKS + at // BLOCK_BYTES for at in (offset, offset + size - size // 128 - 1)
        )
        admit = partial(disk.segments[segment].admit, offset, size)
        is_cached = disk.cached.issuperset(range(first, last + 1))
        assert (disk.reads.attempt(admit), disk.reads.missing is None) == (is_cached, is_cached)
        disk.reads.missing, queries = None, disk.queries
        assert admit()
        assert disk.queries == queries if is_cached else disk.requested.issuperset(range(first, last + 1))
    assert not disk.reads.is_active


def test_one_fetch_is_limited_in_size_but_names_all_cold_records(monkeypatch):
    monkeypatch.setattr(cold_reads, "_FETCH_BYTES_MAX", 3 * BLOCK_BYTES)
    disk = Disk()
    disk.reads.fetch(disk.find_cold(*range(5)))
    disk.drain()
    assert (disk.cold_blocks(*range(5)), disk.reads.fetched) == ([3, 4], 5)


def test_a_sequential_reader_loads_up_to_the_end_of_the_next_stretch(monkeypatch):
    monkeypatch.setattr(cold_reads, "_READ_AHEAD_BYTES", 10 * BLOCK_BYTES)
    disk = Disk()
    for offset, end, blocks in (13, 99, range(13, 30)), (13, 15, [13, 14]), (15.5, 15.5, []):
        disk.requested.clear()
        assert disk.segments[0].read_ahead(int(offset * BLOCK_BYTES), int(end * BLOCK_BYTES))
        assert disk.requested == {*blocks}
    disk.segments[1].request(BLOCK_BYTES, 2 * BLOCK_BYTES)
    assert disk.requested == {BLOCKS + 1, BLOCKS + 2}


def test_a_background_job_is_deferred_only_in_its_repeatable_reads():
    disk = Disk()
    read = partial(disk.reads.require, digests_of([1]))
    disk.reads.run_step(read)
    with pytest.raises(ColdRead):
        disk.reads.run_step(partial(disk.reads.in_step, read))
    disk.reads.in_step(read)
    with pytest.raises(ColdRead):
        disk.reads.attempt(lambda: disk.reads.attempt(read, False) or read())
    assert (disk.reads.defers, disk.reads.missing) == (False, None)


FIRST_BLOCKS = range(0, SEGMENTS * BLOCKS, BLOCKS)


def evict_unnoticed(disk):
    """Set the bit of each segment's first block, and evict the block."""
    disk.cached.update(FIRST_BLOCKS)
    assert not disk.cold_blocks(*FIRST_BLOCKS)
    disk.cached.clear()


def test_a_bulk_read_trusts_no_bitmap():
    disk = Disk()
    evict_unnoticed(disk)
    assert not disk.cold_blocks(*[0] * 2048)
    assert disk.cold_blocks(*[0] * 2047, *FIRST_BLOCKS[1:])[-3:] == [*FIRST_BLOCKS]


def test_bitmaps_expire_in_turn_and_all_at_once_after_a_fault_or_a_cold_read(monkeypatch):
    monkeypatch.setattr(cold_reads, "_EXPIRING_BYTES", BLOCKS * BLOCK_BYTES)
    disk = Disk()

    def expired(now_ns, faults=0):
        evict_unnoticed(disk)
        disk.reads.on_tick(now_ns, faults)
        return [at for at, segment in enumerate(disk.segments) if not any(segment.cached)]

    assert expired(SECOND - 1) == []
    assert [expired(count * SECOND) for count in range(1, 5)] == [[2], [1], [0], [2]]
    assert [expired(4 * SECOND + at, 1) for at in (1, 2)] == [[0, 1, 2], []]
    disk.reads.fetch(disk.find_cold(7))
    disk.drain()
    states = [(disk.reads.is_active, len(expired(count * SECOND, 1))) for count in range(5, 8)]
    assert states == [(True, 3), (True, 3), (False, 1)]


def test_a_probe_problem_is_logged_when_it_begins_and_forgotten_when_it_ends(caplog):
    problem = ProbeProblem("a cause", "A remedy")
    problems = {"first": None, "second": problem}

    class Cache(PageCache):
        probe_problem = staticmethod(problems.get)

    reads = ColdReads(Cache(), paths=problems.keys)
    reads.start(print)
    assert reads.probe_problem == problem
    reads.check_probe()
    del problems["second"]
    reads.check_probe()
    assert reads.probe_problem is None
    assert caplog.messages == ["disk reads block all clients of this node, because a cause. A remedy"]


@pytest.mark.parametrize("size", [0, BLOCK_BYTES, 3 << 20])
def test_the_probe_is_trusted_for_a_cached_file_and_for_a_deleted_one(tmp_path, size):
    (path := tmp_path / "segment").write_bytes(bytes(size))
    assert PageCache().probe_problem(str(path)) is None
    path.unlink()
    assert PageCache().probe_problem(str(path)) is None
