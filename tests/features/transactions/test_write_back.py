"""An update writes back the records on which its reply depends, and reports a failure accurately."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.errors import StorageError
from sadik.features.transactions.write_back import records_to_write_back, write_back
from sadik.kernels import typed, versions
from tests.clocks import NOON, HandClock
from tests.node.coordinator.scripted_peers import THREE_SITES, Scripted
from tests.node.store import add, put, record_of, store_of


def chosen(keys, written=()):
    return records_to_write_back(Mock(used=keys, log=[], keys_written=lambda first, stop: written))


def test_only_unchanged_records_that_still_matter_are_written_back():
    store = store_of(HandClock())
    for key in (b"live", b"changed", b"foreign", b"flushed"):
        put(store, key, b"v")
    put(store, b"expired", b"v", NOON)
    put(store, b"deleted", None)
    records = {
        key: record_of(store, key.encode())
        for key in ("live", "changed", "foreign", "flushed", "expired", "deleted", "none")
    }
    records["changed"].changed = records["foreign"].is_foreign = True
    records["flushed"].flushed_at = versions.timestamp_max(records["flushed"].encoded)
    assert chosen(records.values()) == [records["live"], records["deleted"]]


def test_only_the_tombstones_of_a_changed_collection_are_written_back():
    store = store_of(HandClock())
    add(store, b"s", typed.SET, {b"live": b""})
    live, removed = (record_of(store, b"s", bytes((typed.SET,)) + name) for name in (b"live", b"removed"))
    removed.delete()
    store.commit([removed])
    key = live.parent
    key.collection = Mock(records=[live, removed])
    assert (chosen([key]), chosen([key], [key])) == ([key, live, removed], [removed])


@pytest.mark.parametrize("has_written", [False, True])
@pytest.mark.parametrize("fault", ["none", "site", "disk"])
def test_a_write_back_waits_for_every_site(fault, has_written):
    node = Scripted(THREE_SITES, ["n002", "n005"] if fault == "site" else (), n="z0=2,z1=1,z2=1", w="each")
    put(node.store, b"k", None)
    record, outcomes = record_of(node.store, b"k"), []
    if fault == "disk":
        node.store.sets = Mock(side_effect=StorageError("cannot read"))
    write_back(
        node.batches, node.store, [record], None, node.batches.deadline_ns(), outcomes.append, has_written, {}
    )
    if fault == "none":
        assert (outcomes, len(node.peers.sent)) == ([], 3)
        node.answer_all()
        assert outcomes == [{}]
    else:
        assert [failures[record.digest].maybe_applied for failures in outcomes] == [has_written]


@pytest.mark.parametrize(("stored", "fails"), [(b"", False), (None, True)])
def test_a_purged_record_needs_no_write_back_but_an_unreadable_one_fails(stored, fails):
    node = Scripted(THREE_SITES, (), n="z0=2,z1=1,z2=1", w="each")
    put(node.store, b"k", None)
    record, outcomes = record_of(node.store, b"k"), []
    node.store.sets = Mock(return_value=[stored])
    write_back(
        node.batches, node.store, [record], None, node.batches.deadline_ns(), outcomes.append, False, {}
    )
    assert [record.digest in failures for failures in outcomes] == [fails]
