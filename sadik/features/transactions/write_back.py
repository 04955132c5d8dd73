"""Write-back: an update that finds nothing to change replicates the records that it has read.

A DEL that returns 0 may have read the tombstone of an unfinished or failed DEL, while other readers still see
the value. The update therefore waits until W replicas have the records that it has read. WATCH does the same,
or its client could read a value that is older than the one it watches. ``quorum.py`` calls this module when
it commits.

If read quorums intersect, a record on which all R replicas agree needs no write-back. If they may be
disjoint, as with ``r=local`` and ``w=each``, every record does.

A command on a whole collection, such as LREM, names no records. Its quorum read repairs the replicas instead
(``features/collections/quorum_reads.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from sadik.errors import CorruptRecord, SadikError, Unavailable
from sadik.features.transactions.transaction import Transaction
from sadik.kernels import batch as columns
from sadik.kernels import quorum, versions
from sadik.node.coordinator.batches import BatchCoordinator
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.updates import Failures, by_key
from sadik.node.data.items import is_flushed_or_expired
from sadik.node.data.records import Record
from sadik.node.data.store import Store
from sadik.node.quorums.options import RequestOptions


def records_to_write_back(transaction: Transaction) -> list[Record]:
    """Return the stored records that a run has read but not changed; of a changed key, only tombstones.

    Flushed and expired records are left out, because each replica removes them without a tombstone.
    """
    written = transaction.keys_written(0, len(transaction.log))
    return [
        record
        for key_record in dict.fromkeys(transaction.used)
        for record in (key_record, *(key_record.collection.records if key_record.collection else ()))
        if record.encoded and not (record.changed or record.is_foreign)
        if key_record not in written or versions.is_dead(record.encoded)
        if not is_flushed_or_expired(record.encoded, record.flushed_at, record.now_ms)
    ]


def write_back(
    batches: BatchCoordinator,
    store: Store,
    records: list[Record],
    options: RequestOptions | None,
    deadline_ns: int,
    done: Callable[[Failures], None],
    has_written: bool,
    failures: Failures,
) -> None:
    """Replicate the current local version sets of some records, after a commit.

    ``done`` gets the commit's ``failures`` together with those of the write-back.
    """

    def fail(failed: list[Record], error: SadikError) -> None:
        # The command's own writes are stored already, so its error must not say that nothing was done.
        if has_written:
            text = "too few replicas have confirmed what the command has read; may have been applied"
            error = Unavailable(text, maybe_applied=True)
        # A key that has failed in the commit keeps that error.
        failures.update(by_key(failed, error) | failures)

    def on_answered(batch: columns.Batch, runs: Sequence[int]) -> None:
        for i, error in batch.errors.items():
            fail([stored_sets[i][0]], error)
        done(failures)

    try:
        sets = store.sets([record.digest for record in records])
        if unreadable := [record for record, stored in zip(records, sets, strict=True) if stored is None]:
            fail(unreadable, CorruptRecord("the stored record of this key cannot be read"))
        # A record that was purged meanwhile needs no write-back. If none is left, ``send`` answers at once.
        stored_sets = [(record, stored) for record, stored in zip(records, sets, strict=True) if stored]
        batch = columns.Batch.of_sets(
            [(record.digest, record.name, stored) for record, stored in stored_sets]
        )
        store.resolve_buckets(batch)
    except SadikError as error:
        fail(records, error)
        done(failures)
        return
    # Send the version sets to the replicas like any write, and wait for W acknowledgements. PEER keeps the
    # batch from being forwarded, and the ticket 0 says that there is no local write to sync.
    pending = PendingBatch(batch, [batch.count], on_answered, batches.now_ns(), deadline_ns, options)
    batches.route(pending, quorum.PEER)
    batches.send(pending, 0)
