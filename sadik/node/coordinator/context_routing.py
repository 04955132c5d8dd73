"""Two routing rules for gets and puts with a causal context, which ``batches.py`` applies.

Both work on a batch. A *span* is a range of its operations on one bucket, and ``pending.stops`` has the end
of each client's operations. The status AGAIN makes the caller retry an operation outside the batch.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import pairwise

from sadik.causality.context import decode_hint
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import contexts, digest, quorum
from sadik.node.coordinator import refusals
from sadik.node.coordinator.pending_batch import PendingBatch
from sadik.node.coordinator.routing import Routes
from sadik.node.data.batch_store import BatchSpan

Ranges = list[tuple[int, int, quorum.Table]]
"""Ranges of a batch's operations, each as (first, stop, routing table)."""


@lru_cache(maxsize=1024)
def node_hint(node: NodeId) -> int:
    """Return the 64-bit hash by which a causal context names the node that issued it.

    The context's format calls this its *hint*, which is unrelated to hinted handoff.
    """
    return int.from_bytes(digest.digest(node.encode())[:8], "big")


def route_puts_after_gets(pending: PendingBatch, span: BatchSpan, routes: Routes, ranges: Ranges) -> Ranges:
    """Route each put to the replica that answered the preceding get, for read-your-writes (Dynamo 5).

    The put's context contains a hash of that replica's name (``node_hint``). The rule applies only if this
    node is not a primary of the key. A pipelined put keeps the usual coordinator, so that it cannot overtake
    other operations on its key.

    Returns:
        ``ranges``, split so that each such put has a table that prefers its replica.
    """
    batch, view, bucket = pending.batch, routes.view, span.bucket
    primaries = view.targets(bucket.properties.n, bucket.name).primaries
    # By index of each put that is the only operation of its client, the node hash in its context. A
    # client's malformed context gives None and no error, so it cannot fail the other clients' operations.
    node_hints = {
        first: decode_hint(contexts.decode_put(batch.payload(first))[0])
        for first, stop in pairwise([0, *pending.stops])
        if stop - first == 1 and span.first <= first < span.stop and batch.kinds[first] == columns.CONTEXT_PUT
    }
    preferred: dict[int, NodeId] = {}
    for index, hint in node_hints.items():
        if hint is None:
            continue
        replicas = primaries[view.partition_of(batch.digest(index))].tolist()
        if view.me not in replicas:
            preferred.update(
                (index, view.nodes[number]) for number in replicas if node_hint(view.nodes[number]) == hint
            )
    tables = {node: routes.table(bucket, ranking=(node,)) for node in dict.fromkeys(preferred.values())}
    split: Ranges = []
    for first, stop, table in ranges:
        puts = [index for index in range(first, stop) if index in preferred]
        for start, end in pairwise(sorted({first, stop, *puts, *[index + 1 for index in puts]})):
            split.append((start, end, tables[preferred[start]] if start in preferred else table))
    return split


def withhold_contexts(batch: columns.Batch) -> None:
    """Keep operations with a context from being forwarded. The caller has found a peer too old for them.

    The first such operation gets the status AGAIN. So do all operations after it, which would otherwise
    overtake it.
    """
    for index in range(batch.count):
        if batch.kinds[index] & columns.CONTEXTS and batch.routing[index] == columns.OTHER:
            refusals.leave_to_slow_path(batch, first=index)
            return
