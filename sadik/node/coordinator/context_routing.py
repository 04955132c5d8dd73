"""The two routing rules that only operations with a context have."""

from __future__ import annotations

from itertools import pairwise

from sadik.causality.context import decode_hint
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import contexts, quorum
from sadik.node.coordinator import refusals
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.routing import Routes, node_hint
from sadik.node.data.batch_store import BatchSpan

Ranges = list[tuple[int, int, quorum.Table]]
"""Ranges of operations, each with its routing table."""


def follow_gets(flight: Flight, span: BatchSpan, routes: Routes, ranges: Ranges) -> Ranges:
    """Prefer for each put the replica that has answered its get, which the context names (Dynamo 5).

    A put in a pipeline keeps the usual coordinator, so that it cannot overtake other operations on its key.
    """
    batch, view, bucket = flight.batch, routes.view, span.bucket
    primaries = view.targets(bucket.properties.n, bucket.name).primaries
    hints = {
        first: decode_hint(contexts.decode_put(batch.payload(first))[0])
        for first, stop in pairwise([0, *flight.stops])
        if stop - first == 1 and span.first <= first < span.stop and batch.kinds[first] == columns.CONTEXT_PUT
    }
    preferred: dict[int, NodeId] = {}
    for index, hint in hints.items():
        if hint is not None and view.me not in (
            row := primaries[view.partition_of(batch.digest(index))].tolist()
        ):
            preferred.update((index, view.nodes[at]) for at in row if node_hint(view.nodes[at]) == hint)
    tables = {node: routes.table(bucket, ranking=(node,)) for node in dict.fromkeys(preferred.values())}
    split: Ranges = []
    for first, stop, table in ranges:
        puts = [index for index in range(first, stop) if index in preferred]
        for start, end in pairwise(sorted({first, stop, *puts, *[index + 1 for index in puts]})):
            split.append((start, end, tables[preferred[start]] if start in preferred else table))
    return split


def keep_from_older_nodes(batch: columns.Batch) -> None:
    """Leave all operations undone from the first context that would be forwarded."""
    for index in range(batch.count):
        if batch.kinds[index] & columns.CONTEXTS and batch.places[index] == columns.OTHER:
            refusals.leave(batch, index)
            return
