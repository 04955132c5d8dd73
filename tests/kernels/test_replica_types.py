"""Counters and elements in batches: both twins do the same to every kind of set."""

from __future__ import annotations

import os
import struct
import subprocess
import sys
from fractions import Fraction
from itertools import accumulate
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import batch as native_batch
from sadik.kernels.native import digest, typed, versions
from sadik.kernels.native import replica as native
from sadik.kernels.reference import batch as reference_batch
from sadik.kernels.reference import replica as reference
from tests.kernels.typed_cases import NOW, timestamp, typed_sets
from tests.kernels.version_cases import sets

COLUMNS = ("routing", "status", "values", "sets", "set_offsets", "before", "after", "due", "flags")
KEY = digest.address_name(b"b", b"k")
NAMES = [KEY, *(digest.element_name(b"b", b"k", kind, b"e") for kind in (1, 2, 3))]
GET, SET, LOOK, DELETE, ADD, LOOK_AT_KEY, MAKE = (
    *(native_batch.GET, native_batch.SET, native_batch.LOOK, native_batch.DELETE, native_batch.ADD),
    *(native_batch.KEY, native_batch.MAKE),
)
CLAIM, APPEND, SCORE = native_batch.CLAIM, native_batch.APPEND, native_batch.SCORE


def number(amount: int) -> bytes:
    return struct.pack("=q", amount)


def applied(
    columns: Any,
    twin: Any,
    operations: list[tuple[int, int, bytes]],
    held: list[bytes],
    asks: bool = False,
    earliest: int = 0,
) -> Any:
    """A batch of (name's number, kind, payload) after ``apply`` on these sets by name."""
    batch = columns.Batch()
    for name, kind, payload in operations:
        batch.append(kind, NAMES[name], payload)
    digest.name_digests(batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests)
    batch.link()
    batch.set_bucket(0, batch.count, 7, timestamp(-3))
    data = [held[name] for name, _, _ in operations]
    offsets = [0]
    for version_set in data:
        offsets.append(offsets[-1] + len(version_set))
    stored = (
        len(data),
        bytes(not version_set for version_set in data),
        b"".join(data),
        struct.pack(f"={len(offsets)}q", *offsets),
    )
    twin.apply(
        batch,
        stored,
        9,
        timestamp(4),
        timestamp(60_000),
        NOW,
        asks=asks,
        timestamp_earliest=earliest,
        series_earliest=earliest,
    )
    return batch


@st.composite
def operation(draw: Any) -> tuple[int, int, bytes]:
    kind = draw(st.sampled_from([GET, SET, LOOK, DELETE, ADD, ADD, LOOK_AT_KEY, MAKE, CLAIM, APPEND, SCORE]))
    name = 0 if kind in (LOOK_AT_KEY, MAKE) else draw(st.integers(0, 3))
    if kind == MAKE:
        return name, kind, bytes([draw(st.integers(1, 3))])
    amounts = st.sampled_from([1, -1, 5, 2**63 - 1, -(2**63)])
    if kind == ADD:
        return name, kind, number(draw(amounts))
    texts = st.sampled_from([b"", b"7", b"007", b"-.1", b"x" * 30])
    return name, kind, draw(texts) if kind in (SET, CLAIM, APPEND, SCORE) else b""


held = st.lists(st.one_of(st.just(b""), typed_sets(), sets), min_size=4, max_size=4)


FIRST_ELEMENT = [(0, LOOK_AT_KEY, b""), (0, MAKE, b"\2"), (2, LOOK, b""), (2, SET, b"8")]
commands = st.lists(st.one_of(st.tuples(operation()), st.just(FIRST_ELEMENT)), max_size=12)


@given(commands, held, st.booleans(), st.sampled_from([0, 1, timestamp(-1), timestamp(9)]))
def test_twins_do_the_same(parts, stored, asks, earliest):
    operations = [op for part in parts for op in part]
    pair = [(native_batch, native), (reference_batch, reference)]
    native_result, reference_result = (
        applied(columns, twin, operations, stored, asks, earliest) for columns, twin in pair
    )
    assert {name: bytes(getattr(native_result, name)) for name in COLUMNS} == {
        name: bytes(getattr(reference_result, name)) for name in COLUMNS
    }


def head(kind: int, created: int) -> bytes:
    value = versions.Value(3, created, 0, typed.HEAD, -1, b"", struct.pack("<QQB", 0, created, kind))
    return versions.encode([(3, created)], [value])


def test_increments_of_a_batch_follow_each_other() -> None:
    batch = applied(native_batch, native, [(0, ADD, number(5)), (0, GET, b"")] * 3, [b""] * 4)
    assert bytes(batch.status) == bytes(6)
    assert bytes(batch.values) == b"51015"
    assert len(versions.decode(batch.set(4))[1]) == 1


def test_an_update_is_backdated_to_just_above_the_version_that_it_read() -> None:
    operations = [(0, CLAIM, b"a"), (0, APPEND, b"b"), (0, SET, b"c")]
    batch = applied(native_batch, native, operations, [b""] * 4, earliest=timestamp(-1))
    assert [versions.timestamp_max(batch.set(i)) for i in range(3)] == [
        timestamp(-1),
        timestamp(-1) + 1,
        timestamp(4) + 2,
    ]


def test_the_first_element_creates_the_collection() -> None:
    operations = [(0, LOOK_AT_KEY, b""), (0, MAKE, b"\2"), (2, LOOK, b""), (2, SET, b"8"), (2, GET, b"")]
    batch = applied(native_batch, native, [*operations, *operations], [b""] * 4)
    nothing = native_batch.NOTHING
    assert list(batch.status) == [nothing, 0, nothing, 0, 0, 0, nothing, 0, 0, 0]
    view = typed.look(batch.set(1), 0, NOW)
    assert (view.kind, view.expires_at_ms) == (typed.HASH, -1)


def test_a_new_collection_waits_for_the_other_replicas():
    """So do later operations on its key. Earlier ones, and those on an existing collection, are applied."""
    operations = [(0, GET, b""), *FIRST_ELEMENT, (0, GET, b"")]
    batch = applied(native_batch, native, operations, [b""] * 4, asks=True)
    assert list(batch.routing) == [native_batch.HERE] + [native_batch.ASKING] * 5
    assert not batch.sets
    batch = applied(
        native_batch, native, FIRST_ELEMENT, [head(typed.HASH, timestamp(0)), b"", b"", b""], asks=True
    )
    assert set(batch.routing) == {native_batch.HERE}
    assert batch.set(3)


def test_elements_are_seen_through_their_key() -> None:
    field = versions.event(b"", None, 1, timestamp(1), payload=b"7")
    operations = [
        (0, LOOK_AT_KEY, b""),
        (2, GET, b""),
        (2, SET, b"8"),
        (2, GET, b""),
        (2, ADD, number(2)),
        (2, GET, b""),
    ]
    batch = applied(native_batch, native, operations, [head(typed.HASH, timestamp(0)), b"", field, b""])
    assert (bytes(batch.status), bytes(batch.values)) == (bytes(6), b"7810")
    # Without a head there is no field, and a set is not a hash.
    again, nothing = native_batch.AGAIN, native_batch.NOTHING
    for stored, statuses in (
        (b"", [nothing, nothing, again, again, again, again]),
        (head(typed.SET, timestamp(0)), [0, again, again, again, again, again]),
        (versions.event(b"", None, 1, timestamp(1)), [again] * 6),
    ):
        batch = applied(native_batch, native, operations, [stored, b"", field, b""])
        assert list(batch.status) == statuses


def without_overflow(script: str) -> None:
    """Run ``script`` under the debug allocator, which detects a write beyond the end of a buffer."""
    environment = {**os.environ, "PYTHONMALLOC": "debug"}
    lines = f"from tests.kernels.test_replica_types import *\n{script}"
    process = subprocess.run([sys.executable, "-c", lines], check=False, capture_output=True, env=environment)
    assert process.returncode == 0, process.stderr.decode()


def test_a_batch_reserves_space_for_every_series_that_it_begins() -> None:
    """A SET ends a series: the next ADD begins another one, whose actor the set keeps."""
    without_overflow("""
for rounds in range(2, 40):
    batch = applied(native_batch, native, [(0, ADD, number(1)), (0, SET, b"5")] * rounds, [b""] * 4)
    assert bytes(batch.status) == bytes(2 * rounds), rounds
    assert len(versions.context(batch.set(2 * rounds - 1))) == rounds + 1
""")


def test_a_look_at_a_long_counter_does_not_overrun_its_buffer() -> None:
    """The longest text of a counter is longer than the answer of a LOOK."""
    without_overflow("""
counter = typed.increment(b"", 0, 9, timestamp(0), -(2**63) * 10**17 + 1)
for count in range(1, 40):
    batch = applied(native_batch, native, [(0, LOOK, b"")] * count, [counter] * 4)
    assert struct.unpack("=2q", bytes(batch.values[:16])) == (-1, 38)
""")


def test_the_minimum_sum_is_left_to_the_slow_path() -> None:
    counter = typed.increment(b"", 0, 9, timestamp(0), -(2**127))
    for columns, twin in ((native_batch, native), (reference_batch, reference)):
        batch = applied(columns, twin, [(0, GET, b"")], [counter] * 4)
        assert (bytes(batch.status), bytes(batch.values)) == (bytes([native_batch.AGAIN]), b"")


def test_a_key_is_written_repeatedly_under_both_actors_of_a_batch() -> None:
    batch = native_batch.Batch()
    for ttl_ms in (1000, -1, -1, 1000, -1):
        batch.append(SET, KEY, b"", ttl_ms)
    digest.name_digests(batch.count, batch.data, batch.name_starts, batch.name_lengths, batch.digests)
    batch.link()
    absent = batch.count, bytes([1]) * batch.count, b"", bytes(8 * batch.count + 8)
    native.apply(batch, absent, 7, 1, 1 << 62, 1)
    assert bytes(batch.status) == bytes(5)


decimals = st.from_regex(rb"-?[0-9]{1,15}", fullmatch=True).flatmap(
    lambda text: st.integers(1, len(text)).map(lambda at: text[:at] + b"." + text[at:])
)


@given(st.lists(decimals, min_size=1, max_size=6), st.floats(-2e15, 2e15) | st.floats(allow_nan=False))
def test_scores_add_up_to_the_nearest_number(amounts: list[bytes], base: float) -> None:
    member = versions.event(b"", None, 1, timestamp(1), payload=struct.pack("<d", base))
    operations = [(0, LOOK_AT_KEY, b""), *((3, SCORE, amount) for amount in amounts)]
    stored = [head(typed.SORTED, timestamp(0)), b"", b"", member]
    native_result = applied(native_batch, native, operations, stored)
    reference_result = applied(reference_batch, reference, operations, stored)
    assert bytes(native_result.status) == bytes(reference_result.status)
    assert (bytes(native_result.values), bytes(native_result.sets)) == (
        bytes(reference_result.values),
        bytes(reference_result.sets),
    )
    totals = accumulate((Fraction(text.decode()) for text in amounts[:-1]), initial=0)
    if abs(base) >= 2**51 or max(map(abs, totals)) >= 2**50:
        # The handler rounds large scores.
        assert native_result.status[-1] == native_batch.AGAIN
        return
    assert bytes(native_result.status) == bytes(len(operations))
    (start,) = struct.unpack_from("=q", native_result.value_starts, 8 * len(amounts))
    assert float(native_result.values[start:]) == base + float(
        sum(Fraction(text.decode()) for text in amounts)
    )


def test_an_append_keeps_expiry_and_metadata_and_a_claim_keeps_the_value() -> None:
    old = versions.event(b"", None, 1, timestamp(1), 0, 0, NOW + 50, b"type", b"ab")
    operations = [(0, CLAIM, b"new"), (0, APPEND, b"cd"), (0, DELETE, b""), (0, CLAIM, b"new"), (0, GET, b"")]
    for columns, twin in ((native_batch, native), (reference_batch, reference)):
        batch = applied(columns, twin, operations, [old] * 4)
        assert (list(batch.status), bytes(batch.values)) == ([native_batch.NOTHING, 0, 0, 0, 0], b"4new")
        (value,) = versions.decode(batch.set(1))[1]
        assert (value.expires_at_ms, value.metadata, value.payload) == (NOW + 50, b"type", b"abcd")


def test_appends_to_a_long_value_stop_before_they_exhaust_memory() -> None:
    """Each append creates a whole new version set."""
    without_overflow("""
old = versions.event(b"", None, 1, timestamp(1), payload=bytes(1 << 20))
for columns, twin in ((native_batch, native), (reference_batch, reference)):
    batch = applied(columns, twin, [(0, APPEND, b"x" * 99), (0, GET, b"")] * 9, [old] * 4)
    assert list(batch.status) == [0] * 8 + [native_batch.AGAIN] * 10
for count in range(1, 40):
    mixed = [(0, CLAIM, b"1"), (0, APPEND, b"2"), (0, GET, b"")] * 2 + [(0, ADD, number(1)), (0, SET, b"3")]
    assert max(applied(native_batch, native, mixed * count, [b""] * 4).status) == native_batch.NOTHING
""")
