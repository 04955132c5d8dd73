"""The census holds every record of a node, whatever the sizes of its pages."""

from __future__ import annotations

import pytest

from sadik.kernels import typed, versions
from sadik.node.data.census import Census, marked_foreign
from sadik.node.purging.partial import PartialProofs
from sadik.node.throttle import Throttle, ThrottleController
from sadik.sim.nodes.cluster import entries_of
from tests.clocks import HandClock
from tests.network import run
from tests.node.exchange_sides import BASE_TIMESTAMP, address, deleted, name_of, single_value
from tests.node.store import add, put, record_of, store_of


def census_of(store) -> Census:
    proofs = PartialProofs(store, None, None, None, Throttle(ThrottleController(store.clock, lambda: 0)))
    assert run(proofs.take_census())
    return proofs.census


@pytest.mark.parametrize(("count", "size"), [(1300, 1), (400, 8000), (3, 1 << 20)])
def test_a_page_that_is_full_of_keys_or_bytes_does_not_end_the_census(count, size):
    store = store_of(HandClock())
    for number in range(count):
        put(store, b"%d" % number, bytes(size))
    census = census_of(store)
    assert sum(census.has(entry.digest, entry.name) for entry in entries_of(store.engine)) == count
    assert not any(census.has(address(key), name_of(key)) for key in range(100))


def test_the_census_tells_old_elements_of_a_collection_from_new_ones():
    store = store_of(HandClock())
    add(store, b"h", typed.HASH, {b"old": b"1"})
    store.proven, store.census = 3, census_of(store)
    store.census.proven = 7
    old, new = (record_of(store, b"h", bytes((typed.HASH,)) + field) for field in (b"old", b"new"))
    assert [store.proven_for(record) for record in (old.parent, old, new)] == [0, 0, 7]
    store.census = None
    assert store.proven_for(old) == 3


def test_only_proven_tombstones_that_no_absent_member_needs_may_be_purged():
    census, tombstone, later = Census(), deleted(1, 5), 2 * BASE_TIMESTAMP
    entries, values = versions.decode(tombstone)

    def may_purge(stored, proven):
        return census.may_purge((address(1), name_of(1), stored), proven)

    assert may_purge(tombstone, BASE_TIMESTAMP + 6)
    assert not may_purge(tombstone, BASE_TIMESTAMP + 5)
    assert not may_purge(single_value(1, 5), later)
    assert not may_purge(versions.encode(marked_foreign(entries), values), later)
    census.pin(address(1))
    assert not may_purge(tombstone, later)
