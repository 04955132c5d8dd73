"""Counters and heads of collections in version sets: both twins, and the laws of counters."""

from __future__ import annotations

import random
import struct
from itertools import permutations
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import CorruptRecord, InvalidRequest
from sadik.kernels.native import digest as native_digest
from sadik.kernels.native import typed as native
from sadik.kernels.native import versions
from sadik.kernels.reference import digest as reference_digest
from sadik.kernels.reference import typed as reference
from tests.kernels.typed_cases import NOW, timestamp, typed_sets
from tests.kernels.version_cases import UINT64_MAX, Value, flush_timestamps, sets

TWINS = pytest.mark.parametrize("twin", [native, reference], ids=["native", "reference"])


@given(st.one_of(typed_sets(), sets), flush_timestamps | st.integers(-3, 3).map(timestamp), st.booleans())
def test_twins_read_alike(data: bytes, flushed_at: int, element: bool) -> None:
    assert native.look(data, flushed_at, NOW, element) == reference.look(data, flushed_at, NOW, element)
    assert native.is_typed(data) == reference.is_typed(data)


@given(
    typed_sets(),
    st.integers(0, 3).map(timestamp),
    st.integers(1, 3),
    st.integers(-(2**80), 2**80),
    st.tuples(*[st.just(0) | st.integers(-3, 6).map(timestamp)] * 2),
)
def test_twins_count_alike(
    data: bytes, cleared_at: int, actor: int, delta: int, limits: tuple[int, int]
) -> None:
    arguments = data, cleared_at, actor, timestamp(4), delta, *limits
    counted = native.increment(*arguments)
    assert counted == reference.increment(*arguments)
    again = native.increment(counted, cleared_at, actor, timestamp(5), delta)
    assert again == reference.increment(counted, cleared_at, actor, timestamp(5), delta)
    # The node's own series continues.
    assert len(versions.decode(again)[1]) == len(versions.decode(counted)[1])


@pytest.mark.parametrize("seed", range(20))
def test_concurrent_increments_add_up(seed: int) -> None:
    """This holds in whatever order the replicas merge, and however often."""
    rng = random.Random(seed)
    replicas, total, clock = [b"", b"", b""], 0, 1
    for _ in range(40):
        node = rng.randrange(3)
        if rng.random() < 0.6:
            amount, clock = rng.randint(-5, 9), clock + 1
            replicas[node] = native.increment(replicas[node], 0, node + 1, timestamp(clock), amount)
            total += amount
        else:
            replicas[node] = versions.merge(replicas[node], rng.choice(replicas))
    for order in permutations(replicas):
        merged = versions.merge(versions.merge(order[0], order[1]), order[2])
        assert native.look(merged, 0, NOW).total == total


def test_a_write_clears_the_increments_that_began_before_it() -> None:
    counted = native.increment(b"", 0, 1, timestamp(1), 7)
    # Another node has not heard of the counter, and writes the key later.
    written = versions.event(b"", None, 2, timestamp(2), payload=b"10")
    merged = versions.merge(counted, written)
    view = native.look(merged, 0, NOW)
    assert (view.value.payload, view.total) == (b"10", None)
    # The next increment begins a new series: it counts, and the old one does not come back.
    counted = native.increment(merged, view.cleared_at, 1, timestamp(3), 2)
    view = native.look(versions.merge(counted, merged), 0, NOW)
    assert (view.value.payload, view.total) == (b"10", 2)


def test_an_add_survives_a_remove_that_has_not_seen_it() -> None:
    first = versions.event(b"", None, 1, timestamp(1), payload=b"a")
    removed = versions.event(first, None, 2, timestamp(3), flags=versions.TOMBSTONE)
    added = versions.event(first, None, 1, timestamp(2), payload=b"b")
    assert native.look(removed, 0, NOW, True).value is None
    assert native.look(versions.merge(removed, added), 0, NOW, True).value.payload == b"b"
    assert native.look(versions.merge(removed, added), 0, NOW).value is None


def head(at: int, kind: int, created: int, expires_at_ms: int = -1) -> bytes:
    """The version set of a key for which one node has written a head."""
    payload = struct.pack("<QQB", 0, timestamp(created), kind)
    return versions.encode(
        [(at, timestamp(at))], [Value(at, timestamp(at), 0, native.HEAD, expires_at_ms, b"", payload)]
    )


@TWINS
def test_a_collection_that_is_created_twice_keeps_its_expiry(twin: Any) -> None:
    """The second node has not heard of the key. Only a head that sets or removes the expiry changes it."""
    expiring = versions.merge(head(1, twin.SET, 1), head(2, twin.SET, 1, NOW + 9))
    begun = versions.merge(expiring, head(3, twin.SET, 3))
    assert twin.look(begun, 0, NOW)[:2] == (twin.SET, NOW + 9)
    assert twin.look(begun, 0, NOW + 9)[:3] == (0, -1, (NOW + 9) << 16)
    persisted = versions.merge(begun, head(4, twin.SET, 1))
    assert twin.look(persisted, 0, NOW)[:2] == (twin.SET, -1)
    # The expiry of another type, or of a collection that a DEL has cleared, is not kept.
    assert twin.look(versions.merge(expiring, head(3, twin.HASH, 3)), 0, NOW)[:2] == (twin.HASH, -1)
    deleted = versions.event(b"", None, 9, timestamp(1) + 1, flags=versions.TOMBSTONE)
    assert twin.look(versions.merge(begun, deleted), 0, NOW)[:2] == (twin.SET, -1)


@TWINS
def test_bad_input_is_refused(twin: Any) -> None:
    with pytest.raises(CorruptRecord):
        twin.look(b"garbage", 0, NOW)
    counted = twin.increment(b"", 0, 1, timestamp(1), 7)
    for cleared_at, at in ((0, timestamp(1)), (timestamp(2), timestamp(2))):
        with pytest.raises(InvalidRequest, match="stale increment timestamp"):
            twin.increment(counted, cleared_at, 1, at, 1)
    with pytest.raises(OverflowError):
        twin.increment(counted, 0, 1, timestamp(2), 2**127)


@given(st.binary(min_size=1, max_size=5), st.binary(max_size=80), st.integers(1, 255), st.binary(max_size=80))
def test_an_elements_digest_shares_its_first_half_with_its_keys(
    bucket: bytes, key: bytes, kind: int, element: bytes
) -> None:
    name = native_digest.element_name(bucket, key, kind, element)
    assert name == reference_digest.element_name(bucket, key, kind, element)
    key_name = native_digest.address_name(bucket, key)
    digest = native_digest.name_digest(name)
    assert digest == reference_digest.name_digest(name)
    assert digest[:8] == native_digest.digest(key_name)[:8]
    assert native_digest.name_digest(key_name) == native_digest.digest(key_name)
    names = [name, key_name, name, name[:2]]
    lengths = [len(name) for name in names]
    starts = [sum(lengths[:i]) for i in range(4)]
    results = {}
    for twin in (native_digest, reference_digest):
        out = bytearray(64)
        columns = [struct.pack("4q", *column) for column in (starts, lengths)]
        twin.name_digests(4, b"".join(names), *columns, out)
        results[twin] = bytes(out)
    assert results[native_digest] == results[reference_digest]
    assert results[native_digest][:48] == digest + native_digest.digest(key_name) + digest
    for bad in (b"", b"\0\0\0", b"\1a\0\1"):
        for twin in (native_digest, reference_digest):
            with pytest.raises(InvalidRequest):
                twin.name_digest(bad)


def test_the_maximum_flush_timestamp_hides_everything() -> None:
    data = versions.event(b"", None, 1, timestamp(1), payload=b"a")
    assert native.look(data, UINT64_MAX, NOW, True).value is None


@given(
    st.one_of(typed_sets(), sets),
    st.one_of(typed_sets(), sets),
    st.integers(0, 3),
    st.just(0) | st.integers(-3, 3).map(timestamp),
)
def test_twins_agree_on_is_ahead(data: bytes, known: bytes, actor: int, since: int) -> None:
    for reach in (0, 2 << 16, UINT64_MAX):
        arguments = data, known, actor, since, reach
        assert native.is_ahead(*arguments) == reference.is_ahead(*arguments)


@TWINS
def test_the_dot_of_an_increment_is_backdated_but_not_below_its_series(twin: Any) -> None:
    first = twin.increment(b"", 0, 7, timestamp(9), 1, timestamp(3), timestamp(1))
    second = twin.increment(first, 0, 7, timestamp(10), 1, timestamp(8), timestamp(2))
    third = twin.increment(second, 0, 7, timestamp(11), 1, timestamp(9), timestamp(5))
    assert [*map(versions.timestamp_max, (first, second, third))] == [
        timestamp(3) + 128,
        timestamp(3) + 129,
        timestamp(5),
    ]
    assert twin.is_ahead(third, second, 7, timestamp(11), timestamp(11) - timestamp(5))
    assert not twin.is_ahead(third, second, 7, timestamp(11), timestamp(11) - timestamp(6))


@TWINS
def test_a_set_is_ahead_by_writes_of_one_actor(twin: Any) -> None:
    """Increments are stored under separate actor ids, which are derived from the node's actor."""
    first = twin.increment(versions.encode([], []), 0, 7, timestamp(1), 1)
    second, others = (twin.increment(first, 0, actor, timestamp(2), 1) for actor in (7, 8))
    assert twin.is_ahead(second, first, 7, timestamp(2))
    assert not twin.is_ahead(first, second, 7, 0)
    assert not twin.is_ahead(first, first, 7, timestamp(2))
    assert not twin.is_ahead(second, first, 7, timestamp(3))
    assert not twin.is_ahead(second, first, 8, 0)
    assert not twin.is_ahead(others, first, 7, timestamp(2))
    assert not twin.is_ahead(versions.merge(second, others), first, 7, timestamp(2))


@TWINS
@given(st.one_of(typed_sets(), sets), flush_timestamps | st.integers(-3, 3).map(timestamp), st.booleans())
def test_a_glance_sees_what_a_look_sees(twin: Any, data: bytes, flushed_at: int, element: bool) -> None:
    view = twin.look(data, flushed_at, NOW, element)
    *numbers, start, middle, stop, has_total = twin.glance(data, flushed_at, NOW, element)
    assert (*numbers, has_total) == (*view[:3], view.total is not None)
    shown = (data[start:middle], data[middle:stop]) if stop else None
    assert shown == (view.value and (view.value.metadata, view.value.payload))


@TWINS
@given(st.integers(0, 2**64 - 1), st.integers(0, 2**64 - 1), st.integers(0, 255))
def test_a_head_payload_has_the_clear_timestamp_creation_time_and_kind(
    twin: Any, flushed_at: int, created: int, kind: int
) -> None:
    assert twin.head_payload(flushed_at, created, kind) == struct.pack("<QQB", flushed_at, created, kind)


@TWINS
@given(typed_sets(), st.integers(0, 3))
def test_the_creation_time_is_that_of_the_latest_head_of_that_kind(twin: Any, data: bytes, kind: int) -> None:
    values = versions.decode(data)[1]
    heads = [struct.unpack("<QQB", value.payload) for value in values if value.kind == native.HEAD]
    assert twin.created(data, kind) == max([created for _, created, own in heads if own == kind], default=0)


@given(typed_sets(), st.randoms(use_true_random=True))
def test_twins_read_fields_alike_and_time_can_only_expire_them(data: bytes, rng: random.Random) -> None:
    entries, values = versions.decode(data)
    for at, value in enumerate(values):
        if value.kind in (1, native.HEAD, 4):
            flushed_at, reach = timestamp(rng.randint(-4, 1)), timestamp(rng.randint(-3, 3))
            ended = struct.pack("<Q", NOW + rng.randint(-3, 3)) * value.flags
            metadata = struct.pack("<QQB", flushed_at, reach, rng.randint(0, 1)) + ended
            values[at] = value._replace(kind=native.HEAD, metadata=metadata)
    data = versions.encode(entries, values)
    assert native.may_expire_fields(data) == reference.may_expire_fields(data)
    for flushed_at in (0, timestamp(-1)):
        first = native.look(data, flushed_at, 0, True)
        for now_ms in range(NOW - 2, NOW + 6):
            view = native.look(data, flushed_at, now_ms, True)
            assert view == reference.look(data, flushed_at, now_ms, True)
            assert view[3:] == ((None, None) if 0 <= first.expires_at_ms <= now_ms else first[3:])
