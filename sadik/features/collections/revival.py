"""Revives a collection that has elements newer than its key's delete, or its bucket's flush.

The writer of such an element had not seen the delete, so the delete has removed the *head*, the value in the
key's record that makes the key a collection. The element must not stay invisible until some later write
creates a head, because clients would first miss it and then see it reappear. So a replica that has both the
delete and the element writes a new head immediately, and sends it to the other replicas.

Several replicas may do so at once. That is safe, because the head depends only on the delete's *clear
timestamp* (``cleared_at``, up to which elements are hidden) and the collection's kind (``with_new_head``).
Only its expiry may differ, while a change of the bucket's ``ttl_ms`` has not reached all nodes.

There are three searches for such elements. ``on_ended`` runs when a delete arrives, and ``on_bucket`` when a
flush does. ``hidden_elements.py`` reads all elements of a deleted key later, and finds what ``on_ended`` has
missed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from sadik.errors import StorageError
from sadik.features.collections import pruning
from sadik.ids import stamp_ms
from sadik.kernels import typed, versions
from sadik.node.buckets.registry import ELEMENTS, Bucket
from sadik.node.data.items import Item, cleared_at_of, digest_of_name, has_value, key_bytes, key_name_of
from sadik.node.data.pages import bounds
from sadik.node.data.store import Store
from sadik.node.hooks import Feature
from sadik.node.ranges import LAST_DIGEST, range_of
from sadik.storage.engine import PackedScan

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024
_SEARCHED_MAX: Final = 32_768
"""The budget of elements for a search that blocks the event loop. Background work continues from there."""


def with_new_head(stored: bytes, cleared_at: int, kind: int, ttl_ms: int | None = None) -> bytes:
    """Return the version set of a deleted collection's key with a head that revives it.

    Every node computes the same head, with the same dot: the kind serves as its actor id. So concurrent
    revivals merge into one. The head is dated right after the delete, so any real creation or later delete
    wins. It keeps the clear timestamp, so the deleted elements stay hidden.

    Args:
        ttl_ms: The time to live of the bucket, which counts from the delete.
    """
    actor, created = kind, cleared_at + 1
    expires_at_ms = -1 if ttl_ms is None else stamp_ms(cleared_at) + ttl_ms
    payload = typed.head_payload(cleared_at, created, kind)
    head = versions.Value(actor, created, 0, typed.HEAD, expires_at_ms, b"", payload)
    return versions.merge(stored, versions.encode([(actor, created)], [head]))


def hidden_in(page: PackedScan, key: bytes, cleared_at: int) -> tuple[list[bytes], bytes]:
    """Return the digests and packed fingerprints of a key's elements that ``cleared_at`` hides."""
    return versions.hidden_elements(
        page.digests, page.name_lengths, page.value_lengths, page.names, page.values, key, cleared_at
    )


def newer_kind(page: PackedScan, key: bytes, cleared_at: int, now_ms: int) -> int:
    """The kind of a key's element that is live above ``cleared_at``; 0 if the page has no such element."""
    columns = zip(bounds(page.name_lengths), bounds(page.value_lengths), strict=True)
    for (first, last), (start, stop) in columns:
        stored = page.values[start:stop]
        # An element's name is its key's name, one byte for its kind, and the element.
        if versions.timestamp_max(stored) > cleared_at and page.names.startswith(key, first, last - 1):
            view = typed.look(stored, cleared_at, now_ms, element=True)
            if view.value is not None or view.total is not None:
                return page.names[first + len(key)]
    return 0


class Reviver(Feature):
    """Writes a head for deleted keys that have newer elements. ``replicate`` sends it on."""

    def __init__(self, store: Store, replicate: Callable[[Item], None]) -> None:
        self._replicate = replicate
        self._store = store
        # The flush timestamp of each bucket, as last seen here.
        self._flushed_at = {name: bucket.flushed_at for name, bucket in store.buckets.by_name.items()}
        # For each flushed bucket that is being searched, the digest of the last element that was read. It is
        # not persisted, so a restart abandons a search that has exceeded its budget.
        self._search_cursors: dict[bytes, bytes] = {}

    def revive(self, digest: bytes, name: bytes, stored: bytes, cleared_at: int, kind: int) -> None:
        """Give a deleted or expired key a new head, and replicate it. Raises ``StorageError``."""
        ttl_ms = self._store.buckets.of_record(name).properties.ttl_ms
        item = digest, name, with_new_head(stored, cleared_at, kind, ttl_ms)
        self._store.merge_items([item])
        self._replicate(item)

    def on_ended(self, digests: Sequence[bytes]) -> None:
        """Look for newer elements of keys that another node has just deleted, or sent hints for.

        This runs before the delete is acknowledged, so a quorum usually has the head when the client gets its
        reply. Once the budget is spent, each further key gets only one page, and a ``StorageError`` ends the
        search. The remaining keys are then revived only when their hidden elements are removed.
        """
        store, budget = self._store, _SEARCHED_MAX
        now_ms = store.clock.wall_ms()
        with suppress(StorageError):
            for key in store.engine.entries(b"".join(digests)):
                if not key.value:
                    continue
                bucket = store.buckets.of_record(key.name)
                if not _is_deleted(key.value, bucket, now_ms):
                    continue
                cleared_at = cleared_at_of(key.value, bucket.flushed_at, now_ms)
                for page in self._pages(key.digest, bucket):
                    # The kernel is a shortcut: usually all elements are hidden, and none needs a closer look.
                    hidden, _ = hidden_in(page, key.name, cleared_at)
                    kind = newer_kind(page, key.name, cleared_at, now_ms) if len(hidden) < page.taken else 0
                    if kind:
                        self.revive(key.digest, key.name, key.value, cleared_at, kind)
                        break
                    budget -= page.taken
                    if budget <= 0:
                        break

    def on_bucket(self, name: bytes) -> None:
        """Look for newer elements after a flush. Only a node that learned of it late still stores any."""
        bucket = self._store.buckets.get(name)
        before = self._flushed_at.get(name, 0)
        self._flushed_at[name] = bucket.flushed_at
        # A flush normally retires the bucket's space. Elements remain only if this node had newer writes,
        # which the flush spares. The heads of their keys may be older, and so flushed.
        if bucket.flushed_at > before and self._store.engine.count(bucket.space | ELEMENTS):
            self._search_cursors[name] = b""
            # Searches run in order, so the budget may go to an earlier one. ``collector.py`` finishes all.
            with suppress(StorageError):
                for _ in range(_SEARCHED_MAX // _PAGE_KEYS):
                    self.step()

    def step(self) -> bool:
        """Search a page of a flushed bucket's elements; False if none is left. Raises ``StorageError``."""
        if not self._search_cursors:
            return False
        store = self._store
        name, after = next(iter(self._search_cursors.items()))
        bucket, now_ms = store.buckets.get(name), store.clock.wall_ms()
        page = store.engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES, bucket.space | ELEMENTS)
        if bucket.is_strong or not page:
            del self._search_cursors[name]
            return True
        kinds = {
            key_name_of(element.name): element.name[key_bytes(element.name)]
            for element in page
            if has_value(typed.look(element.value or b"", bucket.flushed_at, now_ms, element=True))
        }
        for key, kind in kinds.items():
            digest = digest_of_name(bucket, key)
            (stored,) = store.sets([digest])
            view = typed.look(stored or b"", bucket.flushed_at, now_ms)
            # Revive only a key that the flush itself has ended. A higher clear timestamp comes from a later
            # delete or expiry, which may hide the element, and an unreadable record (None) may hold one.
            if stored is not None and view.cleared_at == bucket.flushed_at and not has_value(view):
                self.revive(digest, key, stored, bucket.flushed_at, kind)
        self._search_cursors[name] = page[-1].digest
        return True

    def _pages(self, digest: bytes, bucket: Bucket) -> Iterator[PackedScan]:
        """The elements of a key, without tombstones."""
        engine, without = self._store.engine, (bucket.space, *self._store.buckets.retiring)
        after, last = range_of(digest)
        while after < last:
            page = engine.scan_packed(after, last, _PAGE_KEYS, _PAGE_BYTES, without, dead=False)
            yield page
            after = page.last


def _is_deleted(stored: bytes, bucket: Bucket, now_ms: int) -> bool:
    """Return True if a key has no value, for another reason than an expiry.

    An expired key is revived only after its expiry was confirmed (``hidden_elements.py``).
    """
    is_ended = not has_value(typed.look(stored, bucket.flushed_at, now_ms))
    return is_ended and not pruning.is_key_expired(stored, bucket.flushed_at, now_ms)
