"""The largest buckets and the longest queues, for the page "Buckets" and for metrics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from heapq import nlargest
from itertools import chain, islice
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from sadik.api.full_node import FullNode
from sadik.api.overview.keys import keys_of
from sadik.errors import SadikError
from sadik.features.collections import stream_records as streams
from sadik.ids import NodeId
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.node.buckets.bucket import ELEMENTS, SPARE_PREFIX
from sadik.node.buckets.properties import policy_of

_SHOWN_MAX: Final = 20
_SEEN_MAX: Final = 1000
"""The most buckets and small collections that a report looks at, because clients wait meanwhile."""
_NAME_BYTES_MAX: Final = 200


class BucketUsage(NamedTuple):
    """One node's part of a bucket. Evictions, hits and misses count since the node's start."""

    bucket: bytes
    keys: int
    size: int
    evicted: int
    hits: int
    misses: int


class GroupLag(NamedTuple):
    """The entries that a consumer group has not read, and those that it has not acknowledged."""

    group: str
    lag: int
    pending: int


class QueueLength(NamedTuple):
    """A list or a stream, with percent-encoded names."""

    bucket: str
    key: str
    type: str
    length: int
    groups: list[GroupLag]


def largest_buckets(node: FullNode) -> list[BucketUsage]:
    engine, usages = node.engine, []
    for bucket in islice(node.buckets.by_name.values(), _SEEN_MAX):
        if bucket.is_removed or bucket.name.startswith(SPARE_PREFIX):
            continue
        size = engine.count_bytes(bucket.space) + engine.count_bytes(bucket.space | ELEMENTS)
        keys, evicted = engine.count(bucket.space), node.evictor.evicted[bucket.name]
        usages.append(BucketUsage(bucket.name, keys, size, evicted, bucket.hits, bucket.misses))
    return nlargest(_SHOWN_MAX, usages, key=lambda usage: usage.size)


def longest_queues(node: FullNode) -> list[QueueLength]:
    """The longest lists and streams among those in this node's memory."""
    cache, lengths = node.collections.cache, []
    queues = [
        collection
        for collection in cache.sample(_SEEN_MAX)
        if collection.kind in (typed.LIST, typed.STREAM) and len(collection)
    ]
    for queue in nlargest(_SHOWN_MAX, queues, key=len):
        bucket, key = node.buckets.of_record(queue.key), queue.key[3 + queue.key[0] :]
        (record,) = node.store.records([(bucket, key)]).values()
        # A deleted collection stays in the cache until its next use.
        if record.readable and record.view.kind == queue.kind and record.view.cleared_at <= queue.cleared_at:
            names = _display_name(bucket.name), _display_name(key)
            if queue.kind == typed.LIST:
                lengths.append(QueueLength(*names, "list", len(queue), []))
                continue
            with suppress(SadikError):
                length = streams.count_of(streams.ranks_of_ids(queue))
                lengths.append(QueueLength(*names, "stream", length, _groups(queue)))
    return lengths


def _groups(stream: kernel.CollectionIndex) -> list[GroupLag]:
    (first, stop), lags = streams.ranks_under(stream, streams.GROUPS), []
    for name, value in stream.entries(first, min(stop, first + _SHOWN_MAX)):
        group, progress = name[len(streams.GROUPS) :], streams.merged_progress([value])
        unread = streams.ranks_of_ids(stream, progress.cursor + 1)
        pending = streams.ranks_under(stream, streams.group_prefix(group) + streams.BY_ID)
        lags.append(GroupLag(_display_name(group), streams.count_of(unread), streams.count_of(pending)))
    return lags


def _display_name(name: bytes) -> str:
    return quote(name[:_NAME_BYTES_MAX], safe="")


def bucket_documents(node: FullNode, parts: Mapping[NodeId, Sequence[BucketUsage]]) -> list[dict[str, Any]]:
    """The largest buckets of the cluster. Their statistics count each key once, not once per replica."""
    by_bucket: dict[bytes, dict[NodeId, BucketUsage]] = defaultdict(dict)
    for name, usages in parts.items():
        for usage in usages:
            by_bucket[usage.bucket][name] = usage
    documents = [_bucket_document(node, *entry) for entry in by_bucket.items()]
    return nlargest(_SHOWN_MAX, documents, key=lambda document: document["bytes"])


def _bucket_document(node: FullNode, name: bytes, parts: Mapping[NodeId, BucketUsage]) -> dict[str, Any]:
    bucket = node.buckets.get(name)
    properties = bucket.properties

    def whole(field: str) -> int:
        if properties.together:
            return max(int(getattr(usage, field)) for usage in parts.values())
        counts = {holder: [(properties.n, getattr(usage, field))] for holder, usage in parts.items()}
        return keys_of(node.members.view.layout, counts).total

    return {
        "bucket": quote(name, safe=""),
        "kind": "exact" if bucket.is_strong else "cache" if properties.evict else "plain",
        "together": bool(properties.together),
        "policy": policy_of(properties),
        "keys": whole("keys"),
        "bytes": whole("size"),
        "bytes_max": properties.bytes_max or None,
        "evicted": whole("evicted"),
        "hits": sum(usage.hits for usage in parts.values()),
        "misses": sum(usage.misses for usage in parts.values()),
    }


def queue_documents(parts: Iterable[Sequence[QueueLength]]) -> list[dict[str, Any]]:
    """The longest queues of the cluster, each by its longest replica."""
    longest = {queue[:2]: queue for queue in sorted(chain(*parts), key=lambda queue: queue.length)}
    return [
        {**queue._asdict(), "groups": [group._asdict() for group in queue.groups]}
        for queue in nlargest(_SHOWN_MAX, longest.values(), key=lambda replica: replica.length)
    ]
