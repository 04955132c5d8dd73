"""One node's part of a key listing (``listing.py``): reads the existing keys of a bucket in digest order.

A *position* is the leading bits of a digest (``cursors.py``). A client's cursor cannot point between two keys
of one position, so a scan always ends with a whole position. Ranges of digests are (``after``, ``last``].
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from sadik.kernels import typed, versions
from sadik.node.background import read_cached
from sadik.node.buckets.registry import Bucket
from sadik.node.data.items import HashedKey
from sadik.node.data.store import Store
from sadik.node.keyspace.cursors import last_digest_of, position_of
from sadik.node.keyspace.messages import ListingGaps, ScanRequest
from sadik.storage.engine import Entry

PAGE_BYTES: Final = 1 << 20
"""Bytes of keys that fill a page; keys may be 64 KiB each."""
_STEP_KEYS: Final = 512
"""The most keys and engine calls between two yields to the event loop, half a millisecond of work."""
_STEP_BYTES: Final = 4 * 1024 * 1024
_SCAN_KEYS_MAX: Final = 50_000
_SCAN_BYTES_MAX: Final = 16 * 1024 * 1024
"""Keys, and bytes of their values, that a node looks at for one request."""

Found = dict[bytes, bytes]
"""Keys by their digests, in digest order."""


class NodeList(NamedTuple):
    """The keys that one node has listed, and the last digest that it has read; ``b""`` at the end."""

    found: Found
    last: bytes
    gaps: ListingGaps = ListingGaps.NONE


class LocalScan:
    """Serves one ``ScanRequest`` from the local replica, and yields to the event loop between steps.

    Args:
        gaps: The reason, if one is known already, why this node may lack keys. Unreadable records add to it.
    """

    def __init__(self, store: Store, bucket: Bucket, request: ScanRequest, gaps: ListingGaps) -> None:
        self._store = store
        self._bucket = bucket
        self._request = request
        self._gaps = gaps
        self._found: Found = {}
        self._key_bytes = 0  # Of the keys in `_found`.
        self._keys_scanned = 0  # Including those that do not exist for clients.
        self._value_bytes = 0  # Of the scanned keys.
        self._work_since_yield = 0  # In keys and engine calls.

    async def run(self, ranges: Iterable[tuple[bytes, bytes]]) -> NodeList:
        """List the keys of ascending digest ranges, until the scan is full."""
        if not self._bucket.stored:
            return NodeList({}, b"", self._gaps)
        for after, last in ranges:
            while True:
                count = min(_STEP_KEYS, self._request.count - len(self._found))
                after = await self._step(after, last, count)
                if not after:
                    break
                if self._is_full():
                    return await self._finish_position(after, last)
        return NodeList(self._found, b"", self._gaps)

    def _is_full(self) -> bool:
        """Return True if the scan has found enough, or has done all the work that one request may cause."""
        return (
            len(self._found) >= self._request.count
            or self._key_bytes >= PAGE_BYTES
            or self._keys_scanned >= _SCAN_KEYS_MAX
            or self._value_bytes >= _SCAN_BYTES_MAX
        )

    async def _finish_position(self, after: bytes, last: bytes) -> NodeList:
        """End a full scan that has reached ``after``, once it has the remaining keys of that position."""
        last = min(last, last_digest_of(position_of(after)))
        while after:
            after = await self._step(after, last, _STEP_KEYS)
        # If no key follows, this page is the last one. The client gets no empty page.
        following = await self._read(last, self._request.stop, count=1)
        return NodeList(self._found, last if following else b"", self._gaps)

    async def _step(self, after: bytes, last: bytes, count: int) -> bytes:
        """Scan up to ``count`` keys. Returns the digest reached, or ``b""`` if the range has no key."""
        entries = await self._read(after, last, count)
        name_bytes = sum([len(entry.name) for entry in entries])
        bytes_left = PAGE_BYTES - self._key_bytes
        if name_bytes > bytes_left:
            # Keep as many entries as fit if all names have the same length, and one at least.
            entries = entries[: max(1, len(entries) * bytes_left // max(1, name_bytes))]
        for entry in entries:
            if entry.value is None:
                self._gaps = max(self._gaps, self._report_unreadable(entry.digest))
        # No request of this release sets `with_hidden`, but it is part of the protocol.
        select = _keys_with_values if self._request.with_hidden else self._existing_keys
        found = await read_cached(self._store.cold_reads, partial(select, self._bucket, entries))
        self._found |= found
        self._key_bytes += sum(map(len, found.values()))
        self._keys_scanned += len(entries)
        self._value_bytes += sum([len(entry.value or b"") for entry in entries])
        self._work_since_yield += len(entries) + 1
        if self._work_since_yield >= _STEP_KEYS:
            self._work_since_yield = 0
            await asyncio.sleep(0)
        return entries[-1].digest if entries else b""

    async def _read(self, after: bytes, last: bytes, count: int) -> list[Entry]:
        scan = partial(self._store.engine.scan, after, last, count, _STEP_BYTES, self._bucket.space)
        return await read_cached(self._store.cold_reads, scan)

    def _report_unreadable(self, digest: bytes) -> ListingGaps:
        """Report an unreadable record for repair, and return the kind of gap that it causes.

        In a strongly consistent bucket, another replica's copy then replaces this node's partition.
        """
        engine, trees = self._store.engine, self._store.trees
        # The engine has lost a region of its log, so any key may be affected, and not only this one.
        if engine.in_doubt:
            return ListingGaps.LOST
        if trees is not None:
            trees.note_unreadable(digest)
        return ListingGaps.DAMAGED if engine.is_rotten(digest) else ListingGaps.LOST

    def _existing_keys(self, bucket: Bucket, entries: Sequence[Entry]) -> Found:
        """Return the keys that exist. A collection exists if it has a live element."""
        look = typed.look
        flushed_at = bucket.flushed_at
        now_ms = self._store.clock.wall_ms()
        # A name consists of the bucket's prefix, the key's length in two bytes, and the key.
        start = len(bucket.prefix) + 2
        found: Found = {}
        for entry in entries:
            if entry.value is None:
                continue
            visible = look(entry.value, flushed_at, now_ms)
            # `kind` is set for the head of a collection, whose elements must be looked up. Otherwise `value`
            # is a string, and `total` a counter.
            if visible.kind:
                named = HashedKey(bucket, entry.name[start:], entry.name, entry.digest)
                exists = self._store.record_of(named, entry.value, in_engine=entry.value).exists
            else:
                exists = visible.value is not None or visible.total is not None
            if exists:
                found[entry.digest] = entry.name[start:]
        return found


def _keys_with_values(bucket: Bucket, entries: Sequence[Entry]) -> Found:
    """Return the keys that have any value other than a tombstone."""
    start = len(bucket.prefix) + 2
    return {
        entry.digest: entry.name[start:]
        for entry in entries
        if entry.value and not versions.is_dead(entry.value)
    }
