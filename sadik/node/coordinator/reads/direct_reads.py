"""Direct reads: a node that is not a replica of a key coordinates its read instead of forwarding it.

A forwarded batch is split among many coordinators, each of which then queries every other node. Querying the
replicas directly takes only one message per node. But each replica must then send its whole record instead of
confirming a fingerprint, so this is done only for small records. The caller in ``batches.py`` also requires
that no quorum needs another site.

The steps are:

1. ``choose`` changes such reads in the column ``Batch.routing`` from OTHER (forward it) to HERE_BLIND
   (coordinate it here, without a local copy; the name has nothing to do with blind writes).
2. ``take_first_answers`` keeps the first reply to each read in ``PendingBatch.direct_reads``. This *base*
   substitutes for the local copy. Later replies are merged with it as usual, into ``PendingBatch.merged``.
3. ``answer_direct`` computes the results once all operations of a client (a *run*) are decided. Until then a
   direct read has no result, whatever its status. The status AGAIN makes a command handler repeat it.

This module is compiled (``direct_reads.pxd``).
"""

from __future__ import annotations

from array import array
from typing import Final

from sadik.ids import timestamp_at
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica
from sadik.node.buckets.bucket import ELEMENTS, Bucket
from sadik.node.coordinator.fallback import read_batch_of
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.routing import Routes
from sadik.node.data.batch_store import BatchSpan
from sadik.node.data.store import Store
from sadik.storage.engine import ABSENT, DIGEST_BYTES

_DIRECT_READS_MIN: Final = 8
"""The fewest reads in a batch for direct reads. Fewer reach few coordinators, so forwarding is as cheap."""
_MEAN_BYTES_MAX: Final = 2048
"""Reads are forwarded if the mean size of records exceeds this."""
_AVOID_NS: Final = 10_000_000_000
"""How long a large reply suspends a bucket's direct reads."""

# Module-level copies, which the compiled module reads without an attribute lookup.
_OTHER: Final = columns.OTHER
_WRITES: Final = columns.WRITES
_ABSENT: Final = ABSENT
_DIGEST_BYTES: Final = DIGEST_BYTES

Differences = list[tuple[int, int, bytes]]
"""The result of ``packets.decode_differences``: (position in the request, status, version set) each."""


def choose(
    pending: PendingBatch,
    span: BatchSpan,
    routes: Routes,
    store: Store,
    avoided: dict[bytes, int],
    is_hop_slow: bool,
) -> None:
    """Turn a bucket's reads that were routed to other coordinators into direct reads, where that is safe.

    Args:
        avoided: By bucket, the monotonic time until which its reads are forwarded (``note_sizes``).
        is_hop_slow: Forwarding is expensive, so even a single read should skip the hop to its coordinator.
    """
    batch = pending.batch
    # ``pending.stored`` has the local version sets of the batch, or is None if they have not been read. The
    # check for leftover copies below needs them.
    if batch.count - batch.writes < (1 if is_hop_slow else _DIRECT_READS_MIN) or pending.stored is None:
        return
    allowed_partitions = routes.direct_partitions(span.bucket)
    if (
        not allowed_partitions
        or pending.started_ns < avoided.get(span.bucket.name, 0)
        or not _has_small_records(store, span.bucket)
        # A replica answers a message as a whole, so one cold key would delay the reads of all clients.
        or store.cold_reads.is_active
    ):
        return
    routing, kinds, digests = batch.routing, batch.kinds, batch.digests
    local_status = bytes(pending.stored.status)
    shift, first = 16 - routes.view.partition_bits, 0
    # Decide separately for each run, which is the operations of one client.
    for stop in pending.stops:
        chosen = []
        for i in range(max(first, span.first), min(stop, span.stop)):
            # The leading bits of the digest's first two bytes are the partition.
            partition = (digests[_DIGEST_BYTES * i] << 8 | digests[_DIGEST_BYTES * i + 1]) >> shift
            if routing[i] == _OTHER and allowed_partitions[partition]:
                chosen.append(i)
        # Forward the run after all if it has a write: that goes to its coordinator, and a direct read could
        # reach the replicas first and miss it. Also forward it if this node has a leftover copy of a key, for
        # example from an earlier layout. That copy gets no more writes, so it must not count.
        if chosen:
            for i in range(first, stop):
                if kinds[i] & _WRITES or (routing[i] == _OTHER and local_status[i] != _ABSENT):
                    chosen = []
        if chosen and pending.direct_reads is None:
            # ``applied_at`` is normally set when the local replica runs the batch, which it may not do here.
            # The stale-read metric needs it as the time at which the reads began (``read_repair.py``).
            pending.applied_at = timestamp_at(store.clock.wall_ms())
            pending.direct_reads = {}
        for i in chosen:
            routing[i] = columns.HERE_BLIND
        first = stop


def _has_small_records(store: Store, bucket: Bucket) -> bool:
    """Return True if a bucket's records are small on average, judging by those that this node stores."""
    # The engine counts a bucket's keys and the elements of its collections in two separate spaces.
    engine, keys, elements = store.engine, bucket.space, bucket.space | ELEMENTS
    size = engine.count_bytes(keys) + engine.count_bytes(elements)
    return size <= _MEAN_BYTES_MAX * (1 + engine.count(keys) + engine.count(elements))


def note_sizes(pending: PendingBatch, reads: int, reply_bytes: int, avoided: dict[bytes, int]) -> None:
    """Suspend a bucket's direct reads for a while after a large reply.

    This corrects ``_has_small_records``, because the local part of a bucket may be empty or untypical.
    """
    if reply_bytes > _MEAN_BYTES_MAX * reads:
        for span in pending.batch.spans:
            # The reply does not tell which bucket was large, so all buckets of the batch are suspended. A
            # bucket without an entry in the system table (``Bucket.stored``) was never written here, and may
            # be any name that a client has made up. It is suspended only if the reply can belong to no other.
            if span.bucket.stored or len(pending.batch.spans) == 1:
                avoided[span.bucket.name] = pending.started_ns + _AVOID_NS


def take_first_answers(pending: PendingBatch, index: bytes, differences: Differences) -> Differences:
    """Store the first reply to each direct read as its base version set.

    A reply lists only the reads for which the replica differs from the fingerprint that it was sent.

    Args:
        index: The indices of the reads that the replica was sent, as packed int32.
    Returns:
        The entries that still need a merge: those that differ from the base, and those of other reads.
    """
    bases, routing = pending.direct_reads, pending.batch.routing
    assert bases is not None
    differing, cursor = [], 0
    for position, i in enumerate(memoryview(index).cast("i").tolist()):
        # A direct read sends the fingerprint of an absent key. So a reply that omits the read lacks the key.
        is_listed = cursor < len(differences) and differences[cursor][0] == position
        answer = (position, replica.DIFFERENT, b"")
        if is_listed:
            answer = differences[cursor]
            cursor += 1
        _, status, version_set = answer
        if routing[i] != columns.HERE_BLIND:
            if is_listed:
                differing.append(answer)
        elif status == replica.UNREADABLE:
            # An unreadable record never becomes the base, which would then look like an absent key. It is
            # passed on, so that the reply is not counted.
            differing.append(answer)
        elif i not in bases:
            bases[i] = version_set
        elif bases[i] != version_set:
            differing.append(answer)
    return differing


def answer_direct(pending: PendingBatch, runs: list[int], store: Store) -> None:
    """Compute the results of the direct reads in decided runs, from the version sets that replicas sent."""
    batch, bases, merged = pending.batch, pending.direct_reads, pending.merged
    assert bases is not None
    chosen = []
    for run in runs:
        direct = [i for i in pending.operations(run) if batch.routing[i] == columns.HERE_BLIND]
        if columns.FAILED in [batch.status[i] for i in direct]:
            _fail(pending, direct)
        else:
            chosen += direct
    if chosen:
        # Run the reads as a sub-batch on the base version sets, as if these were stored here.
        index = array("i", chosen).tobytes()
        sub_batch = batch.pick(index)
        # The kernel needs a batch that has its result columns (``link``), and each bucket's flush timestamp
        # (``resolve_buckets``). The sub-batch has only reads, so ``apply`` stores nothing.
        sub_batch.link()
        store.resolve_buckets(sub_batch)
        store.apply(sub_batch, read_batch_of([merged.get(i) or bases[i] for i in chosen]))
        # Copy the results back, through the encoding that forwarded operations use.
        packets.take_answers(batch, index, packets.encode_answers(sub_batch, 0, sub_batch.count))


def _fail(pending: PendingBatch, direct: list[int]) -> None:
    """End the direct reads of a run in which one has missed its quorum.

    A read that lacked replies stays FAILED. The successful ones get the status AGAIN, because
    ``answer_direct`` computes no results for this run, and the status OK would return an empty value.

    A read that failed because of an unreadable record is retried on the slow path, because a replica also
    reports records as unreadable if they are too large for one reply.
    """
    status = pending.batch.status
    # ``remote_sets`` has None where a replica has reported that it cannot read the record.
    unreadable = {
        i
        for remote_sets in pending.remote_sets.values()
        for i, version_set in remote_sets.items()
        if version_set is None
    }
    for i in direct:
        if status[i] != columns.FAILED or i in unreadable:
            status[i] = columns.AGAIN
