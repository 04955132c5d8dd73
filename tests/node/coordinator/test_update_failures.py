"""An update that cannot finish says whether it may have been applied."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sadik.comms.messages import Kind
from sadik.config import NodeConfig
from sadik.errors import LimitReached, Misrouted, Overloaded, StorageError, StorageFull
from sadik.kernels import batch as columns
from sadik.kernels import digest
from sadik.node.coordinator import refusals
from sadik.node.coordinator.fallback import FallbackCoordinator
from sadik.node.coordinator.routing import Routes
from sadik.node.data.items import hash_names
from sadik.sim.runtime.outside import SeededEntropy
from sadik.storage.memory_engine import MemoryEngine
from tests.node.coordinator.scripted_peers import LAYOUT, Scripted, batch_of, item_of, key_elsewhere, version
from tests.node.store import GET, SET, put, record_of


def changed(node, key, *, is_foreign=False):
    record = record_of(node.store, b"%d" % key)
    record.put(b"v")
    record.is_foreign = is_foreign
    return record


def commit(node, *records, done=None):
    return node.batches.updates.commit(list(records), None, node.batches.deadline_ns(), done, False)


@pytest.mark.parametrize(
    ("waited_ms", "is_rerouted", "status"),
    [
        (50, False, columns.OK),
        (51, False, columns.AGAIN),
        (0, True, columns.AGAIN),
        (100, False, columns.FAILED),
    ],
)
def test_an_update_writes_only_if_its_read_is_still_fresh(waited_ms, is_rerouted, status):
    node = Scripted(n=5)
    node.batches.awake_until_ns = node.batches.now_ns() + 50_000_000
    request = node.submit(*[[(columns.CLAIM, key)] for key in range(20)], timeout_ms=100)
    node.store.clock.pass_ms(waited_ms)
    if is_rerouted:
        node.batches.on_routes(Routes(node.batches.routes.inputs))
    node.peers.sent = [sent for sent in node.peers.sent if sent[1] != Kind.FORWARD]
    node.answer_all()
    assert {(reply.status, reply.unknown) for reply in request.replies if reply} == {(status, False)}
    assert bool(node.store.engine.statistics().keys) == (status == columns.OK)


def test_all_requests_are_refused_beyond_the_limit_of_bytes_in_flight():
    node, errors = Scripted(n=5), []
    node.batches.quorums.bytes_held = NodeConfig().peers.in_flight_bytes_max
    assert not node.submit([(SET, 1)]).done
    node.batches.updates.read([changed(node, 1)], None, node.batches.deadline_ns(), None, errors.append)
    errors += [*commit(node, changed(node, 1)).values(), node.submit([(GET, 1)]).replies[0].error]
    assert [*map(type, errors)] == 3 * [Overloaded]


def test_a_commit_for_the_key_of_another_coordinator_is_misrouted():
    node = Scripted()
    assert [*map(type, commit(node, changed(node, key_elsewhere(node.batches))).values())] == [Misrouted]


@pytest.mark.parametrize("step", ["new bucket", "commit", "fast path"])
def test_a_refusal_of_the_disk_degrades_the_node_at_once(step):
    engine = Mock(wraps=MemoryEngine(), losses=0)
    node = Scripted(n=5, engine=engine)
    record = changed(node, 1)
    engine.write_batch.side_effect = engine.system_put.side_effect = error = StorageFull("no space")
    if step == "new bucket":
        node.store.bucket(b"0").stored = False
    if step == "fast path":
        assert node.submit([(SET, 1)]).replies[0].status == columns.AGAIN
    else:
        assert commit(node, record) == {record.digest: error}
    assert (node.batches.health.write_error, node.peers.sent) == (error, [])


@pytest.mark.parametrize("kind", [StorageFull, LimitReached])
def test_a_commit_that_fails_after_its_first_hint_may_have_been_applied(kind):
    node, failures, key = Scripted(down=LAYOUT.names[1:], w=1), [], key_elsewhere(Scripted().batches)
    node.hints.add_sets = Mock(side_effect=[1, kind("no room")])
    assert commit(node, *2 * [changed(node, key, is_foreign=True)], done=failures.append) is None
    (error,) = failures[0].values()
    assert (error.maybe_applied, isinstance(error, StorageFull)) == (True, kind is StorageFull)


def test_lost_hints_are_all_counted_and_logged_once_for_each_outage(caplog):
    node, full = Scripted(down=LAYOUT.names[-1:], n=5), LimitReached("no room")
    node.hints.add_keys = Mock(side_effect=[full, full, 1, full])
    for key in range(4):
        node.submit([(SET, key)])
    assert (node.hints.losses, node.instruments.hints_lost.value, len(caplog.records)) == (3, 3, 2)


@pytest.mark.parametrize(
    ("kind", "other", "status"),
    [
        (StorageFull, SET, columns.AGAIN),
        (StorageFull, GET, columns.FAILED),
        (StorageError, SET, columns.FAILED),
    ],
)
def test_delete_is_retried_alone_only_if_other_writes_needed_the_disk_space(kind, other, status):
    batch = batch_of([(columns.DELETE, 1), (other, 2)])
    batch.link()
    batch.routing[:2] = 2 * bytes((columns.HERE,))
    refusals.fail_writes(batch, kind("no"))
    assert batch.status[0] == status


def test_a_refused_write_is_left_to_another_replica_only_if_its_bucket_has_one():
    node, batch = Scripted(n=5), batch_of([(SET, 1)])
    node.store.buckets.resize(b"single", 1, 1)
    batch.append(SET, digest.address_name(b"single", b"k"), b"v")
    hash_names(batch, b"")
    batch.link()
    node.store.resolve_buckets(batch)
    refusals.refuse(batch, StorageFull("no space"))
    view = node.batches.view
    (refuser,) = view.preference(view.partition_of(batch.digest(1)), 1)
    refusals.retry_elsewhere(batch, [0, 1], node.batches.routes, refuser)
    assert list(batch.status[:2]) == [columns.AGAIN, columns.FAILED]


@pytest.mark.parametrize(("lww", "siblings"), [(False, [b"own", b"hinted"]), (True, [b"own"])])
def test_a_fallback_sees_its_hints_and_notices_new_ones(lww, siblings):
    node = Scripted(lww=lww)
    fallback = FallbackCoordinator(node.store, node.hints, None, SeededEntropy(3))
    put(node.store, b"1", b"own")
    node.hints.add_sets("n001", [item_of(1, version(b"hinted"))])
    fallback.adopt(record := record_of(node.store, b"1"))
    assert ([value.payload for value in record.siblings()], fallback.is_unchanged(record)) == (siblings, True)
    node.hints.add_sets("n001", [item_of(1, version(b"later", 5))])
    assert not fallback.is_unchanged(record)
