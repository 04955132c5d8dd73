"""The interface between a node and its storage engine.

An engine keeps one value (opaque bytes) per digest, together with the *name* it stands for and a *space*.
It is opened once per node, on a directory it locks, and serves all partitions. It never looks into names or
values.

* **Batches.** ``read_batch`` and ``write_batch`` are the data path. They take packed arrays, so an operation
  needs no Python object. ``get``, ``put`` and their plural forms are simpler and slower.
* **Durability.** A write that has returned survives a crash of the process. It survives a power cut once a
  later sync has succeeded. ``sync`` blocks, while ``sync_begin`` and ``sync_done`` let a thread do the work.
  Each write returns an increasing number, its *ticket*, and ``durable_ticket`` is the last synced one.
* **Absent, stored or error.** An unreadable record is ERROR, never ABSENT and never an older version.
* **Spaces.** The node gives each bucket a number (uint32, from 1), its *space*, and a new one after each
  flush. The engine counts keys by space. ``retire`` turns a whole space into garbage in O(1), and compaction
  reclaims it. Reads treat readable garbage as absent, but ``scan`` may show it.
* **Dead records.** The node flags a record as dead if it has no live value, such as a tombstone. It is stored
  like any other, but not counted as a key.
* **System table.** It holds a few small named values, such as the buckets and the identity record. They
  become durable in the same order as the data.
* **Steps.** A step is an atomic write batch: ``write_step`` stores keys, removals and system values together.
  A crash leaves a prefix of the steps that were written.
* **Threads.** Only the callable of a ``SyncRequest`` may run on another thread.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from sadik.kernels.buffers import Buffer
from sadik.kernels.buffers import ReadBatch as ReadBatch

STORED: Final = 0
ABSENT: Final = 1
ERROR: Final = 2

DIGEST_BYTES: Final = 16
NAME_BYTES_MAX: Final = 1 + 255 + 2 + 65535
VALUE_BYTES_MAX: Final = (1 << 30) - 1


class Columns(Protocol):
    """The arguments of ``write_batch``, under the names that a linked ``Batch`` of the kernels gives them."""

    @property
    def count(self) -> int: ...
    @property
    def digests(self) -> Buffer: ...
    @property
    def data(self) -> Buffer: ...
    @property
    def name_starts(self) -> Buffer: ...
    @property
    def name_lengths(self) -> Buffer: ...
    @property
    def sets(self) -> Buffer: ...
    @property
    def set_offsets(self) -> Buffer: ...
    @property
    def spaces(self) -> Buffer: ...
    @property
    def flags(self) -> Buffer: ...


class Entry(NamedTuple):
    """One stored key in the result of a scan.

    ``value`` is None if the record is unreadable. The name may then be empty, and the space 0.
    """

    digest: bytes
    space: int
    flags: int
    name: bytes
    value: bytes | None


def by_space(entries: Sequence[Entry]) -> dict[int, list[Entry]]:
    """Group entries by their spaces."""
    groups: dict[int, list[Entry]] = defaultdict(list)
    for entry in entries:
        groups[entry.space].append(entry)
    return groups


class PackedScan(NamedTuple):
    """The result of ``scan_packed``: ``taken`` entries in the order of digests, with lengths as uint32.

    The scan has reached the digest ``last``, and has skipped ``unreadable`` entries that it could not read.
    """

    taken: int
    digests: bytes | bytearray
    name_lengths: bytes | bytearray
    value_lengths: bytes | bytearray
    names: bytes
    values: bytes
    last: bytes
    unreadable: int = 0


class SyncRequest(NamedTuple):
    """A pending sync. Call ``run``, which may block, on any thread, and then ``Engine.sync_done``."""

    ticket: int
    run: Callable[[], None]


@dataclass(frozen=True, slots=True)
class Statistics:
    """A snapshot of an engine's statistics, for metrics and status pages."""

    engine: str
    keys: int
    stored_bytes: int
    live_bytes: int
    index_bytes: int
    segments: int
    corrupt_records: int
    corrupt_bytes: int
    quarantined_segments: int
    writable: bool
    details: dict[str, int | str]
    large_collections: dict[bytes, int] = field(default_factory=dict)
    """Approximate record counts by shared first half of a digest, for large collections. May be empty."""


class Engine(Protocol):
    """The interface of all storage engines. A digest has 16 bytes, and a batch has them in one buffer."""

    def read_batch(self, count: int, digests: Buffer, bytes_max: int = VALUE_BYTES_MAX) -> ReadBatch:
        """Read the values of up to ``count`` digests.

        The read stops before the values exceed ``bytes_max``, but always takes the first one. The caller asks
        again for the rest, so a pipeline of large values cannot fill the memory.
        """
        ...

    def write_batch(
        self,
        count: int,
        digests: Buffer,
        names: Buffer,
        name_starts: Buffer,
        name_lengths: Buffer,
        values: Buffer,
        value_offsets: Buffer,
        spaces: Buffer,
        flags: Buffer,
    ) -> int:
        """Store the values of a batch in order, all or none. Operations with an empty value are skipped.

        This also holds if the process crashes. Only a power cut may leave a part of the batch.

        Args:
            names, name_starts, name_lengths: Slices; int64 each.
            values, value_offsets: Packed; int64, count + 1.
            spaces: uint32 each.
            flags: uint8 each; ``FLAG_DEAD`` or 0.
        Returns:
            The ticket of this write: durable once ``durable_ticket`` >= it.
        Raises:
            StorageFull: The disk is full; nothing of the batch was stored.
            StorageFailed: The engine rejects writes until it is reopened.
        """
        ...

    def write_step(
        self, batch: Columns | None, removed: Sequence[bytes], system: Sequence[tuple[bytes, bytes]]
    ) -> int:
        """Atomically store a batch, remove the digests ``removed``, and store the ``system`` values.

        The result and the errors are those of ``write_batch``.

        A step is applied entirely or not at all, even after a crash in the middle of it. The steps that
        survive a crash are a prefix of those that were written, and include all that were durable. A step
        that recovery has dropped never comes back. No other call may write the keys that steps write.

        On a full disk a step may use as much space as its batch could, or the whole reserve if it stores no
        key.
        """
        ...

    def get(self, digest: Buffer) -> bytes | None:
        """The value of a key, or None if the key is absent.

        Raises:
            CorruptRecord: The key's record cannot be read.
        """
        ...

    def put(self, digest: Buffer, name: Buffer, value: Buffer, space: int = 0, flags: int = 0) -> int:
        """Store one value, which may be empty; returns the ticket. Raises as ``write_batch``."""
        ...

    def get_many(self, digests: Sequence[bytes]) -> list[bytes | None]:
        """The value of each key, or None for an absent one. Raises like ``get``."""
        ...

    def put_many(self, items: Sequence[tuple[bytes, bytes, bytes]], space: int = 0) -> int:
        """Store (digest, name, value) of each item, all or nothing, as one append."""
        ...

    def remove(self, digest: Buffer) -> int:
        """Remove a key's record, and return the ticket.

        Garbage collection and handoff call this. A client's delete stores a tombstone instead.
        """
        ...

    def remove_many(self, digests: Sequence[bytes]) -> int:
        """Remove the records of several keys in one append, all or none."""
        ...

    def entries(self, digests: bytes, bytes_max: int = VALUE_BYTES_MAX) -> list[Entry]:
        """The entries for packed digests. Absent keys are left out.

        Ends with the value that brings the values to ``bytes_max`` bytes.
        """
        ...

    def scan(
        self, after: bytes, stop: bytes, count: int, bytes_max: int = VALUE_BYTES_MAX, space: int = 0
    ) -> list[Entry]:
        """Up to ``count`` >= 1 entries with ``after`` < digest <= ``stop``, in the order of digests.

        ``after=b""`` starts at the first key. A ``space`` limits the scan to its keys, and a retired space
        has none.

        The page ends early with the value that brings the values to ``bytes_max`` bytes, so only an empty
        page marks the end. Keys that are present throughout a scan are returned exactly once. Keys that are
        written meanwhile may or may not be.
        """
        ...

    def scan_packed(
        self,
        after: bytes,
        stop: bytes,
        count: int,
        bytes_max: int,
        without: Collection[int] = (),
        dead: bool | None = None,
    ) -> PackedScan:
        """Scan like ``scan``, but return packed arrays that can be sent to another node.

        Garbage, unreadable records and the spaces in ``without`` are left out.

        The page ends with the entry that brings names and values to ``bytes_max`` bytes. The scan is complete
        when ``last`` equals ``stop``.

        Args:
            dead: True gives only the entries that are flagged dead, and False only the others. The log engine
                skips the rest without reading it, so its pages reach further than ``count`` entries.
        """
        ...

    def count(self, space: int) -> int:
        """The number of keys in a space, without those that are flagged dead; O(1)."""
        ...

    def count_bytes(self, space: int) -> int:
        """The approximate size of all records in a space, with those that are flagged dead; O(1)."""
        ...

    def spaces(self) -> list[int]:
        """The spaces that have records, retired ones too. A new space must get a greater number."""
        ...

    def declare_spaces(self, live: Sequence[int]) -> None:
        """Retire all spaces but ``live``. The node calls this after an open, before any client writes."""
        ...

    def retire(self, space: int) -> None:
        """Turn all records of a space into garbage in O(1). Its number must never be used again."""
        ...

    def retire_keys(self, space: int, digests: Sequence[bytes]) -> None:
        """Turn the records of some keys into garbage, if they are in ``space``.

        The caller must retire the whole space afterwards. This call need not be durable, because the node
        does not declare that space after the next open.
        """
        ...

    def system_put(self, name: bytes, value: bytes) -> int:
        """Store a value in the system table, and return the ticket. An empty value removes the name."""
        ...

    def system_items(self) -> Iterator[tuple[bytes, bytes]]:
        """The names and values of the system table, sorted by name."""
        ...

    @property
    def losses(self) -> int:
        """How often data was found unreadable or given up. When it rises, the node takes a new actor id."""
        ...

    def is_rotten(self, digest: bytes) -> bool:
        """Read a key's record again, and return whether it is corrupt.

        An I/O error gives False, because it may be temporary.
        """
        ...

    @property
    def in_doubt(self) -> bool:
        """Whether the engine has lost records whose keys it does not know.

        Any older or absent key may have been among them, so these keys are unverified ("in doubt"). Reading
        one is an error until it is written again, or until ``accept_loss``.
        """
        ...

    def accept_loss(self) -> int:
        """End the state ``in_doubt``, give up unreadable system values, and return the ticket.

        The node calls this after a repair from other replicas, or when its operator asks for it. Keys that
        are known to be unreadable stay errors until they are written.

        Raises:
            StorageFailed: The engine refuses writes until reopened.
        """
        ...

    @property
    def durable_ticket(self) -> int:
        """Every write with a ticket up to this one survives a power cut."""
        ...

    def sync(self) -> None:
        """Make all earlier writes durable, and block until they are. No sync request may be pending.

        Raises:
            StorageFailed: The sync failed; the engine refuses writes until reopened.
        """
        ...

    def sync_begin(self) -> SyncRequest | None:
        """A request that makes all earlier writes durable, or None if they already are.

        Only one request may be pending at a time.
        """
        ...

    def sync_done(self, request: SyncRequest, error: OSError | None) -> None:
        """Report the outcome of a sync request. After an error the engine refuses writes."""
        ...

    def maintain(self, bytes_max: int) -> bool:
        """Do about ``bytes_max`` bytes of background work, such as compaction. Returns whether more is left.

        The call never waits for a sync. A file is deleted by a later call, once its replacement is durable.
        """
        ...

    @property
    def wants_sync(self) -> bool:
        """Whether background work waits for a sync. The node must then run one in any sync mode."""
        ...

    def has_room(self) -> bool:
        """Whether the disk seems to have space for a small write. This costs a system call."""
        ...

    def statistics(self) -> Statistics: ...

    def close(self) -> None:
        """Sync, prepare a fast next open, and release the lock. Other calls then raise ``StorageFailed``."""
        ...


def count_tombstones(engine: Engine) -> int:
    """The number of records that are flagged dead, or are retired and still in the index."""
    return max(0, engine.statistics().keys - sum(map(engine.count, engine.spaces())))
