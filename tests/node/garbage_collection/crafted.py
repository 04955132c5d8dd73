"""Version sets with chosen timestamps, and a replica that stores them. All times are in milliseconds."""

from __future__ import annotations

import struct
from array import array

from sadik.features.collections.hidden_elements import CollectionSweeper, HiddenElements
from sadik.features.collections.revival import Reviver
from sadik.ids import timestamp_at
from sadik.kernels import deadlines, typed, versions
from sadik.node.data.items import HashedKey, key_bytes
from sadik.node.garbage_collection.collector import GRACE_MS
from sadik.node.ranges import LAST_DIGEST
from tests.clocks import HandClock
from tests.node.cluster import FaultyMemory
from tests.node.store import BUCKET, collection_collector, store_of

NOW, SKEW, HOUR = 1000, 5, 3_600_000


def string(at, expiry=-1):
    return versions.Value(1000 + at, timestamp_at(at), 0, 0, expiry, b"", b"1")


def ephemeral(at, expiry):
    return string(at, expiry)._replace(actor=versions.ephemeral(at))


def delete(at):
    return string(at)._replace(flags=versions.TOMBSTONE, payload=b"")


def expired(at, expiry):
    return delete(at)._replace(kind=typed.EXPIRED, expires_at_ms=expiry)


def head(at, expiry=-1, *, created=None, flushed_at=0, kind=typed.HASH):
    created = 0 if not kind else at if created is None else created
    payload = typed.head_payload(timestamp_at(flushed_at), timestamp_at(created), kind)
    return string(at, expiry)._replace(kind=typed.HEAD, payload=payload)


def total(at):
    return string(at)._replace(
        actor=5000 + at, kind=typed.TOTAL, payload=struct.pack("<QQ8x", timestamp_at(at), 1)
    )


def set_of(*values):
    return versions.encode(sorted(value[:2] for value in values), sorted(values)) if values else b""


def values_of(stored):
    return versions.decode(stored)[1] if stored else []


class Replica:
    """A store whose collector sees the time ``NOW``. It also plays the other replicas and the leader.

    It records the digests and the callback of each request for a confirmation.

    Attributes:
        hidden, sweeper, reviver: Separate from those of the collector, for tests of these parts alone.
        shared, passed: The records that were revived, and those that went to a leader.
    """

    def __init__(self, *, has_peers=False, horizon_ms=HOUR, **options):
        self.clock, self.is_needed = HandClock(NOW + GRACE_MS), has_peers
        self.store = store_of(self.clock, 0, engine=FaultyMemory(), **options)
        self.bucket = self.store.buckets.for_write(BUCKET)
        self.confirmation_requests, self.shared, self.passed = [], [], []
        self.collector = collection_collector(
            self.store, horizon_ms, confirmer=self, collect_strong=self.to_leader
        )
        self.reviver = Reviver(self.store, self.shared.append)
        self.hidden = HiddenElements(self.store, self.to_leader, lambda digest: None, self.reviver, SKEW)
        self.sweeper = CollectionSweeper(self.store, self.hidden, self.to_leader, lambda digest: None)

    def confirm(self, keys, done):
        self.confirmation_requests.append(([key.digest for key in keys], done))

    def to_leader(self, entries, now_ms):
        self.passed += entries
        return len(entries)

    def plant(self, *values, key=b"k", fields=(), due=-1):
        """Store a key and its hash fields with no other deadline than ``due``. Returns the key's entry."""
        known, self.store.deadlines = self.store.deadlines, deadlines.Deadlines()
        named = HashedKey.of(self.bucket, key)
        items = [(named.digest, named.name, set_of(*values))]
        for number, value in enumerate(fields):
            field = HashedKey.of(self.bucket, key, b"%c%d" % (typed.HASH, number))
            items.append((field.digest, field.name, set_of(value)))
        self.store.merge_items(items)
        self.store.deadlines = known
        (entry,) = self.store.engine.entries(named.digest)
        self.schedule(entry, due)
        return entry

    def schedule(self, entry, due):
        self.store.deadlines.add(1, entry.digest, array("q", [due]))

    def entries(self):
        return self.store.engine.scan(b"", LAST_DIGEST, 10_000)

    def elements(self):
        return [entry for entry in self.entries() if key_bytes(entry.name) < len(entry.name)]

    def values(self, key=b"k"):
        return values_of(self.store.sets([HashedKey.of(self.bucket, key).digest])[0])

    def fields(self):
        return sorted(value for entry in self.elements() for value in values_of(entry.value))

    def load(self):
        """Read the hash ``k`` into the collection cache."""
        list(self.store.observer.read(HashedKey.of(self.bucket, b"k"), typed.HASH, 0))
        assert len(self.store.observer)


def count_steps(step, *arguments):
    """Repeat a step until it has no more work."""
    return next(count for count in range(100) if not step(*arguments))
