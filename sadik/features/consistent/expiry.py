"""Expiry, deletes and garbage collection in strongly consistent buckets.

Only the leader does this work, and it replicates the results as entries of its term (``term.py``). A follower
that used its own clock could release a lock too early, or show a key again that a client has seen expire.
Requests call ``has_expired`` and ``delete`` before they read a record, and the garbage collector calls
``collect``.

A record is either a key or one element of a collection. An element's name begins with its key's name, whose
length ``key_bytes`` gives. Deleting a key hides its elements (``features/collections/__init__.py``).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from sadik.features.consistent.entries import write_records
from sadik.features.consistent.term import Term
from sadik.kernels import typed, versions
from sadik.node.data.items import Item, digest_of_name, key_bytes, key_name_of, key_of
from sadik.node.data.records import Record
from sadik.storage.engine import Entry as StoredRecord


def _key_view(stored: bytes) -> typed.View:
    """Return the state of a key, in which an expired value is still visible with its expiry."""
    # These buckets have no flush timestamp, and nothing has expired at the time 0.
    return typed.look(stored, visible_after=0, now_ms=0)


def _element_view(stored: bytes, key_view: typed.View) -> typed.View:
    """Like ``_key_view`` for an element, without the values that a delete of its key has hidden."""
    return typed.look(stored, visible_after=key_view.cleared_at, now_ms=0, element=True)


def has_expired(term: Term, name: bytes, stored: bytes, now_ms: int) -> bool:
    """Return True if a key or hash field has expired, but has not been deleted yet."""
    # The earliest expiry of any value, or -1 for none. This cheap test spares most records the rest.
    if not 0 <= versions.next_expiry(stored, -1) <= now_ms:
        return False
    key = key_name_of(name)
    if key == name:
        return 0 <= _key_view(stored).expires_at_ms <= now_ms
    # The expiry may belong to a field value that an earlier delete of the key has already hidden.
    (key_set,) = term.hard_state.store.sets([digest_of_name(term.hard_state.bucket, key)])
    # If the key's record is unreadable, it is unknown what it hides.
    if key_set is None:
        return False
    return 0 <= _element_view(stored, _key_view(key_set)).expires_at_ms <= now_ms


def delete(term: Term, keys: Iterable[Item], removed: Sequence[bytes] = ()) -> None:
    """Delete keys and expired fields in one entry, and also remove the records in ``removed``.

    A key with elements leaves a tombstone, which hides them. Other records are simply removed: no
    replica can bring them back, because a state transfer removes the records that its source lacks.
    """
    bucket, store = term.hard_state.bucket, term.hard_state.store
    records: list[Record] = []
    to_remove = list(removed)
    for digest, name, stored in keys:
        if key_bytes(name) < len(name):  # a hash field
            to_remove.append(digest)
            continue
        if not store.may_have_elements(bucket, name):
            to_remove.append(digest)
        # A key that already is a tombstone stays as it is, until its elements have been collected.
        elif not stored or not versions.is_dead(stored):
            record = Record(
                bucket=bucket.name,
                key=key_of(name),
                name=name,
                digest=digest,
                encoded=stored,
                in_engine=stored,
                readable=True,
                flushed_at=0,
                now_ms=0,
                dot_source=term,
            )
            record.delete()
            records.append(record)
    write_records(term, records, to_remove)


def collect(term: Term, records: Iterable[StoredRecord], now_ms: int) -> int:
    """Remove the given records if no request can see them. Returns how many keys have expired."""
    bucket, store = term.hard_state.bucket, term.hard_state.store
    deletable: list[Item] = []
    hidden: list[bytes] = []
    key_views: dict[bytes, typed.View | None] = {}
    expired = 0
    for digest, _, _, name, stored in records:
        assert stored is not None, "the collector leaves out records that cannot be read"
        key = key_name_of(name)
        if key == name:
            is_expired = has_expired(term, name, stored, now_ms)
            expired += is_expired
            # A collection whose last element has been removed.
            is_empty = _key_view(stored).kind and not store.may_have_elements(bucket, name)
            if is_expired or is_empty or versions.is_dead(stored):
                deletable.append((digest, name, stored))
            continue
        if key not in key_views:
            (key_set,) = store.sets([digest_of_name(bucket, key)])
            key_views[key] = None if key_set is None else _key_view(key_set)
        if (key_view := key_views[key]) is not None:
            view = _element_view(stored, key_view)
            # The byte after the key's name is the element's kind, which must be that of the collection.
            if key_view.kind != name[len(key)] or (view.value is None and view.total is None):
                hidden.append(digest)
            elif 0 <= view.expires_at_ms <= now_ms:
                deletable.append((digest, name, stored))
    delete(term, deletable, hidden)
    return expired
