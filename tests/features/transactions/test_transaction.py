"""Transaction internals that clients cannot see: undo, closing a run, and validation before a commit."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest

from sadik.features.collections.quorum_reads import LocalCopy
from sadik.features.transactions import transaction as transaction_module
from sadik.features.transactions.quorum import PendingReads
from sadik.features.transactions.transaction import Transaction
from sadik.kernels import typed
from tests.node.cluster import Cluster, run

FIELDS = {b"a": b"1", b"b": b"2"}


def run_scenario(scenario: Callable[[Cluster], Awaitable[None]]) -> None:
    """Run a scenario on one node that has a string, a hash and a list. Both collections are cached."""

    async def main() -> None:
        async with Cluster(1) as cluster:
            for words in ("SET k old", "HSET h a 1 b 2", "HLEN h", "RPUSH q x y", "LLEN q"):
                await call(cluster, words)
            await scenario(cluster)

    run(main())


async def call(cluster: Cluster, words: str) -> None:
    assert not (await cluster.connect("n1").call(*words.encode().split())).startswith(b"-")


def fields(transaction: Transaction) -> dict[bytes, bytes]:
    members = transaction.whole_collection(transaction.key(b"h"), typed.HASH)
    return {} if members is None else dict(members.items())


def change_fields(transaction: Transaction) -> None:
    owner = transaction.key(b"h")
    transaction.element(owner, typed.HASH, b"a").put(b"changed")
    transaction.element(owner, typed.HASH, b"b").delete()
    transaction.element(owner, typed.HASH, b"c").put(b"new")
    assert fields(transaction) == {b"a": b"changed", b"c": b"new"}


def delete_hash(transaction: Transaction) -> None:
    change_fields(transaction)
    transaction.delete(transaction.key(b"h"))
    assert fields(transaction) == {}


def replace_hash(transaction: Transaction) -> None:
    delete_hash(transaction)
    owner = transaction.key(b"h")
    owner.open(typed.HASH)
    transaction.element(owner, typed.HASH, b"d").put(b"anew")
    assert fields(transaction) == {b"d": b"anew"}


CHANGES = pytest.mark.parametrize("change", [change_fields, delete_hash, replace_hash])


@CHANGES
def test_undo_reverts_the_changes_since_a_mark(change: Callable[[Transaction], None]) -> None:
    async def scenario(cluster: Cluster) -> None:
        transaction = cluster.begin("n1")
        transaction.key(b"k").put(b"kept")
        mark = transaction.begin_step()
        transaction.key(b"k").put(b"undone")
        change(transaction)
        transaction.undo(mark)
        assert (transaction.key(b"k").payload, fields(transaction)) == (b"kept", FIELDS)
        assert [record.key for record in transaction.changes()] == [b"k"]
        transaction.close()
        assert fields(cluster.begin("n1")) == FIELDS

    run_scenario(scenario)


def test_undo_of_some_keys_keeps_the_changes_of_others() -> None:
    async def scenario(cluster: Cluster) -> None:
        transaction = cluster.begin("n1")
        change_fields(transaction)
        transaction.key(b"k").put(b"kept")
        transaction.undo(0, [transaction.key(b"h")])
        assert (transaction.key(b"k").payload, fields(transaction)) == (b"kept", FIELDS)
        assert [record.key for record in transaction.keys_written(0, len(transaction.log))] == [b"k"]

    run_scenario(scenario)


@CHANGES
def test_a_closed_run_has_left_no_trace(change: Callable[[Transaction], None]) -> None:
    async def scenario(cluster: Cluster) -> None:
        node, transaction = cluster.node("n1"), cluster.begin("n1")
        cached = [node.collections.cache.get(cluster.digest(key)).collection for key in (b"h", b"q")]

        def state() -> object:
            return cluster.local_replica("n1"), [
                (members.fingerprint, dict(members.items())) for members in cached
            ]

        before = state()
        change(transaction)
        queue = transaction.key(b"q")
        transaction.take_guard(queue)
        assert transaction.is_guarded(queue)
        transaction.close()
        assert state() == before
        assert not node.collections.guards.id_of(queue.digest)
        assert transaction.is_valid()

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("meanwhile", "is_valid"),
    [
        ("SET other v", True),
        ("HGETALL h", True),
        ("SET k new", False),
        ("DEL k", False),
        ("SET missing v", False),
        ("HSET h c 3", False),
        ("HDEL h a", False),
        ("SADIK.GUARD q TAKE", False),
        ("FLUSHDB", False),
    ],
)
def test_a_run_is_valid_until_something_that_it_has_read_changes(meanwhile: str, is_valid: bool) -> None:
    async def scenario(cluster: Cluster) -> None:
        transaction = cluster.begin("n1")
        transaction.key(b"missing").put(transaction.key(b"k").payload)
        assert fields(transaction) == FIELDS
        assert not transaction.is_guarded(transaction.key(b"q"))
        transaction.close()
        await call(cluster, meanwhile)
        assert transaction.is_valid() is is_valid

    run_scenario(scenario)


def test_a_run_is_valid_until_a_key_that_it_has_read_expires() -> None:
    async def scenario(cluster: Cluster) -> None:
        await call(cluster, "PEXPIRE k 500")
        transaction = cluster.begin("n1")
        assert transaction.key(b"k").exists
        transaction.close()
        await cluster.pass_s(0.2)
        assert transaction.is_valid()
        await cluster.pass_s(0.4)
        assert not transaction.is_valid()

    run_scenario(scenario)


def test_a_collection_delete_is_invalid_after_a_write_that_would_survive_it() -> None:
    """The new element has a later timestamp than the delete, and the run has read no element."""

    async def scenario(cluster: Cluster) -> None:
        transaction = cluster.begin("n1")
        transaction.key(b"h").delete()
        transaction.close()
        await call(cluster, "HSET h c 3")
        assert not transaction.is_valid()

    run_scenario(scenario)


def test_a_removed_and_restored_element_fails_watch_after_the_log_is_shortened(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transaction_module, "_SMALL_BYTES", 0)

    async def scenario(cluster: Cluster) -> None:
        marks, transaction = cluster.node("n1").collections.marks, cluster.begin("n1")
        key_record = transaction.key(b"h")
        before = marks.of(key_record.digest, None)
        element = transaction.element(key_record, typed.HASH, b"a")
        element.delete()
        element.put(b"1")
        transaction.shorten_log(0)
        transaction.on_commit()
        assert marks.of(key_record.digest, None) != before

    run_scenario(scenario)


def test_a_collection_read_does_not_overwrite_an_elements_newer_version_set() -> None:
    async def scenario(cluster: Cluster) -> None:
        transaction = cluster.begin("n1")
        key_record = transaction.key(b"h")
        collection = transaction.whole_collection(key_record, typed.HASH)
        element = transaction.element(key_record, typed.HASH, b"a")
        element.put(b"newer")
        transaction.copies.sets[element.digest] = element.encoded
        older = LocalCopy(collection, False, {element.digest: (element.name, element.in_engine)})
        pending = PendingReads(transaction, lambda is_same: None)
        pending.take_collection((key_record.digest, typed.HASH, 0), older)
        assert transaction.copies.sets[element.digest] == element.encoded

    run_scenario(scenario)


def test_a_backdated_ttl_is_invalid_after_a_takeover() -> None:
    async def scenario() -> None:
        async with Cluster(3) as cluster:
            transaction = cluster.begin("n1")
            assert transaction.series_earliest(transaction.key(b"counter"), transaction.timestamp_above(0))
            transaction.close()
            assert transaction.is_valid()
            await cluster.pass_s(10)
            cluster.node("n1").store.backdating.raise_fence([])
            assert not transaction.is_valid()

    run(scenario())
