"""Fingerprints that travel with forwarded commands, so that their coordinator need not ask.

A node that forwards a command is often a replica of the command's keys. It reads its copies after the
command has begun, so their fingerprints are as good as its answer to a question. With R=2 the coordinator
needs no other answer if its own copies are the same. That saves a round trip.

This module is compiled (``fingerprints.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.env.clock import wall_ms
from sadik.errors import CorruptRecord, LimitReached
from sadik.features.collections.collection_cache import CacheEntry, CollectionCache
from sadik.features.collections.comparison import OtherReplicas
from sadik.features.collections.remote_copies import KeyFingerprint, SentFingerprints
from sadik.features.transactions.transaction import Transaction
from sadik.ids import NodeId
from sadik.kernels import digest, typed, versions
from sadik.node.buckets.facts import Bucket
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.storage.cold_reads import ColdRead

_ORDERED: Final = frozenset((typed.SORTED, typed.LIST, typed.STREAM))
"""The kinds of collections whose commands mostly need the order, and so all elements."""


def fingerprints_of(
    store: Store,
    cache: CollectionCache,
    bucket: Bucket,
    keys: list[bytes],
    replicas: OtherReplicas,
    node: NodeId,
) -> list[KeyFingerprint]:
    """This node's fingerprints of the keys for which it makes a quorum with another node.

    While reads are deferred, cold keys are left out.
    """
    get, bytes_left = store.engine.get, store.read_bytes_max
    bucket_name, rule, hasher, fingerprints = bucket.name, bucket.rule, bucket.hasher, []
    floor, now_ms = bucket.floor, wall_ms(store.clock)
    for key in keys:
        name = digest.address_name(bucket_name, key)
        place = digest.name_digest(name, rule, hasher)
        if not replicas.is_enough(place, node):
            continue
        try:
            stored = get(place) or b""
        except ColdRead:
            continue
        except CorruptRecord:
            store.check_losses()
            continue
        record, cached = versions.fingerprint(place, stored), cache.get(place)
        if cached is not None:
            cached.is_used = True
        elif stored:
            cached = _read_if_short(cache, name, place, typed.glance(stored, floor, now_ms, False))
        if cached is None or cached.collection.key != name:
            fingerprints.append(KeyFingerprint(place, record))
        else:
            collection = cached.collection
            collection.expire(now_ms)
            fingerprints.append(
                KeyFingerprint(
                    place,
                    record,
                    collection.kind,
                    collection.fingerprint,
                    cached.incarnation,
                    collection.mark(),
                )
            )
        bytes_left -= len(stored)
        if bytes_left < 0:
            break
    return fingerprints


def _read_if_short(
    cache: CollectionCache, name: bytes, place: bytes, seen: tuple[int, ...]
) -> CacheEntry | None:
    """Read a short collection into memory. Otherwise the coordinator's question would have it read."""
    if seen[0] not in _ORDERED:
        return None
    try:
        cache.read_small(name, place, seen[0], seen[2], True)
    except (ColdRead, LimitReached):
        return None
    return cache.get(place)


def confirm(transaction: Transaction, replicas: OtherReplicas, sent: SentFingerprints) -> None:
    """Mark the records and collections of a run as confirmed if the sender has the same fingerprints."""
    copies, unasked = transaction.copies, []
    for record in transaction.unasked:
        if _has_same(record, replicas, sent) or _is_of_new_key(record, replicas, sent):
            copies.asked.add(record.digest)
        else:
            unasked.append(record)
    transaction.unasked = unasked
    for reference, record in list(transaction.uncompared.items()):
        theirs, cached = sent.by_digest.get(record.digest), transaction.index.get(record.digest)
        if theirs is None or cached is None or theirs.kind != reference[1]:
            continue
        if theirs.elements == cached.collection.fingerprint and _has_same(record, replicas, sent):
            cached.note(sent.node, theirs.incarnation, theirs.mark, 0)
            copies.compared.add(reference)
            del transaction.uncompared[reference]


def _is_of_new_key(record: Record, replicas: OtherReplicas, sent: SentFingerprints) -> bool:
    """Whether a record is an element of a key that a quorum has no record of. Such a key has no elements."""
    owner = record.owner
    if owner is None or owner.first or record.first or not record.readable:
        return False
    return _has_same(owner, replicas, sent)


def _has_same(record: Record, replicas: OtherReplicas, sent: SentFingerprints) -> bool:
    theirs = sent.by_digest.get(record.digest)
    if theirs is None or not record.readable or not replicas.is_enough(record.digest, sent.node):
        return False
    return theirs.record == versions.fingerprint(record.digest, record.base)
