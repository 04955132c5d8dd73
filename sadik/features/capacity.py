"""Capacity checks: estimates whether nodes have the memory and disk space for more records.

They run before an operation that copies much data, such as a layout change (``layout_shortages``) or a change
of a bucket's properties (``bucket_shortages``). The inputs are the ``Usage`` reports of the nodes. The memory
estimate is meant as an upper bound, because a node that ends up just above its limit rejects writes.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from sadik.ids import NodeId, node_of
from sadik.members.layout import owners_of
from sadik.members.plan import LayoutPlan
from sadik.members.view import View
from sadik.node.buckets.registry import BucketProperties
from sadik.node.usage import Amount, NodeCapacity, Usage

INDEX_BYTES: Final = 50
"""The memory per record in the index of the log engine: up to 41 bytes, plus heap fragmentation."""
_OBJECT_BYTES: Final = 450
"""The memory overhead of one more record in the memory engine, in addition to its bytes.

A node whose records grow by a third takes 210 bytes for each, or 450 if its hash tables double.
"""
_BUFFERS_BYTES_MAX: Final = 16 << 20
"""The memory of the pages in flight. Three sources with two pages of 1 MiB each were measured at 11 MiB."""
_SINGLE_PARTITION_FACTOR: Final = 1.75
"""The factor on the records of a single-partition (``together``) bucket.

Such a bucket has one hash table in the index, and a node keeps memory free for a larger copy of that table.
"""

_Gain = tuple[NodeId, float, float]
"""A process, and the number of records and bytes that it will receive."""


def memory_for(engine: str, records: float, size: float) -> float:
    """Return the peak extra memory of a node that receives ``records`` records of ``size`` bytes."""
    # A plug-in engine's memory per record is unknown, so the estimate is no upper bound for it.
    stored = {"log": INDEX_BYTES * records, "memory": _OBJECT_BYTES * records + size}.get(engine, 0)
    # A page is held as a frame and as decoded records. The heap keeps a part of that memory afterwards.
    return stored + min(2 * size, _BUFFERS_BYTES_MAX)


def shortage_of(capacity: NodeCapacity, records: float, size: float) -> str:
    """Describe the memory or disk that a node lacks for more records; empty if they fit."""
    extra_memory = memory_for(capacity.engine, records, size)
    # A limit of 0 means none. A node that gets nothing passes, even if it is above its limit already.
    if extra_memory and 0 < capacity.memory_max_bytes < capacity.memory_bytes + extra_memory:
        needed, limit = _mib(capacity.memory_bytes + extra_memory), capacity.memory_max_bytes >> 20
        return f"would need about {needed} MiB of memory, and its --memory-max is {limit} MiB"
    if capacity.disk_free_bytes is not None and size > capacity.disk_free_bytes:
        return (
            f"would need about {_mib(size)} MiB more disk, and has {capacity.disk_free_bytes >> 20} MiB free"
        )
    return ""


def layout_shortages(
    plan: LayoutPlan,
    usages: Mapping[NodeId, Usage],
    together: Iterable[tuple[BucketProperties, Mapping[NodeId, Amount]]] = (),
) -> list[str]:
    """Describe each node that lacks the capacity for the partitions that a plan gives it.

    Args:
        usages: The usage of each process. Missing nodes are not checked.
        together: The single-partition buckets, each with its data on the processes of ``usages``. All data of
            such a bucket is charged to the new replicas of its partition. Other data is estimated from the
            mean per partition.
    """
    # Each process's data without the single-partition buckets, which would distort the mean per partition.
    spread = {name: usage.data for name, usage in usages.items()}
    gains: list[_Gain] = []
    for properties, amounts in together:
        for name, amount in amounts.items():
            spread[name] = Amount(
                spread[name].records - amount.records, spread[name].stored_bytes - amount.stored_bytes
            )
        before, after = (
            {layout.names[number] for number in owners_of(layout, properties.n)[properties.partition or 0]}
            for layout in (plan.before, plan.after)
        )
        # Each replica has the whole bucket, so the largest copy is its size.
        records, size = max(amounts.values(), default=Amount(0, 0))
        gains += [(name, _SINGLE_PARTITION_FACTOR * records, size) for name in sorted(after - before)]
    partition_counts, _ = plan.before.held()
    held = dict(zip(plan.before.names, partition_counts.tolist(), strict=True))
    return _shortages(usages, [*gains, *_mean_gains(spread, held, plan.receives)])


def bucket_shortages(
    view: View,
    usages: Mapping[NodeId, Usage],
    before: BucketProperties,
    after: BucketProperties,
    *,
    is_copy: bool,
) -> list[str]:
    """Describe each node that lacks the capacity for a bucket after its properties change.

    Args:
        usages: By process, with only this bucket's data as ``data``. Missing nodes are not checked.
        is_copy: The nodes store all keys again, and not only those that they lack.
    """
    held, wanted = _replicas(view, before), _replicas(view, after)
    amounts = {name: usage.data for name, usage in usages.items()}
    gains = _mean_gains(amounts, held, wanted if is_copy else wanted - held)
    factor = _SINGLE_PARTITION_FACTOR if after.together else 1
    return _shortages(usages, [(name, factor * records, size) for name, records, size in gains])


def _replicas(view: View, properties: BucketProperties) -> Counter[NodeId]:
    """Return how many partitions of a bucket each node holds. A ``together`` partition counts as all."""
    primaries = view.targets(properties.n).primaries
    if properties.together:
        primaries = primaries[[properties.partition or 0] * len(primaries)]
    return Counter([view.nodes[number] for number in primaries.ravel().tolist()])


def _mean_gains(
    amounts: Mapping[NodeId, Amount], held: Mapping[NodeId, int], gained: Mapping[NodeId, int]
) -> Iterator[_Gain]:
    """Yield the data of new partitions at the mean size. ``held`` and ``gained`` count partitions."""
    replicas = max(1, sum(held.get(name, 0) for name in amounts))
    records = sum(amount.records for amount in amounts.values()) / replicas
    size = sum(amount.stored_bytes for amount in amounts.values()) / replicas
    for name, count in gained.items():
        yield name, count * records, count * size


def _shortages(usages: Mapping[NodeId, Usage], gains: Iterable[_Gain]) -> list[str]:
    """Check each node against the gains of all its processes, because they share its memory and disk."""
    records, sizes = defaultdict[NodeId, float](float), defaultdict[NodeId, float](float)
    for name, count, size in gains:
        records[node_of(name)] += count
        sizes[node_of(name)] += size
    # A node's first process has the node's name, so its usage is the one that is checked.
    return [
        f"node {node} {shortage}"
        for node in sorted(records.keys() & usages.keys())
        if (shortage := shortage_of(usages[node].capacity, records[node], sizes[node]))
    ]


def _mib(size: float) -> int:
    return (int(size) >> 20) + 1
