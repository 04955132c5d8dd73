"""A field's new expiry against concurrent writes, and against replicas that remove the expired field."""

from __future__ import annotations

import pytest

from sadik.features.collections.pruning import prune_expired_field, prune_field
from sadik.kernels import typed, versions
from sadik.node.data import amounts
from sadik.node.data.field_heads import with_expiry


def put(stored: bytes, actor: int, ms: int, value: bytes, when: int = -1) -> bytes:
    return versions.replace(stored, actor, ms << 16, 0, 0, when, b"", value)


def delete(stored: bytes, actor: int, ms: int) -> bytes:
    return versions.replace(stored, actor, ms << 16, versions.TOMBSTONE, 0, -1, b"", b"")


def add(stored: bytes, actor: int, ms: int, amount: int) -> bytes:
    cleared_at = typed.look(stored, 0, ms, True).cleared_at
    return typed.increment(stored, cleared_at, actor, ms << 16, amount * amounts.UNIT)


def expire(stored: bytes, actor: int, ms: int, when: int, purged_ms: int = 0) -> bytes:
    return with_expiry(stored, typed.look(stored, 0, ms, True), actor, ms << 16, when, purged_ms << 16)


def reduced(stored: bytes, ms: int, proven_ms: int = 0) -> bytes:
    ages = {"tombstone_horizon": proven_ms << 16, "entry_horizon": proven_ms << 16}
    return prune_field(stored, *versions.decode(stored), cleared_at=0, now_ms=ms, **ages)


def shown(left: bytes, right: bytes, ms: int, flushed_ms: int = 0) -> tuple[bytes | None, int]:
    """The value and the expiry of a merge. They are the same if any of the three sets was reduced."""
    merges = [versions.merge(a, b) for a in (left, reduced(left, ms)) for b in (right, reduced(right, ms))]
    views = [
        typed.look(encoded, flushed_ms << 16, ms, True)
        for merged in merges
        for encoded in (merged, reduced(merged, ms))
    ]
    (found,) = {(amounts.visible_value(view), view.expires_at_ms) for view in views}
    return found


A, B = 11, 12
GONE = (None, -1)
FIVES = pytest.mark.parametrize(
    "five",
    [put(b"", A, 10, b"5"), add(b"", A, 10, 5), add(put(b"", A, 9, b"2"), A, 10, 3)],
    ids=["value", "counter", "both"],
)


@FIVES
@pytest.mark.parametrize("ms", [15, 25])
def test_a_concurrent_write_or_delete_wins(five: bytes, ms: int) -> None:
    expiring = expire(five, A, 20, 50)
    for now_ms in (30, 60):
        assert shown(expiring, put(five, B, ms, b"new"), now_ms) == (b"new", -1)
        assert shown(expiring, delete(five, B, ms), now_ms) == GONE
        assert shown(expiring, five, now_ms, flushed_ms=ms) == GONE
    assert shown(expiring, add(delete(five, B, ms), B, 30, 1), 40) == (b"1", -1)


@FIVES
def test_concurrent_increments_count_until_the_newer_expiry(five: bytes) -> None:
    left, right = expire(add(five, A, 20, 1), A, 21, 90), expire(add(five, B, 15, 2), B, 22, 50)
    assert shown(left, right, 49) == (b"8", 50)
    assert shown(left, right, 50) == GONE


@FIVES
def test_a_replica_that_misses_a_later_expiry_destroys_nothing(five: bytes) -> None:
    expiring = expire(five, A, 20, 50)
    assert versions.is_dead(reduced(expiring, 60))
    assert shown(expiring, expire(expiring, B, 30, -1), 60) == (b"5", -1)
    assert shown(expiring, expire(expiring, A, 30, 90), 60) == (b"5", 90)


@FIVES
def test_no_older_value_comes_back(five: bytes) -> None:
    for expiring in (expire(five, B, 20, 50), put(five, B, 20, b"7", 50), put(b"", B, 20, b"7", 50)):
        assert shown(expiring, five, 60) == GONE
        assert prune_expired_field(expiring, *versions.decode(expiring), 0, 49) is None
        assert prune_expired_field(expiring, *versions.decode(expiring), 0, 60) in (
            None,
            reduced(expiring, 60),
        )
        assert reduced(reduced(expiring, 60), 70, proven_ms=60) == b""
        for known in (expiring, reduced(expiring, 60)):
            assert shown(add(known, A, 61, 1), add(b"", B, 62, 2), 70) == (b"3", -1)
            assert shown(expire(add(known, A, 61, 1), A, 62, 90), expiring, 70) == (b"1", 90)


def test_a_purged_tombstone_does_not_end_the_value_that_has_survived_it() -> None:
    value = put(b"", A, 10, b"5")
    remembered = versions.merge(value, delete(b"", B, 15))
    assert shown(expire(value, A, 30, 90, purged_ms=20), remembered, 40) == (b"5", 90)


def test_a_field_that_always_had_an_expiry_leaves_nothing() -> None:
    value = put(b"", versions.ephemeral(A), 10, b"5", 50)
    assert reduced(expire(value, A, 20, 60), 60) == b""
    assert shown(expire(value, A, 20, 30), value, 40) == GONE
