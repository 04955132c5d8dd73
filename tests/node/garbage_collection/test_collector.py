"""Garbage collection removes only what no replica or reader needs any more."""

from __future__ import annotations

from array import array
from contextlib import suppress
from itertools import count

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from sadik.errors import StorageFull
from sadik.ids import timestamp_at
from sadik.kernels import deadlines, typed, versions
from sadik.node.buckets.registry import BucketProperties
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.garbage_collection import collector as collection
from sadik.node.garbage_collection.collector import GRACE_MS, Collector, prune_string
from sadik.node.purging.horizon import Horizon
from tests.clocks import NOON, HandClock
from tests.node.store import (
    EVERYTHING,
    HORIZON_MS,
    built_trees,
    collect_garbage,
    collection_collector,
    put,
    record_of,
    scans_of,
    store_of,
)


def keys(store: Store) -> int:
    return len(store.engine.scan(b"", b"\xff" * 16, 1000))


def test_expired_values_are_removed_and_live_ones_stay() -> None:
    """A single node reclaims the disk space of a cache."""
    wall = HandClock()
    store = store_of(wall, EVERYTHING)
    for number in range(300):
        put(store, b"short %d" % number, b"x", NOON + 1000)
    put(store, b"long", b"x", NOON + 10_000)
    put(store, b"for ever", b"x")
    collector = Collector(store, wall, HORIZON_MS)
    collect_garbage(collector)
    assert keys(store) == 302
    assert collector.expiring == {b"0": 301}
    wall.now_ms = NOON + 1000 + GRACE_MS
    collect_garbage(collector)
    assert keys(store) == 2
    assert collector.collected == 300
    assert collector.expiring == {b"0": 1}


def test_expired_value_that_other_replicas_may_hold_leaves_a_tombstone() -> None:
    """In a cluster a replica that missed the collection must not bring the value back."""
    wall = HandClock()
    store = store_of(wall, horizon=0)
    put(store, b"a", b"for ever")
    put(store, b"a", b"x", NOON + 1000)
    (record,) = store.records([(store.buckets.get(b"0"), b"a")]).values()
    elsewhere = record.encoded
    wall.now_ms = NOON + 1000 + GRACE_MS
    collector = Collector(store, wall, HORIZON_MS)
    collect_garbage(collector)
    (record,) = store.records([(store.buckets.get(b"0"), b"a")]).values()
    assert collector.reduced == 1
    ((_, _, flags, *_, payload),) = versions.decode(record.encoded)[1]
    assert (flags, payload) == (versions.TOMBSTONE, b"")
    assert versions.merge(record.encoded, elsewhere) == record.encoded


def test_ephemeral_values_are_found_by_their_deadlines_and_leave_no_tombstone() -> None:
    """A cache in a cluster needs space only for its live data.

    That holds with deletes and overwrites too, as long as no write expires before the value that it replaces.
    """
    wall = HandClock()
    store = store_of(wall, horizon=0)
    collector = Collector(store, wall, HORIZON_MS)
    collect_garbage(collector)
    for number in range(1000):
        put(store, b"%d" % number, b"x", NOON + 1000)
    for number in range(0, 1000, 2):
        put(store, b"%d" % number, b"y", NOON + 2000)
    for number in range(0, 1000, 3):
        put(store, b"%d" % number, None)
    assert len(store.deadlines) == 1000
    store.trees = built_trees(store.engine, store)
    put(store, b"twice due", b"x", NOON + 1000)
    put(store, b"twice due", b"x")
    put(store, b"twice due", b"x", NOON + 1000)
    assert not collector.expire()
    wall.now_ms = NOON + 1000 + GRACE_MS
    while collector.expire():
        pass
    assert keys(store) == 501
    assert collector.expired == 334
    wall.now_ms += 1000
    while collector.expire():
        pass
    assert keys(store) == 1
    assert len(store.deadlines) == 0
    partitions = array("I", [0])
    assert store.trees.roots(3, partitions) == built_trees(store.engine, store).roots(3, partitions)


def test_big_values_that_expire_together_are_not_read_together() -> None:
    """A full page of them would not fit in memory."""
    wall = HandClock()
    store = store_of(wall, horizon=0)
    collector = Collector(store, wall, HORIZON_MS)
    collect_garbage(collector)
    for number in range(20):
        put(store, b"%d" % number, bytes(3 << 20), NOON + 1000)
    wall.now_ms = NOON + 1000 + GRACE_MS
    # Each clock reading is 10 ms later, so a step ends after its first page.
    wall.monotonic_ns = count(0, 10_000_000).__next__
    found = [keys(store)]
    while collector.expire():
        found.append(keys(store))
    assert found == [20, 14, 8, 2, 0]


def test_deadlines_of_flushed_keys_do_not_accumulate(monkeypatch: pytest.MonkeyPatch) -> None:
    """For example, a cache with a TTL of a month that is flushed and refilled every night."""
    monkeypatch.setattr(collection, "_OBSOLETE_MAX", 100)
    wall = HandClock()
    store = store_of(wall, horizon=0)
    collector = Collector(store, wall, HORIZON_MS)
    for _ in range(5):
        store.buckets.truncate(b"0", store.timestamp_above(0))
        for number in range(200):
            put(store, b"%d" % number, b"x", NOON + 1000)
        collect_garbage(collector)
        assert len(store.deadlines) <= 500
    collect_garbage(collector)
    wall.now_ms = NOON + 1000 + GRACE_MS
    while collector.expire():
        pass
    assert keys(store) == 0


def test_keys_from_before_the_start_expire_as_well() -> None:
    wall = HandClock()
    store = store_of(wall, horizon=0)
    for number in range(700):
        put(store, b"%d" % number, b"x", NOON + 1000 * (1 + number % 2))
    store.deadlines = deadlines.Deadlines()
    collector = Collector(store, wall, HORIZON_MS)
    while scans_of(collector).step_first():
        pass
    wall.now_ms = NOON + 1000 + GRACE_MS
    while collector.expire():
        pass
    assert keys(store) == 350


EVENTS = st.sampled_from(
    [
        *(("write", node, seconds) for node in range(2) for seconds in (-1, 1, 60)),
        *(("delete", node, 0) for node in range(2)),
        *(("tell", node, 1 - node) for node in range(2)),
        *(("collect", node, 0) for node in range(2)),
        ("wait", 3, 0),
    ]
)


@given(st.lists(EVENTS, min_size=8, max_size=14))
@example([("write", 0, 20), ("tell", 0, 1), ("write", 0, 1), ("wait", 3, 0), ("collect", 0, 0)])
def test_replaced_value_is_never_resurrected(events) -> None:
    """This holds whatever the replicas have purged, and whichever replica has missed a write."""
    wall = HandClock()
    nodes = [store_of(wall, horizon=0) for _ in range(3)]
    for number, store in enumerate(nodes):
        store.actor = 1 + number
    collectors = [Collector(store, wall, HORIZON_MS) for store in nodes]
    replaced: set[tuple[int, int]] = set()

    def record_at(number: int) -> Record:
        (record,) = nodes[number].records([(nodes[number].buckets.for_write(b"0"), b"k")]).values()
        return record

    def replicate(source: int, other: int) -> None:
        if (record := record_at(source)).encoded:
            nodes[other].merge_items([(record.digest, record.name, record.encoded)])

    for what, subject, other in events:
        if what == "wait":
            wall.now_ms += subject * 1000
        elif what == "collect":
            collect_garbage(collectors[subject])
        elif what == "tell":
            replicate(subject, other)
        else:
            record = record_at(subject)
            replaced |= {value[:2] for value in versions.decode(record.encoded)[1]}
            if what == "delete":
                record.delete()
            else:
                record.put(b"x", -1 if other < 0 else wall.now_ms + other * 1000)
            nodes[subject].commit([record])
    for subject, other in ((0, 1), (1, 2), (2, 0), (0, 1)):
        replicate(subject, other)
    for number in range(3):
        assert not {value[:2] for value in record_at(number).siblings()} & replaced


def test_older_value_that_the_writer_had_missed_stays_hidden() -> None:
    """A node that was down overwrites a key with a TTL of a second, before it learns of the previous
    value."""
    wall = HandClock()
    away, other = (store_of(wall, horizon=0) for _ in range(2))
    away.actor, other.actor = 1, 2

    def replicate(source: Store, target: Store) -> None:
        (record,) = source.records([(source.buckets.get(b"0"), b"k")]).values()
        target.merge_items([(record.digest, record.name, record.encoded)])

    put(away, b"k", b"first")
    replicate(away, other)
    wall.now_ms += 1
    put(other, b"k", b"second")
    wall.now_ms += 1
    put(away, b"k", b"short", wall.now_ms + 1000)
    replicate(away, other)
    wall.now_ms += 1000 + GRACE_MS
    collect_garbage(Collector(away, wall, HORIZON_MS))
    for source, target in ((other, away), (away, other)):
        replicate(source, target)
        (record,) = target.records([(target.buckets.get(b"0"), b"k")]).values()
        assert record.value is None


def test_big_siblings_do_not_stop_collection() -> None:
    """Regression: the survivors of a page were read again under a request's read limit, which large values
    exceed.

    The error ended the job, and also failed the node's shutdown. Now nothing is read again.
    """
    wall = HandClock()
    store = store_of(wall, EVERYTHING)
    big = b"x" * (1 << 19)
    for number in range(4):
        put(store, b"%d" % number, big)
        (record,) = store.records([(store.buckets.get(b"0"), b"%d" % number)]).values()
        record.put(b"short", NOON + 1000, covers=())
        store.commit([record])
    wall.now_ms = NOON + 1000 + GRACE_MS
    # The newest value has expired, but it stays, because removing it would uncover the older sibling.
    collector = Collector(store, wall, HORIZON_MS)
    collect_garbage(collector)
    assert collector.reduced == 0
    for number in range(4):
        (record,) = store.records([(store.buckets.get(b"0"), b"%d" % number)]).values()
        record.put(big, covers=())
        store.commit([record])
    collect_garbage(collector)
    assert collector.reduced == 4
    for number in range(4):
        (record,) = store.records([(store.buckets.get(b"0"), b"%d" % number)]).values()
        assert [value.payload for value in record.siblings()] == [big, big]


def test_tombstone_is_kept_until_the_horizon() -> None:
    """Tombstones are kept for as long as a node may be down."""
    wall = HandClock()
    store = store_of(wall, EVERYTHING)
    put(store, b"a", b"x")
    put(store, b"a", None)
    collector = Collector(store, wall, HORIZON_MS)
    wall.now_ms = NOON + HORIZON_MS
    collect_garbage(collector)
    assert keys(store) == 1
    wall.now_ms += 1 + GRACE_MS
    collect_garbage(collector)
    assert keys(store) == 0


def test_a_flushed_bucket_is_left_to_compaction_and_new_data_stays() -> None:
    """Records of a retired space are garbage because of their space alone."""
    wall = HandClock()
    store = store_of(wall, EVERYTHING)
    put(store, b"old", b"x")
    store.buckets.truncate(b"0", store.timestamp_above(0))
    put(store, b"new", b"y")
    collect_garbage(Collector(store, wall, HORIZON_MS))
    (record,) = store.records([(store.buckets.get(b"0"), b"new")]).values()
    assert record.payload == b"y"


values = st.builds(
    versions.Value,
    actor=st.integers(1, 4),
    stamp=st.integers(NOON - 5, NOON + 5).map(timestamp_at),
    flags=st.sampled_from([0, versions.TOMBSTONE]),
    kind=st.just(0),
    expires_at_ms=st.sampled_from([-1, NOON - 1, NOON, NOON + 1]),
    metadata=st.just(b""),
    payload=st.just(b""),
)


@given(
    st.lists(values, max_size=6, unique_by=lambda value: (value.actor, value.stamp)),
    *[st.integers(-6, 6)] * 2,
)
def test_pruning_a_string_is_invisible_to_readers(
    found: list[versions.Value], flush_offset: int, horizon_offset: int
) -> None:
    """The visible values stay the same, and a merge with an unpruned copy changes nothing."""
    ordered = sorted(found, key=lambda value: (value.actor, value.stamp))
    entries = sorted(
        {value.actor: max(v.stamp for v in found if v.actor == value.actor) for value in found}.items()
    )
    stored = versions.encode(entries, ordered)
    flushed_at = timestamp_at(NOON + flush_offset)
    left = prune_string(
        stored,
        entries,
        ordered,
        flushed_at=flushed_at,
        now_ms=NOON,
        tombstone_horizon=timestamp_at(NOON + horizon_offset),
        entry_horizon=0,
    )
    assert versions.newest(left, flushed_at, NOON) == versions.newest(stored, flushed_at, NOON)
    assert versions.siblings(left, flushed_at, NOON) == versions.siblings(stored, flushed_at, NOON)
    if left:
        assert versions.merge(left, stored) == left
        assert versions.context(left) == versions.context(stored)
    else:
        assert all(value.stamp <= flushed_at for value in found)


def test_a_round_counts_the_keys_with_siblings() -> None:
    """Siblings cost readers work, so their number is a metric. Flushed or expired values and tombstones do
    not count."""
    wall = HandClock()
    store = store_of(wall, EVERYTHING)
    for key, values in ((b"one", 1), (b"two", 2), (b"five", 5)):
        for number in range(values):
            (record,) = store.records([(store.buckets.for_write(b"0"), key)]).values()
            record.put(b"%d" % number, NOON + 1000 if key == b"two" else -1, covers=())
            store.commit([record])
    put(store, b"gone", b"x")
    (record,) = store.records([(store.buckets.for_write(b"0"), b"gone")]).values()
    record.delete(covers=())
    store.commit([record])
    collector = Collector(store, wall, HORIZON_MS)
    assert (collector.sibling_keys, collector.siblings_max) == (0, 0)
    scans_of(collector).step()
    assert (collector.sibling_keys, collector.siblings_max) == (0, 0), (
        "a round that is not whole says nothing"
    )
    collect_garbage(collector)
    assert (collector.sibling_keys, collector.siblings_max) == (2, 5)
    wall.now_ms = NOON + 1000 + GRACE_MS
    collect_garbage(collector)
    assert (collector.sibling_keys, collector.siblings_max) == (1, 5)
    store.buckets.truncate(b"0", store.timestamp_above(0))
    collect_garbage(collector)
    collect_garbage(collector)
    assert (collector.sibling_keys, collector.siblings_max) == (0, 0)


# The horizon of a cluster


def advance_to(horizon: Horizon, minute: int, *, waiting: bool = False) -> int:
    return horizon.advance([True, True], NOON + minute * 60_000, has_waiting_hints=waiting)


def test_occasional_hints_do_not_block_tombstone_purging() -> None:
    """A full send queue leaves a hint every few minutes, which is delivered at once."""
    horizon = Horizon(HORIZON_MS, 60_000)
    for minute in range(60):
        advance_to(horizon, minute, waiting=minute % 5 == 0)
    assert horizon.timestamp == timestamp_at(NOON + 59 * 60_000 - HORIZON_MS)


def test_nothing_is_purged_while_hints_wait_for_a_node() -> None:
    """The node is up, but its disk accepts no hints. Once it does, it needs as long to catch up as after an
    outage."""
    horizon = Horizon(HORIZON_MS, 60_000)
    assert not any(advance_to(horizon, minute, waiting=True) for minute in range(600))
    assert not any(advance_to(horizon, minute) for minute in range(600, 630))
    assert advance_to(horizon, 631)


def test_time_with_pending_hints_does_not_count_as_catch_up_time() -> None:
    """A node was cut off for weeks. On its return it accepts no hints for 28 minutes, and anti-entropy skips
    it."""
    horizon = Horizon(HORIZON_MS, 60_000)
    assert not horizon.advance([True, False], NOON)
    timestamps = [advance_to(horizon, minute, waiting=minute < 28) for minute in range(1, 60)]
    assert next(minute for minute, timestamp in enumerate(timestamps, 1) if timestamp) == 57


def test_horizon_waits_after_the_node_itself_was_suspended() -> None:
    """A machine was suspended for a night. When it resumes, all peers seem to have been up all along.

    The evening's deletes are older than the horizon, and the node has received none of them.
    """
    horizon = Horizon(HORIZON_MS, 60_000)
    before = max(advance_to(horizon, minute) for minute in range(60))
    assert before
    assert advance_to(horizon, 60 + 3000) == before
    assert advance_to(horizon, 60 + 3029) == before
    assert max(advance_to(horizon, 60 + minute) for minute in range(3030, 3062)) > before


class AdvancingClock(HandClock):
    """A clock that advances by 1 ms at each reading."""

    def wall_ms(self) -> int:
        self.now_ms += 1
        return self.now_ms


@pytest.mark.parametrize("ended", ["deleted", "replaced", "expired"])
@pytest.mark.parametrize("by_deadline", [False, True])
@pytest.mark.parametrize("tags", [False, True])
def test_elements_of_a_key_that_ended_long_ago_do_not_reappear_in_its_successor(
    ended: str, *, by_deadline: bool, tags: bool
) -> None:
    """Regression: a node that was off for weeks purged the key's tombstone before it had removed all
    elements."""
    wall = AdvancingClock()
    store = store_of(wall, EVERYTHING)
    store.buckets.set_properties(b"0", BucketProperties(tags=tags), 1)
    bucket = store.buckets.get(b"0")
    fields = [(bucket, b"{a}h", b"\2%d" % number) for number in range(600)]

    def opened() -> list[Record]:
        key, *elements = store.records([(bucket, b"{a}h"), *fields]).values()
        key.open(typed.HASH)
        return [key, *elements]

    key, *elements = opened()
    for element in elements:
        element.put(b"old")
    store.commit([key, *elements])
    if ended == "deleted":
        key.delete()
    elif ended == "replaced":
        key.put(b"text", wall.now_ms + 1000)
    else:
        key.expire(wall.now_ms + 1000)
    store.commit([key])
    wall.now_ms += 20 * HORIZON_MS
    collector = collection_collector(store)
    while by_deadline and collector.expire():
        pass
    collect_garbage(collector)
    assert not any(element.exists for element in opened()[1:])
    collect_garbage(collector)
    assert keys(store) == 0


@pytest.mark.parametrize("has_sibling", [False, True])
def test_a_change_that_a_full_disk_refuses_is_counted_once(has_sibling: bool, monkeypatch) -> None:
    def refuse(*_: object) -> int:
        raise StorageFull("no room")

    wall = HandClock()
    store = store_of(wall, horizon=0)
    put(store, b"k", b"replaced")
    put(store, b"k", b"expiring", NOON + 1000)
    if has_sibling:
        record = record_of(store, b"k")
        record.put(b"lasting", covers=())
        store.commit([record])
    collector = Collector(store, wall, HORIZON_MS)
    wall.pass_ms(2000 + GRACE_MS)
    with monkeypatch.context() as patch, suppress(StorageFull):
        patch.setattr(store.engine, "write_batch", refuse)
        collector.expire()
    assert (collector.expired, collector.reduced) == (0, 0)
    collect_garbage(collector)
    assert (collector.expired, collector.reduced) == (1, 1)
