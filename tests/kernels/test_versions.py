"""The versions kernel and its Python twin: fixed cases, the laws of the merge, and hostile bytes."""

from __future__ import annotations

import struct
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from sadik.errors import CorruptRecord, InvalidRequest, LimitReached
from sadik.kernels.native import typed
from sadik.kernels.native import versions as native
from sadik.kernels.reference import versions as reference
from tests.kernels.version_cases import (
    TWINS,
    UINT64_MAX,
    Value,
    actors,
    content,
    covers,
    flush_timestamps,
    parts,
    same,
    sets,
    times,
    timestamps,
)

# The format.


@TWINS
def test_bytes_are_pinned(twin: Any) -> None:
    """These bytes are stored on disk, so they must never change for version 1."""
    values = [
        Value(1, 2, 0, 0, -1, b"", b"ab"),
        Value(UINT64_MAX, 0x0102030405060708, 1, 5, 9, b"\xff", b""),
    ]
    entries = [(1, 3), (7, 1), (UINT64_MAX, 0x0102030405060708)]
    expected = bytes.fromhex(
        "0100 0300 0200"
        "0100000000000000 0300000000000000  0700000000000000 0100000000000000"
        "ffffffffffffffff 0807060504030201"
        "0100000000000000 0200000000000000 ffffffffffffffff 02000000 0000 00 00"
        "ffffffffffffffff 0807060504030201 0900000000000000 00000000 0100 01 05"
        "6162 ff"
    )
    assert twin.encode(entries, values) == expected
    assert twin.decode(expected) == (entries, values)
    assert twin.fingerprint(bytes(range(16)), expected) == 0x27C4352451A4F2CC


@TWINS
def test_the_empty_version_set_is_the_empty_string(twin: Any) -> None:
    """A key that was never written and a set with nothing left in it are the same state."""
    assert twin.encode([], []) == b""
    assert twin.decode(b"") == ([], [])
    assert twin.timestamp_max(b"") == 0
    assert twin.fingerprint(bytes(16), b"") == 0
    assert twin.is_dead(b"")
    assert twin.merge(b"", b"") == b""
    assert twin.discard(b"", ()) == b""


@given(parts())
def test_decode_inverts_encode(pair: tuple[list[tuple[int, int]], list[Any]]) -> None:
    """No field is lost or altered, whatever its size."""
    encoded = same("encode", *pair)
    assert same("decode", encoded) == pair
    for kind in (bytearray, memoryview):
        assert native.decode(kind(encoded)) == pair


@TWINS
@pytest.mark.parametrize(
    ("entries", "values"),
    [
        ([(2, 1), (1, 1)], []),
        ([(1, 1), (1, 2)], []),
        ([(1, 0)], []),
        ([(-1, 1)], []),
        ([(1, 2**64)], []),
        ([], [Value(1, 1, 0, 0, -1, b"", b"")]),
        ([(1, 1)], [Value(1, 2, 0, 0, -1, b"", b"")]),
        ([(1, 1)], [Value(2, 1, 0, 0, -1, b"", b"")]),
        ([(1, 1)], [Value(1, 0, 0, 0, -1, b"", b"")]),
        ([(1, 2)], [Value(1, 2, 0, 0, -1, b"", b""), Value(1, 1, 0, 0, -1, b"", b"")]),
        ([(1, 2)], [Value(1, 2, 0, 0, -1, b"", b""), Value(1, 2, 0, 0, -1, b"", b"")]),
        ([(1, 1)], [Value(1, 1, 2, 0, -1, b"", b"")]),
        ([(1, 1)], [Value(1, 1, 1, 0, -1, b"", b"x")]),
        ([(1, 1)], [Value(1, 1, 0, 256, -1, b"", b"")]),
        ([(1, 1)], [Value(1, 1, 0, 0, -2, b"", b"")]),
        ([(1, 1)], [Value(1, 1, 0, 0, 2**63, b"", b"")]),
        ([(1, 1)], [Value(1, 1, 0, 0, -1, bytes(65536), b"")]),
    ],
)
def test_encode_refuses_an_invalid_version_set(twin: Any, entries: list[Any], values: list[Any]) -> None:
    """Each invariant of the format is checked when a set is created, before it can reach a disk."""
    with pytest.raises(InvalidRequest):
        twin.encode(entries, values)


@TWINS
def test_every_damage_is_reported_or_harmless(twin: Any) -> None:
    """Truncated or flipped bytes either raise or are another valid set in canonical form; nothing crashes."""
    encoded = native.encode([(1, 5), (3, 9)], [content(1, 4), content(1, 5), content(3, 7)])
    for length in range(1, len(encoded)):
        with pytest.raises(CorruptRecord):
            twin.validate(encoded[:length])
    with pytest.raises(CorruptRecord):
        twin.validate(encoded + b"\0")
    refused = 0
    for bit in range(8 * len(encoded)):
        damaged = bytearray(encoded)
        damaged[bit // 8] ^= 1 << bit % 8
        try:
            twin.validate(damaged)
        except CorruptRecord:
            refused += 1
            for call in ("decode", "context", "timestamp_max", "is_dead", "keep_newest"):
                with pytest.raises(CorruptRecord):
                    getattr(twin, call)(damaged)
        else:
            assert twin.encode(*twin.decode(damaged)) == damaged
    assert refused > 8 * 30


@given(st.binary(max_size=200), st.integers(0, 3), st.integers(0, 3))
@example(b"", 1, 0)
def test_twins_agree_on_any_bytes(noise: bytes, entries: int, values: int) -> None:
    """Noise after a plausible header reaches checks that pure noise never would."""
    for data in (noise, struct.pack("<BBHH", 1, 0, entries, values) + noise):
        same("decode", data)
        same("merge", data, b"")
        same("discard", data, [(1, 1)])


# Views.


@given(sets, flush_timestamps, times)
def test_twins_agree_on_views(data: bytes, flushed_at: int, now_ms: int) -> None:
    """Views are where a wrong value would be served."""
    live = same("siblings", data, flushed_at, now_ms)
    shown = same("newest", data, flushed_at, now_ms)
    assert shown is None or shown == live[0]
    assert [value[1::-1] for value in live] == sorted((value[1::-1] for value in live), reverse=True)
    same("context", data)
    same("timestamp_max", data)
    same("is_dead", data)
    same("all_gone_at", data)
    same("next_expiry", data, now_ms)
    same("is_lasting_value", data, flushed_at)


@given(sets, sets, times)
def test_twins_agree_on_when_a_set_is_due(left: bytes, met: bytes, now_ms: int) -> None:
    """A set without an expiring value is never due."""
    due = same("due", left, met, now_ms)
    assert due == -1 or due in [value.expires_at_ms for value in native.decode(left)[1]]


@TWINS
def test_ephemeral_actor_ids_are_pinned(twin: Any) -> None:
    """Nodes of all releases must recognize them, and the function is idempotent."""
    assert twin.ephemeral(0xFEDC_BA98_7654_3210) == 0x5E9A_E198_7654_3210
    assert twin.ephemeral(0x5E9A_E198_7654_3210) == 0x5E9A_E198_7654_3210


@TWINS
def test_newer_tombstone_hides_older_sibling_from_the_single_view(twin: Any) -> None:
    """RESP GET shows only the latest version, the delete. HTTP still shows the sibling that it did not
    see."""
    written = twin.event(b"", None, 1, 10, payload=b"kept")
    deleted = twin.event(written, (), 2, 20, flags=twin.TOMBSTONE)
    assert twin.newest(deleted, 0, 0) is None
    assert [value.payload for value in twin.siblings(deleted, 0, 0)] == [b"kept"]
    assert not twin.is_dead(deleted)
    assert twin.is_dead(twin.event(deleted, None, 2, 30, flags=twin.TOMBSTONE))


@TWINS
def test_value_lives_until_the_millisecond_it_expires(twin: Any) -> None:
    """The expiry is part of the version, so every replica expires it at the same time."""
    data = twin.event(b"", None, 1, 1, expires_at_ms=1000, payload=b"x")
    assert [twin.newest(data, 0, now) is not None for now in (0, 999, 1000, 1001)] == [
        True,
        True,
        False,
        False,
    ]
    assert not twin.is_dead(data)


@TWINS
def test_flush_timestamp_hides_values_up_to_and_including_it(twin: Any) -> None:
    """After FLUSHDB, a value with exactly the flush timestamp is hidden, and the next one is not."""
    data = twin.event(twin.event(b"", None, 1, 10, payload=b"old"), (), 1, 11, payload=b"new")
    assert [len(twin.siblings(data, flushed_at, 0)) for flushed_at in (9, 10, 11)] == [2, 1, 0]
    assert twin.newest(data, 10, 0).payload == b"new"
    assert twin.newest(data, 11, 0) is None


@TWINS
def test_equal_timestamps_are_ordered_by_actor(twin: Any) -> None:
    """Every replica shows the same winner."""
    data = twin.merge(
        twin.event(b"", None, 9, 5, payload=b"nine"), twin.event(b"", None, 2, 5, payload=b"two")
    )
    assert twin.newest(data, 0, 0).payload == b"nine"
    assert [value.actor for value in twin.siblings(data, 0, 0)] == [9, 2]
    assert [value.actor for value in twin.decode(twin.keep_newest(data))[1]] == [9]


@given(sets, sets, st.binary(min_size=16, max_size=16))
def test_fingerprint_covers_dots_and_not_entries(left: bytes, right: bytes, digest: bytes) -> None:
    """A replica that has pruned its entries must not look different to anti-entropy."""
    fingerprint = same("fingerprint", digest, left)
    assert (fingerprint == 0) == (not native.decode(left)[1])
    dots = [[value[:2] for value in native.decode(data)[1]] for data in (left, right)]
    assert (fingerprint == native.fingerprint(digest, right)) == (dots[0] == dots[1])
    if dots[0]:
        assert fingerprint != native.fingerprint(bytes([digest[0] ^ 1]) + digest[1:], left)


@given(st.lists(st.tuples(st.binary(min_size=16, max_size=16), st.one_of(sets, st.just(b""))), max_size=5))
def test_batch_fingerprints_equal_the_single_ones(rows: list[tuple[bytes, bytes]]) -> None:
    offsets = [0]
    for _, data in rows:
        offsets.append(offsets[-1] + len(data))
    digests, data = b"".join(row[0] for row in rows), b"".join(row[1] for row in rows)
    found = same("fingerprints", len(rows), digests, data, struct.pack(f"<{len(offsets)}q", *offsets))
    assert list(struct.unpack(f"<{len(rows)}Q", found)) == [native.fingerprint(*row) for row in rows]


@given(st.lists(st.tuples(st.sampled_from((b"k", b"key", b"key1", b"kex1")), sets), max_size=6), timestamps)
def test_hidden_elements_are_the_old_ones_of_one_key(rows, cleared_at):
    digests = [bytes([number]) * 16 for number in range(len(rows))]
    lengths = [struct.pack(f"<{len(rows)}I", *(len(row[at]) for row in rows)) for at in (0, 1)]
    names, data = (b"".join(row[at] for row in rows) for at in (0, 1))
    hidden = {
        digest: native.fingerprint(digest, stored)
        for digest, (name, stored) in zip(digests, rows, strict=True)
        if name == b"key1" and stored and native.timestamp_max(stored) <= cleared_at
    }
    found = same("hidden_elements", b"".join(digests), *lengths, names, data, b"key", cleared_at)
    assert found == (list(hidden), struct.pack(f"<{len(hidden)}Q", *hidden.values()))


@TWINS
def test_hidden_elements_refuses_inconsistent_columns(twin):
    two = struct.pack("<I", 2)
    with pytest.raises(CorruptRecord):
        twin.hidden_elements(bytes(16), two, two, b"k1", b"xx", b"k", 1)
    for wrong in ((b"", two, b"k1", b"xx"), (two, two, b"k", b"xx"), (two, two, b"k1", b"x")):
        with pytest.raises(ValueError, match=r"length arrays|record lengths"):
            twin.hidden_elements(bytes(16), *wrong, b"k", 1)


@TWINS
def test_fingerprints_refuses_invalid_sets_and_offsets(twin: Any) -> None:
    offsets = struct.pack("<3q", 0, 0, 1)
    with pytest.raises(CorruptRecord):
        twin.fingerprints(2, bytes(32), b"x", offsets)
    for wrong in (
        (-1, bytes(32), b"x", offsets),
        (2, bytes(31), b"x", offsets),
        (2, bytes(32), b"x", offsets[:-1]),
        (2, bytes(32), b"", offsets),
        (2, bytes(32), b"", struct.pack("<3q", 0, 1, 0)),
        (2, bytes(32), b"", struct.pack("<3q", -1, 0, 0)),
    ):
        with pytest.raises(ValueError, match=r"."):
            twin.fingerprints(*wrong)


# Changes.


@given(sets, st.one_of(st.none(), covers), actors, timestamps, st.binary(max_size=20), st.integers(-1, 2))
def test_event_is_discard_and_a_new_dot(
    data: bytes, seen: Any, actor: int, timestamp: int, payload: bytes, flags: int
) -> None:
    """A write replaces exactly what its writer saw (Dotted Version Vector Sets, ``update``)."""
    result = same("event", data, seen, actor, timestamp, flags, 0, -1, b"m", payload)
    if isinstance(result, type):
        return
    remaining = native.discard(data, native.context(data) if seen is None else seen)
    dotted = native.encode([(actor, timestamp)], [Value(actor, timestamp, flags, 0, -1, b"m", payload)])
    entries, values = native.decode(remaining)
    assert native.decode(result)[1] == sorted([*values, *native.decode(dotted)[1]])
    assert dict(native.context(result)) == {**dict(entries), actor: timestamp}
    # Merging the old state into the new one changes nothing.
    if seen is None or dict(native.context(data)).items() <= dict(seen).items():
        assert native.merge(data, result) == result


@given(sets, covers)
def test_twins_agree_on_discard(data: bytes, seen: list[tuple[int, int]]) -> None:
    """A discard removes a prefix of each actor's dots, and nothing with a timestamp above the context's."""
    result = same("discard", data, seen)
    kept = [value for value in native.decode(data)[1] if value.stamp > dict(seen).get(value.actor, 0)]
    assert native.decode(result)[1] == kept


@given(sets, flush_timestamps)
def test_twins_agree_on_prune_and_keep_newest(data: bytes, horizon: int) -> None:
    """Pruning purges tombstones and entries without a value, but never a live value."""
    pruned = same("prune", data, horizon)
    values = [value for value in native.decode(data)[1] if not value.flags]
    assert [value for value in native.decode(pruned)[1] if not value.flags] == values
    left = native.context(pruned)
    assert not left or values or any(timestamp >= horizon for _, timestamp in left)
    newest = same("keep_newest", data)
    assert native.context(newest) == native.context(data)
    if typed.is_typed(data):
        # Totals add up, so none is dropped.
        assert newest == data
    else:
        assert len(native.decode(newest)[1]) == min(1, len(native.decode(data)[1]))


@TWINS
def test_prune_of_an_old_delete_leaves_nothing(twin: Any) -> None:
    """This is the last step in purging a deleted key."""
    data = twin.event(twin.event(b"", None, 1, 5, payload=b"x"), None, 2, 9, flags=twin.TOMBSTONE)
    assert twin.prune(data, 9) == data
    assert twin.prune(data, 10) == b""


@given(sets, flush_timestamps)
def test_forget_drops_only_entries_without_a_value(data: bytes, horizon: int) -> None:
    """Values and tombstones stay, with their entries. Entries without a value are dropped only if the whole
    set is older than the horizon, because a newer write that some replicas lack may have replaced their
    value."""
    trimmed = same("forget", data, horizon)
    entries, values = native.decode(data)
    left = native.context(trimmed)
    assert native.decode(trimmed)[1] == values
    assert set(left) <= set(entries)
    valued = {value.actor for value in values}
    is_past = all(seen < horizon for _, seen in entries)
    assert set(entries) - set(left) == {entry for entry in entries if is_past and entry[0] not in valued}
    assert native.forget(trimmed, horizon) == trimmed
    # ``prune`` first drops old tombstones, and then does what ``forget`` does.
    assert native.forget(native.prune(data, horizon), horizon) == native.prune(data, horizon)


@TWINS
def test_key_written_by_a_thousand_actors_stays_small_if_old_entries_are_dropped(twin: Any) -> None:
    """Each start of a node is a new actor. Without ``forget``, the set would reach the limit of 64 actors."""
    data = b""
    for run in range(1, 1001):
        covered = twin.discard(data, twin.context(data))
        data = twin.event(twin.forget(covered, UINT64_MAX), (), run, run, payload=b"x")
    assert twin.context(data) == [(1000, 1000)]


@TWINS
def test_event_needs_a_timestamp_above_all_known_ones(twin: Any) -> None:
    """A dot that could already exist must never be issued, because that loses writes (Riak 679)."""
    data = twin.event(b"", None, 1, 10)
    for seen, timestamp in ((None, 10), (None, 9), ((), 10), ([(2, 30)], 30), ((), 0)):
        with pytest.raises(InvalidRequest):
            twin.event(data, seen, 3, timestamp)
    with pytest.raises(InvalidRequest):
        twin.event(b"", None, 3, 0)
    with pytest.raises(InvalidRequest):
        twin.event(data, None, 3, 11, flags=twin.TOMBSTONE, payload=b"x")
    with pytest.raises(TypeError):
        twin.event(data, None, 3, 11.0)


@TWINS
def test_client_writes_stop_at_64_siblings(twin: Any) -> None:
    """A write beyond the limit is refused explicitly, but merges may exceed it."""
    full = b""
    for timestamp in range(1, 65):
        full = twin.event(full, (), 1, timestamp)
    with pytest.raises(LimitReached):
        twin.event(full, (), 1, 65)
    assert len(twin.decode(twin.event(full, [(1, 1)], 1, 65))[1]) == 64
    assert len(twin.decode(twin.merge(full, twin.event(b"", None, 2, 1)))[1]) == 65


@TWINS
def test_write_keeps_the_64_newest_actors(twin: Any) -> None:
    """A key that 64 actors have written accepts a write by another one. Merges may exceed the limit."""
    many_actors = twin.encode([(actor, 1 + actor % 50) for actor in range(64)], [])
    assert len(twin.context(twin.event(many_actors, None, 63, 99))) == 64
    after = twin.context(twin.event(many_actors, None, 64, 99))
    # Of the two oldest actors, the first stays.
    assert after == [(actor, 1 + actor % 50) for actor in range(64) if actor != 50] + [(64, 99)]
    merged = twin.merge(many_actors, twin.encode([(actor, 1) for actor in range(200, 300)], []))
    assert len(twin.context(merged)) == 164
    assert len(twin.context(twin.event(merged, None, 64, 99))) == 64


@TWINS
def test_actors_of_replaced_values_stay(twin: Any) -> None:
    """Other replicas still have those values, and must learn that they were replaced."""
    many_actors = twin.encode(
        [(actor, actor) for actor in range(1, 65)],
        [twin.Value(1, 1, 0, 0, -1, b"", b"old"), twin.Value(64, 64, 0, 0, -1, b"", b"new")],
    )
    after = twin.event(many_actors, None, 99, 100)
    assert len(twin.context(after)) == 64
    assert len(twin.decode(twin.merge(many_actors, after))[1]) == 1
    full = twin.encode(
        [(actor, actor) for actor in range(1, 65)],
        [twin.Value(actor, actor, 0, 0, -1, b"", b"") for actor in range(1, 65)],
    )
    assert len(twin.decode(twin.merge(full, twin.event(full, None, 99, 100)))[1]) == 1


@TWINS
def test_actors_of_values_stay_however_old(twin: Any) -> None:
    """A value without its actor's entry would make the version set invalid."""
    full = b""
    for actor in range(1, 64):
        full = twin.event(full, (), actor, actor)
    many_actors = twin.merge(full, twin.encode([(actor, 500) for actor in range(100, 200)], []))
    entries, values = twin.decode(twin.event(many_actors, (), 99, 501))
    assert [actor for actor, _ in entries] == [*range(1, 64), 99]
    assert len(values) == 64


@given(sets, st.lists(st.tuples(st.integers(5, 300), st.integers(1, 40)), min_size=60, max_size=120))
def test_native_drops_the_actors_that_the_reference_drops(held: bytes, others: list[tuple[int, int]]) -> None:
    """They agree for any mix of values, ages and ties."""
    many_actors = native.merge(held, native.encode(sorted(dict(others).items()), []))
    timestamp = native.timestamp_max(many_actors) + 1
    if timestamp <= UINT64_MAX:
        same("event", many_actors, None, 7, timestamp)
        same("event", many_actors, (), 7, timestamp)


@TWINS
def test_merge_beyond_the_format_is_refused(twin: Any) -> None:
    """Counts have 16 bits; they must not wrap."""
    half = native.COUNT_MAX // 2 + 1
    left = native.encode([(actor, 1) for actor in range(half)], [])
    right = native.encode([(half + actor, 1) for actor in range(half)], [])
    with pytest.raises(LimitReached):
        twin.merge(left, right)
    assert len(twin.context(twin.merge(left, left))) == half


# Merging.


@given(sets, sets)
def test_merge_commutes_and_is_idempotent(left: bytes, right: bytes) -> None:
    """Replicas converge in whatever order messages arrive, and however often."""
    merged = same("merge", left, right)
    assert native.merge(right, left) == merged
    assert native.merge(merged, left) == merged == native.merge(right, merged)
    assert native.merge(left, bytes(bytearray(left))) == left
    assert native.merge(left, b"") == left


@settings(max_examples=60)
@given(sets, sets, sets)
def test_merge_associates(first: bytes, second: bytes, third: bytes) -> None:
    """The grouping of messages does not matter either."""
    assert native.merge(native.merge(first, second), third) == native.merge(
        first, native.merge(second, third)
    )


@given(parts(), parts())
def test_merge_drops_only_values_that_the_other_side_has_superseded(
    left: tuple[list[tuple[int, int]], list[Any]], right: tuple[list[tuple[int, int]], list[Any]]
) -> None:
    """The definition of the merge, on explicit sets of dots."""

    def dots(values: list[Any]) -> set[tuple[int, int]]:
        return {value[:2] for value in values}

    def unseen(values: list[Any], entries: list[tuple[int, int]]) -> set[tuple[int, int]]:
        return {dot for dot in dots(values) if dot[1] > dict(entries).get(dot[0], 0)}

    entries, values = native.decode(native.merge(native.encode(*left), native.encode(*right)))
    assert dots(values) == (
        dots(left[1]) & dots(right[1]) | unseen(left[1], right[0]) | unseen(right[1], left[0])
    )
    assert values == [content(*dot) for dot in sorted(dots(values))]
    known = {*dict(left[0]), *dict(right[0])}
    assert entries == [
        (actor, max(dict(left[0]).get(actor, 0), dict(right[0]).get(actor, 0))) for actor in sorted(known)
    ]


@given(
    st.lists(
        st.lists(
            st.tuples(st.integers(0, 2), st.binary(max_size=2), st.integers(-1, 3)), min_size=1, max_size=3
        ),
        min_size=3,
        max_size=3,
    )
)
def test_replicas_converge_even_if_two_values_share_a_dot(
    drawn: list[list[tuple[int, bytes, int]]],
) -> None:
    """An actor that reuses a dot may lose a value, but the replicas still agree."""
    first, second, third = (
        native.encode(
            [(0, 9), (1, 9), (2, 9)],
            [
                Value(actor, 5, 0, 0, expiry, b"", payload)
                for actor, payload, expiry in sorted({item[0]: item for item in items}.values())
            ],
        )
        for items in drawn
    )
    assert same("merge", first, second) == same("merge", second, first)
    assert native.merge(native.merge(first, second), third) == native.merge(
        first, native.merge(second, third)
    )


def test_merge_returns_the_operand_that_already_equals_the_result() -> None:
    """The common case of replication allocates nothing."""
    old = native.event(b"", None, 1, 1, payload=b"x")
    new = native.event(old, None, 1, 2, payload=b"y")
    assert native.merge(old, new) is new
    assert native.merge(new, old) is new
    assert native.merge(bytearray(new), old) == new
    assert type(native.merge(bytearray(new), old)) is bytes
    assert native.prune(new, 0) is new
    assert native.forget(new, 0) is new
    assert native.keep_newest(new) is new


def test_twins_name_the_fields_of_a_value_alike() -> None:
    assert native.Value._fields == reference.Value._fields


# Sibling explosion.


@TWINS
@pytest.mark.parametrize("blind", [True, False])
def test_interleaved_writers_do_not_pile_up_siblings(twin: Any, blind: bool) -> None:
    """Writes of two clients through one server leave two siblings; vector clocks leave a hundred."""
    state, most = b"", 0
    seen: list[Any] = [(), ()]
    for turn in range(101):
        client, timestamp = turn % 2, turn + 1
        covers_of = () if blind and client else seen[client]
        state = twin.event(state, covers_of, 1, timestamp, payload=b"%d" % turn)
        seen[client] = twin.context(state)
        most = max(most, len(twin.decode(state)[1]))
    assert most <= 3
    assert len(twin.decode(state)[1]) == 2


@TWINS
@given(sets, actors, timestamps, st.integers(0, 2), times, st.binary(max_size=3), st.binary(max_size=3))
def test_a_replacement_is_an_event_that_covers_all(
    twin: Any,
    data: bytes,
    actor: int,
    timestamp: int,
    flags: int,
    expires: int,
    metadata: bytes,
    payload: bytes,
) -> None:
    def outcome(write: Any, *first: Any) -> Any:
        try:
            return write(*first, actor, timestamp, flags, 0, expires, metadata, payload)
        except InvalidRequest as error:
            return str(error)

    assert outcome(twin.replace, data) == outcome(twin.event, data, None)
