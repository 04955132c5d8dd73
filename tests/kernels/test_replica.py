"""The replica's batch loops: both twins on generated sets, and each rule against the single-set functions."""

from __future__ import annotations

import os
import struct
import subprocess
import sys
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import batch as columns
from sadik.kernels.native import replica as native
from sadik.kernels.native import segment, versions
from sadik.kernels.reference import replica as reference
from tests.kernels.batch_cases import batch_class, int64, items_of, outcome, set_numbers, shown, values_of
from tests.kernels.version_cases import UINT64_MAX, actors
from tests.kernels.version_cases import sets as stored_sets

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
STORED, ABSENT, ERROR = range(3)
NAME = b"\x010\x00\x01k"

held_sets = st.one_of(
    st.tuples(st.just(STORED), stored_sets),
    st.just((ABSENT, b"")),
    st.just((ERROR, b"")),
    st.just((STORED, b"\x01 not a set")),
)


def outlives(expires_at_ms: int, known: bytes) -> bool:
    """Whether a value expires, and no earlier than everything that the version set has seen."""
    entries, values = versions.decode(known)
    return (
        expires_at_ms >= 0
        and all(actor == versions.ephemeral(actor) for actor, _ in entries)
        and all(0 <= value.expires_at_ms <= expires_at_ms for value in values)
    )


def read_for(keys: list[int], held: list[tuple[int, bytes]]) -> tuple[int, bytes, bytes, bytes]:
    """The engine's answer for operations on these keys; ``held`` is (status, set) of each key."""
    found = [held[key] for key in keys]
    offsets = [sum(len(data) for _, data in found[:i]) for i in range(len(found) + 1)]
    return (
        len(keys),
        bytes(status for status, _ in found),
        b"".join(data for _, data in found),
        int64(offsets),
    )


def digests_of(keys: list[int]) -> bytes:
    return b"".join(bytes([key]) * 16 for key in keys)


# Reads and writes.

OPERATION = st.fixed_dictionaries(
    {
        "key": st.integers(0, 2),
        "payload": st.none() | st.binary(max_size=6),
        "ttl_ms": st.just(-1) | st.integers(1, 4),
    }
)
FLUSHED_AT = st.just(0) | st.integers(0, 20) | st.just(UINT64_MAX)


def get(key: int = 0) -> dict[str, Any]:
    return {"key": key, "payload": None, "ttl_ms": -1}


def put(payload: bytes, key: int = 0) -> dict[str, Any]:
    return {"key": key, "payload": payload, "ttl_ms": -1}


def batch_of(
    twin: Any, operations: list[dict[str, Any]], flush_timestamps: tuple[int, ...] = (0, 0, 0)
) -> Any:
    """A linked batch. Each key number has its own bucket."""
    batch = batch_class(twin)()
    for operation in operations:
        if operation["payload"] is None:
            batch.append(columns.GET, NAME)
        else:
            batch.append(columns.SET, NAME, operation["payload"], operation["ttl_ms"])
    keys = [operation["key"] for operation in operations]
    batch.digests[: 16 * len(keys)] = digests_of(keys)
    batch.link()
    for i, key in enumerate(keys):
        batch.set_bucket(i, i + 1, key, flush_timestamps[key])
    return batch


def applied(
    twin: Any, operations: list[dict[str, Any]], held: list[tuple[int, bytes]], *clock: int, actor: int = 1
) -> Any:
    """The batch after ``apply`` with (timestamp_first, timestamp_limit, now_ms)."""
    batch = batch_of(twin, operations)
    twin.apply(batch, read_for([operation["key"] for operation in operations], held), actor, *clock)
    return batch


@given(
    st.lists(OPERATION, max_size=10),
    st.lists(held_sets, min_size=3, max_size=3),
    st.tuples(FLUSHED_AT, FLUSHED_AT, FLUSHED_AT),
    actors,
    st.integers(0, 20) | st.just(UINT64_MAX - 2),
    st.integers(0, 40) | st.just(UINT64_MAX),
    st.integers(0, 4),
)
def test_a_batch_equals_one_operation_after_another(
    operations, held, flush_timestamps, actor, timestamp_first, timestamp_limit, now_ms
):
    """Within a batch, operations on one key take effect in arrival order, as if each had come alone."""
    keys = [operation["key"] for operation in operations]
    seen = []
    for twin in (reference, native):
        batch = batch_of(twin, operations, flush_timestamps)
        last = twin.apply(batch, read_for(keys, held), actor, timestamp_first, timestamp_limit, now_ms)
        seen.append((last, shown(batch)))
    assert seen[0] == seen[1]
    current = [
        data if status != ERROR and not data.startswith(b"\x01 not") else None for status, data in held
    ]
    refused = [False] * 3
    minted = 0
    values = values_of(batch)
    prints = [items_of(column, "Q", batch.count) for column in (batch.before, batch.after)]
    for i, operation in enumerate(operations):
        key, payload = operation["key"], operation["payload"]
        known, digest = current[key], bytes([key]) * 16
        expected, new_set = columns.AGAIN, b""
        assert prints[0][i] == versions.fingerprint(digest, known or b"")
        if known is not None and payload is None and not refused[key]:
            value = versions.newest(known, flush_timestamps[key], now_ms)
            expected = columns.NOTHING if value is None else columns.OK
            assert values[i] == (b"" if value is None else value.payload)
        elif known is not None and payload is not None and not refused[key]:
            newest = max(versions.timestamp_max(known), flush_timestamps[key])
            is_replaced = any(
                operation["key"] == key and operation["payload"] is not None
                for operation in operations[i + 1 :]
            )
            timestamp = max(timestamp_first + (i if is_replaced else len(operations) - 1), newest + 1)
            ahead = newest > timestamp_limit and timestamp < 2**64
            if ahead:
                timestamp = newest + 1
            expected = columns.OK if ahead or timestamp <= timestamp_limit else columns.CLOCK
            if expected == columns.OK:
                expires_at_ms = -1 if operation["ttl_ms"] < 0 else now_ms + operation["ttl_ms"]
                writer = versions.ephemeral(actor) if outlives(expires_at_ms, known) else actor
                new_set = versions.event(
                    known, None, writer, timestamp, expires_at_ms=expires_at_ms, payload=payload
                )
                current[key] = new_set
                minted = max(minted, timestamp)
        if payload is not None:
            refused[key] = expected != columns.OK
        assert (batch.status[i], batch.set(i)) == (expected, new_set)
        assert prints[1][i] == versions.fingerprint(digest, current[key] or b"")
    assert last == minted


@TWINS
def test_full_set_refuses_the_write_and_keeps_what_it_has(twin):
    """The limit of 64 actors refuses a new actor, but not one of the 64, and not readers."""
    full_set = versions.event(
        versions.encode([(actor, 1) for actor in range(63)], []), None, 63, 2, payload=b"held"
    )
    operations = [get(), put(b"new"), get()]
    batch = applied(twin, operations, [(STORED, full_set)], 10, 100, 0, actor=99)
    # The read after the write is retried after it.
    assert list(batch.status) == [columns.OK, columns.LIMIT, columns.AGAIN]
    assert values_of(batch)[0] == b"held"
    batch = applied(twin, operations, [(STORED, full_set)], 10, 100, 0, actor=5)
    assert list(batch.status) == [columns.OK] * 3
    assert values_of(batch) == [b"held", b"", b"new"]
    assert len(versions.context(batch.set(1))) == 64


def test_a_batch_reserves_space_for_both_actors_that_may_write_a_key():
    """A SET after a SETEX of the same key used to overrun a buffer. The debug allocator detects that."""
    script = """
from sadik.kernels import batch as columns, digest, replica, versions
batch = columns.Batch()
for number in range(300):
    for ttl_ms in (1000, -1):
        assert batch.append(columns.SET, digest.address_name(b"0", b"%d" % number), b"", ttl_ms)
digest.digest_many(batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests)
batch.link()
absent = batch.count, bytes([1]) * batch.count, b"", bytes(8 * batch.count + 8)
replica.apply(batch, absent, 7, 1, 1 << 62, 1)
assert [len(versions.decode(batch.set(at))[0]) for at in range(batch.count)] == [1, 2] * 300
"""
    environment = {**os.environ, "PYTHONMALLOC": "debug"}
    process = subprocess.run(
        [sys.executable, "-c", script], check=False, capture_output=True, env=environment
    )
    assert process.returncode == 0, process.stderr.decode()


@TWINS
def test_thousand_reads_of_one_written_value_are_one_copy(twin):
    """A client that sets a big value and reads it over and over in one pipeline must not multiply it in
    memory.
    """
    batch = applied(twin, [put(bytes(100_000)), *[get()] * 50], [(ABSENT, b"")], 1, 100, 0)
    assert batch.status == bytes(51)
    assert len(batch.values) == 100_000


@TWINS
def test_only_locally_coordinated_operations_are_applied(twin):
    """The other operations keep their statuses, and produce no version set."""
    held = versions.event(b"", None, 9, 5, payload=b"held")
    batch = batch_of(twin, [put(b"a"), get(), put(b"b", 1), get(1)])
    for routing in (columns.OTHER, columns.END, columns.FALLBACK, columns.HERE_BLIND):
        batch.routing[0] = batch.routing[1] = routing
        batch.status[0] = batch.status[1] = columns.FAILED
        twin.apply(batch, read_for([0, 0, 1, 1], [(STORED, held), (ABSENT, b"")]), 1, 10, 100, 0)
        assert list(batch.status) == [columns.FAILED, columns.FAILED, columns.OK, columns.OK]
        assert [bool(batch.set(i)) for i in range(4)] == [False, False, True, False]
        assert values_of(batch) == [b"", b"", b"", b"b"]


@TWINS
def test_operations_whose_records_were_not_read_are_left_alone(twin):
    """The engine stops reading at its limit, and the remaining operations are retried."""
    batch = batch_of(twin, [put(b"a"), put(b"b", 1)])
    batch.status[1] = columns.AGAIN
    assert twin.apply(batch, read_for([0], [(ABSENT, b"")]), 1, 10, 100, 0) == 10
    assert ([bool(batch.set(i)) for i in range(2)], batch.status[1]) == ([True, False], columns.AGAIN)


@TWINS
def test_an_empty_batch_does_nothing(twin):
    batch = batch_of(twin, [])
    assert twin.apply(batch, read_for([], []), 1, 1, 1, 0) == 0
    assert twin.merge(batch, read_for([], []), 1) == (0, 0)


BAD_COLUMNS = [
    ("kinds", "B", [2, 0]),
    ("previous", "i", [0, -1]),
    ("previous", "i", [-2, 0]),
    ("previous", "i", [-1, 1]),
    ("payload_starts", "q", [-1, 0]),
    ("payload_starts", "q", [1 << 40, 0]),
    ("payload_starts", "q", [2**63 - 1, 0]),
    ("payload_lengths", "q", [-1, 0]),
    ("payload_lengths", "q", [1 << 40, 0]),
    ("payload_lengths", "q", [2**63 - 1, 0]),
    ("ttl_ms", "q", [-2, -1]),
    ("ttl_ms", "q", [2**62, -1]),
]


@TWINS
@pytest.mark.parametrize(("column", "code", "wrong"), BAD_COLUMNS)
def test_every_column_is_checked_before_the_loop(twin, column, code, wrong):
    """The loop has no bounds checks, so every index and length is validated before anything is changed."""
    batch = batch_of(twin, [put(b"abc"), get()])
    before = getattr(batch, column)[:]
    set_numbers(getattr(batch, column), code, wrong)
    with pytest.raises(ValueError, match=r"."):
        twin.apply(batch, read_for([0, 0], [(ABSENT, b"")]), 1, 1, 100, 0)
    getattr(batch, column)[:] = before
    assert shown(batch) == shown(batch_of(twin, [put(b"abc"), get()]))
    twin.apply(batch, read_for([0, 0], [(ABSENT, b"")]), 1, 1, 100, 0)
    assert list(batch.status) == [columns.OK, columns.OK]


BAD_READS = [
    (-1, bytes(2), b"x", int64([0, 0, 0])),
    (3, bytes(3), b"x", int64([0, 0, 0, 0])),
    (2, b"\1", b"x", int64([0, 0, 0])),
    (2, b"\3\1", b"x", int64([0, 0, 0])),
    (2, b"\1\1", b"x", int64([0, 1, 0])),
    (2, b"\1\1", b"x", int64([-1, 0, 0])),
    (2, b"\1\1", b"x", int64([0, 0, 2])),
    (2, b"\1\1", b"x", int64([0, 0])),
]


@TWINS
@pytest.mark.parametrize("stored", BAD_READS)
def test_the_engines_read_result_is_checked_before_the_loop(twin, stored):
    for use in (
        lambda batch: twin.apply(batch, stored, 1, 1, 100, 0),
        lambda batch: twin.merge(batch, stored, 100),
        lambda batch: twin.look(batch, stored),
    ):
        with pytest.raises(ValueError, match=r"."):
            use(batch_of(twin, [put(b"abc"), get()]))


@TWINS
@pytest.mark.parametrize(
    "numbers", [(-1, 1, 1, 0), (1, 2**64, 1, 0), (1, 1, 2**64, 0), (1, 1, 1, -1), (1, 1, 1, 2**62)]
)
def test_numbers_out_of_range_are_refused(twin, numbers):
    with pytest.raises(ValueError, match=r"actor|stamp|now_ms"):
        twin.apply(batch_of(twin, [get()]), read_for([0], [(ABSENT, b"")]), *numbers)
    with pytest.raises(ValueError, match="timestamp_limit"):
        twin.merge(batch_of(twin, []), read_for([], []), -1)


# Merges.

MERGE_CASES = st.lists(
    st.tuples(st.integers(0, 3), st.one_of(stored_sets, st.binary(max_size=30)), st.booleans()), max_size=8
)


def merged(
    twin: Any, items: list[tuple[int, bytes, bool]], held: list[tuple[int, bytes]], limit: int = UINT64_MAX
) -> tuple[Any, tuple[int, int]]:
    """The batch, and the result, of merging (key, set, newest only) into what is stored."""
    batch = batch_class(twin).of_sets(
        [(bytes([key]) * 16, NAME, version_set) for key, version_set, _ in items], merging=True
    )
    for i, (key, _, newest_only) in enumerate(items):
        batch.set_bucket(i, i + 1, key, 0, newest_only)
    return batch, twin.merge(batch, read_for([key for key, _, _ in items], held), limit)


@given(MERGE_CASES, st.lists(held_sets, min_size=4, max_size=4), st.sampled_from([UINT64_MAX, 50, 0]))
def test_merge_twins_agree(items, held, limit):
    """They agree for any stored and incoming sets, valid or not."""
    seen = [merged(twin, items, held, limit) for twin in (native, reference)]
    assert seen[0][1] == seen[1][1]
    assert shown(seen[0][0]) == shown(seen[1][0])
    assert bytes(seen[0][0].sets) == bytes(seen[1][0].sets)


@TWINS
@given(base=stored_sets, incoming=stored_sets)
def test_batch_merge_equals_the_merge_of_single_sets(twin, base, incoming):
    batch, (timestamp_last, _) = merged(twin, [(0, incoming, False)], [(STORED if base else ABSENT, base)])
    expected = versions.merge(base, incoming)
    if not incoming:
        assert batch.status[0] == twin.INVALID
    elif expected == base:
        assert (batch.status[0], batch.set(0)) == (twin.KNOWN, b"")
    else:
        assert (batch.status[0], batch.set(0)) == (twin.MERGED, expected)
        assert batch.flags[0] == (segment.FLAG_DEAD if versions.is_dead(expected) else 0)
        assert timestamp_last == versions.timestamp_max(incoming)
        prints = [items_of(column, "Q", 1)[0] for column in (batch.before, batch.after)]
        assert prints == [versions.fingerprint(bytes(16), version_set) for version_set in (base, expected)]


def written(actor: int, timestamp: int, payload: bytes, current: bytes = b"") -> bytes:
    return versions.event(current, (), actor, timestamp, payload=payload)


@TWINS
def test_second_set_of_a_key_is_merged_with_the_first(twin):
    """Within a batch operations on one key take effect in order."""
    first, second = written(1, 10, b"a"), written(2, 11, b"b")
    batch, _ = merged(twin, [(0, first, False), (0, second, False), (0, first, False)], [(ABSENT, b"")])
    assert list(batch.status) == [twin.MERGED, twin.MERGED, twin.KNOWN]
    assert bytes(batch.sets) == first + versions.merge(first, second)


@TWINS
def test_unreadable_record_is_healed_and_counted(twin):
    """An unreadable set is treated as absent, and is reported to the caller."""
    incoming = written(1, 10, b"a")
    batch, result = merged(
        twin, [(0, incoming, False), (1, incoming, False)], [(ERROR, b""), (STORED, b"garbage")]
    )
    assert (list(batch.status), result) == ([twin.MERGED, twin.MERGED], (10, 2))


@TWINS
def test_timestamps_from_the_future_are_not_merged(twin):
    """A timestamp beyond the limit would advance every clock that sees it."""
    batch, result = merged(twin, [(0, written(1, 10, b"a"), False)], [(ABSENT, b"")], limit=9)
    assert (list(batch.status), result) == ([twin.CLOCK], (0, 0))


@TWINS
@pytest.mark.parametrize(
    ("known", "incoming", "status"),
    [(9, 10, "CLOCK"), (10, 11, "MERGED"), (10, 10 + 2**32, "MERGED"), (10, 11 + 2**32, "CLOCK")],
)
def test_a_key_whose_timestamp_is_already_ahead_accepts_slightly_later_ones(twin, known, incoming, status):
    """The key was written by a node with a fast clock. Other keys keep the normal limit."""
    items = [(0, written(2, incoming, b"new"), False)]
    batch, _ = merged(twin, items, [(STORED, written(1, known, b"old"))], limit=9)
    assert list(batch.status) == [getattr(twin, status)]


@TWINS
def test_newest_only_bucket_keeps_one_value(twin):
    """With ``lww``, an older value only extends the vector clock, and a newer one replaces the value."""
    old, new = written(1, 10, b"old"), written(2, 11, b"new")
    batch, _ = merged(twin, [(0, new, True), (1, old, True)], [(STORED, old), (STORED, new)])
    expected = versions.keep_newest(versions.merge(old, new))
    assert bytes(batch.sets) == expected + expected
    assert [value.payload for value in versions.siblings(expected, 0, 0)] == [b"new"]


@TWINS
def test_exceeding_the_format_limit_gives_a_status_instead_of_an_error(twin):
    """Only the set with too many entries is refused."""
    many = versions.encode([(actor, 1) for actor in range(1, 65536)], [])
    other = written(70000, 10, b"a")
    batch, _ = merged(twin, [(0, other, False), (1, other, False)], [(STORED, many), (ABSENT, b"")])
    assert list(batch.status) == [twin.LIMIT, twin.MERGED]


@TWINS
@pytest.mark.parametrize(
    "case", [case for case in BAD_COLUMNS if case[0] in ("previous", "payload_starts", "payload_lengths")]
)
def test_sets_to_merge_are_checked_before_the_loop(twin, case):
    column, code, wrong = case
    incoming = written(1, 10, b"a")
    batch = batch_class(twin).of_sets([(bytes(16), NAME, incoming)] * 2, merging=True)
    set_numbers(getattr(batch, column), code, wrong)
    with pytest.raises(ValueError, match=r"."):
        twin.merge(batch, read_for([0, 0], [(ABSENT, b"")]), UINT64_MAX)


# Other nodes' reads, and reads that are answered later.


@given(
    st.lists(st.tuples(st.integers(0, 3), stored_sets), max_size=8),
    st.lists(held_sets, min_size=4, max_size=4),
)
def test_compare_twins_agree(reads, held):
    """The status (same, different or unreadable) follows from the fingerprints of the single sets."""
    keys = [key for key, _ in reads]
    prints = [versions.fingerprint(bytes([key]) * 16, theirs) for key, theirs in reads]
    count, *stored = read_for(keys, held)
    arguments = (count, digests_of(keys), struct.pack(f"={count}Q", *prints), *stored)
    result = native.compare_batch(*arguments)
    assert tuple(result) == tuple(reference.compare_batch(*arguments))
    offsets = items_of(result.set_offsets, "q", count + 1)
    for i, key in enumerate(keys):
        status, data = held[key]
        print_ = outcome(lambda: versions.fingerprint(bytes([key]) * 16, data))  # noqa: B023
        expected = native.DIFFERENT if print_ != prints[i] else native.SAME
        if status == ERROR or isinstance(print_, type):
            expected = native.UNREADABLE
        assert result.status[i] == expected
        assert result.sets[offsets[i] : offsets[i + 1]] == (data if expected == native.DIFFERENT else b"")


@TWINS
def test_short_buffers_are_refused(twin):
    """Every buffer is checked before the loop."""
    good = (1, bytes(16), bytes(8), b"\1", b"", bytes(16))
    assert list(twin.compare_batch(*good).status) == [twin.SAME]
    for position, wrong in (
        (0, -1),
        (0, 2),
        (1, bytes(15)),
        (2, bytes(7)),
        (3, b""),
        (3, b"\3"),
        (5, bytes(15)),
    ):
        with pytest.raises(ValueError, match=r"."):
            twin.compare_batch(*good[:position], wrong, *good[position + 1 :])


@TWINS
def test_a_look_takes_fingerprints_and_marks_what_cannot_be_read(twin):
    """The local replica counts for a read only if its record is readable."""
    held = [(STORED, written(1, 10, b"a")), (ABSENT, b""), (ERROR, b""), (STORED, b"garbage")]
    batch = batch_of(twin, [get(key % 3) for key in range(5)])
    batch.routing[4] = columns.HERE_BLIND
    twin.look(batch, read_for([0, 1, 2, 3, 0], held))
    first = versions.fingerprint(bytes(16), held[0][1])
    assert items_of(batch.before, "Q", 5) == items_of(batch.after, "Q", 5) == [first, 0, 0, 0, 0]
    assert list(batch.routing) == [columns.HERE] * 2 + [columns.HERE_BLIND] * 3


@pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
@given(st.lists(st.tuples(stored_sets, stored_sets.filter(bool)), min_size=1, max_size=4), st.integers(0, 4))
def test_describe_equals_the_single_set_functions(twin, pairs, now_ms):
    digests = [bytes([number]) * 16 for number in range(len(pairs))]
    batch = batch_class(twin).of_sets([(digests[at], NAME, new_set) for at, (_, new_set) in enumerate(pairs)])
    twin.describe(batch, [old_set for old_set, _ in pairs], now_ms)
    before, after, due = (
        memoryview(column).cast(code)
        for column, code in ((batch.before, "Q"), (batch.after, "Q"), (batch.due, "q"))
    )
    for at, (old_set, new_set) in enumerate(pairs):
        assert before[at] == (versions.fingerprint(digests[at], old_set) if old_set else 0)
        assert after[at] == versions.fingerprint(digests[at], new_set)
        assert due[at] == versions.due(new_set, old_set, now_ms)
        assert bool(batch.flags[at]) == versions.is_dead(new_set)
