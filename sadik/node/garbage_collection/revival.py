"""Shows the elements that are newer than the delete of their key.

The writer of such an element had not heard of the delete, so the delete has taken the element's head. The
element must not wait for the next head, because clients would first miss it and then see it again. So a
replica that has both writes a head at once, and sends it to the other replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from sadik.errors import StorageError
from sadik.kernels import typed, versions
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import Item, has_value
from sadik.node.data.pages import bounds
from sadik.node.data.ranges import range_of
from sadik.node.data.store import Store
from sadik.node.garbage_collection import pruning
from sadik.storage.engine import PackedScan

_PAGE_KEYS: Final = 512
_PAGE_BYTES: Final = 4 * 1024 * 1024
_SEARCHED_MAX: Final = 32_768
"""The most elements that one merge reads. The removal of hidden elements finds newer ones among the rest."""


def newer_kind(page: PackedScan, key: bytes, bottom: int, now_ms: int) -> int:
    """The kind of a key's element that is live above ``bottom``; 0 if the page has no such element."""
    columns = zip(bounds(page.name_lengths), bounds(page.value_lengths), strict=True)
    for (first, last), (start, stop) in columns:
        stored = page.values[start:stop]
        if versions.stamp_max(stored) > bottom and page.names.startswith(key, first, last - 1):
            view = typed.look(stored, bottom, now_ms, True)
            if view.value is not None or view.total is not None:
                return page.names[first + len(key)]
    return 0


class Reviver:
    """Writes a head for deleted keys that have newer elements.

    Attributes:
        share: Sends the record of a revived key to its other replicas.
    """

    def __init__(self, store: Store) -> None:
        self.share: Callable[[Item], None] = lambda item: None
        self._store = store

    def revive(self, digest: bytes, name: bytes, stored: bytes, bottom: int, kind: int) -> None:
        """Give an ended key the head of a collection. Raises ``StorageError``."""
        ttl_ms = self._store.buckets.of(name).properties.ttl_ms
        item = digest, name, pruning.reopen(stored, bottom, kind, ttl_ms)
        self._store.merge_items([item])
        self.share(item)

    def on_ended(self, digests: Sequence[bytes]) -> None:
        """Look for newer elements of keys whose collection another node has just ended.

        This runs before the delete is acknowledged. So a quorum has the head once its client has the reply.
        """
        store, left = self._store, _SEARCHED_MAX
        now_ms = store.clock.wall_ms()
        with suppress(StorageError):
            for digest, _, _, name, stored in store.engine.entries(b"".join(digests)):
                if not stored or not _is_deleted(stored, bucket := store.buckets.of(name), now_ms):
                    continue
                bottom = typed.glance(stored, bucket.floor, now_ms, False)[2]
                for page in self._pages(digest, bucket):
                    hidden, _ = versions.hidden_elements(*page[1:6], name, bottom)
                    if len(hidden) < page.taken and (kind := newer_kind(page, name, bottom, now_ms)):
                        self.revive(digest, name, stored, bottom, kind)
                        break
                    if (left := left - page.taken) <= 0:
                        break

    def _pages(self, digest: bytes, bucket: Bucket) -> Iterator[PackedScan]:
        """The elements of a key, without tombstones."""
        engine, without = self._store.engine, (bucket.space, *self._store.buckets.leaving)
        after, last = range_of(digest)
        while after < last:
            page = engine.scan_packed(after, last, _PAGE_KEYS, _PAGE_BYTES, without, dead=False)
            yield page
            after = page.last


def _is_deleted(stored: bytes, bucket: Bucket, now_ms: int) -> bool:
    """Whether a key has no value, for another reason than an expiry."""
    is_ended = not has_value(typed.look(stored, bucket.floor, now_ms))
    return is_ended and not pruning.is_expired(stored, bucket.floor, now_ms)
