"""Ends the operations that a batch cannot complete, with an error or with the status AGAIN.

The coordinator's modules call these helpers. To *leave* an operation is to give it the status AGAIN without
executing it. Its caller then retries it on the slow path, normally in a command handler.

The module also builds the errors for missed quorums, and encodes errors for replies to forwarded operations.

All helpers change a batch's columns (``kernels/reference/batch.py``) in place. ``routing`` says which node
coordinates an operation, and END there makes its ``status`` final. ``previous`` and ``latest`` link it to the
preceding and the last write of its address. A *run* is the consecutive operations of one client or forwarding
node.

Clients and other nodes match the endings of these messages: "nothing was done", "nothing was read" and
"may have been applied".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec
import numpy as np

from sadik.comms.failure import decode_failure, encode_failure
from sadik.decoding import DECODE_ERRORS
from sadik.env.tracebacks import drop_traceback
from sadik.errors import (
    ClockError,
    Misrouted,
    ProtocolError,
    QuorumMissed,
    SadikError,
    StorageFull,
    Unavailable,
    cause_of,
)
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum, replica
from sadik.members.view import NO_NODE, Targets, View
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.writes import is_delete
from sadik.node.data.batch_store import NO_MEMORY, NOT_STORED
from sadik.node.data.items import KEY_DIGEST_BYTES
from sadik.node.health import NodeHealth, may_retry_elsewhere
from sadik.node.quorums import selection, site_quorums
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of

_REASONS_MAX: Final = 16
# The bits of a quorum mask that follow those named in ``kernels/reference/quorum.py``.
_LOCAL_BIT: Final = 4
_NEXT_LOCAL_BIT: Final = 5
_FIRST_SITE_BIT: Final = 6
_REPLICA_SETS: Final = {
    quorum.ALL: "replicas",
    quorum.PRIMARIES: "primaries",
    quorum.NEXT: "next replicas",
    quorum.NEXT_PRIMARIES: "next primaries",
    1 << _LOCAL_BIT: "local replicas",
    1 << _NEXT_LOCAL_BIT: "next local replicas",
}
_REFUSAL_REASONS: Final = {
    replica.INVALID: "rejected the version set as invalid",
    replica.LIMIT: "the key's version set would exceed its size limit",
    replica.CLOCK: "its clock is too far behind the write's timestamp",
    NOT_STORED: "its storage failed",
    NO_MEMORY: "its memory is full",
}


def refusal_reason(node: NodeId, status: int, health: NodeHealth) -> tuple[str, str]:
    """Return the node to blame and the reason, for a version set that a replica has rejected.

    If the replica rejected the timestamp, and this node's own clock is wrong, this node is blamed.
    """
    if status == replica.CLOCK:
        health.check()
        if isinstance(health.write_error, ClockError):
            return "this node", cause_of(health.write_error)
    return node, _REFUSAL_REASONS.get(status, "refused the write")


def _replica_set_name(set_bit: int, view: View) -> str:
    """Return the name of a replica set (``quorum_rule.py``) for error messages."""
    if set_bit in _REPLICA_SETS:
        return _REPLICA_SETS[set_bit]
    # Each site has two replica sets: its current replicas, and those after the rebalancing.
    site = (set_bit.bit_length() - 1 - _FIRST_SITE_BIT) // 2
    return (
        f"replicas in site {view.site_names[site]}" if site < len(view.site_names) else "replicas of a site"
    )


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
    """Fail one operation with an error. Without one, ``leave`` it."""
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

    Otherwise ``reads/merged_reads.py`` would look at a write that never ran, and let a read see the writes
    that follow it.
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
            # The bucket may have another span in this batch, which stays.
            _unlink_ended_writes(batch, stop=span.first)
        must_wait = span.bucket.is_paused if is_from_clients else span.bucket.is_sealed
        if must_wait:
            leave_to_slow_path(batch, span.first)
            return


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


class _Side(NamedTuple):
    """A bucket's current replicas, or during rebalancing its next ones, of which writes also need a quorum.

    Attributes:
        reachable: For each primary, the node that is asked in its place: itself, a fallback or ``NO_NODE``.
    """

    targets: Targets
    reachable: selection.Numbers
    quorum_sizes: QuorumSizes
    local: site_quorums.LocalQuorums | None


def set_refusal_errors(
    batch: columns.Batch,
    routes: Routes,
    options: RequestOptions | None,
    health: NodeHealth,
    is_from_clients: bool,
) -> int:
    """Set the errors of the operations that routing has rejected, and return their number.

    A client's operation that must be relayed around a broken link is left to the command handlers instead,
    unless it has an error already.
    """
    problem, view = health.write_error, routes.view
    refused = 0
    for span in batch.spans:
        bucket = span.bucket
        targets = view.targets(bucket.properties.n, bucket.name)
        # The sites that serve the bucket; None in a cluster with one site.
        serving = routes.serving(bucket)
        sides = [
            _Side(
                side_targets,
                routes.reachable(bucket, side_targets),
                quorum_sizes_of(bucket.properties, options, side_targets.n),
                None if serving is None else serving.quorums[number],
            )
            for number, side_targets in enumerate((targets, targets.also))
            if side_targets
        ]
        for index in range(span.first, span.stop):
            partition = view.partition_of(batch.digest(index))
            if is_from_clients and serving and serving.is_relayed[partition] and not bucket.is_strong:
                # This includes a write that could reach its quorum, because it must stay with the read that
                # produces its reply.
                end(batch, index, batch.errors.get(index))
            if batch.status[index] != columns.FAILED or index in batch.errors:
                continue
            refused += 1
            write = bool(batch.kinds[index] & columns.WRITES)
            # The kernel gives no reason, so it is inferred. The first candidate is a lack of replicas: the
            # current ones, and for a write also the next ones. If there are enough, this node was asked to
            # coordinate and does not, either because it is degraded, or because the sender routes otherwise.
            needed_sides = sides if write else sides[:1]
            shortages = (_quorum_shortage(side, partition, view, write=write) for side in needed_sides)
            batch.errors[index] = next(filter(None, shortages), None) or (
                problem
                if problem is not None and view.me in targets.primaries[partition]
                else Misrouted(
                    f"node {health.node} does not coordinate this key in layout {view.layout.version}; "
                    "nothing was done"
                )
            )
    return refused


def _quorum_shortage(side: _Side, partition: int, view: View, *, write: bool) -> QuorumMissed | None:
    """Return the error for an operation that has too few reachable replicas, or None if it has enough."""
    targets, reachable, quorum_sizes, local = side
    primaries, asked = targets.primaries[partition].tolist(), reachable[partition].tolist()
    need, need_primary = (quorum_sizes.w, quorum_sizes.pw) if write else (quorum_sizes.r, quorum_sizes.pr)
    if need == quorum.LOCAL:
        need = targets.n // 2 + 1 if local is None else int(local.needs[partition])
    elif need == quorum.EACH and (short := _shortage_of_site(primaries, asked, view)) is not None:
        return short
    # ``each`` is a negative number, and has been checked above.
    need = max(need, 1)
    live = sum(number != NO_NODE for number in asked)
    live_primaries = sum(primary == contacted for primary, contacted in zip(primaries, asked, strict=True))
    if live and live >= need and live_primaries >= need_primary:
        return None
    reasons = tuple(
        (str(view.nodes[primary]), "down")
        for primary, contacted in zip(primaries, asked, strict=True)
        if primary != contacted
    )
    kind = "replicas"
    if live >= need and live_primaries < need_primary:
        live, need, kind = live_primaries, need_primary, "primaries"
    text = f"{live} of {need} {kind} can be reached; nothing was done"
    return QuorumMissed(text, required=need, received=0, reasons=reasons)


def _shortage_of_site(primaries: list[int], asked: list[int], view: View) -> QuorumMissed | None:
    """Return the error for an ``each`` quorum if some site lacks a majority, or else None."""
    pairs = list(zip(primaries, asked, strict=True))
    copies = Counter(view.sites[owner] for owner, _ in pairs)
    live = Counter(
        view.sites[owner]
        for owner, node in pairs
        if node != NO_NODE and view.sites[node] == view.sites[owner]
    )
    for site in sorted(copies):
        wanted = copies[site] // 2 + 1
        if live[site] < wanted:
            text = f"{live[site]} of {wanted} replicas in site {view.site_names[site]} can be reached"
            return QuorumMissed(f"{text}; nothing was done", required=wanted, received=0)
    return None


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


def set_quorum_errors(pending: PendingBatch, view: View, runs: Sequence[int]) -> None:
    """Set the errors of the operations that have missed their quorum in some runs."""
    batch, tally = pending.batch, pending.tally
    reasons = tuple(pending.reasons[:_REASONS_MAX])
    errors: dict[tuple[bool, int, int, int], QuorumMissed] = {}
    for run in runs:
        for index in pending.operations(run):
            if batch.status[index] != columns.FAILED or index in batch.errors:
                continue
            write = bool(batch.kinds[index] & columns.WRITES)
            set_bit, got, need = tally.lacking(index)
            key = (write, set_bit, need, got)
            if key not in errors:
                outcome = "may have been applied" if write else "nothing was read"
                errors[key] = QuorumMissed(
                    f"{got} of {need} {_replica_set_name(set_bit, view)} answered; {outcome}",
                    maybe_applied=write,
                    required=need,
                    received=got,
                    reasons=reasons,
                )
            batch.errors[index] = errors[key]


def set_forwarded_errors(
    batch: columns.Batch, indices: bytes, wanted: bytes, failures: bytes, node: NodeId
) -> list[int]:
    """Copy the errors in a coordinator's reply to the forwarded operations.

    Args:
        indices: The packed indices of the forwarded operations.
        wanted: One byte for each of them, which is 0 if it is already decided and must not change.
        failures: The reply's encoded errors. Only a reply that has some is passed here.
    Returns:
        The indices of the operations that the coordinator has rejected as misrouted.
    Raises:
        ProtocolError: ``failures`` is malformed.
    """
    errors = decode_failures(failures, node)
    misrouted = []
    for position, i in enumerate(np.frombuffer(indices, np.int32).tolist()):
        if wanted[position] and batch.status[i] == columns.FAILED:
            error = batch.errors[i] = errors.get(position) or Unavailable(
                f"node {node} failed without a reason; may have been applied", maybe_applied=True
            )
            if isinstance(error, Misrouted):
                misrouted.append(i)
        elif wanted[position] and position in errors and batch.kinds[i] & columns.CONTEXTS:
            # A get or put with a context may have an error beside the status AGAIN (``retry_elsewhere``).
            batch.errors[i] = errors[position]
    return misrouted


def encode_failures(errors: Mapping[int, SadikError], first: int, stop: int) -> bytes:
    """Encode the errors of operations ``first`` <= i < ``stop`` by ``i - first``; ``b""`` for none."""
    if not errors:
        return b""
    failures = [(i - first, encode_failure(error)) for i, error in errors.items() if first <= i < stop]
    return msgspec.msgpack.encode(failures) if failures else b""


def decode_failures(payload: bytes, sender: NodeId) -> dict[int, SadikError]:
    """Decode a nonempty result of ``encode_failures``: the errors by the position of their operation.

    Raises:
        ProtocolError: The payload is not a list of failures.
    """
    try:
        failures = msgspec.msgpack.decode(payload, type=list[tuple[int, bytes]])
    except DECODE_ERRORS as error:
        raise ProtocolError(f"cannot decode the errors of forwarded operations: {error}") from None
    return {position: decode_failure(failure, sender) for position, failure in failures}
