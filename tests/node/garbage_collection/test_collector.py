"""Collection takes what nobody can miss, when nobody can miss it, and nothing else."""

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


def test_an_expired_value_goes_and_a_living_one_stays() -> None:
    """Disk space of a cache comes back, on a node that is alone with everything."""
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


def test_what_others_may_hold_is_still_known_as_seen() -> None:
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


def test_what_expires_leaves_nothing_and_is_found_by_its_time() -> None:
    """A cache of a cluster takes the room of what is alive: deletes and new values included, as long as
    none lives shorter than what it replaces.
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
    """A page of them would be more than the memory has."""
    wall = HandClock()
    store = store_of(wall, horizon=0)
    collector = Collector(store, wall, HORIZON_MS)
    collect_garbage(collector)
    for number in range(20):
        put(store, b"%d" % number, bytes(3 << 20), NOON + 1000)
    wall.now_ms = NOON + 1000 + GRACE_MS
    # Each look at the clock is 10 ms later, so a step ends with its first page.
    wall.monotonic_ns = count(0, 10_000_000).__next__
    found = [keys(store)]
    while collector.expire():
        found.append(keys(store))
    assert found == [20, 14, 8, 2, 0]


def test_deadlines_of_what_was_flushed_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """A cache that is flushed and filled every night, with a month to live."""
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


def test_what_was_there_at_the_start_expires_as_well() -> None:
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
def test_what_was_replaced_never_comes_back(events) -> None:
    """Whatever replicas have forgotten, and whoever has missed it."""
    wall = HandClock()
    nodes = [store_of(wall, horizon=0) for _ in range(3)]
    for number, store in enumerate(nodes):
        store.actor = 1 + number
    collectors = [Collector(store, wall, HORIZON_MS) for store in nodes]
    replaced: set[tuple[int, int]] = set()

    def record_at(number: int) -> Record:
        (record,) = nodes[number].records([(nodes[number].buckets.for_write(b"0"), b"k")]).values()
        return record

    def tell(one: int, other: int) -> None:
        if (record := record_at(one)).encoded:
            nodes[other].merge_items([(record.digest, record.name, record.encoded)])

    for what, one, other in events:
        if what == "wait":
            wall.now_ms += one * 1000
        elif what == "collect":
            collect_garbage(collectors[one])
        elif what == "tell":
            tell(one, other)
        else:
            record = record_at(one)
            replaced |= {value[:2] for value in versions.decode(record.encoded)[1]}
            if what == "delete":
                record.delete()
            else:
                record.put(b"x", -1 if other < 0 else wall.now_ms + other * 1000)
            nodes[one].commit([record])
    for one, other in ((0, 1), (1, 2), (2, 0), (0, 1)):
        tell(one, other)
    for number in range(3):
        assert not {value[:2] for value in record_at(number).siblings()} & replaced


def test_an_older_value_that_its_writer_had_missed_stays_hidden() -> None:
    """A node that was away writes over a key for a second, and has not yet heard of the value before."""
    wall = HandClock()
    away, other = (store_of(wall, horizon=0) for _ in range(2))
    away.actor, other.actor = 1, 2

    def tell(one: Store, another: Store) -> None:
        (record,) = one.records([(one.buckets.get(b"0"), b"k")]).values()
        another.merge_items([(record.digest, record.name, record.encoded)])

    put(away, b"k", b"first")
    tell(away, other)
    wall.now_ms += 1
    put(other, b"k", b"second")
    wall.now_ms += 1
    put(away, b"k", b"short", wall.now_ms + 1000)
    tell(away, other)
    wall.now_ms += 1000 + GRACE_MS
    collect_garbage(Collector(away, wall, HORIZON_MS))
    for one, another in ((other, away), (away, other)):
        tell(one, another)
        (record,) = another.records([(another.buckets.get(b"0"), b"k")]).values()
        assert record.value is None


def test_big_siblings_do_not_stop_collection() -> None:
    """Cause: what a page leaves was read again, as a request reads, and a page of big values is more than one
    request may read. The job ended with the error, and the node's stop with it. Cure: nothing is read again.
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
    # The newest has expired, and what it hid comes into sight: it stays.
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


def test_a_tombstone_is_remembered_until_the_horizon() -> None:
    """Deletes are remembered as long as a node may be away."""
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
    """Records of a retired space are garbage by their space alone."""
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
def test_readers_see_no_difference(
    found: list[versions.Value], floor_offset: int, horizon_offset: int
) -> None:
    """Whatever is collected, what is shown now stays as it was, and a stale copy changes nothing."""
    ordered = sorted(found, key=lambda value: (value.actor, value.stamp))
    entries = sorted(
        {value.actor: max(v.stamp for v in found if v.actor == value.actor) for value in found}.items()
    )
    stored = versions.encode(entries, ordered)
    flushed_at = timestamp_at(NOON + floor_offset)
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
    """Siblings are work for whoever reads: their number is a figure to watch. Values that nobody sees, of the
    past or expired, are none, and neither is a tombstone.
    """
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


def look(horizon: Horizon, minute: int, *, waiting: bool = False) -> int:
    return horizon.advance([True, True], NOON + minute * 60_000, has_waiting_hints=waiting)


def test_a_hint_now_and_then_does_not_keep_deletes_for_ever() -> None:
    """A full queue leaves one every few minutes, and it is delivered at once."""
    horizon = Horizon(HORIZON_MS, 60_000)
    for minute in range(60):
        look(horizon, minute, waiting=minute % 5 == 0)
    assert horizon.timestamp == timestamp_at(NOON + 59 * 60_000 - HORIZON_MS)


def test_nothing_is_forgotten_while_a_node_lacks_what_it_missed() -> None:
    """It is up, and its disk takes no hints; once it does it needs as long as after an absence."""
    horizon = Horizon(HORIZON_MS, 60_000)
    assert not any(look(horizon, minute, waiting=True) for minute in range(600))
    assert not any(look(horizon, minute) for minute in range(600, 630))
    assert look(horizon, 631)


def test_time_in_which_hints_wait_is_none_in_which_replicas_are_compared() -> None:
    """A node was cut off for weeks. Back, it takes no hints for 28 minutes, and exchanges leave it alone."""
    horizon = Horizon(HORIZON_MS, 60_000)
    assert not horizon.advance([True, False], NOON)
    stamps = [look(horizon, minute, waiting=minute < 28) for minute in range(1, 60)]
    assert next(minute for minute, timestamp in enumerate(stamps, 1) if timestamp) == 57


def test_who_has_slept_has_not_heard_of_what_came_meanwhile() -> None:
    """A machine was suspended for a night. As it goes on all others seem up still, and to have been for long;
    the deletes of the evening are older than the horizon, and it knows none of them.
    """
    horizon = Horizon(HORIZON_MS, 60_000)
    before = max(look(horizon, minute) for minute in range(60))
    assert before
    assert look(horizon, 60 + 3000) == before
    assert look(horizon, 60 + 3029) == before
    assert max(look(horizon, 60 + minute) for minute in range(3030, 3062)) > before


class Passing(HandClock):
    """Each look at it takes a moment."""

    def wall_ms(self) -> int:
        self.now_ms += 1
        return self.now_ms


@pytest.mark.parametrize("ended", ["deleted", "replaced", "expired"])
@pytest.mark.parametrize("by_deadline", [False, True])
@pytest.mark.parametrize("tags", [False, True])
def test_elements_of_a_key_that_ended_long_ago_are_no_part_of_the_next_one(
    ended: str, *, by_deadline: bool, tags: bool
) -> None:
    """A node that was off for weeks forgot what hid them before it had taken them all out."""
    wall = Passing()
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
