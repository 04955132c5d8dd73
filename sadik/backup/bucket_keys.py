"""Reads one bucket of a backup key by key, as a client would have seen it.

A key's version set is the merge of all its replicas and hints. A hint log is ordered by the target nodes of
its hints, so the bucket's hints are first merged into a temporary log, which is ordered like the data.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from typing import Final, NamedTuple

from sadik.backup.contents import BackupContents
from sadik.backup.limits import check_file
from sadik.backup.merging import hinted_items
from sadik.backup.scratch import explaining_full_disk, scratch_directory
from sadik.backup.strong_copies import Reader
from sadik.decoding import DECODE_ERRORS
from sadik.env.files import SystemFiles
from sadik.errors import WrongFormat
from sadik.hashing.address_hash import hash_with
from sadik.kernels import digest, typed, versions
from sadik.node import identity
from sadik.node.buckets.bucket import ELEMENTS, Bucket
from sadik.node.buckets.key_placement import KeyPlacement
from sadik.node.data import amounts
from sadik.node.data.items import Item, key_bytes
from sadik.node.ranges import LAST_DIGEST, range_of
from sadik.storage.engine import Engine
from sadik.storage.log_engine import LogEngine

_HINTED_SPACE: Final = 1
_SORTED_BYTES_MAX: Final = 256 << 20


class Element(NamedTuple):
    """A live element of a collection. The value of a sorted set's member is its packed score."""

    name: bytes
    value: bytes
    expires_at_ms: int


class BackedUpKey(NamedTuple):
    """The record of a key, which may be deleted or expired, and a reader for its elements."""

    item: Item
    read: Reader

    @property
    def key(self) -> bytes:
        name = self.item[1]
        return name[3 + name[0] :]

    @property
    def position(self) -> float:
        """The fraction of the digest range that comes before this key, from 0 to 1."""
        return int.from_bytes(self.item[0][:4]) / (1 << 32)

    def values(self, view: typed.View, now_ms: int) -> list[versions.Value]:
        """The live siblings of a string, newest first, or the one value of a counter."""
        stored = self.item[2]
        if view.total is not None:
            base = view.value or versions.Value(0, 0, 0, 0, -1, b"", b"")
            return [
                base._replace(payload=amounts.visible_value(view) or b"", expires_at_ms=view.expires_at_ms)
            ]
        if view.value is None:
            # A concurrent delete leaves its siblings visible, but an expired key must not show an older
            # value.
            newest = max(versions.decode(stored)[1], key=lambda value: value.stamp)
            if newest.flags != versions.TOMBSTONE or newest.kind == typed.EXPIRED:
                return []
        return versions.siblings(stored, 0, now_ms)

    def elements(self, view: typed.View, now_ms: int) -> Iterator[Element]:
        """The live elements of a collection. Those of a list or stream are in their order."""
        prefix = self.item[1] + bytes((view.kind,))
        records = (
            record for record in self.read(*range_of(self.item[0]), ELEMENTS) if record[1].startswith(prefix)
        )
        for _, name, stored in self._by_name(records) if view.kind >= typed.LIST else records:
            element_view = typed.look(stored, view.cleared_at, now_ms, True)
            if (value := amounts.visible_value(element_view, view.kind)) is not None:
                yield Element(name[len(prefix) :], value, element_view.expires_at_ms)

    def _by_name(self, records: Iterable[Item]) -> Iterator[Item]:
        """Sort records by name instead of digest. Those beyond a memory limit are read a second time."""
        index, size = [], 0
        for record_digest, name, stored in records:
            size += len(stored)
            index.append((name, record_digest, stored if size <= _SORTED_BYTES_MAX else None))
        for name, record_digest, buffered in sorted(index):
            if buffered is None:
                before = (int.from_bytes(record_digest) - 1).to_bytes(len(record_digest))
                yield from self.read(before, record_digest, ELEMENTS)
            else:
                yield record_digest, name, buffered


def keys_in(contents: BackupContents, bucket: Bucket) -> Generator[BackedUpKey]:
    """The keys of a bucket by their digests, without flushed ones. Raises SadikError, OSError."""
    if bucket.is_strong:
        for read, after, last in contents.merged.strong.partitions_of(bucket.name):
            yield from (BackedUpKey(item, read) for item in read(after, last, 0))
        return
    with (
        scratch_directory(contents.directories[0]) as scratch,
        explaining_full_disk(scratch),
        closing(LogEngine.open(scratch, reserve_bytes=0)) as log,
    ):
        _merge_hints(_hints_of(contents, bucket), log)
        read = contents.merged.reader(bucket.name, [(log, _HINTED_SPACE)])
        for key_digest, name, stored in read(b"", LAST_DIGEST, 0):
            visible = versions.keep_newest(stored) if bucket.properties.lww else stored
            yield BackedUpKey((key_digest, name, visible), read)


def _hints_of(contents: BackupContents, bucket: Bucket) -> Iterator[Item]:
    """The hints of a bucket. Those from before a conversion get the digests that their keys have now."""
    digest_of = None
    for page in (page for log in contents.hints for page in hinted_items(log)):
        for key_digest, name, stored in page:
            if name.startswith(bucket.prefix):
                if bucket.generation and digest_of is None:
                    digest_of = _placement_of(contents.directories[0], bucket)
                yield digest_of(name) if digest_of else key_digest, name, stored


def _placement_of(directory: str, bucket: Bucket) -> Callable[[bytes], bytes]:
    """Return the function from a bucket's record names to their digests in the backup's cluster."""
    path = f"{directory}/{identity.FILE_NAME}"
    check_file(path)
    try:
        record = identity.read_versioned(SystemFiles(), path, identity.IdentityRecord, identity.FORMAT)
    except DECODE_ERRORS as error:
        raise WrongFormat(f"cannot read {path}: {error}") from None
    rule = KeyPlacement(record.partitions).rule(bucket.prefix, bucket.properties, bucket.generation)
    hasher = hash_with(record.hash_label).hasher
    return lambda name: digest.name_digest(name, rule, hasher)


def _merge_hints(hints: Iterable[Item], log: Engine) -> None:
    for key_digest, name, stored in hints:
        space = _HINTED_SPACE | (ELEMENTS if key_bytes(name) < len(name) else 0)
        known = log.get(key_digest)
        log.put(key_digest, name, versions.merge(known, stored) if known else stored, space)
