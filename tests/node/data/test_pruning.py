"""Pruning does not change how counters, collections and elements read, even after merges with stale
copies."""

from __future__ import annotations

import random
import struct
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sadik.errors import WrongType
from sadik.features.collections.pruning import prune_element
from sadik.features.collections.revival import with_new_head
from sadik.kernels import typed, versions
from sadik.kernels.reference import typed as reference_typed
from sadik.node.data.dot_source import DotSource
from sadik.node.data.pruning import expired_head, prune_key
from sadik.node.data.records import Record, RecordContainer
from tests.kernels.typed_cases import NOW, timestamp, typed_sets

DAY = 86_400_000


def reduced(data: bytes, now_ms: int = NOW, horizon: int = 0) -> bytes:
    ages = {"tombstone_horizon": horizon, "entry_horizon": horizon}
    return prune_key(data, *versions.decode(data), flushed_at=0, now_ms=now_ms, **ages)


def shown(data: bytes, now_ms: int = NOW) -> tuple:
    """What a reader sees. A key that does not exist has no expiry."""
    view = typed.look(data, 0, now_ms)
    must_be_visible = view.kind or view.value is not None or view.total is not None
    return view.kind, view.value, view.total, view.expires_at_ms if must_be_visible else -1


def is_possible(data: bytes) -> bool:
    """Whether the version set could occur in practice.

    A fold begins at its own timestamp, and a collection is created after its head's clear timestamp. A series
    has an actor of its own, so no head shares it.
    """
    values = versions.decode(data)[1]
    for value in values:
        if value.kind == typed.HEAD and any(
            (other.actor, other.kind) == (value.actor, typed.TOTAL) for other in values
        ):
            return False
        first, second = (int.from_bytes(value.payload[at : at + 8], "little") for at in (0, 8))
        if (value.actor, value.kind) == (typed.FOLD, typed.TOTAL) and first != value.stamp:
            return False
        if value.kind == typed.HEAD and value.payload[16] and second <= first:
            return False
    return True


@given(typed_sets().filter(is_possible))
def test_pruned_key_reads_as_before(data: bytes) -> None:
    left = reduced(data)
    assert shown(left) == shown(data)
    assert reduced(left) == left
    assert (
        typed.look(left, 0, NOW).cleared_at >= typed.look(data, 0, NOW).cleared_at
        or not versions.decode(data)[1]
    )
    # Merging with a replica that has not pruned yet resurrects nothing.
    assert shown(versions.merge(left, data)) == shown(data)


@pytest.mark.parametrize("later", [0, 1, 1 << 20])
def test_expiry_of_an_older_head_still_applies_to_a_concurrent_creation(later: int) -> None:
    """Two nodes have created the set, and only the first one has given it an expiry."""
    first = (NOW - 1000) << 16
    heads = [
        versions.Value(actor, at, 0, typed.HEAD, expiry, b"", struct.pack("<QQB", first - 1, at, typed.SET))
        for actor, at, expiry in ((10, first, NOW - 10), (11, first + later, -1))
    ]
    data = versions.encode([head[:2] for head in heads], heads)
    left = reduced(data)
    assert shown(data)[0] == shown(left)[0] == shown(versions.merge(left, data))[0] == 0
    assert reduced(left) == left
    assert not versions.decode(reduced(left, horizon=NOW << 16))[1]


@given(typed_sets(), st.integers(-4, 4).map(timestamp))
def test_pruned_element_reads_as_before(data: bytes, cleared_at: int) -> None:
    """Elements with a head or an expiry are pruned by ``prune_field``."""
    entries, values = versions.decode(data)
    lasting = [value._replace(expires_at_ms=-1) for value in values if value.kind != typed.HEAD]
    data = versions.encode(entries, lasting)
    ages = {"tombstone_horizon": 0, "entry_horizon": 0}
    left = prune_element(data, *versions.decode(data), cleared_at=cleared_at, **ages)
    before, after = (typed.look(encoded, cleared_at, NOW, True) for encoded in (data, left))
    assert (after.value, after.total) == (before.value, before.total)
    merged = typed.look(versions.merge(left, data), cleared_at, NOW, True)
    assert (merged.value, merged.total) == (before.value, before.total)


@given(typed_sets(), st.sampled_from([typed.SET, typed.HASH, typed.SORTED]))
def test_reopened_key_loses_to_every_newer_write(data: bytes, kind: int) -> None:
    last = max(versions.timestamp_max(data), typed.look(data, 0, NOW).cleared_at)
    deleted = versions.event(data, None, 99, last + 1, flags=versions.TOMBSTONE)
    cleared_at = typed.look(deleted, 0, NOW).cleared_at
    again = with_new_head(deleted, cleared_at, kind)
    view = typed.look(again, 0, NOW)
    assert (view.kind, view.cleared_at, view.value, view.total) == (kind, cleared_at, None, None)
    assert with_new_head(again, cleared_at, kind) == again
    # Other replicas may not have reopened the key yet, or may do so concurrently.
    assert versions.merge(again, deleted) == versions.merge(deleted, again) == again
    assert shown(reduced(again)) == shown(again)
    created = struct.pack("<QQB", cleared_at, cleared_at + 2, typed.SET)
    for newer in (
        versions.event(deleted, None, 5, cleared_at + 2, payload=b"v"),
        versions.event(deleted, None, 5, cleared_at + 2, flags=versions.TOMBSTONE),
        versions.event(deleted, None, 5, cleared_at + 2, kind=typed.HEAD, payload=created),
    ):
        assert shown(versions.merge(again, newer)) == shown(newer)


@pytest.mark.parametrize("seed", range(15))
def test_ended_series_fold_into_one_total_on_every_replica(seed: int) -> None:
    """Nodes fold independently, at any time, and the sum does not change."""
    rng = random.Random(seed)
    replicas, total, now_ms = [b""] * 3, 0, NOW
    for run in range(60):
        now_ms += rng.randrange(2 * DAY)
        node = rng.randrange(3)
        amount = rng.randint(-5, 9)
        # Each increment comes from a new run of a node, so it has a new actor.
        replicas[node] = typed.increment(replicas[node], 0, run + 1, now_ms << 16, amount)
        total += amount
        # The horizon promises that every replica has every write within ten days.
        replicas[:] = [versions.merge(replica, replicas[node]) for replica in replicas]
        node = rng.randrange(3)
        replicas[node] = reduced(replicas[node], now_ms, (now_ms - 10 * DAY) << 16)
    assert {typed.look(replica, 0, now_ms).total for replica in replicas} == {total}
    horizon = (now_ms - 10 * DAY) << 16
    assert len({reduced(replica, now_ms, horizon) for replica in replicas}) == 1
    assert len(versions.decode(reduced(replicas[0], now_ms, horizon))[1]) < 40


def test_an_expired_counter_stays_expired() -> None:
    """A node was cut off while the counter was live, and its increment arrives after the pruning."""
    counted = typed.increment(b"", 0, 1, timestamp(0), 7)
    payload = (0).to_bytes(8, "little") + timestamp(1).to_bytes(8, "little") + b"\0"
    (total,) = versions.decode(counted)[1]
    head = versions.Value(5, timestamp(1), 0, typed.HEAD, NOW + 10, b"", payload)
    values = sorted([total, head])
    counted = versions.encode([(value.actor, value.stamp) for value in values], values)
    late = typed.increment(counted, 0, 2, timestamp(5), 1)
    left = reduced(counted, NOW + 11)
    assert versions.is_dead(left)
    assert typed.look(versions.merge(left, late), 0, NOW + 11).total is None
    # Increments after the expiry count.
    again = typed.increment(left, typed.look(left, 0, NOW + 11).cleared_at, 2, timestamp(12), 1)
    assert typed.look(versions.merge(again, late), 0, NOW + 13).total == 1


def test_tombstone_is_purged_once_it_is_older_than_the_horizon() -> None:
    counted = typed.increment(b"", 0, 1, timestamp(0), 7)
    deleted = versions.event(counted, None, 1, timestamp(5), flags=versions.TOMBSTONE)
    assert versions.is_dead(deleted)
    assert versions.decode(reduced(deleted, horizon=timestamp(5)))[1]
    assert not versions.decode(reduced(deleted, horizon=timestamp(5) + 1))[1]
    element = versions.event(b"", None, 1, timestamp(5), flags=versions.TOMBSTONE)
    for horizon, kept in ((timestamp(5), 1), (timestamp(5) + 1, 0)):
        ages = {"tombstone_horizon": horizon, "entry_horizon": 0}
        left = prune_element(element, *versions.decode(element), cleared_at=timestamp(0), **ages)
        assert len(versions.decode(left)[1]) == kept


class Moment(DotSource):
    """A dot source with a fixed timestamp, for a single write."""

    def __init__(self, actor: int, at: int) -> None:
        super().__init__(actor, 0)
        self.at = at

    def timestamp_above(self, stored: int) -> int:
        return max(self.at, stored + 1)


class Elements(RecordContainer):
    """Reports every collection as empty, or every collection as non-empty."""

    def __init__(self, *, is_empty: bool) -> None:
        self.is_empty = is_empty

    def has_elements(self, record: Record) -> bool:
        return not self.is_empty


def key_of(stored: bytes, node: int, at: int) -> Record:
    address = {"bucket": b"0", "key": b"k", "name": b"\x010\x00k", "digest": bytes(16)}
    return Record(
        **address,
        encoded=stored,
        in_engine=b"",
        readable=True,
        flushed_at=0,
        now_ms=at >> 16,
        dot_source=Moment(node + 1, at),
    )


def change(record: Record, choice: int, amount: int) -> None:
    """Apply one client command, which may be refused."""
    soon_ms = NOW + 100 * amount
    record.container = Elements(is_empty=amount <= 2)
    with suppress(WrongType):
        match choice:
            case 0:
                record.put(b"%d" % amount, soon_ms if amount > 2 else -1)
            case 1:
                record.delete()
            case 2 | 3:
                record.add(amount)
            case 4 | 5:
                record.open(typed.HASH, soon_ms if amount > 3 else -1)
            case _:
                record.expire(soon_ms if amount > 1 else -1)


def seen(stored: bytes, now_ms: int) -> tuple:
    """What clients see of a key, without its timestamps."""
    kind, value, total, expires_at_ms = shown(stored, now_ms)
    return (kind, expires_at_ms) if kind else (value and value.payload, total, expires_at_ms)


def converged(replicas: list[bytes]) -> list[bytes]:
    return [versions.merge(versions.merge(*replicas[:2]), replicas[2])] * 3


@pytest.mark.parametrize("seed", range(8))
def test_cluster_with_pruning_shows_the_same_as_one_without(seed: int) -> None:
    """Writes spread with a delay. The nodes of one cluster prune, and those of its twin do not."""
    rng = random.Random(seed)
    for _ in range(40):
        twin, collected = [b""] * 3, [b""] * 3
        for now_ms in range(NOW, NOW + 10):
            node, other = rng.randrange(3), rng.randrange(3)
            choice, amount = rng.randrange(8), rng.randint(1, 5)
            for replicas in (twin, collected):
                record = key_of(replicas[node], node, now_ms << 16)
                change(record, choice, amount)
                replicas[node] = record.encoded
                replicas[other] = versions.merge(replicas[node], replicas[other])
            if rng.random() < 0.5 and typed.is_typed(collected[other]):
                collected[other] = reduced(collected[other], now_ms)
            assert [seen(encoded, now_ms) for encoded in collected] == [
                seen(encoded, now_ms) for encoded in twin
            ]
        twin, collected = converged(twin), converged(collected)
        for now_ms in range(NOW + 50, NOW + 600, 100):
            assert [seen(encoded, now_ms) for encoded in collected] == [
                seen(encoded, now_ms) for encoded in twin
            ]
            node = rng.randrange(3)
            if typed.is_typed(collected[node]):
                collected[node] = reduced(collected[node], now_ms)


def test_the_shortcut_for_an_expired_counter_spares_the_totals_of_other_replicas() -> None:
    """Another replica may know a later expiry."""
    first = (NOW - 1000) << 16

    def head(at: int, expiry: int) -> bytes:
        value = versions.Value(10, at, 0, typed.HEAD, expiry, b"", typed.head_payload(0, 0, 0))
        return versions.encode([value[:2]], [value])

    counter = typed.increment(b"", 0, 7, first, 5 * 10**17)
    data = versions.merge(counter, head(first + 1, NOW - 10))
    left = expired_head(data, *versions.decode(data), 0, NOW)
    assert left == reduced(data)
    prolonged = versions.merge(data, head(first + 2, NOW + DAY))
    assert shown(versions.merge(left, prolonged)) == shown(prolonged) != shown(data)


@pytest.mark.parametrize("twin", [typed, reference_typed])
@pytest.mark.parametrize(("created_ms", "cleared_at_ms"), [(NOW - 10, NOW - 100), (NOW - 200, 0)])
def test_a_collection_that_is_created_after_an_unseen_expiry_renews_no_old_elements(
    twin, created_ms, cleared_at_ms
):
    """The writer was on the side of a network partition that had no replica."""

    def head(actor, created_ms, expiry_ms):
        payload = typed.head_payload(0, created_ms << 16, typed.HASH)
        value = versions.Value(actor, (created_ms + 1) << 16, 0, typed.HEAD, expiry_ms, b"", payload)
        return versions.encode([value[:2]], [value])

    merged = versions.merge(head(10, NOW - 1000, NOW - 100), head(11, created_ms, NOW + DAY))
    for data in (merged, reduced(merged)):
        assert twin.look(data, 0, NOW)[:3] == (typed.HASH, NOW + DAY, cleared_at_ms << 16)
    # Until the replicas have confirmed the expiry, the old elements are only hidden.
    assert twin.look(merged, 0, 0).cleared_at == 0


@pytest.mark.parametrize("twin", [typed, reference_typed])
@pytest.mark.parametrize(
    ("kind", "expiry_ms"), [(0, NOW + DAY), (0, -1), (typed.HASH, NOW + DAY), (typed.HASH, -1)]
)
def test_tombstone_of_an_expiry_hides_as_much_as_its_head_despite_a_later_creation(twin, kind, expiry_ms):
    """Another replica may still hold what was written between the head and its expiry."""

    def head(actor, created, expiry_ms):
        value = versions.Value(
            actor, created, 0, typed.HEAD, expiry_ms, b"", typed.head_payload(0, created, kind)
        )
        return versions.encode([value[:2]], [value])

    expired, new = head(10, timestamp(-1000), NOW - 100), head(11, timestamp(-10), expiry_ms)
    for old in (expired, reduced(expired)):
        merged = versions.merge(old, new)
        for data in (merged, reduced(merged)):
            assert twin.look(data, 0, NOW).cleared_at >= timestamp(-100)
            assert twin.look(data, 0, NOW).kind == kind


@pytest.mark.parametrize("twin", [typed, reference_typed])
@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("base", [b"", b"5"])
@pytest.mark.parametrize("had_ttl", [False, True])
def test_the_tombstone_of_a_counter_gives_way_to_a_concurrent_renewal(twin, is_deleted, base, had_ttl):
    """A delete before the tombstone's head still counts."""
    first = key_of(b"", 0, timestamp(-900))
    if base:
        first.put(base)
    first.add(1)
    if had_ttl:
        first.expire(NOW + DAY)
    early, late = key_of(first.encoded, 1, timestamp(-800)), key_of(first.encoded, 2, timestamp(-700))
    if is_deleted:
        early.delete()
        early.add(2)
    early.expire(NOW - 100)
    late.expire(NOW + DAY)
    assert versions.is_dead(reduced(early.encoded))
    merged = versions.merge(reduced(early.encoded), late.encoded)
    for data in (merged, reduced(merged)):
        view = twin.look(data, 0, NOW)
        expected = (None, b"") if is_deleted else (1, base)
        assert (view.total, view.value.payload if view.value else b"") == expected


@pytest.mark.parametrize("kind", [0, typed.HASH])
def test_concurrent_expiries_read_alike_in_both_kernels_and_after_pruning(kind):
    rng = random.Random(1)
    for _ in range(3000):
        values = []
        for actor in range(10, 10 + rng.randint(2, 4)):
            created = timestamp(rng.randint(-12, 0))
            payload = typed.head_payload(rng.choice((0, timestamp(-13))), created, kind)
            written = created + rng.choice((0, actor, (2 << 16) + actor))
            expiry = rng.choice((-1, NOW + DAY, *((written >> 16) + ms for ms in (0, 1, 3))))
            values.append(versions.Value(actor, written, 0, typed.HEAD, expiry, b"", payload))
        if rng.random() < 0.5:
            at, dead = rng.randint(-14, -6), rng.choice(((0, 0), (versions.TOMBSTONE, typed.EXPIRED)))
            expiry = rng.choice((-1, NOW + at + 2, NOW + 2))
            flushed_at = rng.choice((b"", timestamp(at - 3).to_bytes(8, "little"))) if dead[0] else b""
            values.append(
                versions.Value(20, timestamp(at) + 20, *dead, expiry, flushed_at, b"" if dead[0] else b"5")
            )
        for actor in range(30, 30 if kind else 33):
            since = timestamp(rng.randint(-13, 0)) + actor
            payload = since.to_bytes(8, "little") + (1 << actor).to_bytes(16, "little")
            values.append(versions.Value(actor, since, 0, typed.TOTAL, -1, b"", payload))
        data = versions.encode([value[:2] for value in values], values)
        for now_ms in (NOW, NOW + 4):
            assert typed.look(data, 0, now_ms) == reference_typed.look(data, 0, now_ms)
            assert shown(reduced(data), now_ms) == shown(data, now_ms)
            assert typed.look(reduced(data), 0, now_ms).cleared_at >= typed.look(data, 0, NOW).cleared_at
