"""Sweeps remove tombstones and hidden elements without a full scan, and remove nothing else."""

from __future__ import annotations

import random
from array import array
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from sadik.errors import StorageFull
from sadik.features.collections.element_search import search_elements
from sadik.ids import timestamp_at
from sadik.kernels import typed
from sadik.node.data import amounts
from sadik.node.data.items import HashedKey
from sadik.node.data.records import Record
from sadik.node.garbage_collection.collector import GRACE_MS
from sadik.node.ranges import LAST_DIGEST
from sadik.storage.engine import Engine, Entry
from sadik.storage.log_engine import LogEngine
from tests.clocks import HandClock
from tests.node.store import (
    BUCKET,
    EVERYTHING,
    HORIZON_MS,
    add,
    built_trees,
    collect_garbage,
    collection_collector,
    put,
    record_of,
    scans_of,
    store_of,
)

FIELDS = [b"%d" % number for number in range(600)]
"""More than a page."""


class Replica:
    """The store of a node in a cluster, with a collector that has finished its first scan."""

    def __init__(self, wall: HandClock | None = None, engine: Engine | None = None, actor: int = 11) -> None:
        self.wall = wall or HandClock()
        self.store = store_of(self.wall, 0, engine=engine)
        self.store.actor = actor
        self.store.trees = built_trees(self.store.engine, self.store)
        self.collector = collection_collector(self.store)
        self.settle()

    def settle(self) -> None:
        self.wall.now_ms += 2 * GRACE_MS
        steps = (self.collector.expire() or scans_of(self.collector).step_first() for _ in range(100))
        assert not all(steps), "the collector never rests"

    def prove(self) -> None:
        self.wall.now_ms += 1
        self.store.proven = timestamp_at(self.wall.now_ms)
        self.settle()

    def stored(self) -> list[Entry]:
        return self.store.engine.scan(b"", LAST_DIGEST, 100_000)

    def take(self, entries: Sequence[Entry]) -> None:
        if entries:
            self.store.merge_items([(entry.digest, entry.name, entry.value) for entry in entries])

    def change(self, key: bytes, change: Any, *arguments: Any) -> None:
        record = record_of(self.store, key)
        change(record, *arguments)
        self.store.commit([record])

    def hset(self, *fields: bytes) -> None:
        add(self.store, b"h", typed.HASH, dict.fromkeys(fields, b"x"))

    def hdel(self, *fields: bytes) -> None:
        records = [record_of(self.store, b"h", bytes((typed.HASH,)) + field) for field in fields]
        for record in records:
            record.delete()
        self.store.commit(records)

    def search(self) -> list[bytes | None]:
        bucket, record = self.store.buckets.get(BUCKET), record_of(self.store, b"h")
        return list(search_elements(self.store.engine, bucket, record, self.wall.wall_ms()))

    def fields(self) -> set[bytes]:
        return set(filter(None, self.search()))

    def load(self) -> int:
        """Read the hash into memory; returns the number of steps."""
        named = HashedKey.of(self.store.buckets.get(BUCKET), b"h")
        return len(list(self.store.observer.read(named, typed.HASH, 0)))


@pytest.fixture(params=["memory", "log"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Replica]:
    replica = Replica(engine=LogEngine.open(tmp_path) if request.param == "log" else None)
    yield replica
    store, partitions = replica.store, array("I", [0])
    assert store.trees.roots(3, partitions) == built_trees(store.engine, store).roots(3, partitions)
    store.engine.close()


def test_only_tombstones_below_the_proven_timestamp_are_purged(node: Replica) -> None:
    node.hset(b"live", b"late", *FIELDS)
    node.hdel(*FIELDS)
    put(node.store, b"early", None)
    node.settle()
    assert len(node.stored()) == 604
    node.store.proven = timestamp_at(node.wall.now_ms)
    node.hdel(b"late")
    put(node.store, b"late", None)
    node.settle()
    assert (len(node.stored()), node.collector.collected) == (4, 601)
    node.prove()
    assert (len(node.stored()), node.fields()) == (2, {b"live"})


def test_a_restart_and_a_lost_proof_lose_no_work(node: Replica) -> None:
    put(node.store, b"gone", None)
    node.store.proven = timestamp_at(node.wall.now_ms - 1)
    node.settle()
    node.store.proven = 0
    node.collector = collection_collector(node.store)
    node.settle()
    assert node.stored()
    node.prove()
    assert not node.stored()


def test_rate_limit_counter_leaves_nothing_once_its_expiry_is_proven(node: Replica) -> None:
    node.change(b"window", Record.add, amounts.UNIT)
    node.change(b"window", Record.expire, node.wall.now_ms + 500)
    node.prove()
    collect_garbage(node.collector)
    node.store.proven += 1
    node.settle()
    assert node.stored(), "increments up to the expiry may be on their way"
    node.prove()
    assert not node.stored()
    assert not len(node.store.deadlines)


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize(("end", "left"), [("expire", 0), ("delete", 0), ("overwrite", 1), ("renew", 2)])
def test_hidden_elements_are_removed_at_once(node: Replica, end: str, left: int, *, is_remote: bool) -> None:
    node.hset(*FIELDS)
    node.load()
    writer = Replica(node.wall, actor=12) if is_remote else node
    writer.take(node.stored())
    if end == "expire":
        writer.change(b"h", Record.expire, node.wall.now_ms + 500)
    else:
        put(writer.store, b"h", b"text" if end == "overwrite" else None)
    if end == "renew":
        writer.hset(b"7")
    node.take(writer.stored())
    node.settle()
    assert len(node.stored()) == max(1, left)
    assert node.fields() == ({b"7"} if end == "renew" else set())
    assert len(node.store.observer) == (end == "renew")
    node.prove()
    assert len(node.stored()) == left


@pytest.mark.parametrize("persists", [False, True])
def test_a_backdated_write_counts_from_when_it_was_made(node: Replica, *, persists: bool) -> None:
    """EXPIRE and PERSIST write under an old timestamp. A replica that has missed them has the earlier
    value."""
    put(node.store, b"k", b"x")
    missed = node.stored()
    node.wall.now_ms += 600_000
    node.prove()
    node.store.actor += 1
    node.change(b"k", Record.expire, -1 if persists else node.wall.now_ms + 500)
    for _ in range(2):
        node.store.proven += 1
        node.settle()
        collect_garbage(node.collector)
    node.take(missed)
    assert len(record_of(node.store, b"k").siblings()) == persists
    node.prove()
    assert len(node.stored()) == persists


def test_refused_removal_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(digests: Sequence[bytes]) -> int:
        raise StorageFull("no room")

    node = Replica()
    node.hset(*FIELDS)
    put(node.store, b"h", None)
    for work, left in ((node.settle, 1), (node.prove, 0)):
        with monkeypatch.context() as patch:
            patch.setattr(node.store.engine, "remove_many", refuse)
            with pytest.raises(StorageFull):
                work()
        node.settle()
        assert len(node.stored()) == left


def test_elements_that_arrive_after_their_delete_are_cleared_on_request(node: Replica) -> None:
    node.hset(*FIELDS)
    late = node.stored()
    put(node.store, b"h", None)
    node.settle()
    node.take(late)
    since_ms = node.wall.now_ms
    assert not node.collector.has_cleared(since_ms)
    node.settle()
    assert node.collector.has_cleared(since_ms)
    assert len(node.stored()) == 1


def test_total_that_arrives_after_its_delete_is_removed_at_once(node: Replica) -> None:
    other = Replica(node.wall, actor=12)
    other.change(b"n", Record.add, amounts.UNIT)
    node.settle()
    put(node.store, b"n", None)
    node.take(other.stored())
    node.settle()
    assert not typed.is_typed(record_of(node.store, b"n").encoded)


def test_a_tombstone_stays_while_it_hides_a_sibling(node: Replica) -> None:
    put(node.store, b"k", b"older")
    node.change(b"k", Record.delete, ())
    node.prove()
    collect_garbage(node.collector)
    record = record_of(node.store, b"k")
    assert (record.value, [sibling.payload for sibling in record.siblings()]) == (None, [b"older"])


@pytest.mark.parametrize("age_ms", [0, 2 * HORIZON_MS])
def test_an_emptied_collection_shows_what_another_node_adds(node: Replica, age_ms: int) -> None:
    """The other node has the head, so it sends only the element."""
    node.hset(b"first")
    node.wall.now_ms += age_ms
    node.store.horizon = timestamp_at(node.wall.now_ms - HORIZON_MS)
    node.hdel(b"first")
    other = Replica(node.wall, actor=12)
    other.take(node.stored())
    node.prove()
    collect_garbage(node.collector)
    other.hset(b"second")
    node.take([entry for entry in other.stored() if entry.name.endswith(b"second")])
    assert node.fields() == {b"second"}


@pytest.mark.parametrize("is_alone", [False, True])
def test_emptied_collection_is_removed_at_the_horizon_or_on_a_single_node(*, is_alone: bool) -> None:
    node = Replica()
    node.hset(b"first")
    node.hdel(b"first")
    node.prove()
    node.store.horizon = EVERYTHING if is_alone else timestamp_at(node.wall.now_ms)
    node.wall.now_ms += 0 if is_alone else HORIZON_MS
    collect_garbage(node.collector)
    assert not node.stored()


def test_reading_a_collection_skips_its_tombstones(tmp_path: Path) -> None:
    node = Replica(engine=LogEngine.open(tmp_path))
    past = [b"%d" % number for number in range(2500)]
    node.hset(b"live", *past)
    node.hdel(*past)
    assert len(node.search()) <= 4
    assert node.fields() == {b"live"}
    assert node.load() == 1
    node.store.engine.close()


@pytest.mark.parametrize("seed", range(20))
def test_replicas_that_collect_at_different_times_show_the_same_data(seed: int) -> None:
    """Only changed records are replicated. A replica may learn of a proof late, and collect later still."""
    rng, wall = random.Random(seed), HandClock()
    nodes = [Replica(wall, actor=actor) for actor in (11, 12)]
    fields: set[bytes] = set()
    total = proven = 0
    for _ in range(100):
        node, other = rng.sample(nodes, 2)
        wall.now_ms += 10
        before, field = node.stored(), rng.choice(FIELDS[:4])
        match rng.choice(["add", "add", "remove", "delete", "expire", "prove", "collect", "collect"]):
            case "add":
                node.hset(field)
                node.change(b"n", Record.add, amounts.UNIT)
                node.change(b"n", Record.expire, wall.now_ms + HORIZON_MS)
                fields, total = fields | {field}, total + 1
            case "remove" if field in fields:
                node.hdel(field)
                fields.remove(field)
            case "delete":
                for key in (b"h", b"n"):
                    node.change(key, Record.delete)
                fields, total = set(), 0
            case "expire" if fields:
                for key in (b"h", b"n"):
                    node.change(key, Record.expire, wall.now_ms + 1)
                fields, total = set(), 0
            case "prove":
                since_ms = wall.now_ms
                for replica in nodes:
                    while not replica.collector.has_cleared(since_ms):
                        replica.settle()
                proven, before = timestamp_at(since_ms), node.stored()
            case "collect":
                node.store.proven = proven
                node.settle()
                collect_garbage(node.collector)
                before = node.stored()
        other.take([entry for entry in node.stored() if entry not in before])
        wall.now_ms += 10
        for replica in nodes:
            assert (replica.fields(), record_of(replica.store, b"n").integer_sum) == (fields, total)
