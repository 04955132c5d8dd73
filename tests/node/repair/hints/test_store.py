"""The hint store never evicts or silently loses a hint, and counts the removal of each hint once."""

from __future__ import annotations

import errno
import random
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sadik.errors import CorruptRecord, LimitReached, StorageFailed, StorageFull
from sadik.ids import NodeId
from sadik.kernels import digest, versions
from sadik.node.repair.hints.records import Hint, OwnerRange, decode
from sadik.node.repair.hints.store import OWNERS_MAX, HintStore
from sadik.sim.runtime.files import CrashPoint, Fault, SimFiles
from sadik.storage.engine import Engine
from sadik.storage.log_engine import LogEngine
from sadik.storage.memory_engine import MemoryEngine
from tests.clocks import NOON, HandClock
from tests.node.hint_cases import (
    AGE_MS,
    B,
    C,
    add_keys,
    balance,
    item_of,
    key_of,
    name_of,
    open_log,
    set_of,
    store_on,
    take_all,
)


@pytest.fixture
def wall() -> HandClock:
    return HandClock()


@pytest.fixture(params=["memory", "log"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    """The engine that holds the hints, in memory or on disk."""
    opened = MemoryEngine() if request.param == "memory" else LogEngine.open(f"{tmp_path}/hints")
    yield opened
    opened.close()


@pytest.fixture
def store(engine: Engine, wall: HandClock) -> HintStore:
    return store_on(engine, wall)


# Adding


def test_hint_encoding_is_pinned():
    """Hints that the previous version wrote are delivered after an upgrade."""
    hint = Hint(NodeId("n2"), bytes(range(16)), b"name", b"set", True, NOON, b"place")
    value = hint.encode()
    assert value.hex() == "01030200" + "0068e5cf8b010000" + bytes(range(16)).hex() + b"n2set".hex()
    assert decode(value, b"name", b"place") == hint
    owner_range = OwnerRange(NodeId("n2"))
    assert (owner_range.key_space, owner_range.set_space) == (1414810862, 1414810863)
    assert owner_range.hint_digest(bytes(range(16))).hex() == "fb0001020304050639b006bd8203f101"
    assert owner_range.key_only_template(NOON) == hint._replace(set=b"", digest=bytes(16)).encode()


def test_repeated_key_only_hint_is_stored_once_and_causes_no_write(store, engine):
    """A million writes to one key leave one small hint. The owner gets the version set as of the delivery."""
    add_keys(store, B, [1, 2])
    before = engine.statistics().stored_bytes
    for _ in range(3):
        add_keys(store, B, [2, 1, 2])
    assert engine.statistics().stored_bytes == before
    assert store.statistics().stored == store.statistics().present == 2


def test_a_key_repeated_in_a_batch_counts_once(store):
    add_keys(store, B, [1, 2, 1, 3, 3, 3])
    assert store.statistics().stored == store.statistics().present == 3
    assert sorted(hint.name for hint in take_all(store, B)) == [name_of(1), name_of(2), name_of(3)]


def test_ticket_covers_hints_that_already_existed(store):
    """A caller that adds a key again must also wait for the fsync of its first hint."""
    ticket = add_keys(store, B, [1])
    assert add_keys(store, B, [1]) == ticket
    assert add_keys(store, B, []) == ticket
    assert store.add_sets(C, [item_of(1)]) > ticket


def test_hint_contains_all_that_its_delivery_needs(store):
    """Its address, digest and version set. A key-only hint instead has a flag to send the local version
    set."""
    add_keys(store, B, [1])
    store.add_sets(B, [item_of(2)])
    hints = sorted(take_all(store, B), key=lambda hint: hint.name)
    assert [(hint.owner, hint.digest, hint.name) for hint in hints] == [
        (B, key_of(1), name_of(1)),
        (B, key_of(2), name_of(2)),
    ]
    assert [(hint.set, hint.local) for hint in hints] == [(b"", True), (set_of(2), False)]
    assert [hint.stored_ms for hint in hints] == [NOON, NOON]


def test_hints_are_kept_per_owner(store):
    """Two nodes may miss the same key. Each has its own hint, and a delivery to one does not affect the
    other."""
    add_keys(store, B, [1, 2])
    add_keys(store, C, [2, 3])
    assert sorted(hint.name for hint in take_all(store, C)) == [name_of(2), name_of(3)]
    store.delivered(take_all(store, B))
    assert {owner: summary.hints for owner, summary in store.owners().items()} == {C: 2}


def test_sets_for_one_key_are_merged(store):
    """A fallback that gets two writes keeps both, and returns their merge to reads and deliveries."""
    first, second = item_of(1, actor=1), item_of(1, actor=2, timestamp=2)
    store.add_sets(B, [first])
    store.add_sets(B, [second, first])
    merged = versions.merge(first[2], second[2])
    assert store.sets_for([key_of(1), key_of(2)]) == [merged, b""]
    assert [hint.set for hint in take_all(store, B)] == [merged]
    assert store.statistics().stored == 1


def test_reads_merge_the_version_sets_of_all_owners(store):
    """A fallback accepts writes for any node that is down, and a read must see all of them."""
    first, second = item_of(1, actor=1), item_of(1, actor=2, timestamp=2)
    store.add_sets(B, [first])
    store.add_sets(C, [second, item_of(2)])
    assert store.sets_for([key_of(1), key_of(2)]) == [versions.merge(first[2], second[2]), set_of(2)]


def test_key_only_hint_and_version_set_combine_into_one_hint(store):
    """A fallback may become a primary of the key. The owner needs the writes from both roles."""
    store.add_sets(B, [item_of(1)])
    add_keys(store, B, [1])
    add_keys(store, B, [2])
    store.add_sets(B, [item_of(2)])
    assert [(hint.set, hint.local) for hint in sorted(take_all(store, B), key=lambda hint: hint.name)] == [
        (set_of(1), True),
        (set_of(2), True),
    ]
    assert store.owners()[B].sets == 2
    assert balance(store) == 0


def test_malformed_version_set_is_refused_before_anything_is_stored(store):
    """The batch is atomic. The sender gets an error, and does not count this node towards its quorum."""
    for bad in (b"", b"rubbish"):
        with pytest.raises(CorruptRecord):
            store.add_sets(B, [item_of(1), (key_of(2), name_of(2), bad)])
    assert store.statistics().stored == 0


def test_invalid_node_id_is_refused(store):
    """It comes from another node's packet."""
    for owner in ("", "n" * 256):
        with pytest.raises(ValueError, match="1 to 255 bytes"):
            store.add_sets(NodeId(owner), [item_of(1)])


def test_batch_beyond_the_read_limit_is_added_in_parts(store, monkeypatch):
    """Adding keys reads their existing hints, whose version sets must not fill the memory."""
    monkeypatch.setattr("sadik.node.repair.hints.store.READ_BYTES_MAX", 100)
    store.add_sets(B, [item_of(number) for number in range(0, 20, 2)])
    add_keys(store, B, range(20))
    hints = take_all(store, B)
    assert len(hints) == 20
    assert all(hint.local for hint in hints)
    assert store.sets_for([key_of(number) for number in range(4)]) == [set_of(0), b"", set_of(2), b""]


def test_the_longest_name_has_a_hint(store):
    """A hint must stay within the engine's size limits."""
    name = digest.address_name(b"b" * 255, b"k" * 65535)
    key = digest.digest(name)
    store.add_keys(B, 1, key, name, bytes(8), len(name).to_bytes(8, "little"))
    store.add_sets(C, [(key, name, set_of(1))])
    assert [hint.name for hint in take_all(store, B) + take_all(store, C)] == [name, name]


# Limits


def test_a_full_store_refuses_and_evicts_nothing(engine, wall):
    """Hints that were accepted for a down node are not dropped in favor of later ones."""
    store = store_on(engine, wall, bytes_max=1000)
    add_keys(store, B, [1, 2, 3])
    before = store.statistics()
    with pytest.raises(LimitReached):
        add_keys(store, B, range(12))
    with pytest.raises(LimitReached):
        store.add_sets(C, [item_of(number) for number in range(12)])
    assert store.statistics() == before
    assert store.owners().keys() == {B}
    add_keys(store, B, [1])
    assert len(take_all(store, B)) == 3


def test_full_store_accepts_hints_again_after_a_delivery(engine, wall):
    store = store_on(engine, wall, bytes_max=4000)
    with pytest.raises(LimitReached):  # noqa: PT012
        for number in range(1000):
            add_keys(store, B, [number])
    with pytest.raises(LimitReached):
        add_keys(store_on(engine, wall, bytes_max=4000), B, [number])
    assert store.delivered(take_all(store, B)) == number
    assert store.statistics().bytes == 0
    add_keys(store, B, [number])


def test_number_of_owners_is_limited(wall):
    """Reads and metrics iterate over all owners."""
    store = store_on(MemoryEngine(), wall)
    for number in range(OWNERS_MAX):
        add_keys(store, NodeId(f"n{number}"), [1])
    with pytest.raises(LimitReached):
        add_keys(store, B, [1])
    store.delivered(take_all(store, NodeId("n7")))
    add_keys(store, B, [1])


def test_a_full_disk_refuses_new_hints_and_keeps_the_others(wall):
    """Removals free space, and are written to the disk reserve. If even that is full, the remaining hints are
    delivered again."""
    files = SimFiles()
    store = store_on(open_log(files, wall), wall)
    add_keys(store, B, [1, 2])
    files.inject(Fault("write", 28, "*", 0, 1))
    with pytest.raises(StorageFull):
        add_keys(store, B, [3])
    hints = take_all(store, B)
    files.inject(Fault("write", 28, "*", 1, 1))
    with pytest.raises(StorageFull):
        store.delivered(hints)
    assert (store.statistics().delivered, store.statistics().present, balance(store)) == (1, 1, 0)
    assert store.delivered(take_all(store, B)) == 1


# Delivery


def test_a_hint_stays_until_it_is_delivered(store):
    """Taking a hint does not remove it, so the number of copies never falls."""
    add_keys(store, B, [1, 2, 3])
    hints = take_all(store, B)
    assert take_all(store, B) == []
    store.release(hints)
    again = take_all(store, B)
    assert again == hints
    assert store.delivered(again) == 3
    assert store.owners() == {}


def test_delivery_reported_twice_counts_once(store):
    """A late reply to the first attempt must not remove a hint that was added since."""
    add_keys(store, B, [1])
    hints = take_all(store, B)
    assert store.delivered(hints) == 1
    add_keys(store, B, [1])
    assert store.delivered(hints) == 0
    assert store.statistics().present == 1
    assert balance(store) == 0


@pytest.mark.parametrize("kind", ["key", "set"])
def test_a_hint_added_during_its_delivery_stays(store, kind):
    """The owner missed the newer write too, and the version set in flight lacks it."""

    def add(timestamp: int) -> None:
        if kind == "key":
            add_keys(store, B, [1, 2])
        else:
            store.add_sets(B, [item_of(1, actor=timestamp, timestamp=timestamp), item_of(2)])

    add(1)
    hints = take_all(store, B)
    other = [hint for hint in hints if hint.name == name_of(2)]
    if kind == "key":
        add_keys(store, B, [1])
    else:
        store.add_sets(B, [item_of(1, actor=2, timestamp=2)])
    assert store.delivered(hints) == len(other) == 1
    assert [hint.name for hint in take_all(store, B)] == [name_of(1)]


def test_pages_are_bounded_in_hints_and_in_bytes(store):
    """Deliveries are throttled page by page, so a page must be bounded."""
    store.add_sets(B, [item_of(number) for number in range(9)])
    assert len(store.take(B, b"", 4, 1 << 20).hints) == 4
    assert len(store.take(B, b"", 8, 1).hints) == 0
    (hint,) = store.take(B, store.take(B, b"", 4, 1 << 20).after, 8, 1).hints
    assert hint.owner == B


def test_owners_that_share_a_digest_range_get_only_their_own_hints(store):
    """A range is identified by a one-byte prefix, so some of 300 nodes share one."""
    by_prefix: dict[bytes, NodeId] = {}
    for number in range(300):
        node = NodeId(f"n{number}")
        if OwnerRange(node).first in by_prefix:
            break
        by_prefix[OwnerRange(node).first] = node
    twin = by_prefix[OwnerRange(node).first]
    add_keys(store, node, [1, 2, 3])
    add_keys(store, twin, [2, 4])
    assert sorted(hint.name for hint in take_all(store, twin)) == [name_of(2), name_of(4)]
    assert sorted(hint.name for hint in take_all(store, node)) == [name_of(1), name_of(2), name_of(3)]


def test_key_with_a_colliding_hint_digest_is_refused(store):
    """Finding two such keys takes 2**60 hashes. Even then, the first key's hint is unchanged."""
    twin = key_of(1)[:15] + bytes((key_of(1)[15] ^ 1,))
    store.add_sets(B, [item_of(1)])
    with pytest.raises(LimitReached):
        store.add_sets(B, [(twin, name_of(2), set_of(2))])
    with pytest.raises(LimitReached):
        store.add_keys(B, 1, twin, name_of(2), bytes(8), len(name_of(2)).to_bytes(8, "little"))
    assert store.sets_for([key_of(1), twin]) == [set_of(1), b""]
    assert [hint.set for hint in take_all(store, B)] == [set_of(1)]
    assert balance(store) == 0


def test_listener_is_notified_when_hints_with_version_sets_are_removed(store):
    """Writes that this node issued as a fallback under its old actor may now be in none of its stores.
    Key-only hints hold no such writes."""
    events: list[int] = []
    store.on_sets_removed = lambda: events.append(store.statistics().present)
    add_keys(store, B, [1])
    store.add_sets(C, [item_of(2)])
    assert store.has_sets
    store.delivered(take_all(store, B))
    assert events == []
    store.delivered(take_all(store, C))
    assert events == [0]
    assert not store.has_sets


# Expiry


def test_expired_hint_is_never_delivered(store, wall):
    """T1: its value may have been deleted since, and the tombstone purged."""
    add_keys(store, B, [1])
    wall.now_ms += 1000
    add_keys(store, B, [1, 2])
    wall.now_ms = NOON + AGE_MS
    assert [hint.name for hint in take_all(store, B)] == [name_of(2)]
    assert (store.statistics().expired, balance(store)) == (1, 0)


def test_new_value_resets_the_age_of_a_hint(store, wall):
    """With all primaries down, the hint is the only copy of a write that was just acknowledged. That also
    holds if an older value remains as its sibling."""
    old, blind = set_of(1, timestamp=5), versions.event(set_of(2, timestamp=5), (), 9, 6, payload=b"beside")
    new = versions.event(old, None, 9, 6, payload=b"new")
    store.add_sets(B, [(key_of(1), name_of(1), old), (key_of(2), name_of(2), set_of(2, timestamp=5))])
    wall.now_ms += AGE_MS - 1
    store.add_sets(B, [(key_of(1), name_of(1), new), (key_of(2), name_of(2), blind)])
    wall.now_ms += 1
    while store.expire():
        pass
    assert store.sets_for([key_of(1), key_of(2)]) == [new, versions.merge(set_of(2, timestamp=5), blind)]
    wall.now_ms += AGE_MS - 1
    assert take_all(store, B) == []
    assert (store.statistics().expired, balance(store)) == (2, 0)


def test_expiry_scans_only_when_a_hint_can_have_expired(store, wall, engine, monkeypatch):
    """Scanning millions of hints every second would take all of the store's time."""
    scans: list[bytes] = []
    scan = engine.scan
    monkeypatch.setattr(engine, "scan", lambda *arguments: scans.append(arguments[0]) or scan(*arguments))
    add_keys(store, B, [1])
    wall.now_ms += 1000
    add_keys(store, B, [2])
    wall.now_ms = NOON + AGE_MS - 1
    assert store.expire() is False
    assert scans == []
    wall.now_ms += 1
    while store.expire():
        pass
    assert (store.statistics().expired, store.statistics().present) == (1, 1)
    assert store.owners()[B].oldest_ms == NOON + 1000
    scans.clear()
    assert store.expire() is False
    assert scans == []


def test_expiry_skips_hints_that_are_being_delivered(store, wall):
    """The hint would be counted twice. The reply removes it, or else the next round does."""
    add_keys(store, B, [1])
    hints = take_all(store, B)
    wall.now_ms += AGE_MS
    while store.expire():
        pass
    assert store.delivered(hints) == 1
    assert (store.statistics().expired, balance(store)) == (0, 0)


def test_hints_added_during_an_expiry_round_expire_too(store, wall):
    """The oldest time that a round computes must include hints that were added behind its cursor."""
    add_keys(store, B, range(300))
    wall.now_ms += AGE_MS
    assert store.expire()
    add_keys(store, C, [1])
    add_keys(store, B, [1000])
    while store.expire():
        pass
    assert {owner: summary.oldest_ms for owner, summary in store.owners().items()} == {
        B: NOON + AGE_MS,
        C: NOON + AGE_MS,
    }
    wall.now_ms += AGE_MS
    while store.expire():
        pass
    assert store.statistics().expired == 302


# Damage


def damage(directory: Path, needle: bytes) -> None:
    """Flip a bit in every record that has these bytes."""
    for path in directory.rglob("*"):
        if path.is_file():
            content = path.read_bytes()
            at = -1
            while (at := content.find(needle, at + 1)) >= 0:
                with path.open("r+b") as file:
                    file.seek(at)
                    file.write(bytes((needle[0] ^ 1,)))


@pytest.mark.parametrize("kind", ["key", "set"])
def test_z16_a_corrupt_hint_is_dropped_once_and_the_others_are_delivered(tmp_path, wall, kind):
    """Scylla retried a corrupt segment forever. The loss is reported, so that anti-entropy repairs it."""
    engine = LogEngine.open(f"{tmp_path}/hints")
    store = store_on(engine, wall)
    events: list[str] = []
    store.on_sets_removed = lambda: events.append("whole")
    if kind == "key":
        add_keys(store, B, range(5))
    else:
        store.add_sets(B, [item_of(number) for number in range(5)])
    assert store.losses == 0
    damage(tmp_path, name_of(3))
    hints = take_all(store, B)
    assert sorted(hint.name for hint in hints) == [name_of(number) for number in (0, 1, 2, 4)]
    losses = store.losses
    assert losses > 0
    store.release(hints)
    assert len(take_all(store, B)) == 4
    assert (store.statistics().dropped, store.statistics().present, balance(store)) == (1, 4, 0)
    assert events == ([] if kind == "key" else ["whole"])
    assert store.losses == losses
    engine.close()


def test_corrupt_hint_is_replaced_by_a_new_hint_for_its_key(tmp_path, wall):
    """Disk corruption must not cause the new hint to be refused."""
    engine = LogEngine.open(f"{tmp_path}/hints")
    store = store_on(engine, wall)
    add_keys(store, B, range(4))
    store.add_sets(C, [item_of(1)])
    damage(tmp_path, name_of(1))
    add_keys(store, B, [0, 1, 1, 5])
    store.add_sets(C, [item_of(1, actor=2)])
    assert sorted(hint.name for hint in take_all(store, B)) == [name_of(n) for n in (0, 1, 2, 3, 5)]
    assert store.sets_for([key_of(1)]) == [set_of(1, actor=2)]
    assert (store.statistics().stored, store.statistics().dropped, balance(store)) == (8, 2, 0)
    assert store.losses > 0
    engine.close()


def test_reads_skip_a_corrupt_hint_when_the_engine_cannot_write(wall):
    """A failed fsync stops all writes, but a read needs none. The hint is counted until the next delivery
    drops it. The node that issued its version set must use a new actor from now on."""
    files = SimFiles()
    engine = open_log(files, wall)
    store = store_on(engine, wall)
    store.add_sets(C, [item_of(1), item_of(2)])
    events: list[str] = []
    store.on_sets_removed = lambda: events.append("whole")
    (path,) = (path for path in files.paths() if name_of(1) in files.content(path))
    files.damage(path, files.content(path).find(name_of(1)), b"?")
    files.inject(Fault("sync", errno.EIO, "*", 0, 1))
    with pytest.raises(StorageFailed):
        engine.sync()
    assert store.sets_for([key_of(1), key_of(2)]) == [b"", set_of(2)]
    assert events == ["whole"]
    with pytest.raises(StorageFailed):
        store.add_sets(C, [item_of(1, actor=2)])
    assert (store.statistics().present, balance(store)) == (2, 0)
    assert store.losses > 0
    files.kill()
    store = store_on(open_log(files, wall, 2), wall)
    assert store.sets_for([key_of(1), key_of(2)]) == [b"", set_of(2)]
    assert [hint.set for hint in take_all(store, C)] == [set_of(2)]
    assert (store.statistics().present, balance(store)) == (1, 0)


def test_hints_without_a_known_owner_are_removed_at_startup(wall):
    """The hint is unreadable, and no readable hint in its space names the owner, so it can never be
    delivered."""
    engine = MemoryEngine()
    engine.put(key_of(1), name_of(1), b"not a hint", 4711)
    add_keys(store_on(engine, wall), B, [1, 2])
    engine.put(key_of(1), name_of(1), b"not a hint", 4711)
    store = store_on(engine, wall)
    assert (engine.count(4711), store.losses) == (0, 1)
    assert (store.statistics().present, balance(store)) == (2, 0)


@pytest.mark.parametrize("clean", [True, False], ids=["closed", "killed"])
def test_hints_lost_in_a_damaged_region_are_reported(wall, clean):
    """If even their digests are lost, the hints are unknown, and anti-entropy compares everything."""
    files = SimFiles()
    engine = open_log(files, wall)
    store = store_on(engine, wall)
    add_keys(store, B, range(20))
    engine.sync()
    add_keys(store, B, range(20, 40))
    if clean:
        engine.close()
    else:
        files.kill()
    for path in files.paths():
        at = files.content(path).find(name_of(7))
        if at >= 0:
            files.damage(path, at - 48, bytes(500))
    store = store_on(open_log(files, wall, 2), wall)
    remaining = take_all(store, B)
    assert store.losses > 0
    assert 0 < len(remaining) < 40
    # The index of a closed segment still has their digests. Without it they are unknown.
    assert (store.statistics().dropped == 40 - len(remaining)) is clean
    assert balance(store) == 0
    assert store.delivered(remaining) == len(remaining)
    assert store.statistics().present == 0


# Accounting


def test_owners_are_known_after_a_restart(engine, wall):
    """Each hint names its owner, so no other record has to survive with it. This includes owners whose hint
    digests share their first byte."""
    nodes = [NodeId(f"n{number}") for number in range(40)]
    assert len({OwnerRange(node).first for node in nodes}) < len(nodes)
    store = store_on(engine, wall)
    for number, node in enumerate(nodes):
        add_keys(store, node, range(1 + number))
    store.add_sets(C, [item_of(number) for number in range(3)])
    store.delivered(take_all(store, nodes[7]))
    owners = store.owners()
    store = store_on(engine, wall)
    assert store.owners() == owners
    assert nodes[7] not in owners
    assert owners[C].sets == owners[C].hints == 3
    assert store.has_sets
    assert store.sets_for([key_of(1)]) == [set_of(1)]
    assert store.statistics().stored == store.statistics().present == sum(range(1, 41)) - 8 + 3


def test_hints_from_before_a_restart_expire(engine, wall):
    """Only the hints themselves store their age, so the first expiry round scans all of them."""
    store = store_on(engine, wall)
    add_keys(store, B, range(500))
    wall.now_ms += 1000
    add_keys(store, B, range(500, 1000))
    add_keys(store, C, [1])
    wall.now_ms = NOON + AGE_MS
    store = store_on(engine, wall)
    while store.expire():
        pass
    assert (store.statistics().expired, store.statistics().present) == (500, 501)
    assert {owner: summary.oldest_ms for owner, summary in store.owners().items()} == {
        B: NOON + 1000,
        C: NOON + 1000,
    }
    assert store.losses == 500, "replicas are compared for what expired"


def test_directory_in_the_old_ledger_format_opens_with_all_hints(tmp_path, wall):
    """Commit 470053b kept totals and owners in a record of their own, the ledger. Its ``HintStore`` wrote
    this directory: keys 0 to 19 for B, sets of 0 and 30 for B and of 1 and 2 for C; then 7 was delivered.
    """
    shutil.copytree(Path(__file__).parent / "hints_with_ledger", tmp_path / "hints")
    for _ in range(2):
        engine = LogEngine.open(f"{tmp_path}/hints")
        store = store_on(engine, wall)
        hints = take_all(store, B)
        assert {hint.name for hint in hints} == {name_of(n) for n in (*range(7), *range(8, 20), 30)}
        assert {hint.name: hint.set for hint in hints if hint.set} == {
            name_of(0): set_of(0),
            name_of(30): set_of(30),
        }
        assert [hint.name for hint in hints if not hint.local] == [name_of(30)]
        assert {hint.name: hint.set for hint in take_all(store, C)} == {
            name_of(1): set_of(1),
            name_of(2): set_of(2),
        }
        assert (store.statistics().stored, store.statistics().present, store.losses) == (22, 22, 0)
        assert engine.statistics().keys == 22, "the ledger is gone"
        engine.close()


actions = st.lists(
    st.one_of(
        st.tuples(st.just("keys"), st.sampled_from([B, C]), st.lists(st.integers(0, 12), max_size=6)),
        st.tuples(st.just("sets"), st.sampled_from([B, C]), st.lists(st.integers(0, 12), max_size=4)),
        st.tuples(st.just("take"), st.sampled_from([B, C]), st.integers(1, 5)),
        st.tuples(st.just("delivered"), st.just(B), st.integers(0, 3)),
        st.tuples(st.just("release"), st.just(B), st.integers(0, 3)),
        st.tuples(st.just("expire"), st.just(B), st.just(0)),
        st.tuples(st.just("later"), st.just(B), st.integers(1, AGE_MS)),
        st.tuples(st.just("restart"), st.just(B), st.booleans()),
    ),
    max_size=25,
)


@pytest.mark.parametrize("kind", ["memory", "log"])
@given(actions)
@settings(max_examples=60)
def test_h1_every_hint_is_accounted_for(kind, script):
    """After any sequence of actions, the balance is zero and the stored hints match a model."""
    wall, files = HandClock(), SimFiles()
    engine: Engine = MemoryEngine() if kind == "memory" else open_log(files, wall)
    store = store_on(engine, wall)
    model: dict[tuple[NodeId, bytes], int] = {}
    taken: list[tuple[list[Any], set[Any]]] = []
    for number, (action, owner, argument) in enumerate(script):
        if action in ("keys", "sets"):
            if action == "keys":
                add_keys(store, owner, argument)
            else:
                store.add_sets(owner, [item_of(key, actor=number + 1) for key in argument])
            for key in argument:
                model.setdefault((owner, key_of(key)), wall.now_ms)
                for _, touched in taken:
                    touched.add((owner, key_of(key)))
        elif action == "take":
            hints = store.take(owner, b"", argument, 1 << 20).hints
            assert all(model[owner, hint.digest] > wall.now_ms - AGE_MS for hint in hints)
            taken.append((list(hints), set()))
        elif action in ("delivered", "release") and taken:
            hints, touched = taken.pop(argument % len(taken))
            if action == "release":
                store.release(hints)
            else:
                gone = [hint for hint in hints if (hint.owner, hint.digest) not in touched]
                assert store.delivered(hints) == len(gone)
                for hint in gone:
                    del model[hint.owner, hint.digest]
        elif action == "expire":
            while store.expire():
                pass
        elif action == "later":
            wall.now_ms += argument
        elif action == "restart" and isinstance(engine, LogEngine):
            before = store.owners()
            if argument:
                engine.close()
            else:
                files.kill()
            taken.clear()
            engine = open_log(files, wall, number + 2)
            store = store_on(engine, wall)
            assert {node: summary.hints for node, summary in store.owners().items()} == {
                node: summary.hints for node, summary in before.items()
            }
        assert balance(store) == 0
        found = {
            (node, decode(entry.value).digest)
            for node in store.owners()
            for entry in engine.scan(b"", b"\xff" * 16, 1000)
            if entry.space & ~1 == OwnerRange(node).key_space
        }
        # Expired hints are removed lazily.
        old = {key for key, stored_ms in model.items() if stored_ms <= wall.now_ms - AGE_MS}
        assert set(model) - old <= found <= set(model)
        for key in old - found:
            del model[key]
        assert store.statistics().present == len(found)
    engine.close()


@pytest.mark.parametrize("cut", [False, True], ids=["kill", "power cut"])
def test_h1_holds_after_any_crash(cut, wall):
    """Crash at a random disk operation. Accepted hints survive a kill, and the balance is zero after both a
    kill and a power cut."""
    for seed in range(40):
        rng = random.Random(seed)
        files = SimFiles()
        engine = open_log(files, wall, segment_bytes=4096)
        store = store_on(engine, wall)
        accepted: set[bytes] = set()
        durable: set[bytes] = set()
        in_flight: set[bytes] = set()
        files.crash_before(len(files.trace) + rng.randrange(1, 40), taken=rng.choice((0, 1, 47, 48, 200)))
        try:
            for _ in range(40):
                numbers = [rng.randrange(60) for _ in range(5)]
                in_flight = {key_of(number) for number in numbers}
                if rng.random() < 0.2:
                    engine.sync()
                    durable = set(accepted)
                elif rng.random() < 0.6:
                    add_keys(store, B, numbers)
                    accepted |= in_flight
                else:
                    hints = store.take(B, b"", 4, 1 << 20).hints
                    in_flight = {hint.digest for hint in hints}
                    accepted -= in_flight
                    durable -= in_flight
                    store.delivered(hints)
                in_flight = set()
        except CrashPoint:
            pass
        if cut:
            files.power_cut(rng)
        else:
            files.kill()
        store = store_on(open_log(files, wall, 2, segment_bytes=4096), wall)
        assert balance(store) == 0
        found = {hint.digest for hint in take_all(store, B)}
        if cut:
            assert durable <= found
        else:
            assert accepted <= found <= accepted | in_flight
        assert store.statistics().dropped == 0
        assert len(found) == store.statistics().present
