"""Fingerprints piggybacked on forwarded commands, which save their coordinator a quorum read.

A node that forwards a command is often a replica of the command's keys. It reads its copies after the command
has begun, so their fingerprints are as good as its response to a read request. With R=2 the coordinator needs
no other response if its own copies match. ``quorum.py`` calls ``fingerprints_of`` on the sender, and
``confirm`` on the coordinator.

A ``Record`` has three version sets. ``in_engine`` is what this node's engine held. ``initial`` adds the sets
that other nodes have sent, and this node's hints. ``encoded`` adds the transaction's changes. An element's
``parent`` is the record of its key.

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
from sadik.node.buckets.bucket import Bucket
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.storage.cold_reads import ColdRead

_ORDERED: Final = frozenset((typed.SORTED, typed.LIST, typed.STREAM))
"""The kinds of collections whose commands mostly need the order, and therefore all elements."""


def fingerprints_of(
    store: Store,
    cache: CollectionCache,
    bucket: Bucket,
    keys: list[bytes],
    replicas: OtherReplicas,
    node: NodeId,
) -> list[KeyFingerprint]:
    """Return this node's fingerprints of the keys for which it forms a read quorum with ``node``.

    While cold reads are deferred, keys that are not in the page cache are left out. So are unreadable keys,
    and those beyond the read limit. The coordinator then does an ordinary quorum read for them.
    """
    fingerprints = []
    get, bytes_left = store.engine.get, store.read_bytes_max
    bucket_name, rule, hasher = bucket.name, bucket.rule, bucket.hasher
    flushed_at, now_ms = bucket.flushed_at, wall_ms(store.clock)
    for key in keys:
        name = digest.address_name(bucket_name, key)
        key_digest = digest.name_digest(name, rule, hasher)
        if not replicas.is_enough(key_digest, node):
            continue
        try:
            stored = get(key_digest) or b""
        except ColdRead:
            continue
        except CorruptRecord:
            store.check_losses()
            continue
        record_fingerprint = versions.fingerprint(key_digest, stored)
        cached = cache.get(key_digest)
        if cached is not None:
            cached.is_used = True
        elif stored:
            kind, _, cleared_at, _, _, _, _ = typed.glance(stored, flushed_at, now_ms, element=False)
            if kind in _ORDERED:
                cached = _read_if_short(cache, name, key_digest, kind, cleared_at)
        # The cache finds collections by the first half of the digest, which two keys may share.
        if cached is None or cached.collection.key != name:
            fingerprints.append(KeyFingerprint(key_digest, record_fingerprint))
        else:
            collection = cached.collection
            # The fingerprint must not include expired fields, which the coordinator's copy leaves out.
            collection.expire(now_ms)
            fingerprints.append(
                KeyFingerprint(
                    key_digest,
                    record_fingerprint,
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
    cache: CollectionCache, name: bytes, key_digest: bytes, kind: int, cleared_at: int
) -> CacheEntry | None:
    """Load a collection into the cache if it is short, as the coordinator's quorum read would do anyway."""
    try:
        cache.read_small(name, key_digest, kind, cleared_at, first_page_only=True)
    except (ColdRead, LimitReached):
        return None
    return cache.get(key_digest)


def confirm(transaction: Transaction, replicas: OtherReplicas, sent: SentFingerprints) -> None:
    """Mark the records and collections of a run as confirmed if the sender has the same fingerprints."""
    copies = transaction.copies
    unconfirmed = []
    for record in transaction.unconfirmed_records:
        if _has_same(record, replicas, sent) or _is_of_new_key(record, replicas, sent):
            copies.confirmed_records.add(record.digest)
        else:
            unconfirmed.append(record)
    transaction.unconfirmed_records = unconfirmed
    for reference, key_record in list(transaction.unconfirmed_collections.items()):
        key_digest, kind, _ = reference
        remote, cached = sent.by_digest.get(key_digest), transaction.cache.get(key_digest)
        if remote is None or cached is None or remote.kind != kind:
            continue
        has_same_elements = remote.elements_fingerprint == cached.collection.fingerprint
        # The keys' records must match too, because they hold the clear timestamp and the expiry.
        if has_same_elements and _has_same(key_record, replicas, sent):
            # This node has all of the sender's changes up to ``mark``, a sequence number in the sender's
            # cache. So a later quorum read need ask it only for newer ones (``collections/comparison.py``).
            cached.note_progress(sent.node, remote.incarnation, remote.mark)
            copies.confirmed_collections.add(reference)
            del transaction.unconfirmed_collections[reference]


def _is_of_new_key(record: Record, replicas: OtherReplicas, sent: SentFingerprints) -> bool:
    """Return True for an element of a key that a quorum has no record of. Such an element cannot exist."""
    key_record = record.parent
    # Test ``initial``, so that a version which an earlier run has fetched also counts against the shortcut.
    if key_record is None or key_record.initial or record.initial or not record.readable:
        return False
    return _has_same(key_record, replicas, sent)


def _has_same(record: Record, replicas: OtherReplicas, sent: SentFingerprints) -> bool:
    """Return True if the sender has the same version set, and completes a read quorum with this node."""
    remote = sent.by_digest.get(record.digest)
    if remote is None or not record.readable or not replicas.is_enough(record.digest, sent.node):
        return False
    # Compare ``in_engine``, because the quorum consists of the two nodes' own replicas.
    return remote.record_fingerprint == versions.fingerprint(record.digest, record.in_engine)
