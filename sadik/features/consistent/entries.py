"""Turns changed records into an *entry*: one atomic write that a leader replicates (``Term.write``).

Transactions (``replication.py``), fast-path batches (``batches.py``) and expiry (``expiry.py``) use this.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence

from sadik.errors import LimitReached
from sadik.features.consistent.term import Term
from sadik.kernels import batch as columns
from sadik.kernels import packets, versions
from sadik.node.data.items import WRITE
from sadik.node.data.records import Record

ENTRY_BYTES_MAX = 64 << 20
"""The size limit of one entry, not counting its largest record. An entry must fit in one message."""


def packet_of(batch: columns.Batch) -> bytes:
    """Encode the version sets that a batch's writes have produced, as a packet for the followers."""
    offsets = memoryview(batch.set_offsets).cast("q").tolist()
    written = array("i", [index for index in range(batch.count) if offsets[index] != offsets[index + 1]])
    return packets.encode_sets(batch, written, WRITE)


def check_entry(sizes: Sequence[int]) -> None:
    """Raise ``LimitReached`` if records of these sizes exceed the limit of one entry.

    The limit leaves out the largest record, so a single record of any size fits.
    """
    if sum(sizes) - max(sizes, default=0) > ENTRY_BYTES_MAX:
        raise LimitReached(
            f"atomic write too large: the limit in a strongly consistent bucket is {ENTRY_BYTES_MAX} bytes"
        )


def write_records(term: Term, records: Sequence[Record], removed: Sequence[bytes] = ()) -> None:
    """Store changed records as one entry.

    Raises:
        LimitReached, StorageError: Nothing was stored.
    """
    if not records:
        if removed:
            term.write(batch=None, packet=b"", removed=removed)
        return
    check_entry([len(record.encoded) + len(record.name) for record in records])
    batch = term.hard_state.store.batch_of(records)
    timestamp = max([versions.timestamp_max(record.encoded) for record in records])
    term.write(batch, packet_of(batch), removed, timestamp=timestamp)
    for record in records:
        record.in_engine, record.changed = record.encoded, False
