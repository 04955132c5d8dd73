"""The keydir kernel against its twin, and with I/O faults in its mapped files."""

from __future__ import annotations

import os
import random
import signal
import struct
import subprocess
import sys
import time
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from sadik.errors import CorruptRecord
from sadik.kernels.native import keydir as native
from sadik.kernels.native import mapping
from sadik.kernels.native import segment as records
from sadik.kernels.reference import keydir as reference

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
LAST = b"\xff" * 16
SEGMENT_BYTES = 1 << 16
ENTRY = struct.Struct("<16sQIIIB3x")


def digest(number: int) -> bytes:
    """Evenly spread digests, the same every time."""
    return random.Random(number).randbytes(16)


class Residency:
    """Refuses some of the records that the keydir does not know to be cached."""

    def __init__(self) -> None:
        self.cached = bytearray(SEGMENT_BYTES // 4096 // 8 + 1)

    def admit(self, offset: int, length: int, key: bytes) -> bool:
        return offset // 4096 % 3 != 0 or (length + key[0]) % 2 == 0


class Harness:
    """One keydir over segments in memory, driven like the engine drives it."""

    def __init__(self, twin: ModuleType, partitions: int = 4) -> None:
        self.keydir: Any = twin.Keydir(partitions)
        self.views: list[bytearray] = []
        self.codecs: list[records.Codec] = []
        self.ends: list[int] = []
        self.residencies: list[Residency] = []
        self.seq = 1

    def segment(self) -> int:
        """Attach one more segment."""
        salt = bytes([len(self.views)]) * 16
        self.views.append(bytearray(SEGMENT_BYTES))
        self.codecs.append(records.Codec(salt))
        self.ends.append(0)
        self.residencies.append(Residency())
        return int(self.keydir.attach(self.views[-1], salt, 0, self.residencies[-1]))

    def write_record(
        self, handle: int, key: bytes, value: bytes, space: int = 1, flags: int = 0, seq: int = 0
    ) -> bytes:
        """Append a record to a segment, without adding it to the keydir."""
        offset = self.ends[handle]
        record = self.codecs[handle].encode(offset, seq or self.seq, key, b"name", value, space, flags)
        self.views[handle][offset : offset + len(record)] = record
        self.ends[handle] += len(record)
        self.seq += not seq
        return record

    def put(self, handle: int, key: bytes, value: bytes, space: int = 1, flags: int = 0) -> None:
        offset = self.ends[handle]
        assert self.keydir.put(handle, offset, self.write_record(handle, key, value, space, flags)) == 1

    def entries(self, handle: int) -> bytes:
        """An index of the whole segment."""
        return (
            self.codecs[handle]
            .scan(bytes(self.views[handle][: self.ends[handle]]), 0, self.ends[handle])
            .entries
        )

    def everything(self, spaces: range) -> Any:
        """The results of all queries, for comparing the twins."""
        keydir = self.keydir
        return (
            len(keydir),
            keydir.scan(b"", LAST, 10_000),
            [keydir.scan(b"", LAST, 10_000, 1 << 30, space) for space in spaces],
            [keydir.entries(b"".join(map(digest, range(41))), most) for most in (0, 300, 1 << 30)],
            [keydir.live(handle) for handle in range(len(self.views))],
            [(keydir.count(space), keydir.count_bytes(space)) for space in spaces],
            keydir.spaces_known(),
            [keydir.entries_of(handle) for handle in range(len(self.views))],
            [keydir.count_unscanned(handle) for handle in range(len(self.views))],
            [keydir.unscanned_in(handle, self.entries(handle)) for handle in range(len(self.views))],
            [(keydir.unscanned_after(digest(0), most), keydir.keys_after(b"", most)) for most in (2, 999)],
            keydir.are_unscanned(b"".join(map(digest, range(41)))),
            [residency.cached for residency in self.residencies],
        )


def outcome(call: Any, *arguments: Any) -> Any:
    """The result of a call, or the class of its exception."""
    try:
        return call(*arguments)
    except Exception as error:  # noqa: BLE001
        return type(error)


# Digests of three kinds: evenly spread, equal except for the last byte, and at range boundaries.
keys = st.one_of(
    st.integers(0, 40).map(digest),
    st.integers(0, 60).map(lambda number: bytes(15) + bytes([number])),
    st.sampled_from([bytes(16), LAST, b"\x80" + bytes(15), b"\x7f" + b"\xff" * 15]),
)
values = st.one_of(st.just(b""), st.binary(min_size=1, max_size=5), st.integers(100, 400).map(bytes))
steps = st.one_of(
    st.tuples(st.just("put"), keys, values, st.integers(1, 4), st.sampled_from([0, 0, 2])),
    st.tuples(st.just("remove"), keys),
    st.tuples(st.just("flag"), keys),
    st.tuples(st.just("doubt"), st.integers(0, 30)),
    st.tuples(st.just("retire"), st.integers(1, 4)),
    st.tuples(st.just("forget"), st.integers(0, 4), st.lists(keys, max_size=4)),
    st.tuples(st.just("sweep"), st.integers(0, 3)),
    st.tuples(st.just("compact"), st.integers(0, 2)),
    st.tuples(st.just("damage"), st.integers(0, 5000)),
    st.tuples(st.just("mark")),
    st.tuples(st.just("scanned"), keys),
    st.tuples(st.just("evict"), st.integers(0, 3)),
)


def apply_step(harness: Harness, step: tuple[Any, ...], active: int) -> Any:
    """Apply one step of a generated history, and return its result."""
    keydir = harness.keydir
    match step:
        case ("put", key, value, space, flags):
            harness.put(active, key, value, space, flags)
        case ("remove", key):
            harness.put(active, key, b"", 0, records.FLAG_REMOVED)
        case ("flag", key):
            return keydir.flag_unreadable(key)
        case ("mark",):
            return keydir.mark_unscanned(0, 1 << 30)
        case ("scanned", key):
            keydir.mark_scanned(key)
        case ("evict", handle):
            harness.residencies[handle].cached[0] = 0
        case ("doubt", seq):
            keydir.unverified_below = seq
        case ("retire", space):
            keydir.retire(space)
        case ("forget", space, chosen):
            keydir.forget(space, chosen)
        case ("sweep", tables):
            # The number of tables per step is specific to the native twin, so sweep to the end.
            if tables:
                while keydir.sweep(tables):
                    pass
        case ("damage", place):
            if harness.ends[active]:
                harness.views[active][place % harness.ends[active]] ^= 0x10
        case ("compact", source):
            entries = harness.entries(source)
            mask = keydir.select(source, entries)
            data = bytes(harness.views[source][: harness.ends[source]])
            chosen = bytes(mark == 1 for mark in mask)
            moved, *_ = harness.codecs[3].recode(
                harness.codecs[source], data, 0, entries, chosen, harness.ends[3]
            )
            base = harness.ends[3]
            if base + len(moved) <= SEGMENT_BYTES:
                harness.views[3][base : base + len(moved)] = moved
                harness.ends[3] += len(moved)
                return bytes(mask), keydir.move(source, 3, base, moved)
    return None


@settings(max_examples=150)
@given(st.lists(steps, max_size=60), st.sampled_from([1, 4, 1024]))
@example([("put", digest(0), b"a", 1, 0), ("mark",), ("put", digest(0), b"b", 1, 0), ("evict", 1)], 4)
@example([("put", digest(0), bytes(300), 1, 0), ("damage", 48), ("put", digest(1), bytes(300), 1, 0)], 1)
def test_twins_agree_on_any_history(history: list[tuple[Any, ...]], partitions: int) -> None:
    harnesses = [Harness(twin, partitions) for twin in (native, reference)]
    for harness in harnesses:
        for _ in range(4):
            harness.segment()
    for number, step in enumerate(history):
        answers = [
            outcome(apply_step, harness, step, number * 3 // (len(history) + 1)) for harness in harnesses
        ]
        assert answers[0] == answers[1]
    assert harnesses[0].everything(range(6)) == harnesses[1].everything(range(6))
    asked = [digest(number) for number in range(41)] + [bytes(16), LAST]
    packed = b"".join(asked)
    results = [
        (
            [outcome(harness.keydir.read, key) for key in asked],
            [harness.keydir.find(key) for key in asked],
            outcome(harness.keydir.read_many, asked),
            harness.keydir.read_batch(len(asked), packed, 500),
            harness.keydir.read_batch(len(asked), packed, 1 << 30),
            harness.keydir.scan(asked[0], LAST, 5),
            harness.keydir.scan(bytes(16), b"\x80" * 16, 50),
            harness.keydir.scan(b"", LAST, 50, 500),
            [harness.keydir.scan(asked[1], b"\xf0" * 16, 3, 500, space) for space in range(6)],
            harness.keydir.scan_packed(b"", LAST, 10_000, 1 << 30),
            harness.keydir.scan_packed(bytes(16), b"\x80" * 16, 5, 1 << 30, (1, 3, 9)),
            [harness.keydir.scan_packed(b"", LAST, 3, 1 << 30, (2,), dead) for dead in (False, True)],
        )
        for harness in harnesses
    ]
    assert results[0] == results[1]


loads = st.lists(
    st.tuples(
        st.integers(0, 3),
        st.integers(0, 8).map(digest),
        st.integers(1, 6),
        st.integers(0, 9000),
        st.integers(48, 5000),
        st.integers(0, 3),
        st.sampled_from([0, 0, 1, 2, 4, 16, 17]),
    ),
    max_size=40,
)


@settings(max_examples=150)
@given(loads, st.booleans())
def test_twins_load_the_same_index_in_any_order(
    rows: list[tuple[int, bytes, int, int, int, int, int]], settle: bool
) -> None:
    """The result is the same for any records, loaded in any order."""
    harnesses = [Harness(twin) for twin in (native, reference)]
    answers: list[Any] = []
    for harness in harnesses:
        for _ in range(4):
            harness.segment()
        answer: list[Any] = []
        for handle, key, seq, offset, length, space, flags in rows:
            answer.append(harness.keydir.load(handle, ENTRY.pack(key, seq, offset, length, space, flags)))
        packed = b"".join(ENTRY.pack(*row[1:]) for row in rows)
        answer.append(harness.keydir.select(1, packed))
        if settle:
            answer.append(harness.keydir.settle())
        answer.append(harness.keydir.relocate(2, packed))
        answers.append(
            (answer, harness.everything(range(5)), [harness.keydir.find(digest(n)) for n in range(9)])
        )
    assert answers[0] == answers[1]


@TWINS
def test_removal_hides_older_records_that_are_loaded_later(twin: ModuleType) -> None:
    """Segments load in any order, so dropping a removal before the last one would resurrect the key."""
    harness = Harness(twin)
    handle = harness.segment()
    harness.keydir.load(handle, ENTRY.pack(digest(1), 9, 0, 48, 0, records.FLAG_REMOVED))
    harness.keydir.load(handle, ENTRY.pack(digest(1), 8, 0, 60, 1, 0))
    assert harness.keydir.settle() == 1
    assert harness.keydir.find(digest(1)) is None


@pytest.mark.sampled
@pytest.mark.parametrize(("crowds", "middles"), [(0, 256), (1, 256), (40, 256), (1, 1), (40, 2), (5000, 256)])
def test_hundred_thousand_keys_are_found_scanned_and_removed(crowds: int, middles: int) -> None:
    """The tables grow many times, also with the elements of a few collections, whose digests share a prefix.

    The digests of their hints have the same middle byte, with a few exceptions.
    """
    rng = random.Random(1)
    count = 100_000
    prefixes = [rng.randbytes(8) for _ in range(crowds)]
    # Collections of all sizes, among other keys.
    names = [
        (
            prefixes[rng.randrange(rng.randrange(crowds) + 1)]
            if crowds and rng.random() < 0.9
            else rng.randbytes(8)
        )
        + bytes((rng.randrange(middles if rng.random() < 0.99 else 256),))
        + rng.randbytes(7)
        for _ in range(count)
    ]
    keydir = native.Keydir(64)
    handle = keydir.attach(bytes(0), bytes(16), 0)
    keydir.load(handle, b"".join(ENTRY.pack(name, n + 1, n, 64, 1, 0) for n, name in enumerate(names)))
    assert len(keydir) == keydir.count(1) == keydir.live(handle)[0] == count
    assert [row[0] for row in keydir.scan(b"", LAST, count + 1)] == sorted(names)
    for number in range(0, count, 97):
        found = keydir.find(names[number])
        assert found is not None
        assert found.offset == number
    assert keydir.bytes_used() / count <= 42
    gone = ENTRY.size * (count // 2)
    keydir.load(
        handle, b"".join(ENTRY.pack(name, n + 1 + count, 0, 48, 0, 1) for n, name in enumerate(names))[:gone]
    )
    assert keydir.settle() == count // 2
    assert [row[0] for row in keydir.scan(b"", LAST, count)] == sorted(names[count // 2 :])


@pytest.mark.parametrize("size", [3, 10, 60])
def test_small_collections_are_found_while_other_keys_move_their_slots(size: int) -> None:
    rng = random.Random(size)
    keydir, codec, known = native.Keydir(1), records.Codec(bytes(16)), set()
    handle = keydir.attach(bytes(1 << 20), bytes(16), 0)
    for turn in range(1, 21):
        # The lower half of the table gets most keys, so some probe distances are too long to be stored.
        prefixes = [rng.getrandbits(64 - turn % 2).to_bytes(8) for _ in range(900 // size)]
        new = [front + rng.randbytes(8) for front in prefixes for _ in range(size)]
        gone = sorted(known)[rng.randrange(len(known) + 1) :][:400]
        for flags, names in ((0, new), (records.FLAG_REMOVED, gone)):
            keydir.put(handle, 0, b"".join(codec.encode(0, turn, name, b"", b"", 1, flags) for name in names))
        known = known.union(new).difference(gone)
        asked = rng.sample([*sorted(known), *gone], len(known) + len(gone))
        assert keydir.present(asked) == [name for name in asked if name in known]


@TWINS
def test_live_bytes_are_lengths_rounded_up_a_little(twin: ModuleType) -> None:
    """The size that compaction plans with must never be less than what it copies."""
    for length in (48, 127, 128, 255, 256, 257, 511, 513, 4096, 65537, (1 << 30) + 70000):
        keydir = twin.Keydir(1)
        handle = keydir.attach(bytes(0), bytes(16), 0)
        keydir.load(handle, ENTRY.pack(digest(1), 1, 0, length, 1, 0))
        assert length <= keydir.live(handle)[1] <= length * 129 // 128 + 1


@TWINS
def test_read_batch_applies_its_byte_limit_to_the_lengths_in_record_headers(twin: ModuleType) -> None:
    """Memory is reserved before a value is read, so a value with a bad checksum counts. A record whose length
    is unknown does not."""
    harness = Harness(twin)
    handle = harness.segment()
    for number in range(5):
        harness.put(handle, digest(number), bytes(100))
    record = len(harness.write_record(handle, digest(9), bytes(100)))
    harness.views[handle][record + 60] ^= 1
    harness.views[handle][2 * record + 20] ^= 1
    packed = b"".join(digest(number) for number in range(5))

    def read(bytes_max: int, first: int = 0) -> tuple[list[int], int]:
        count, status, data, offsets = harness.keydir.read_batch(5 - first, packed[16 * first :], bytes_max)
        assert len(status) == count
        assert struct.unpack(f"<{count + 1}q", offsets)[-1] == len(data)
        return list(status), len(data)

    assert read(400) == ([0, 2, 2, 0, 0], 300)
    assert read(399) == ([0, 2, 2, 0], 200)
    assert read(299) == ([0, 2, 2], 100)
    assert read(199) == ([0], 100)
    # At least one record is returned, whatever its size or state.
    assert read(0) == ([0], 100)
    assert read(0, 1) == ([2, 2], 0)
    assert read(0, 2) == ([2], 0)


@TWINS
def test_segment_with_keys_cannot_be_detached(twin: ModuleType) -> None:
    harness = Harness(twin)
    handle = harness.segment()
    harness.put(handle, digest(1), b"v")
    with pytest.raises(ValueError, match="keys still refer"):
        harness.keydir.detach(handle)
    harness.put(handle, digest(1), b"", 0, records.FLAG_REMOVED)
    harness.keydir.detach(handle)
    with pytest.raises(ValueError, match="attached"):
        harness.keydir.live(handle)
    assert harness.keydir.attach(bytearray(8), bytes(16), 8) == handle


@TWINS
@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda twin: twin.Keydir(0), ValueError),
        (lambda twin: twin.Keydir(3), ValueError),
        (lambda twin: twin.Keydir(1 << 21), ValueError),
        (lambda twin: twin.Keydir(1).read(b"short"), ValueError),
        (lambda twin: twin.Keydir(1).find(bytes(17)), ValueError),
        (lambda twin: twin.Keydir(1).put(0, 0, b""), ValueError),
        (lambda twin: twin.Keydir(1).load(5, b""), ValueError),
        (lambda twin: twin.Keydir(1).attach(b"", bytes(16), 1), ValueError),
        (lambda twin: twin.Keydir(1).attach(b"", bytes(15), 0), ValueError),
        (lambda twin: twin.Keydir(1).read_batch(2, bytes(31), 9), ValueError),
        (lambda twin: twin.Keydir(1).read_batch(-1, b"", 9), ValueError),
        (lambda twin: twin.Keydir(1).scan(b"x", LAST, 9), ValueError),
        (lambda twin: twin.Keydir(1).scan(b"", LAST, 0), ValueError),
        (lambda twin: twin.Keydir(1).scan_packed(b"x", LAST, 9, 9), ValueError),
        (lambda twin: twin.Keydir(1).scan_packed(b"", LAST, 0, 9), ValueError),
    ],
)
def test_bad_arguments_raise(twin: ModuleType, call: Any, error: type[Exception]) -> None:
    with pytest.raises(error):
        call(twin)


@TWINS
def test_truncated_or_malformed_records_are_refused(twin: ModuleType) -> None:
    harness = Harness(twin)
    handle = harness.segment()
    record = harness.write_record(handle, digest(1), b"value")
    for data in (record[:47], record[:-1], record + b"x", bytes(48)):
        with pytest.raises(ValueError, match=r"."):
            harness.keydir.put(handle, 0, data)
    with pytest.raises(ValueError, match="past the end"):
        harness.keydir.put(handle, SEGMENT_BYTES - 10, record)


# Faults in mapped files.


def mapped(tmp_path: Path, count: int) -> tuple[Any, int]:
    """Return a keydir over a mapped file with one record per page, and the file descriptor."""
    fd = os.open(tmp_path / "segment", os.O_RDWR | os.O_CREAT)
    codec = records.Codec(bytes(16))
    keydir = native.Keydir(4)
    handle = keydir.attach(mapping.map_file(fd, 1 << 20), bytes(16), 0)
    for number in range(count):
        record = codec.encode(4096 * number, number + 1, digest(number), b"n", b"v%d" % number)
        os.pwrite(fd, record, 4096 * number)
        keydir.put(handle, 4096 * number, record)
    return keydir, fd


def test_truncating_a_mapped_file_makes_the_records_beyond_its_end_unreadable(tmp_path: Path) -> None:
    """Touching such a page raises SIGBUS, which would end the process."""
    keydir, fd = mapped(tmp_path, 100)
    os.ftruncate(fd, 4096 * 50)
    asked = [digest(number) for number in range(101)]
    count, status, data, offsets = keydir.read_batch(101, b"".join(asked), 1 << 20)
    assert (count, list(status)) == (101, [0] * 50 + [2] * 50 + [1])
    assert data == b"".join(b"v%d" % number for number in range(50))
    assert struct.unpack("<102q", offsets)[50:] == (len(data),) * 52
    for number in (49, 50, 99):
        assert outcome(keydir.read, digest(number)) == (b"v49" if number == 49 else CorruptRecord)
    assert keydir.read_many(asked[:50]) == [b"v%d" % number for number in range(50)]
    with pytest.raises(CorruptRecord):
        keydir.read_many(asked)
    assert sum(row[4] is None for row in keydir.scan(b"", LAST, 200)) == 50
    os.close(fd)


CHAINED = """
import mmap, os, signal, sys, tempfile
from sadik.kernels.native import keydir
keydir.Keydir(1)
if sys.argv[1] == "sent":
    os.kill(os.getpid(), signal.SIGBUS)
with tempfile.TemporaryFile() as file:
    file.truncate(8192)
    view = mmap.mmap(file.fileno(), 8192)
    file.truncate(0)
    view[5000]
"""


@pytest.mark.parametrize("case", ["plain", "sent"])
def test_sigbus_outside_the_keydir_still_kills_the_process(case: str) -> None:
    """The SIGBUS handler catches only faults in the keydir's own reads."""
    process = subprocess.run([sys.executable, "-c", CHAINED, case], check=False, capture_output=True)
    assert process.returncode == -signal.SIGBUS


@TWINS
def test_records_of_a_retired_space_are_absent_unless_they_are_unverified(twin: ModuleType) -> None:
    """An error here would be investigated, and counted as corruption of an intact disk."""
    harness = Harness(twin)
    handle = harness.segment()
    for number in range(4):
        harness.put(handle, digest(number), b"v")
    harness.keydir.unverified_below = 3
    harness.keydir.retire(1)
    asked = b"".join(map(digest, range(4)))
    assert bytes(harness.keydir.read_batch(4, asked, 1 << 20)[1]) == bytes((2, 2, 1, 1))
    assert harness.keydir.read(digest(3)) is None
    with pytest.raises(CorruptRecord):
        harness.keydir.read(digest(0))


@pytest.mark.parametrize("seed", range(30))
def test_removals_of_neighbours_leave_all_other_keys(seed):
    rng, harness = random.Random(seed), Harness(native, 2)
    handle = harness.segment()
    halves = [half for _ in range(12) for half in [rng.randbytes(8)] * rng.choice((1, 1, 20, 20, 70))]
    keys = sorted(half + rng.randbytes(8) for half in halves[:500])
    for key in rng.sample(keys, len(keys)):
        harness.put(handle, key, b"")
    left = keys
    while left:
        first = rng.randrange(len(left))
        gone = [key for key in left[first : first + rng.randint(1, 40)] if rng.random() < 0.9]
        items, offset = [(key, b"", b"") for key in gone], harness.ends[handle]
        encoded = harness.codecs[handle].encode_many(offset, harness.seq, items, 0, records.FLAG_REMOVED)
        assert harness.keydir.put(handle, offset, encoded) == len(gone)
        left = [key for key in left if key not in gone]
        assert (
            harness.keydir.present(keys) == [row[0] for row in harness.keydir.scan(b"", LAST, 1000)] == left
        )
        assert len(harness.keydir) == harness.keydir.count(1) == len(left)


class OneTable:
    """An index with one table, as for the keys of one hash tag. ``put`` returns its CPU time."""

    def __init__(self, size):
        self.size, self.rng, self.keydir = size, random.Random(size), native.Keydir(1)
        self.handle = self.keydir.attach(bytes(1 << 20), bytes(16), 0)

    def draw(self, count, prefix=b""):
        """The digests of collections with ``size`` records each."""
        prefixes = [prefix + self.rng.randbytes(8 - len(prefix)) for _ in range(count // self.size)]
        return [front + self.rng.randbytes(8) for front in prefixes for _ in range(self.size)]

    def put(self, digests, flags=0):
        codec, took_s = records.Codec(bytes(16)), 0
        for at in range(0, len(digests), 2000):
            encoded = codec.encode_many(
                0, 1, [(digest, b"", b"") for digest in digests[at : at + 2000]], 1, flags
            )
            begun_s = time.thread_time()
            self.keydir.put(self.handle, 0, encoded)
            took_s += time.thread_time() - begun_s
        return took_s

    def holds(self, digests):
        in_order = [digest for digest, _ in self.keydir.keys_after(b"", len(digests) + 1)]
        return in_order == sorted(digests) and all(map(self.keydir.find, digests))


@pytest.mark.deep
@pytest.mark.parametrize("size", [1, 20])
def test_new_keys_stay_cheap_while_a_walk_removes_the_old_ones(size):
    """Garbage collection goes in digest order."""
    table = OneTable(size)
    old, new = table.draw(400_000), table.draw(200_000)
    filling_s, walking_s = table.put(old), 0
    old.sort()
    for at in range(0, 200_000, 1000):
        table.put(old[2 * at : 2 * at + 2000], records.FLAG_REMOVED)
        walking_s += table.put(new[at : at + 1000])
        table.keydir.shrink(1 << 17)
    assert table.holds(new)
    assert walking_s < 8 * filling_s
    assert table.keydir.bytes_used() < 48 * len(new)


@pytest.mark.deep
@pytest.mark.parametrize("size", [1, 20, 100])
@pytest.mark.parametrize("skew", ["digest order", "hash tags"])
def test_skewed_keys_are_inserted_about_as_fast_as_even_ones(skew, size):
    """Startup and compaction index the removals of garbage collection, which are in digest order."""
    table, even = OneTable(size), OneTable(size)
    digests = [table.rng.randbytes(16) for _ in range(20_000)]
    if skew == "digest order":
        digests += sorted(table.draw(300_000))
    else:
        pairs = zip(table.draw(150_000, b"\x00"), table.draw(150_000, b"\x77"), strict=True)
        digests += [digest for pair in pairs for digest in pair]
    assert table.put(digests) < 8 * even.put(even.draw(len(digests)))
    assert table.holds(digests)
    assert table.keydir.bytes_used() < 48 * len(digests)
