"""Reads whose replicas differ or fail: the answers, the repairs, and the choice of direct reads."""

from __future__ import annotations

import pytest

from sadik.comms.messages import Kind
from sadik.errors import MemoryFull
from sadik.kernels import batch as columns
from sadik.kernels import versions
from sadik.node.coordinator.reads.read_repair import ReadRepair
from sadik.sim.runtime.outside import EPOCH_MS
from tests.node.coordinator.scripted_peers import (
    LAYOUT,
    ME,
    Scripted,
    differences,
    item_of,
    key_elsewhere,
    version,
)
from tests.node.store import GET, SET

OLD, NEW = version(b"old", 20), version(b"new")


class Choosing(ReadRepair):
    def __init__(self, choose):
        self.choose, self.offered = choose, []

    def select(self, repairs):
        self.offered += repairs
        return self.choose(repairs)


def read(node, *sets, r=5):
    """Read a key for which the other replicas have these sets. Returns the counts of the repairs."""
    node.submit([(GET, 1)], r=r)
    for stored in sets:
        node.peers.answer(0, differences(stored))
    return {cause: count.value for cause, count in node.instruments.repaired.items() if count.value}


def test_each_stale_replica_is_repaired_and_counted_by_cause(caplog):
    policy = Choosing(list)
    node = Scripted(n=5, read_repair=policy)
    assert read(node, NEW, OLD, b"", None, r=4) == {"own": 1, "stale": 1, "missing": 1, "unreadable": 1}
    assert [kind for _, kind, *_ in node.peers.sent] == 3 * [Kind.SETS]
    assert node.store.engine.get(item_of(1, NEW)[0]) == NEW
    assert node.store.hybrid.last >= versions.timestamp_max(NEW)
    assert [(repair.node == ME, repair.is_missing) for repair in policy.offered] == [
        (True, True),
        (False, False),
        (False, True),
    ]
    assert not caplog.records


@pytest.mark.parametrize(
    ("newest", "is_repaired"),
    [
        (NEW, False),
        (version(b"", flags=versions.TOMBSTONE), True),
        (version(b"new", expires_at_ms=EPOCH_MS + 1), True),
    ],
    ids=["value", "tombstone", "ttl"],
)
def test_a_policy_cannot_skip_the_repair_of_a_delete(newest, is_repaired):
    node = Scripted(n=5, read_repair=Choosing(lambda repairs: []))
    assert bool(read(node, newest, OLD, OLD, OLD)) == is_repaired


def test_flushed_and_expired_values_are_not_repaired():
    node = Scripted(n=5)
    expired = versions.replace(b"", versions.ephemeral(1), EPOCH_MS - 9 << 16, 0, 0, EPOCH_MS, b"", b"v")
    assert read(node, expired, b"", b"", b"") == {}
    node.store.buckets.advance_flushed_at(b"0", versions.timestamp_max(NEW))
    assert read(node, NEW, OLD, OLD, OLD) == {}


@pytest.mark.parametrize(("age_ms", "count"), [(30, 0), (20, 0), (10, 1), (0, 0)])
def test_a_read_is_stale_only_by_a_newer_write_from_before_its_start(age_ms, count):
    node = Scripted(n=5)
    read(node, OLD, *3 * [version(b"old", age_ms)], r=2)
    assert node.instruments.stale_reads.value == count


def test_read_without_readable_replicas_reports_the_reason():
    node = Scripted(n=5)
    request = node.submit([(GET, 1)])
    for _ in range(4):
        node.peers.answer(0, differences(None))
    assert {reason for _, reason in request.replies[0].error.reasons} == {"cannot read its record"}


@pytest.mark.parametrize(
    ("reads", "writes", "has_copy", "kinds"),
    [
        (8, 0, False, 3 * [Kind.READS]),
        (7, 0, False, [Kind.FORWARD]),
        (8, 1, False, [Kind.FORWARD]),
        (8, 0, True, [Kind.FORWARD]),
    ],
)
def test_only_many_reads_without_a_write_or_a_leftover_copy_are_direct(reads, writes, has_copy, kinds):
    node = Scripted()
    key = key_elsewhere(node.batches)
    if has_copy:
        node.store.merge_items([item_of(key, OLD)])
    node.submit(writes * [(SET, key)] + reads * [(GET, key)])
    assert [kind for _, kind, *_ in node.peers.sent] == kinds


def test_direct_reads_of_unreadable_records_are_left_to_the_handlers():
    node = Scripted()
    get = GET, key_elsewhere(node.batches)
    request = node.submit(4 * [get], 4 * [get])
    for _ in range(3):
        node.peers.answer(0, differences(None, *7 * [NEW]))
    assert [reply[:2] for reply in request.replies] == 4 * [(columns.AGAIN, None)] + 4 * [
        (columns.OK, b"new")
    ]


def test_direct_reads_fail_if_too_few_replicas_answer():
    node = Scripted()
    request = node.submit(8 * [(GET, key_elsewhere(node.batches))])
    node.peers.answer(0, differences(*8 * [NEW]))
    node.tick(60_000)
    assert all("1 of 2 replicas answered" in str(reply.error) for reply in request.replies)


@pytest.mark.parametrize("n", [3, 5], ids=["fallback", "primary"])
def test_no_read_sees_a_write_that_a_full_node_has_refused(n):
    node, key = Scripted(down=LAYOUT.names[1:], n=n, r=1, w=1), key_elsewhere(Scripted().batches)
    assert node.submit([(SET, key)]).replies[0].ok
    node.store.memory.note(2, 1)
    write, following = node.submit([(SET, key), (GET, key)]).replies
    assert (type(write.error), following.status) == (MemoryFull, columns.AGAIN)
    assert node.submit([(columns.DELETE, key)]).replies[0].ok
