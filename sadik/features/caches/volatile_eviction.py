"""Eviction under a ``volatile`` policy: a conditional delete at each key's coordinator.

Such a policy may evict only keys with a TTL. Any replica may nominate a key for eviction, but its copy may
lack a PERSIST, a later expiry or an increment. The coordinator therefore reads a quorum, and then checks and
deletes the key atomically with respect to its other updates.

``EvictionProtocol`` (``protocol.py``) calls this module when a nomination arrives, and replicates the
resulting tombstones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final

from sadik.errors import SadikError
from sadik.features.caches.clock_hand import is_volatile
from sadik.features.caches.tombstones import tombstone_of
from sadik.features.collections.remote_copies import RemoteCopies, Unread
from sadik.features.transactions.interface import ONE_NODE, Replication
from sadik.features.transactions.transaction import Transaction
from sadik.ids import NodeId
from sadik.node.buckets.properties import evicts_only_volatile
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import Item, has_value, key_of
from sadik.node.data.records import Record
from sadik.node.node import Node
from sadik.node.quorums.options import DEFAULT, RequestOptions
from sadik.node.quorums.sizes import quorum_sizes_of

_READS_MAX: Final = 3
"""A reply may be truncated, or reveal a collection, so some keys need another read."""


async def confirmed_tombstones(
    core: Node, replication: Replication, bucket: Bucket, keys: Sequence[bytes]
) -> list[Item]:
    """Return tombstones for the keys that this node coordinates and a quorum read shows evictable.

    The caller must store them before it yields to the event loop.
    """
    batches, copies = core.batches, RemoteCopies()
    routes, space, answered = batches.routes, bucket.space, asyncio.Event()
    options, deadline_ns = _read_quorum(core, bucket), batches.deadline_ns()
    # Like a command, run on local data, fetch what is unconfirmed, and run again. Give up if the keys'
    # coordinator or the bucket changes meanwhile.
    while batches.routes is routes and bucket.space == space and evicts_only_volatile(bucket.properties):
        # A conversion of the bucket holds back all writes.
        if bucket.stops_writes:
            break
        # Closing only ends the run. The transaction stays usable for ``ask`` until it is released.
        with closing(replication.begin(bucket, options, copies)) as transaction:
            records = _evictable(core, replication, transaction, keys)
        unconfirmed = {*transaction.unconfirmed_records, *transaction.unconfirmed_collections.values()}
        try:
            # This run has read the local records without yielding, so no update can have come between the
            # check of their TTL and these tombstones.
            if not unconfirmed or copies.read_rounds == _READS_MAX:
                # Take the timestamp only now. The reads have advanced this node's hybrid clock above the
                # elements that only other replicas have (``learn_timestamps`` in ``_evictable``).
                fresh = core.store.timestamp_above(bucket.flushed_at)
                return [_delete(record, fresh) for record in records if record not in unconfirmed]
            copies.read_rounds += 1
            answered.clear()
            replication.ask(transaction, options, deadline_ns, lambda is_same: answered.set(), is_update=True)
            await answered.wait()
        finally:
            transaction.release()
    return []


def is_taken_over(core: Node, node: NodeId, bucket: Bucket, items: Sequence[Item]) -> bool:
    """Return True if ``node`` was demoted, and one of these keys now has another coordinator."""
    # ``single`` asks for the one coordinator of a key's updates, as ``ONE_NODE`` does in a transaction.
    return node in core.batches.routes.for_bucket(bucket).inputs.demoted and any(
        core.routing.route(bucket.name, key_of(name), single=True) != node for _, name, _ in items
    )


def _read_quorum(core: Node, bucket: Bucket) -> RequestOptions:
    """Return the read quorum: N - W + 1 primaries, or fewer while nodes are down, but a majority.

    Any N - W + 1 primaries include one that has stored the latest acknowledged PERSIST or EXPIRE. If W is a
    majority, so does any majority. With a lower W the larger read is a best effort: one quorum serves keys of
    all partitions, so it allows for each node that is down, even one that is no replica of these keys.
    """
    n = core.routing.effective_n(bucket.name)
    w = quorum_sizes_of(bucket.properties, None, n).acknowledged_min
    down_count = core.batches.view.up.count(False)
    skippable = max(w - 1, down_count)
    count = max(n // 2 + 1, n - skippable)
    return RequestOptions(r=count, pr=count)


def _evictable(
    core: Node, replication: Replication, transaction: Transaction, keys: Sequence[bytes]
) -> list[Record]:
    """Return the records of the keys that this node coordinates, and that have no value without TTL."""
    bucket, records = transaction.bucket, []
    for key in keys:
        # After an error the key is not evicted. ``Unread`` means that its quorum read has failed in an
        # earlier round. A key that has yet to be read raises nothing: it is returned, and is listed as
        # unconfirmed in the transaction, which the caller checks.
        with suppress(Unread, SadikError):
            # ``ONE_NODE`` asks for the coordinator of the key's updates. None means that it is this node.
            if replication.route(bucket, key, ONE_NODE, DEFAULT, is_forwarded=False) is not None:
                continue
            record = transaction.key(key)
            if not (record.encoded and is_volatile(record.encoded, record.flushed_at, record.now_ms)):
                continue
            # The elements of a key without a value may have arrived before the collection's head record.
            # Leave them to garbage collection.
            if has_value(record.view) or not core.store.may_have_elements(bucket, record.name):
                # The tombstone must rank above elements that only other replicas have.
                transaction.learn_timestamps(record)
                records.append(record)
    return records


def _delete(record: Record, fresh: int) -> Item:
    """Return the tombstone for a record.

    Only the tombstone of a collection needs the ``fresh`` timestamp. Others get the lowest one possible, so
    that they lose to any concurrent write.
    """
    timestamp_min = fresh if record.kind else 0
    return (
        record.digest,
        record.name,
        tombstone_of(record.encoded, timestamp_min, record.flushed_at, record.now_ms),
    )
