"""The memory limit of a node, and the writes that it rejects. ``api/memory.py`` measures the usage.

A *full* node is above its limit. It rejects client commands that add data, and is degraded (``health.py``).
As a replica it still accepts writes up to 10% above the limit. So replicas of equal size all reject client
writes before any of them misses a replicated write, and they can still run anti-entropy and purge tombstones.
Beyond those 10% the node is *overfull*, and accepts only version sets that add no data.

This module is compiled (``memory.pxd``).
"""

from __future__ import annotations

from typing import Final

from sadik.errors import CorruptRecord, LimitReached, MemoryFull, WrongFormat
from sadik.kernels import batch as columns
from sadik.kernels import typed, versions
from sadik.node.data.items import key_bytes
from sadik.storage.engine import DIGEST_BYTES, Engine

FULL: Final = "the memory is full"
"""The prefix of the error message, by which a node's status shows that its memory is full."""
OVERFULL_FACTOR: Final = 1.1
_RESUME_FACTOR: Final = 0.99
"""A full node resumes below this fraction of its limit. Each flip would move its keys' coordination."""
_READ_BYTES: Final = 1 << 20
DELETED_IDS: Final = bytes((typed.STREAM,)), bytes((typed.STREAM,)) + bytes(16) + b"d"
"""The element names of a stream's last ID and greatest deleted ID, which removing an entry writes.

The core cannot import them from ``features/collections/stream_records.py``, so a test compares the two.
"""


class MemoryLimit:
    """The state of a node's memory, as of the last measurement.

    Attributes:
        bytes_max: The limit for all processes of the node together; 0 if there is none.
        reserved_bytes: Memory set aside for ordering a large collection. ``used_bytes`` includes it.
        unallocated_bytes: That memory, plus the memory set aside for this process's index to grow.
        full_terms: The terms that this node leads in strongly consistent partitions whose majority depends on
            a full follower. They reject writes like a full node, because an entry that no majority accepts
            would block their reads, too.
    """

    def __init__(self) -> None:
        self.used_bytes = self.reserved_bytes = self.unallocated_bytes = self.bytes_max = 0
        self.is_full = self.is_overfull = False
        self.full_terms: set[object] = set()

    def note(self, used_bytes: int, bytes_max: int) -> None:
        """Record the measured memory, and update whether the node is full or overfull."""
        self.used_bytes, self.bytes_max = used_bytes, bytes_max
        full_bytes = bytes_max * _RESUME_FACTOR if self.is_full else bytes_max
        self.is_full = bytes_max > 0 and used_bytes > full_bytes
        self.is_overfull = bytes_max > 0 and used_bytes > bytes_max * OVERFULL_FACTOR

    def error(self) -> MemoryFull:
        """Return the error for a rejected write. If this node is not full, a follower is (``full_terms``)."""
        if not self.is_full:
            return MemoryFull(
                f"{FULL} on other replicas of this strongly consistent partition; nothing was done"
            )
        return MemoryFull(
            f"{FULL}: the node needs {round(self.used_bytes / 2**20)} MiB, and --memory-max is "
            f"{round(self.bytes_max / 2**20)} MiB; nothing was done"
        )

    def refuse_growth(self, batch: columns.Batch) -> None:
        """Raise ``MemoryFull`` if a batch adds data here. Puts with a context check the limit themselves."""
        for kind, coordination in zip(batch.kinds[: batch.count], batch.routing, strict=False):
            # HERE marks the operations that this node applies itself, instead of forwarding them.
            if (
                coordination == columns.HERE
                and kind & columns.WRITES
                and kind not in (columns.DELETE, columns.CONTEXT_PUT)
            ):
                raise self.error()


def adds_data(name: bytes, before: bytes, after: bytes) -> bool:
    """Return True if ``after`` has a value where ``before`` had none, or longer ones.

    A TTL adds nothing. Nor do the ``DELETED_IDS`` of a stream, so that a full node can still trim it.
    """
    if versions.is_dead(after) or _is_deleted_id(name):
        return False
    return not before or versions.is_dead(before) or _value_bytes(after) > _value_bytes(before)


def _is_deleted_id(name: bytes) -> bool:
    """Return True for the bookkeeping records that a stream writes when an entry is removed."""
    return name[key_bytes(name) :] in DELETED_IDS


def _value_bytes(stored: bytes) -> int:
    """The bytes of user data in a version set, without totals of counters and heads of collections."""
    return sum(
        [len(value.payload) + len(value.metadata) for value in versions.decode(stored)[1] if not value.kind]
    )


def growing_sets(engine: Engine, batch: columns.Batch) -> list[int]:
    """Return the indices of the incoming version sets whose merge would take more memory on this node.

    A delete never counts. No node can purge its tombstone, and so free memory, before all replicas have it.
    """
    indices, first, digests = [], 0, bytes(batch.digests)
    while first < batch.count:
        stored = engine.read_batch(batch.count - first, digests[DIGEST_BYTES * first :], _READ_BYTES)
        offsets = memoryview(stored.offsets).cast("q")
        for offset in range(stored.taken):
            before = bytes(stored.data[offsets[offset] : offsets[offset + 1]])
            name, new = batch.name(first + offset), batch.payload(first + offset)
            try:
                if adds_data(name, before, versions.merge(before, new)):
                    indices.append(first + offset)
            except (CorruptRecord, WrongFormat, LimitReached):
                # The merge itself will reject this version set, with the proper status.
                continue
        first += stored.taken
    return indices
