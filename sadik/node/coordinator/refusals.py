"""Refusals of a batch's operations. Each gets an error, or the status AGAIN, to run by itself."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final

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
)
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum, replica
from sadik.members.view import NOBODY, Targets, View
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.routing import Routes
from sadik.node.coordinator.writes import is_delete
from sadik.node.data.batch_store import NO_MEMORY, NOT_STORED
from sadik.node.data.items import KEY_DIGEST_BYTES
from sadik.node.health import NodeHealth, is_refusal
from sadik.node.quorums import selection
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of

_REASONS_MAX: Final = 16
_REPLICA_SETS: Final = {
    quorum.ALL: "replicas",
    quorum.PRIMARIES: "primaries",
    quorum.NEXT: "next replicas",
    quorum.NEXT_PRIMARIES: "next primaries",
    quorum.NEXT_PRIMARIES << 1: "local replicas",
    quorum.NEXT_PRIMARIES << 2: "next local replicas",
}
_REFUSAL_REASONS: Final = {
    replica.INVALID: "took the version set for invalid",
    replica.LIMIT: "would exceed the limit of a version set",
    replica.CLOCK: "its clock is too far behind the stamp",
    NOT_STORED: "its storage failed",
    NO_MEMORY: "its memory is full",
}


def refusal_reason(node: NodeId, status: int, health: NodeHealth) -> tuple[str, str]:
    """The node that is to blame if a replica has not taken a set, and the reason."""
    if status == replica.CLOCK:
        health.look()
        if isinstance(health.trouble, ClockError):
            return "this node", str(health.trouble).partition(";")[0]
    return node, _REFUSAL_REASONS.get(status, "refused the write")


def _replica_set_name(which: int, view: View) -> str:
    """The name of a replica set in error messages."""
    if which in _REPLICA_SETS:
        return _REPLICA_SETS[which]
    # Each site has two sets, for its present replicas and for its next ones.
    site = (which.bit_length() - 1 - len(_REPLICA_SETS)) // 2
    return (
        f"replicas in site {view.site_names[site]}" if site < len(view.site_names) else "replicas of a site"
    )


def refuse(batch: columns.Batch, error: SadikError) -> None:
    """Give all operations the same error."""
    batch.places[:] = bytes((columns.END,)) * batch.count
    batch.status[:] = bytes((columns.FAILED,)) * batch.count
    batch.errors = dict.fromkeys(range(batch.count), drop_traceback(error))


def end(batch: columns.Batch, index: int, error: SadikError | None) -> None:
    """End an operation before it runs: with an error, or with AGAIN, so that it runs by itself."""
    batch.places[index] = columns.END
    batch.status[index] = columns.AGAIN if error is None else columns.FAILED
    if error is not None:
        batch.errors[index] = error


def leave(batch: columns.Batch, first: int) -> None:
    """Let the operations from ``first`` on run one by one, because they are too much for one batch."""
    count = batch.count - first
    batch.places[first:] = bytes((columns.END,)) * count
    batch.status[first:] = bytes((columns.AGAIN,)) * count
    links, latest = memoryview(batch.previous).cast("i"), memoryview(batch.latest).cast("i")
    for index in range(first):
        # Only the writes that stay in the batch count for an address.
        while latest[index] >= first:
            latest[index] = links[latest[index]]


def leave_cold(batch: columns.Batch, stops: list[int], cold: list[bytes], is_forwarded: bool) -> bytes:
    """Leave the runs that need some cold records, so each connection keeps its order.

    A forwarded run has the operations of many clients. If none writes, only those on cold keys are left.

    Returns:
        The batch's digests, with zeros for the cold ones.
    """
    keys = {digest[:KEY_DIGEST_BYTES] for digest in cold}
    digests = [batch.digest(index) for index in range(batch.count)]
    is_cold = [digest[:KEY_DIGEST_BYTES] in keys for digest in digests]
    for first, stop in pairwise([0, *stops]):
        if True in is_cold[first:stop]:
            is_whole = not is_forwarded or any(kind & columns.WRITES for kind in batch.kinds[first:stop])
            for index in range(first, stop):
                if is_whole or is_cold[index]:
                    end(batch, index, None)
    links, latest = memoryview(batch.previous).cast("i"), memoryview(batch.latest).cast("i")
    for index in range(batch.count if batch.writes else 0):
        # Only the writes that stay in the batch count for an address.
        while latest[index] >= 0 and batch.places[latest[index]] == columns.END:
            latest[index] = links[latest[index]]
    return b"".join([bytes(len(one)) if skips else one for one, skips in zip(digests, is_cold, strict=True)])


def leave_unbatched(batch: columns.Batch, is_of_clients: bool) -> None:
    """Leave the operations on paused buckets, and on those with a resolver, to the command handlers.

    Only a handler calls a bucket's resolver. And only a handler can wait, so all operations from the first
    paused bucket on are left. Forwarded operations wait only in a sealed bucket.
    """
    for span in batch.spans:
        is_resolved = is_of_clients and span.bucket.properties.resolver
        if is_resolved and not min(batch.kinds[span.first : span.stop]) & columns.CONTEXTS:
            batch.places[span.first : span.stop] = bytes((columns.END,)) * (span.stop - span.first)
            batch.status[span.first : span.stop] = bytes((columns.AGAIN,)) * (span.stop - span.first)
        if span.bucket.is_paused if is_of_clients else span.bucket.is_sealed:
            leave(batch, span.first)
            return


def fail_writes(batch: columns.Batch, error: SadikError) -> list[int]:
    """Fail the writes that this node coordinates, because its engine has refused them; returns these writes.

    Reads that have seen such a write run again. So do deletes beside other writes if disk or memory is
    full, because the node takes deletes alone.
    """
    drop_traceback(error)
    failed = []
    frees = isinstance(error, StorageFull) and any(
        batch.places[index] == columns.HERE
        and batch.kinds[index] & columns.WRITES
        and not is_delete(batch, index)
        for index in range(batch.count)
    )
    batch.drop_sets()
    links = memoryview(batch.previous).cast("i")
    for index in range(batch.count):
        if batch.places[index] != columns.HERE:
            continue
        if frees and is_delete(batch, index):
            batch.status[index] = columns.AGAIN
        elif batch.kinds[index] & columns.WRITES:
            batch.status[index] = columns.FAILED
            batch.errors[index] = error
            failed.append(index)
        elif links[index] >= 0:
            batch.status[index] = columns.AGAIN
    return failed


def set_refusal_errors(
    batch: columns.Batch,
    routes: Routes,
    options: RequestOptions | None,
    health: NodeHealth,
    is_of_clients: bool,
) -> int:
    """Set the errors of the operations that routing has refused, and return their number.

    A client's operation that needs a relay is left to the command handlers instead.
    """
    trouble, view = health.trouble, routes.view
    refused = 0
    for span in batch.spans:
        bucket = span.bucket
        targets, serving = view.targets(bucket.properties.n, bucket.name), routes.serving(bucket)
        # Writes must reach the next replicas, too.
        replicas = [
            (
                one,
                routes.asked(bucket, one),
                quorum_sizes_of(bucket.properties, options, one.n),
                serving and serving.quorums[side],
            )
            for side, one in enumerate((targets, targets.also))
            if one
        ]
        for index in range(span.first, span.stop):
            partition = view.partition_of(batch.digest(index))
            if is_of_clients and serving and serving.is_relayed[partition] and not bucket.is_exact:
                # Also a write that has its quorum, because it must stay with the read that answers it.
                end(batch, index, batch.errors.get(index))
            if batch.status[index] != columns.FAILED or index in batch.errors:
                continue
            refused += 1
            write = bool(batch.kinds[index] & columns.WRITES)
            found = (_shortage(*side, partition, view, write=write) for side in replicas[: 1 + write])
            batch.errors[index] = next(filter(None, found), None) or (
                trouble
                if trouble is not None and view.me in targets.primaries[partition]
                else Misrouted(
                    f"node {health.node} does not coordinate this key by layout {view.layout.version}; "
                    "nothing was done"
                )
            )
    return refused


def _shortage(
    targets: Targets,
    places: selection.Numbers,
    quorum_sizes: QuorumSizes,
    local: selection.LocalQuorums | None,
    partition: int,
    view: View,
    *,
    write: bool,
) -> QuorumMissed | None:
    """The error of an operation that lacks replicas; None if there are enough."""
    primaries, asked = targets.primaries[partition].tolist(), places[partition].tolist()
    need, need_primary = (quorum_sizes.w, quorum_sizes.pw) if write else (quorum_sizes.r, quorum_sizes.pr)
    if need == quorum.LOCAL:
        need = targets.n // 2 + 1 if local is None else int(local.needs[partition])
    elif need == quorum.EACH and (short := _shortage_of_site(primaries, asked, view)) is not None:
        return short
    need = max(need, 1)
    live = sum(number != NOBODY for number in asked)
    own = sum(number == fallback != NOBODY for number, fallback in zip(primaries, asked, strict=True))
    if live and live >= need and own >= need_primary:
        return None
    reasons = tuple(
        (str(view.nodes[number]), "down")
        for number, fallback in zip(primaries, asked, strict=True)
        if number not in (NOBODY, fallback)
    )
    who = "replicas"
    if live >= need and own < need_primary:
        live, need, who = own, need_primary, "primaries"
    text = f"{live} of {need} {who} can be reached; nothing was done"
    return QuorumMissed(text, required=need, received=0, reasons=reasons)


def _shortage_of_site(primaries: list[int], asked: list[int], view: View) -> QuorumMissed | None:
    """The error of an operation that lacks replicas in a site; None if there are enough."""
    pairs = list(zip(primaries, asked, strict=True))
    copies = Counter(view.sites[owner] for owner, _ in pairs)
    live = Counter(
        view.sites[owner] for owner, node in pairs if node != NOBODY and view.sites[node] == view.sites[owner]
    )
    for site in sorted(copies):
        wanted = copies[site] // 2 + 1
        if live[site] < wanted:
            text = f"{live[site]} of {wanted} replicas in site {view.site_names[site]} can be reached"
            return QuorumMissed(f"{text}; nothing was done", required=wanted, received=0)
    return None


def leave_to_others(batch: columns.Batch, index: bytes | Sequence[int], routes: Routes, node: NodeId) -> None:
    """Let the operations that ``node`` has refused run by themselves, if another replica can coordinate.

    Args:
        index: The operations that the node was to coordinate, perhaps packed.
    """
    asked = memoryview(index).cast("i") if isinstance(index, bytes) else index
    refused = [i for i in asked if i in batch.errors and is_refusal(batch.errors[i])]
    # Only the owner can run an operation of an exact bucket.
    exact = [range(span.first, span.stop) for span in batch.spans if span.bucket.is_exact]
    refused = [i for i in refused if not any(i in span for span in exact)]
    if not refused:
        return
    # If only W was reachable, a repeated read would see the write that it belongs to.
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
                if number != NOBODY and view.nodes[number] != node:
                    batch.status[i] = columns.AGAIN
                    if not batch.kinds[i] & columns.CONTEXTS:
                        del batch.errors[i]


def set_quorum_errors(flight: Flight, view: View, runs: Sequence[int]) -> None:
    """Set the errors of the operations that have missed their quorum in some runs."""
    batch, tally = flight.batch, flight.tally
    reasons = tuple(flight.reasons[:_REASONS_MAX])
    shown: dict[tuple[bool, int, int, int], QuorumMissed] = {}
    for run in runs:
        for index in flight.operations(run):
            if batch.status[index] != columns.FAILED or index in batch.errors:
                continue
            write = bool(batch.kinds[index] & columns.WRITES)
            which, got, need = tally.lacking(index)
            key = (write, which, need, got)
            if key not in shown:
                done = "may have been applied" if write else "nothing was read"
                shown[key] = QuorumMissed(
                    f"{got} of {need} {_replica_set_name(which, view)} answered; {done}",
                    maybe_applied=write,
                    required=need,
                    received=got,
                    reasons=reasons,
                )
            batch.errors[index] = shown[key]


def set_forwarded_errors(
    batch: columns.Batch, index: bytes, wanted: bytes, failures: bytes, node: NodeId
) -> list[int]:
    """Copy a coordinator's errors to those of the operations ``index`` that are ``wanted``.

    Returns:
        The operations that the node has refused as misrouted.
    Raises:
        ProtocolError: ``failures`` cannot be read.
    """
    errors = decode_failures(failures, node)
    misrouted = []
    for place, i in enumerate(np.frombuffer(index, np.int32).tolist()):
        if wanted[place] and batch.status[i] == columns.FAILED:
            error = batch.errors[i] = errors.get(place) or Unavailable(
                f"node {node} failed without a reason; may have been applied", maybe_applied=True
            )
            if isinstance(error, Misrouted):
                misrouted.append(i)
        elif wanted[place] and place in errors and batch.kinds[i] & columns.CONTEXTS:
            batch.errors[i] = errors[place]
    return misrouted


def encode_failures(found: Mapping[int, SadikError], first: int, stop: int) -> bytes:
    """The errors of operations ``first`` <= i < ``stop``, counted from the first; ``b""`` for none."""
    if not found:
        return b""
    failures = [(i - first, encode_failure(error)) for i, error in found.items() if first <= i < stop]
    return msgspec.msgpack.encode(failures) if failures else b""


def decode_failures(payload: bytes, sender: NodeId) -> dict[int, SadikError]:
    """Errors by the place of their operation.

    Raises:
        ProtocolError: The payload is no list of failures.
    """
    try:
        failures = msgspec.msgpack.decode(payload, type=list[tuple[int, bytes]])
    except DECODE_ERRORS as error:
        raise ProtocolError(f"errors of forwarded operations cannot be read: {error}") from None
    return {place: decode_failure(failure, sender) for place, failure in failures}
