"""Builds the errors of operations that lack a quorum, and encodes errors for a forwarding node.

The quorum kernel (``kernels/reference/quorum.py``) gives such an operation the status FAILED, but no error.
The coordinator then fills in ``Batch.errors``, which has an entry for each FAILED operation once it is
answered:

| the operation has failed | function | its error ends with |
|---|---|---|
| in routing, before it ran | ``set_refusal_errors`` | "nothing was done" |
| for lack of replies | ``set_quorum_errors`` | "nothing was read", or for a write "may have been applied" |
| at the node to which it was forwarded | ``set_forwarded_errors`` | whatever that node has sent |

Clients and other nodes match these endings, so they must not change. A *run* is the consecutive operations of
one client or forwarding node, and a *span* is a range of operations on one bucket. A *replica set* is a group
of replicas in which replies are counted, such as the primaries (``kernels/reference/quorum_rule.py``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
import numpy as np

from sadik.comms.failure import decode_failure, encode_failure
from sadik.decoding import DECODE_ERRORS
from sadik.errors import (
    NOTHING_DONE,
    ClockError,
    Misrouted,
    ProtocolError,
    QuorumMissed,
    SadikError,
    Unavailable,
    cause_of,
)
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum, replica
from sadik.members.view import NO_NODE, Targets, View
from sadik.node.buckets.registry import Bucket
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.routing import Routes
from sadik.node.data.batch_store import NO_MEMORY, NOT_STORED
from sadik.node.health import NOTHING_WAS_READ, NodeHealth
from sadik.node.quorums import selection, site_quorums
from sadik.node.quorums.options import RequestOptions
from sadik.node.quorums.sizes import QuorumSizes, quorum_sizes_of

_REASONS_MAX: Final = 16
# The bit numbers of the other replica sets. They must equal the kernel's ``_LOCAL_SET`` and ``_SITE_SETS``.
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


class _Replicas(NamedTuple):
    """A bucket's current replicas, or during rebalancing its next ones, of which writes also need a quorum.

    Attributes:
        reachable: For each primary, the node that is asked in its place: itself, a fallback or ``NO_NODE``.
        local: The quorums for ``r=local`` and ``w=local``; None in a cluster with one site.
    """

    targets: Targets
    reachable: selection.Numbers
    quorum_sizes: QuorumSizes
    local: site_quorums.LocalQuorums | None


def _replicas_of(bucket: Bucket, routes: Routes, options: RequestOptions | None) -> list[_Replicas]:
    """Return a bucket's current replicas, followed by the next ones during rebalancing."""
    targets = routes.view.targets(bucket.properties.n, bucket.name)
    serving = routes.serving(bucket)
    return [
        _Replicas(
            side,
            routes.reachable(bucket, side),
            quorum_sizes_of(bucket.properties, options, side.n),
            None if serving is None else serving.quorums[number],
        )
        for number, side in enumerate((targets, targets.also))
        if side
    ]


def set_refusal_errors(
    batch: columns.Batch, routes: Routes, options: RequestOptions | None, health: NodeHealth
) -> int:
    """Set the errors of the operations that routing has rejected, and return their number.

    The kernel gives no reason for each operation, so it is inferred. The first of these that holds is taken:

    1. Too few replicas are reachable: of the current ones, or for a write of the next ones.
    2. This node is a primary, and does not coordinate because it cannot store writes.
    3. The sender routes otherwise than this node (``Misrouted``), so the operation is routed again.

    ``_quorum_shortage`` follows the kernel's ``_set_needs`` and ``_farthest_asked``, and must change with
    them. A shortage that it misses is reported as 2 or 3. All three say, correctly, that nothing was done.
    """
    view, refused = routes.view, 0
    for span in batch.spans:
        sides = _replicas_of(span.bucket, routes, options)
        current = sides[0]
        for index in range(span.first, span.stop):
            if batch.status[index] != columns.FAILED or index in batch.errors:
                continue
            refused += 1
            partition = view.partition_of(batch.digest(index))
            write = bool(batch.kinds[index] & columns.WRITES)
            needed_sides = sides if write else [current]
            shortages = (_quorum_shortage(side, partition, view, write=write) for side in needed_sides)
            if (shortage := next(filter(None, shortages), None)) is not None:
                batch.errors[index] = shortage
            elif health.write_error is not None and view.me in current.targets.primaries[partition]:
                batch.errors[index] = health.write_error
            else:
                text = f"node {health.node} does not coordinate this key in layout {view.layout.version}"
                batch.errors[index] = Misrouted(f"{text}; {NOTHING_DONE}")
    return refused


def _quorum_shortage(side: _Replicas, partition: int, view: View, *, write: bool) -> QuorumMissed | None:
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
    text = f"{live} of {need} {kind} can be reached; {NOTHING_DONE}"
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
        majority = copies[site] // 2 + 1
        if live[site] < majority:
            text = f"{live[site]} of {majority} replicas in site {view.site_names[site]} can be reached"
            return QuorumMissed(f"{text}; {NOTHING_DONE}", required=majority, received=0)
    return None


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
                outcome = "may have been applied" if write else NOTHING_WAS_READ
                errors[key] = QuorumMissed(
                    f"{got} of {need} {_replica_set_name(set_bit, view)} answered; {outcome}",
                    maybe_applied=write,
                    required=need,
                    received=got,
                    reasons=reasons,
                )
            batch.errors[index] = errors[key]


def set_forwarded_errors(
    batch: columns.Batch, indices: bytes, undecided: bytes, failures: bytes, node: NodeId
) -> list[int]:
    """Copy the errors in a coordinator's reply to the forwarded operations.

    Args:
        indices: The packed indices of the forwarded operations.
        undecided: One byte for each of them, which is 0 if it is already decided and must not change.
        failures: The reply's encoded errors. Only a reply that has some is passed here.
    Returns:
        The indices of the operations that the coordinator has rejected as misrouted.
    Raises:
        ProtocolError: ``failures`` is malformed.
    """
    errors = decode_failures(failures, node)
    misrouted = []
    for position, i in enumerate(np.frombuffer(indices, np.int32).tolist()):
        if undecided[position] and batch.status[i] == columns.FAILED:
            error = batch.errors[i] = errors.get(position) or Unavailable(
                f"node {node} failed without a reason; may have been applied", maybe_applied=True
            )
            if isinstance(error, Misrouted):
                misrouted.append(i)
        elif undecided[position] and position in errors and batch.kinds[i] & columns.CONTEXTS:
            # A get or put with a context may have an error beside the status AGAIN (``refusals.py``).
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
