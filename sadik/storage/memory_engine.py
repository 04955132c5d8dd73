"""A storage engine in memory. Nothing survives the process, so it never needs a sync."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from sadik.storage.engine import DIGEST_BYTES, Entry, Statistics
from sadik.storage.installed import EngineSetup
from sadik.storage.record_engine import RecordEngine
from sadik.storage.record_store import Record, RecordStore, footprint


class MemoryEngine(RecordEngine):
    """An engine that keeps its records in a dict, for tests, caches and simulations.

    Cost: as a dict; a scan after writes first merges the new keys into the order, O(keys).
    """

    def __init__(self, store: MemoryStore | None = None) -> None:
        super().__init__(store or MemoryStore())

    @classmethod
    def open_for(cls, setup: EngineSetup) -> MemoryEngine:
        """An empty engine for a node."""
        return cls()


class MemoryStore(RecordStore):
    """The records of a ``MemoryEngine``."""

    def __init__(self) -> None:
        super().__init__(needs_flush=False)
        self._records: dict[bytes, Record] = {}
        self._system_table: dict[bytes, bytes] = {}
        self._digests_by_space: defaultdict[int, _SortedDigests] = defaultdict(_SortedDigests)
        """The sorted digests of each space. Space 0 belongs to no bucket, and lists all digests."""

    def statistics(self) -> Statistics:
        stored, live = self.spaces.total(garbage=True), self.spaces.total(garbage=False)
        return Statistics(
            engine="memory",
            keys=live.keys,
            stored_bytes=stored.bytes,
            live_bytes=live.bytes,
            index_bytes=DIGEST_BYTES * stored.records,
            segments=0,
            corrupt_records=0,
            corrupt_bytes=0,
            quarantined_segments=0,
            writable=True,
            details={"system_values": len(self._system_table)},
        )

    def fetch(self, digests: Iterable[bytes]) -> Iterator[Record | None]:
        return map(self._records.get, digests)

    def apply(self, changes: Sequence[tuple[bytes, Record | None]]) -> None:
        for digest, record in changes:
            old = self._records.pop(digest, None)
            if old is not None:
                self.spaces.drop(footprint(old))
            if record is not None:
                self.spaces.add(footprint(record))
                self._records[digest] = record
            before = {0, old.space} if old is not None else set()
            after = {0, record.space} if record is not None else set()
            for space in after - before:
                self._digests_by_space[space].add(digest)
            for space in before - after:
                self._digests_by_space[space].drop(digest)

    def walk(self, after: bytes, stop: bytes, count: int, bytes_max: int, space: int = 0) -> list[Entry]:
        entries = []
        value_bytes = 0
        for digest in self._digests_by_space[space].between(after, stop, count):
            record = self._records[digest]
            entries.append(Entry(digest, record.space, record.flags, record.name, record.value))
            value_bytes += len(record.value)
            if value_bytes >= bytes_max:
                break
        return entries

    def apply_system(self, name: bytes, value: bytes) -> None:
        if value:
            self._system_table[name] = value
        else:
            self._system_table.pop(name, None)

    def system(self) -> list[tuple[bytes, bytes]]:
        return sorted(self._system_table.items())

    def flush(self) -> None:
        """Do nothing, because there is no disk."""

    def release(self) -> None:
        self._records.clear()
        self._system_table.clear()
        self._digests_by_space.clear()


class _SortedDigests:
    """A set of digests that is sorted lazily, when it is read.

    Sorting a sorted list with new items at its end is a merge, so writes between two scans cost O(keys), not
    O(keys log keys).
    """

    def __init__(self) -> None:
        self._sorted: list[bytes] = []
        self._new: dict[bytes, None] = {}
        self._removed: set[bytes] = set()

    def add(self, digest: bytes) -> None:
        """Add a digest that is not in the set."""
        if digest in self._removed:
            self._removed.remove(digest)
        else:
            self._new[digest] = None

    def drop(self, digest: bytes) -> None:
        """Remove a digest that is in the set."""
        if digest in self._new:
            del self._new[digest]
        else:
            self._removed.add(digest)

    def between(self, after: bytes, stop: bytes, count: int) -> list[bytes]:
        """The first ``count`` digests with ``after`` < digest <= ``stop``."""
        if self._removed:
            self._sorted = [digest for digest in self._sorted if digest not in self._removed]
            self._removed.clear()
        if self._new:
            self._sorted.extend(self._new)
            self._sorted.sort()
            self._new.clear()
        first = bisect_right(self._sorted, after)
        last = bisect_right(self._sorted, stop)
        return self._sorted[first : min(last, first + count)]
