"""Pruning at the exact timestamps of flushes, horizons, expiries and proofs."""

from __future__ import annotations

import pytest

from sadik.kernels import typed, versions
from sadik.node.data import pruning
from tests.clocks import NOON
from tests.node.exchange_sides import BASE_TIMESTAMP

HOUR = 3_600_000 << 16
STRING = versions.Value(1, BASE_TIMESTAMP, 0, 0, -1, b"", b"v")
EXPIRING = STRING._replace(expires_at_ms=NOON + 5)
TOMBSTONE = STRING._replace(flags=versions.TOMBSTONE, payload=b"")
HEAD = EXPIRING._replace(kind=typed.HEAD, payload=typed.head_payload(0, BASE_TIMESTAMP, typed.HASH))
ENDED_HEAD = TOMBSTONE._replace(kind=typed.EXPIRED, expires_at_ms=NOON + 5)


def parts_of(*values):
    entries = [(value.actor, value.stamp) for value in values]
    return versions.encode(entries, values), entries, values


def left_by(prune, *values, flushed_at=0, now_ms=NOON + 5, horizon=0):
    stored = prune(
        *parts_of(*values), flushed_at=flushed_at, now_ms=now_ms, tombstone_horizon=horizon, entry_horizon=0
    )
    return list(versions.decode(stored)[1])


@pytest.mark.parametrize(
    ("prune", "value", "left", "last_horizon"),
    [
        (pruning.prune_string, TOMBSTONE, TOMBSTONE, BASE_TIMESTAMP),
        (pruning.prune_string, EXPIRING, pruning.expired_string(EXPIRING), BASE_TIMESTAMP),
        (pruning.prune_key, TOMBSTONE, TOMBSTONE, BASE_TIMESTAMP),
        (pruning.prune_key, HEAD, ENDED_HEAD, NOON + 5 << 16),
    ],
)
def test_a_tombstone_stays_until_the_horizon_has_passed_it_or_a_flush_covers_it(
    prune, value, left, last_horizon
):
    assert left_by(prune, value, flushed_at=BASE_TIMESTAMP - 1, horizon=last_horizon) == [left]
    assert left_by(prune, value, horizon=last_horizon + 1) == []
    assert left_by(prune, value, flushed_at=BASE_TIMESTAMP) == []
    assert left_by(prune, value, now_ms=NOON + 4) == [value]


def test_the_shortcut_applies_only_to_a_lone_head_that_has_expired():
    assert pruning.expired_head(*parts_of(HEAD), 0, NOON + 5) == parts_of(ENDED_HEAD)[0]
    assert pruning.expired_head(*parts_of(HEAD), 0, NOON + 4) is None
    assert pruning.expired_head(*parts_of(HEAD), BASE_TIMESTAMP, NOON + 5) is None
    assert pruning.expired_head(*parts_of(EXPIRING), 0, NOON + 5) is None
    assert pruning.expired_head(*parts_of(HEAD, STRING._replace(actor=3)), 0, NOON + 5) is None


@pytest.mark.parametrize(
    ("value", "needed"),
    [
        (TOMBSTONE, BASE_TIMESTAMP),
        (HEAD, BASE_TIMESTAMP),
        (ENDED_HEAD, NOON + 5 << 16),
        (STRING, BASE_TIMESTAMP + HOUR),
        (STRING._replace(expires_at_ms=0), BASE_TIMESTAMP),
        (EXPIRING, NOON + 5 << 16),
        (pruning.expired_string(EXPIRING), NOON + 5 << 16),
        (TOMBSTONE._replace(kind=typed.EXPIRED), BASE_TIMESTAMP + HOUR),
    ],
)
def test_a_proof_must_have_passed_the_last_moment_of_a_possible_write(value, needed):
    stored, *_ = parts_of(value)
    assert [pruning.is_proven(stored, proven) for proven in (needed, needed + 1)] == [False, True]


def test_a_proof_must_also_have_passed_the_entries_without_values():
    assert not pruning.is_proven(versions.encode([(1, BASE_TIMESTAMP)], []), BASE_TIMESTAMP)
