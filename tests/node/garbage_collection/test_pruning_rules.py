"""Each rule of pruning, on both sides of its boundary."""

from __future__ import annotations

import pytest

from sadik.features.collections import pruning as collection_pruning
from sadik.features.collections.revival import with_new_head
from sadik.ids import timestamp_at
from sadik.kernels import typed, versions
from sadik.node.data import pruning
from tests.node.garbage_collection.crafted import (
    HOUR,
    NOW,
    delete,
    ephemeral,
    expired,
    head,
    set_of,
    string,
    total,
    values_of,
)

FOLD_STEP, TEN_DAYS = 1 << 26, 240 * HOUR


def decoded(values):
    return set_of(*values), *versions.decode(set_of(*values))


def pruned(prune, values, flushed_at, horizon, **options):
    limits = {
        "flushed_at": timestamp_at(flushed_at),
        "tombstone_horizon": timestamp_at(horizon),
        "entry_horizon": 0,
    }
    return prune(*decoded(values), now_ms=NOW, **limits | options)


@pytest.mark.parametrize(
    ("value", "time"),
    [
        *((value, 10) for value in (delete(10), head(10), total(10), string(10, 0), expired(10, 0))),
        *((value, 50) for value in (string(10, 50), expired(10, 50), pruning.expired_string(string(10, 50)))),
        *((value, 10 + HOUR) for value in (string(10), string(10, 2 * HOUR), expired(10, -1))),
    ],
)
def test_a_proof_must_cover_the_last_time_at_which_a_value_may_have_been_written(value, time):
    assert pruning.proof_needed(value) == timestamp_at(time)


@pytest.mark.parametrize(
    ("value", "is_expired", "is_unconfirmed"),
    [
        (head(10, 50), True, True),
        *((expired(60, expiry), True, False) for expiry in (0, 50)),
        *((value, False, False) for value in (head(10, 51), expired(60, 51), expired(60, -1), delete(10))),
    ],
)
def test_an_expiry_is_unconfirmed_until_a_tombstone_replaces_it(value, is_expired, is_unconfirmed):
    assert collection_pruning.is_key_expired(set_of(value), 0, 50) == is_expired
    assert collection_pruning.is_expiry_unconfirmed(set_of(value), 0, 50) == is_unconfirmed


@pytest.mark.parametrize(
    ("values", "flushed_at", "left"),
    [
        ([head(10, NOW)], 9, [expired(10, NOW)]),
        ([head(10, 0)], 0, [expired(10, 0)]),
        ([head(10, 50, kind=0), total(20)], 0, [expired(10, 50)._replace(metadata=bytes(8))]),
        ([head(10, 50, kind=0), total(60)], 0, []),
        ([head(10, 5)], 10, []),
        ([head(10, 50, flushed_at=60)], 0, []),
        ([head(10, NOW + 1)], 0, []),
        ([head(10, flushed_at=10, kind=0)], 0, []),
        ([head(10, 50), head(20, 50)], 0, []),
        ([string(10, 50)], 0, []),
    ],
)
def test_the_shortcut_takes_only_a_key_that_has_expired_by_its_only_head(values, flushed_at, left):
    assert pruning.expired_head(*decoded(values), timestamp_at(flushed_at), NOW) == (set_of(*left) or None)


@pytest.mark.parametrize(
    ("values", "flushed_at", "horizon", "left"),
    [
        ([head(10), head(20)], 0, 0, [head(20)]),
        ([head(10), total(20)], 10, 0, [total(20)]),
        ([string(10), total(20)], 10, 0, [total(20)]),
        ([delete(10), total(10), total(20)], 0, 99, [delete(10), total(20)]),
        ([delete(10), head(20)], 0, 99, "all"),
        ([delete(10), head(20, flushed_at=15)], 0, 10, "all"),
        ([delete(10), head(20, flushed_at=15)], 0, 11, [head(20, flushed_at=15)]),
        ([head(10, flushed_at=5), head(20), head(30, created=10)], 0, 0, "all"),
        ([head(10, HOUR), head(20)], 0, 0, "all"),
        ([head(10, created=5), head(20)], 0, 0, "all"),
        ([head(10, HOUR, kind=0), head(20)], 0, 0, "all"),
        ([head(10, HOUR), head(20, flushed_at=10)], 0, 0, [head(20, flushed_at=10)]),
        ([head(10, 50)], 0, 50, [expired(10, 50)]),
        ([head(10, 50)], 0, 51, []),
        ([head(10), delete(20)], 0, 20, [delete(20)]),
        ([head(10), string(20, 50)], 0, 0, [expired(20, 50)]),
        ([head(5), delete(20), head(30, created=10)], 0, 0, "all"),
        ([head(20, flushed_at=15, kind=0), head(30, created=10)], 0, 0, "all"),
        ([head(20, 40, kind=0)._replace(actor=9999), string(20, 50)], 0, 0, [expired(20, 50)]),
    ],
)
def test_key_keeps_the_values_that_decide_its_kind_expiry_and_clear_timestamp(
    values, flushed_at, horizon, left
):
    assert values_of(pruned(pruning.prune_key, values, flushed_at, horizon)) == (
        values if left == "all" else left
    )


def test_only_an_expiry_drops_the_vector_entries_of_a_counter():
    parts = [string(4), pruning.base_without_expiry(string(5)), total(50)]
    for end, known in ((head(10, 50, kind=0), parts[:1]), (delete(60), parts)):
        left = pruned(pruning.prune_key, [end, *parts], 0, 0)
        assert versions.context(left) == versions.context(set_of(end, *known))


def test_fold_covers_the_totals_up_to_its_timestamp_once():
    totals = [total(10), total(FOLD_STEP), total(FOLD_STEP + 1)]
    assert values_of(pruned(pruning.prune_key, totals, 0, FOLD_STEP + TEN_DAYS, fold_horizon=0)) == totals
    fold, rest = values_of(pruned(pruning.prune_key, totals, 0, FOLD_STEP + TEN_DAYS))
    assert (fold.actor, rest, typed.look(set_of(fold), 0, 0).total) == (typed.FOLD, totals[2], 2)
    assert values_of(pruned(pruning.prune_key, [fold, *totals], 0, 0)) == [fold, rest]


@pytest.mark.parametrize(
    ("values", "left"),
    [
        ([string(10)], None),
        ([string(10), string(11)], [string(11)]),
        ([delete(19), delete(20)], [delete(20)]),
        ([string(30), total(30), total(31)], [string(30), total(31)]),
    ],
)
def test_an_element_loses_what_is_hidden_or_purgeable(values, left):
    limits = {"cleared_at": timestamp_at(10), "tombstone_horizon": timestamp_at(20), "entry_horizon": 0}
    stored = collection_pruning.prune_element(*decoded(values), **limits)
    assert (values_of(stored) if stored else None) == left


@pytest.mark.parametrize(
    ("values", "lww", "left"),
    [
        ([string(10)], False, None),
        ([string(10), string(11)], False, [string(11)]),
        ([string(30, NOW + 1)], False, "all"),
        ([string(20, NOW)], False, [pruning.expired_string(string(20, NOW))]),
        ([string(19, 0)], False, []),
        ([delete(19)], False, []),
        ([delete(20)], False, "all"),
        ([expired(20, 50)], False, "all"),
        ([string(11, 50), string(12), delete(13)], False, [string(12), delete(13)]),
        ([ephemeral(30, 50)], True, None),
        ([ephemeral(30, 50), ephemeral(31, 50)], False, None),
        ([ephemeral(30, 50), ephemeral(31, 50)], True, [pruning.expired_string(ephemeral(31, 50))]),
    ],
)
def test_a_string_keeps_what_is_live_or_may_hide_another_value(values, lww, left):
    stored = pruned(pruning.prune_string, values, 10, 20, lww=lww)
    assert (values_of(stored) if stored else None) == (values if left == "all" else left)


@pytest.mark.parametrize(("ttl", "expiry"), [(None, -1), (50, 60)])
def test_the_bucket_ttl_of_a_revived_key_counts_from_its_delete(ttl, expiry):
    stored = with_new_head(set_of(delete(10)), timestamp_at(10), typed.SET, ttl)
    assert typed.look(stored, 0, 0)[:2] == (typed.SET, expiry)
