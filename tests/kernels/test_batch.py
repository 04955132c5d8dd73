"""The batch: its columns of operations, their order per address, and the results that the node stores."""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.kernels.native import batch as native
from sadik.kernels.reference import batch as reference
from tests.kernels.batch_cases import (
    FILLED,
    Operation,
    filled,
    int32,
    items_of,
    operation_of,
    operations,
    outcome,
    set_numbers,
    shown,
    values_of,
)

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])
NAME = b"\x010\x00\x01k"


def linked(twin: Any, kinds: bytes, digests: bytes) -> Any:
    """A batch of operations with these kinds and digests."""
    batch = twin.Batch()
    for kind in kinds:
        assert batch.append(kind, NAME)
    batch.digests[: len(digests)] = digests
    batch.link()
    return batch


def links(twin: Any, kinds: bytes, digests: bytes) -> tuple[list[int], list[int]]:
    batch = linked(twin, kinds, digests)
    return items_of(batch.previous, "i", len(kinds)), items_of(batch.latest, "i", len(kinds))


# Filling.


@TWINS
def test_a_batch_takes_operations_up_to_its_limits(twin: Any) -> None:
    batch = twin.Batch(2, 20)
    assert batch.append(twin.SET, b"\1b\0\1k", bytearray(b"value"), 7) is True
    assert batch.append(twin.GET, b"x" * 11) is False
    assert batch.append(twin.SET, b"x" * 8, b"v" * 3) is False
    assert batch.append(twin.GET, b"\1b\0\1l") is True
    assert batch.append(twin.GET, b"") is False
    found = {name: items_of(getattr(batch, name), code, 2) for name, code in FILLED.items()}
    assert found["kinds"] == [twin.SET, twin.GET]
    assert (found["name_starts"], found["name_lengths"]) == ([0, 10], [5, 5])
    assert (found["payload_starts"], found["payload_lengths"], found["ttl_ms"]) == ([5, 0], [5, 0], [7, -1])
    assert bytes(batch.data[: batch.used]) == b"\1b\0\1kvalue\1b\0\1l"
    assert (batch.count, batch.writes, batch.longest) == (2, 1, 5)


@TWINS
@pytest.mark.parametrize(
    "arguments",
    [(2, b"n"), (-1, b"n"), (0, b"n", b"v"), (0, b"n", b"", 1), (1, b"n", b"v", 0), (1, b"n", b"v", -2)],
)
def test_only_well_formed_gets_and_sets_are_appended(twin: Any, arguments: tuple[Any, ...]) -> None:
    batch = twin.Batch()
    with pytest.raises(ValueError, match=r"kind|payload|ttl_ms"):
        batch.append(*arguments)
    assert (batch.count, batch.used) == (0, 0)


@TWINS
@pytest.mark.parametrize("arguments", [(0, 1), (-1, 1), (1, 0), (2**31, 1)])
def test_limits_out_of_range_are_refused(twin: Any, arguments: tuple[int, int]) -> None:
    with pytest.raises(ValueError, match=r"operations_max|bytes_max"):
        twin.Batch(*arguments)


@TWINS
def test_an_empty_batch_is_valid(twin: Any) -> None:
    """A turn may have no operations."""
    batch = filled(twin, [])
    assert (batch.count, batch.buckets(), len(batch.set_offsets)) == (0, [], 8)
    assert shown(batch)["numbers"] == (0, 0, 0, 0)
    with pytest.raises(IndexError):
        batch.name(0)


@TWINS
def test_an_index_out_of_range_is_refused(twin: Any) -> None:
    batch = filled(twin, [Operation(b"k"), Operation(b"key", b"value")])
    for index in (-1, 2):
        for read in (batch.name, batch.payload, batch.digest, batch.set):
            with pytest.raises(IndexError):
                read(index)


@TWINS
@pytest.mark.parametrize("name", [b"", b"\x00", b"\x01a", b"\x01a\x00", b"\xffa\x00\x01k", b"\x01a\x00\x02k"])
def test_a_malformed_name_is_refused_when_buckets_are_listed(twin: Any, name: bytes) -> None:
    """Parsing it as an address would read beyond its end."""
    batch = twin.Batch()
    batch.append(twin.GET, name)
    batch.link()
    with pytest.raises(ValueError, match=r"name"):
        batch.buckets()


def test_a_batch_cannot_grow_while_a_column_has_a_memoryview() -> None:
    """The native batch writes only into reserved capacity, and an exported buffer cannot be resized."""
    batch = native.Batch()
    while batch.count < len(batch.kinds):
        assert batch.append(native.GET, NAME)
    full = batch.count
    for name in ("kinds", "digests", "ttl_ms"):
        with memoryview(getattr(batch, name)):
            for _ in range(3):
                with pytest.raises(BufferError):
                    batch.append(native.GET, NAME)
    assert batch.count == full
    assert batch.append(native.GET, NAME)
    assert len(batch.kinds) > full
    assert len(batch.digests) == 16 * len(batch.kinds)


@pytest.mark.parametrize("name", [*FILLED, "previous", "flushed_at", "set_offsets"])
def test_a_truncated_column_is_refused(name: str) -> None:
    """A slice assignment may shorten a column by mistake, and the native loops use raw pointers."""
    batch = filled(native, [Operation(b"a"), Operation(b"b", b"1")])
    del getattr(batch, name)[-1 if name in ("previous", "flushed_at", "set_offsets") else 0 :]
    for use in (batch.buckets, batch.drop_sets, lambda: batch.pick(b""), lambda: batch.answer(0, 0)):
        with pytest.raises(ValueError, match="truncated"):
            use()
    if name in FILLED:
        unlinked = filled(native, [Operation(b"a")], link=False)
        getattr(unlinked, name).clear()
        for use in (unlinked.link, lambda: unlinked.append(native.GET, NAME), lambda: unlinked.digest(0)):
            with pytest.raises(ValueError, match="truncated"):
                use()


def test_one_big_value_does_not_inflate_later_batches() -> None:
    """New batches preallocate what recent ones needed, up to a limit."""
    big = native.Batch()
    big.append(native.SET, NAME, bytes(1 << 24))
    big.link()
    assert len(native.Batch().data) <= 1 << 20


# The order of operations on one address.


@TWINS
def test_operations_are_linked_to_the_latest_write_before_them(twin: Any) -> None:
    a, b = b"a" * 16, b"b" * 16
    assert links(twin, bytes([0, 1, 0, 1, 1, 0, 0]), a + a + b + b + a + a + b) == (
        [-1, -1, -1, -1, 1, 4, 3],
        [4, 4, 3, 3, 4, 4, 3],
    )
    assert links(twin, bytes(3), a * 3) == ([-1, -1, -1], [-1, -1, -1])


@TWINS
def test_digests_that_share_a_half_are_different(twin: Any) -> None:
    """Tokens of one partition share their first bits, so comparing one half would link unrelated keys."""
    digests = [bytes([high]) * 8 + bytes([low]) * 8 for high in range(4) for low in range(4)]
    assert links(twin, bytes([1] * 16), b"".join(digests))[0] == [-1] * 16
    assert links(twin, bytes([1] * 32), b"".join(digests * 2))[0] == [-1] * 16 + list(range(16))


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 40)), max_size=300), st.integers(0, 15))
def test_twins_link_alike(items: list[tuple[bool, int]], position: int) -> None:
    """Digests that differ in one byte only, so that many fall into the same slot of the table."""
    kinds = bytes(kind for kind, _ in items)
    digests = b"".join(bytes(position) + bytes([number]) + bytes(15 - position) for _, number in items)
    assert links(native, kinds, digests) == links(reference, kinds, digests)


@pytest.mark.parametrize("count", [1023, 1024, 1025, 5000])
def test_twins_link_alike_when_the_table_moves_to_the_heap(count: int) -> None:
    rng = random.Random(count)
    pool = [rng.randbytes(16) for _ in range(count // 2)]
    digests = b"".join(rng.choices(pool, k=count))
    for kinds in (bytes([1]) * count, bytes(rng.choices([0, 1], k=count))):
        assert links(native, kinds, digests) == links(reference, kinds, digests)


@TWINS
def test_appends_are_refused_after_link_and_queries_before_it(twin: Any) -> None:
    """The order of its operations is computed once."""
    batch = filled(twin, [Operation(b"a")], link=False)
    for use in (lambda: batch.set(0), batch.buckets, batch.drop_sets, lambda: batch.pick(b"")):
        with pytest.raises(ValueError, match="must be called on this batch first"):
            use()
    batch.link()
    for use in (batch.link, lambda: batch.append(twin.GET, NAME)):
        with pytest.raises(ValueError, match=r"link\(\)"):
            use()


# Buckets.


@TWINS
def test_buckets_are_reported_once_for_each_span(twin: Any) -> None:
    """The clients of one turn may use several buckets, and return to an earlier one."""
    sent = [(b"0", None), (b"0", b"1"), (b"00", None), (b"1", None), (b"0", None)]
    batch = filled(twin, [Operation(b"k", payload, bucket=bucket) for bucket, payload in sent])
    assert batch.buckets() == [
        (b"0", 0, 2, True),
        (b"00", 2, 3, False),
        (b"1", 3, 4, False),
        (b"0", 4, 5, False),
    ]


@TWINS
def test_set_bucket_applies_the_buckets_settings_to_its_operations(twin: Any) -> None:
    """The bucket's TTL applies only to writes without their own."""
    sent = [Operation(b"a"), Operation(b"a", b"1"), Operation(b"a", b"1", 5), Operation(b"a", b"1")]
    batch = filled(twin, sent)
    batch.set_bucket(0, 3, 7, 2**64 - 1, True, 100)
    batch.set_bucket(3, 4, 8, 1)
    state = shown(batch)
    assert (state["spaces"], state["flushed_at"]) == ([7, 7, 7, 8], [2**64 - 1] * 3 + [1])
    assert (state["newest_only"], state["ttl_ms"]) == ([1, 1, 1, 0], [-1, 100, 5, -1])
    batch.set_bucket(0, 3, 7, 0)
    assert shown(batch)["newest_only"] == [0] * 4
    for span in ((-1, 1), (2, 1), (0, 5)):
        with pytest.raises(ValueError, match="invalid range"):
            batch.set_bucket(*span, 1, 1)
    for numbers in ((-1, 0), (2**32, 0), (0, -1), (0, 2**64)):
        with pytest.raises(OverflowError):
            batch.set_bucket(0, 1, *numbers)


# Results.


@TWINS
def test_an_answer_replaces_status_and_value(twin: Any) -> None:
    batch = filled(twin, [Operation(b"a"), Operation(b"b")])
    batch.answer(0, twin.OK, b"first")
    batch.answer(1, twin.OK, memoryview(b"second"))
    batch.answer(0, twin.OK, b"third")
    assert values_of(batch) == [b"third", b"second"]
    batch.answer(1, twin.NOTHING)
    assert (values_of(batch), list(batch.status)) == ([b"third", b""], [twin.OK, twin.NOTHING])
    for index, status, error in (
        (2, 0, IndexError),
        (-1, 0, IndexError),
        (0, 6, ValueError),
        (0, -1, ValueError),
    ):
        with pytest.raises(error):
            batch.answer(index, status)
    batch.drop_values()
    assert len(batch.values) == 0


@TWINS
def test_sets_make_a_batch_of_writes_or_of_merges(twin: Any) -> None:
    """The node uses these for records that it stores, and for those that other nodes send individually."""
    items = [
        (b"a" * 16, b"\1b\0\1k", b"one"),
        (b"b" * 16, b"\1b\0\1l", b""),
        (b"a" * 16, b"\1b\0\1k", b"three"),
    ]
    writes, merges = twin.Batch.of_sets(items), twin.Batch.of_sets(items, merging=True)
    assert [writes.set(i) for i in range(3)] == [b"one", b"", b"three"]
    assert [merges.payload(i) for i in range(3)] == [b"one", b"", b"three"]
    assert (set(writes.kinds[:3]), set(merges.kinds[:3])) == ({twin.SET}, {twin.MERGE})
    for batch in (writes, merges):
        assert [(batch.digest(i), batch.name(i)) for i in range(3)] == [item[:2] for item in items]
        assert (items_of(batch.previous, "i", 3), batch.writes) == ([-1, -1, 0], 3)
    assert (writes.longest, merges.longest) == (0, 5)
    writes.drop_sets()
    assert [writes.set(i) for i in range(3)] == [b""] * 3
    with pytest.raises(ValueError, match="16"):
        twin.Batch.of_sets([(b"short", b"", b"")])


@TWINS
def test_a_sub_batch_accepts_no_more_operations(twin: Any) -> None:
    """It shares the names and payloads of its parent, which an append would overwrite."""
    batch = filled(twin, [Operation(b"a", b"1"), Operation(b"b"), Operation(b"a", b"22", 9)])
    for chosen in ([2, 0], []):
        part = batch.pick(int32(chosen))
        assert part.append(twin.SET, NAME, b"value") is False
        assert [operation_of(part, i) for i in range(part.count)] == [operation_of(batch, i) for i in chosen]
        part.link()
    assert batch.payload(0) == b"1"
    for index in ([3], [0, -1]):
        with pytest.raises(IndexError):
            batch.pick(int32(index))


@given(st.lists(operations, max_size=10), st.data())
def test_twins_agree_after_any_appends_picks_and_answers(items: list[Operation], data: st.DataObject) -> None:
    index = int32(data.draw(st.lists(st.integers(0, max(0, len(items) - 1)), max_size=5 * bool(items))))
    answers = data.draw(st.lists(st.tuples(st.integers(-1, 10), st.integers(-1, 7), st.binary(max_size=5))))
    seen = []
    for twin in (native, reference):
        batch = filled(twin, items)
        outcomes = [outcome(lambda: batch.answer(*answer)) for answer in answers]  # noqa: B023
        part = batch.pick(index)
        part.link()
        seen.append((shown(batch), shown(part), batch.buckets(), part.buckets(), outcomes))
    assert seen[0] == seen[1]


@given(st.lists(operations, min_size=1, max_size=4), st.sampled_from(["name", "payload"]), st.data())
def test_twins_agree_on_out_of_bounds_slices(items: list[Operation], what: str, data: st.DataObject) -> None:
    # Far out of bounds, or within the shortest data: a batch may have spare capacity after its last name.
    out_of_bounds = [-(2**63), -1, 1 << 40, 2**63 - 1]
    numbers = [
        data.draw(st.sampled_from([0, *out_of_bounds])),
        data.draw(st.sampled_from([0, 1, 4, *out_of_bounds])),
    ]
    seen = []
    for twin in (native, reference):
        batch = filled(twin, items)
        set_numbers(getattr(batch, f"{what}_starts"), "q", numbers[:1])
        set_numbers(getattr(batch, f"{what}_lengths"), "q", numbers[1:])
        seen.append([outcome(call) for call in (lambda: getattr(batch, what)(0), batch.buckets)])  # noqa: B023
    assert seen[0] == seen[1]


@TWINS
def test_searches_of_places_and_deadlines(twin: Any) -> None:
    batch = linked(twin, bytes((twin.GET, twin.SET)), bytes(32))
    assert not batch.has_place(twin.END)
    assert not batch.has_due(0, 2**63 - 1)
    batch.routing[1], batch.due[8:] = twin.END, (7).to_bytes(8, "little")
    assert batch.has_place(twin.END)
    assert [batch.has_due(*times) for times in ((0, 6), (7, 7), (8, 9))] == [False, True, False]


@TWINS
@pytest.mark.parametrize("count", [1, 2, 4, 8, 9, 65])
def test_a_batch_shares_no_memory_with_released_ones(twin: Any, count: int) -> None:
    """The columns that outlive their batch keep their content, and later batches begin clean."""
    kinds, digests = bytes([twin.SET]) * count, random.Random(count).randbytes(16 * count)
    expected, kept = shown(linked(reference, kinds, digests)), []
    for number in range(1, 6):
        batches = [linked(twin, kinds, digests) for _ in range(40)]
        for batch in batches:
            assert shown(batch) == expected
            for name in dir(batch):
                if isinstance(column := getattr(batch, name), bytearray):
                    column[:] = bytes([number]) * len(column)
        kept += [(number, batches[0].status), (number, memoryview(batches[1].before))]
        batches.clear()
    assert all(set(column) == {number} for number, column in kept)
