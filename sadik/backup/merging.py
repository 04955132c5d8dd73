"""Merges the logs of all nodes in a backup into one version set for each key.

The merge scans all logs side by side, in the order of digests. Equal replicas give equal pages, which are
passed on without decoding. Strongly consistent buckets are not merged (``strong_copies.py``).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from sadik.backup.strong_copies import Reader, StrongCopies, packets_of, pieces_in
from sadik.errors import CorruptRecord
from sadik.features.conversions.strong_form import in_strong_form, without_flushed
from sadik.kernels import packets, versions
from sadik.node.buckets.registry import ELEMENTS, BucketRegistry
from sadik.node.data.items import Item, encode_items
from sadik.node.data.pages import items_of
from sadik.node.repair.hints import records as hint_records
from sadik.node.repair.pushes import REASONS
from sadik.storage.engine import DIGEST_BYTES, Engine, PackedScan

PAGE_KEYS: Final = 1024
PAGE_BYTES: Final = 1 << 20
_LAST_DIGEST: Final = b"\xff" * DIGEST_BYTES


@dataclass
class Merged:
    """The merged keys of several data logs. The loss of a log's unreadable regions is accepted first.

    Attributes:
        strong: The strongly consistent buckets, whose keys ``packets`` leaves out.
        position: The progress of ``packets``, from 0 to 1.
        unreadable: Digests of records that could not be read, and were in no other log either.
    """

    engines: Sequence[Engine]
    position: float = 0.0
    unreadable: set[bytes] = field(default_factory=set)
    strong: StrongCopies = field(default_factory=StrongCopies)

    def __post_init__(self) -> None:
        """Merge the bucket tables of all logs. Raises CorruptRecord if one cannot be read."""
        self._registries: list[BucketRegistry] = []
        for engine in self.engines:
            if has_lost := engine.in_doubt:
                engine.accept_loss()
            self._registries.append(BucketRegistry(engine))
            self.strong.add(engine, self._registries[-1], has_lost=has_lost)
        self.strong.choose()
        exports = [registry.export() for registry in self._registries]
        for registry in self._registries:
            for export in exports:
                registry.merge(export)
        self._skipped_spaces = [
            {
                bucket.space | part
                for bucket in registry.by_name.values()
                if bucket.is_strong
                for part in (0, ELEMENTS)
            }
            | {*registry.staged_spaces()}
            for registry in self._registries
        ]
        self._strong_prefixes = {
            bucket.prefix for bucket in self.buckets.by_name.values() if bucket.is_strong
        }
        # The flush timestamp of each bucket. A node may still hold older records.
        self._flush_timestamps = {
            bucket.prefix: bucket.flushed_at
            for name in self.buckets.names()
            if (bucket := self.buckets.get(name)).flushed_at
        }

    @property
    def buckets(self) -> BucketRegistry:
        """All buckets, each with its newest properties."""
        return self._registries[0]

    def packets(self) -> Iterator[tuple[int, bytes]]:
        """Yield all keys and elements as packets (``kernels.packets``), each with its number of records."""
        after = b""
        while after != _LAST_DIGEST:
            pages = self._read(after, _LAST_DIGEST, [*zip(self.engines, self._skipped_spaces, strict=True)])
            last = min(page.last for page in pages)
            if not self._flush_timestamps and all(page == pages[0] for page in pages):
                if pages[0].taken:
                    yield pages[0].taken, packets.join_sets(pages[:1], REASONS["exchange"])
            elif items := self._merge(pages, last):
                yield len(items), encode_items(items, REASONS["exchange"])
            after = last
            self.position = (int.from_bytes(last[:4], "big") + 1) / (1 << 32)

    def as_strong(self, name: bytes, now_ms: int) -> Iterator[tuple[int, bytes]]:
        """Pack a bucket that has become strongly consistent since the backup. ``packets`` then skips it."""
        for skipped, registry in zip(self._skipped_spaces, self._registries, strict=True):
            skipped |= {registry.get(name).space | part for part in (0, ELEMENTS)}
        read, resolve = (
            self.reader(name),
            partial(self.buckets.resolvers.try_resolve, self.buckets.get(name)),
        )

        def read_strong(after: bytes, stop: bytes, part: int) -> Iterator[Item]:
            for item in read(after, stop, part):
                if stored := in_strong_form(item, 0, now_ms, resolve):
                    yield *item[:2], stored

        return packets_of(pieces_in(read_strong, b"", _LAST_DIGEST))

    def reader(self, name: bytes, extra_logs: Sequence[tuple[Engine, int]] = ()) -> Reader:
        """Return a reader for an eventually consistent bucket's merged records, without flushed values.

        Args:
            extra_logs: Further logs, each with the space that the bucket has there.
        """
        sources = [
            *zip(self.engines, (registry.get(name).space for registry in self._registries), strict=True),
            *extra_logs,
        ]
        logs = {
            part: [(engine, {*engine.spaces()} - {space | part}) for engine, space in sources]
            for part in (0, ELEMENTS)
        }

        def read(after: bytes, stop: bytes, part: int) -> Iterator[Item]:
            while after != stop:
                pages = self._read(after, stop, logs[part])
                after = min(page.last for page in pages)
                yield from self._merge(pages, after)

        return read

    def _read(self, after: bytes, stop: bytes, logs: Sequence[tuple[Engine, set[int]]]) -> list[PackedScan]:
        """Read a page of each log, without the given spaces, and note the records unreadable in all logs."""
        pages = [engine.scan_packed(after, stop, PAGE_KEYS, PAGE_BYTES, without) for engine, without in logs]
        last = min(page.last for page in pages)
        for (engine, without), page in zip(logs, pages, strict=True):
            start = after
            while page.unreadable and (entries := engine.scan(start, last, PAGE_KEYS, PAGE_BYTES)):
                start = entries[-1].digest
                lost = [
                    entry.digest for entry in entries if entry.value is None and entry.space not in without
                ]
                self.unreadable.update(digest for digest in lost if not self._is_readable(digest))
        return pages

    def _merge(self, pages: Sequence[PackedScan], last: bytes) -> list[Item]:
        """The merge of some pages, up to a digest."""
        merged: dict[bytes, tuple[bytes, bytes]] = {}
        for page in pages:
            for digest, name, stored in items_of(page):
                if digest > last:
                    break
                known = merged.get(digest)
                if known is None:
                    merged[digest] = name, stored
                elif known[1] != stored:
                    merged[digest] = name, versions.merge(known[1], stored)
        items = (
            (digest, name, self.visible(name, stored)) for digest, (name, stored) in sorted(merged.items())
        )
        return [item for item in items if item[2]]

    def visible(self, name: bytes, stored: bytes) -> bytes:
        """Drop the flushed values from a version set, because the target cluster may not know the flush."""
        if name[: 1 + name[0]] in self._strong_prefixes:
            # This is a hint from before the bucket became strongly consistent, and the bucket then began
            # empty.
            return b""
        flushed_at = self._flush_timestamps.get(name[: 1 + name[0]])
        return stored if flushed_at is None else without_flushed(stored, flushed_at)

    def _is_readable(self, digest: bytes) -> bool:
        values = [entry.value for engine in self.engines for entry in engine.entries(digest)]
        return any(value is not None for value in values)


def hinted_packets(engine: Engine, merged: Merged | None = None) -> Iterator[tuple[int, bytes]]:
    """Yield the version sets in a node's hints, in the same packets as ``Merged.packets``.

    Args:
        merged: The data of the same backup. If it is given, flushed values are left out.
    """
    for page in hinted_items(engine):
        items: list[Item] = []
        for digest, name, stored in page:
            with suppress(CorruptRecord):
                if kept := stored if merged is None else merged.visible(name, stored):
                    items.append((digest, name, kept))
        if items:
            yield len(items), encode_items(items, REASONS["exchange"])


def hinted_items(engine: Engine) -> Iterator[list[Item]]:
    """Yield the version sets in a node's hints, page by page. Damaged hints are skipped."""
    after = b""
    while page := engine.scan(after, _LAST_DIGEST, PAGE_KEYS, PAGE_BYTES):
        after = page[-1].digest
        items: list[Item] = []
        for entry in page:
            with suppress(CorruptRecord):
                if entry.value is not None and (hint := hint_records.decode(entry.value, entry.name)).set:
                    items.append((hint.digest, hint.name, hint.set))
        yield items
