"""The limit on a node's memory, and the writes that it refuses. ``api/memory.py`` measures.

A *full* node refuses the commands of clients that add data, and is degraded (``health.py``). As a replica it
takes a tenth more. So replicas of one size refuse before any of them misses a write, and they can still
compare their data and forget deletes. Beyond that tenth the node is *overfull*, and takes only those version
sets that add nothing.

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
"""The beginning of the error text, by which a node's status shows a full memory."""
OVERFULL_SHARE: Final = 1.1
_RESUME_SHARE: Final = 0.99
"""A full node takes writes again below this part of its limit. Each change moves the coordination of keys."""
_READ_BYTES: Final = 1 << 20
DELETED_IDS: Final = bytes((typed.STREAM,)), bytes((typed.STREAM,)) + bytes(16) + b"d"
"""The stored names of a stream's last id and greatest deleted id. Removing an entry writes them."""


class MemoryLimit:
    """The state of a node's memory, as of the last measurement.

    Attributes:
        bytes_max: The limit of all processes of the node together; 0 if there is none.
        reserved_bytes: The part of ``used_bytes`` that is kept free for the order of a large collection.
        unallocated_bytes: That part, and the room for this process's index to grow.
        full_terms: This node's terms of exact partitions whose majority needs a full follower. They refuse
            like a full node, because an entry that no majority takes would stop their reads, too.
    """

    def __init__(self) -> None:
        self.used_bytes = self.reserved_bytes = self.unallocated_bytes = self.bytes_max = 0
        self.is_full = self.is_overfull = False
        self.full_terms: set[object] = set()

    def note(self, used_bytes: int, bytes_max: int) -> None:
        """Record the measured memory, and update whether the node is full or overfull."""
        self.used_bytes, self.bytes_max = used_bytes, bytes_max
        self.is_full = used_bytes > bytes_max * (_RESUME_SHARE if self.is_full else 1) > 0
        self.is_overfull = used_bytes > bytes_max * OVERFULL_SHARE > 0

    def error(self) -> MemoryFull:
        if not self.is_full:
            return MemoryFull(f"{FULL} at other replicas of the exact partition; nothing was done")
        return MemoryFull(
            f"{FULL}: the node needs {round(self.used_bytes / 2**20)} MiB, and --memory-max is "
            f"{round(self.bytes_max / 2**20)} MiB; nothing was done"
        )

    def refuse_growth(self, batch: columns.Batch) -> None:
        """Raise ``MemoryFull`` if a batch adds data here. Puts with a context check the limit themselves."""
        for kind, place in zip(batch.kinds[: batch.count], batch.places, strict=False):
            if (
                place == columns.HERE
                and kind & columns.WRITES
                and kind not in (columns.DELETE, columns.CONTEXT_PUT)
            ):
                raise self.error()


def adds_data(name: bytes, before: bytes, after: bytes) -> bool:
    """Whether a version set has a value where there was none, or longer values. A new expiry adds nothing."""
    if versions.is_dead(after) or _is_deleted_id(name):
        return False
    return not before or versions.is_dead(before) or _value_bytes(after) > _value_bytes(before)


def _is_deleted_id(name: bytes) -> bool:
    """Whether a record is one that a stream gets when an entry is removed."""
    return name[key_bytes(name) :] in DELETED_IDS


def _value_bytes(stored: bytes) -> int:
    """The bytes of user data in a version set, without totals of counters and heads of collections."""
    return sum([len(one.payload) + len(one.metadata) for one in versions.decode(stored)[1] if not one.kind])


def growing(engine: Engine, batch: columns.Batch) -> list[int]:
    """The places of those version sets of another node that would take more memory here.

    A delete never counts. No node can forget it, and so get room, before all replicas have it.
    """
    found, first, digests = [], 0, bytes(batch.digests)
    while first < batch.count:
        stored = engine.read_batch(batch.count - first, digests[DIGEST_BYTES * first :], _READ_BYTES)
        offsets = memoryview(stored.offsets).cast("q")
        for at in range(stored.taken):
            before = bytes(stored.data[offsets[at] : offsets[at + 1]])
            name, new = batch.name(first + at), batch.payload(first + at)
            try:
                if adds_data(name, before, versions.merge(before, new)):
                    found.append(first + at)
            except (CorruptRecord, WrongFormat, LimitReached):
                # The merge refuses this set, and gives the reason.
                continue
        first += stored.taken
    return found
