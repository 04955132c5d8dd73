"""Ends the operations that a batch cannot complete, with an error or with the status AGAIN.

To *leave* an operation (to the slow path) is to give it the status AGAIN. Its caller then retries it,
normally in a command handler. A *run* is the consecutive operations of one client or forwarding node, and a
*span* is a range of operations on one bucket. ``quorum_errors.py`` builds the errors for missed quorums.

The helpers change these columns (``kernels/reference/batch.py``) in place:

- ``status``, and ``errors`` for FAILED, are the result that the caller sees.
- ``routing``: with END there, an operation is not routed, applied or sent, and counts as decided. So a helper
  that runs before the local apply must set END. After it, a write that has no version set is not sent anyway.
- ``latest`` is the index of the batch's last write to the same record. A helper must *unlink* the writes that
  it ends if an earlier write to their record may still run (``_unlink_ended_writes``).

| helper | is called | ``routing`` | unlinks |
|---|---|---|---|
| ``refuse`` | before the apply | END | no: all operations end |
| ``leave_to_slow_path``, ``leave_cold``, ``leave_slow_path_buckets`` | before the apply | END | yes |
| ``leave_relayed`` | between routing and apply | END | no: whole partitions end |
| ``leave``, ``end`` | at any stage | END | no: before the apply, end all operations of a key |
| ``fail_writes`` | after a failed apply | stays | no: it drops all version sets |
| ``retry_elsewhere`` | on operations that have failed | stays | no: it changes only their result |
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from sadik.env.tracebacks import drop_traceback
from sadik.errors import SadikError, StorageFull
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.members.view import NO_NODE
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.writes import is_delete
from sadik.node.data.items import KEY_DIGEST_BYTES
from sadik.node.health import may_retry_elsewhere


def refuse(batch: columns.Batch, error: SadikError) -> None:
    """Fail all operations of a batch with the same error."""
    batch.routing[:] = bytes((columns.END,)) * batch.count
    batch.status[:] = bytes((columns.FAILED,)) * batch.count
    batch.errors = dict.fromkeys(range(batch.count), drop_traceback(error))


def leave(batch: columns.Batch, index: int) -> None:
    """Leave one operation to the slow path."""
    batch.routing[index] = columns.END
    batch.status[index] = columns.AGAIN


def end(batch: columns.Batch, index: int, error: SadikError | None) -> None:
    """Fail one operation with an error, which says whether it may have been applied. With None, leave it."""
    leave(batch, index)
    if error is not None:
        batch.status[index] = columns.FAILED
        batch.errors[index] = error


def leave_to_slow_path(batch: columns.Batch, first: int) -> None:
    """Leave the operations from ``first`` on to the slow path, for example if the batch is too large."""
    count = batch.count - first
    batch.routing[first:] = bytes((columns.END,)) * count
    batch.status[first:] = bytes((columns.AGAIN,)) * count
    _unlink_ended_writes(batch, stop=first)


def _unlink_ended_writes(batch: columns.Batch, stop: int) -> None:
    """Make ``Batch.latest`` point to writes that stay in the batch, for the operations before ``stop``.

    Take GET, SET, SET of one key, of which only the last is ended. Read repair must still find that the
    batch has written the key, and skip it (``reads/read_repair.py``).

    ``previous`` needs no change. An ended write has no version set, so the kernel and ``PendingBatch.after``
    skip it.
    """
    previous_write, latest = memoryview(batch.previous).cast("i"), memoryview(batch.latest).cast("i")
    for index in range(stop):
        while latest[index] >= 0 and batch.routing[latest[index]] == columns.END:
            latest[index] = previous_write[latest[index]]


def leave_cold(batch: columns.Batch, stops: list[int], cold: list[bytes], is_forwarded: bool) -> bytes:
    """Leave to the slow path the runs that need cold records, which are not in the page cache.

    A client's run is left as a whole, so that its connection keeps its order. A forwarded run holds the
    operations of many clients. If it has no writes, only its operations on cold keys are left.

    Returns:
        The batch's digests, with zeros in place of the cold ones, so that reading them cannot block.
    """
    # Compare only the part of the digest that a key shares with its elements, so that the operations of one
    # command on a collection stay together.
    keys = {digest[:KEY_DIGEST_BYTES] for digest in cold}
    digests = [batch.digest(index) for index in range(batch.count)]
    is_cold = [digest[:KEY_DIGEST_BYTES] in keys for digest in digests]
    for first, stop in pairwise([0, *stops]):
        if True in is_cold[first:stop]:
            is_whole = not is_forwarded or any(kind & columns.WRITES for kind in batch.kinds[first:stop])
            for index in range(first, stop):
                if is_whole or is_cold[index]:
                    leave(batch, index)
    _unlink_ended_writes(batch, stop=batch.count)
    return b"".join(
        [bytes(len(digest)) if skips else digest for digest, skips in zip(digests, is_cold, strict=True)]
    )


def leave_slow_path_buckets(batch: columns.Batch, is_from_clients: bool) -> None:
    """Leave the operations on paused buckets, and on buckets with a resolver, to the command handlers.

    Only a handler calls a bucket's conflict resolver. Only a handler can wait for a pause to end, so all
    operations from the first paused bucket on are left. Forwarded operations are left only if the bucket is
    *sealed*: a conversion has copied its last changes.
    """
    for span in batch.spans:
        has_resolver = is_from_clients and span.bucket.properties.resolver
        # Operations with a context return the siblings to their client, and need no resolver.
        if has_resolver and not all(kind & columns.CONTEXTS for kind in batch.kinds[span.first : span.stop]):
            batch.routing[span.first : span.stop] = bytes((columns.END,)) * (span.stop - span.first)
            batch.status[span.first : span.stop] = bytes((columns.AGAIN,)) * (span.stop - span.first)
            # The bucket may have other spans in this batch, which stay. An ended write that stays linked to
            # a later span can only cause a needless read repair, or skip one.
            _unlink_ended_writes(batch, stop=span.first)
        must_wait = span.bucket.is_paused if is_from_clients else span.bucket.is_sealed
        if must_wait:
            leave_to_slow_path(batch, span.first)
            return


def leave_relayed(batch: columns.Batch, routes: Routes) -> None:
    """Leave a client's operations to the handlers where they must be relayed around a broken link.

    Routing has rejected some of them (``ServingSites.is_relayed``). A write that it has accepted is left too,
    because it must stay with the read that produces its reply. An operation that has an error keeps it.
    """
    for span in batch.spans:
        serving = routes.serving(span.bucket)
        # A cluster with one site relays only updates, and a strongly consistent bucket has its own routes.
        if serving is None or span.bucket.is_strong:
            continue
        for index in range(span.first, span.stop):
            if serving.is_relayed[routes.view.partition_of(batch.digest(index))]:
                end(batch, index, batch.errors.get(index))


def fail_writes(batch: columns.Batch, error: SadikError) -> list[int]:
    """Fail the writes that this node coordinates, after its engine has refused them. Returns their indices.

    Reads that have seen such a write get the status AGAIN. If the disk or the memory is full, so do deletes
    that shared the batch with other writes, because the node still accepts a batch of only deletes.
    """
    drop_traceback(error)
    failed = []
    retries_deletes = isinstance(error, StorageFull) and any(
        batch.routing[index] == columns.HERE
        and batch.kinds[index] & columns.WRITES
        and not is_delete(batch, index)
        for index in range(batch.count)
    )
    # The engine stores all writes of a batch or none. What it has refused must not be sent to replicas.
    batch.drop_sets()
    previous_write = memoryview(batch.previous).cast("i")
    for index in range(batch.count):
        if batch.routing[index] != columns.HERE:
            continue
        if retries_deletes and is_delete(batch, index):
            batch.status[index] = columns.AGAIN
        elif batch.kinds[index] & columns.WRITES:
            batch.status[index] = columns.FAILED
            batch.errors[index] = error
            failed.append(index)
        elif previous_write[index] >= 0:
            batch.status[index] = columns.AGAIN
    return failed


def retry_elsewhere(
    batch: columns.Batch, indices: bytes | Sequence[int], routes: Routes, node: NodeId
) -> None:
    """Give AGAIN to the operations that ``node`` refused to coordinate, if another replica can do so.

    Only errors that certainly had no effect qualify, because any other write could apply twice.

    Args:
        indices: The operations that ``node`` was to coordinate, as a list or as packed int32.
    """
    asked = memoryview(indices).cast("i") if isinstance(indices, bytes) else indices
    refused = [i for i in asked if i in batch.errors and may_retry_elsewhere(batch.errors[i])]
    # Only the leader can run an operation on a strongly consistent bucket.
    strong = [range(span.first, span.stop) for span in batch.spans if span.bucket.is_strong]
    refused = [i for i in refused if not any(i in span for span in strong)]
    if not refused:
        return
    # Do not retry the read of a key whose write has succeeded, as when W was reachable but R was not. The
    # repeated read would see the write of its own command.
    written = {
        batch.digest(i)[:KEY_DIGEST_BYTES]
        for i in asked
        if batch.kinds[i] & columns.WRITES and batch.status[i] == columns.OK
    }
    refused = [i for i in refused if batch.digest(i)[:KEY_DIGEST_BYTES] not in written]
    view = routes.view
    for span in batch.spans:
        coordinators = routes.coordinators(span.bucket, [node])
        for i in refused:
            if span.first <= i < span.stop:
                number = int(coordinators[view.partition_of(batch.digest(i))])
                if number != NO_NODE and view.nodes[number] != node:
                    batch.status[i] = columns.AGAIN
                    # An embedded node has no handlers to retry with, so its gets and puts keep the error to
                    # report.
                    if not batch.kinds[i] & columns.CONTEXTS:
                        del batch.errors[i]
