"""Coordinates reads at a node that is no replica of their keys.

Forwarding a batch makes every coordinator ask every other node. Asking the replicas directly takes one
message for each node. But each replica then sends its whole record, so this is done only for small records
within a site. The first answer stands in for the local copy, and other answers are merged as usual.

This module is compiled (``direct_reads.pxd``).
"""

from __future__ import annotations

from array import array
from typing import Final

from sadik.ids import stamp_at
from sadik.kernels import batch as columns
from sadik.kernels import packets, replica
from sadik.node.buckets.facts import ELEMENTS, Bucket
from sadik.node.coordinator.fallback import read_batch_of
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.routing import Routes
from sadik.node.data.batch_store import BatchSpan
from sadik.node.data.store import Store
from sadik.storage.engine import ABSENT, DIGEST_BYTES

_DIRECT_READS_MIN: Final = 8
"""Fewer reads reach few coordinators, so forwarding them takes hardly more messages."""
_MEAN_BYTES_MAX: Final = 2048
_AVOID_NS: Final = 10_000_000_000

# The compiled module keeps these numbers where no lookup is needed.
_OTHER: Final = columns.OTHER
_WRITES: Final = columns.WRITES
_ABSENT: Final = ABSENT
_DIGEST_BYTES: Final = DIGEST_BYTES

Differences = list[tuple[int, int, bytes]]
"""The result of ``packets.decode_differences``."""


def choose(
    flight: Flight,
    span: BatchSpan,
    routes: Routes,
    store: Store,
    avoided: dict[bytes, int],
    is_hop_slow: bool,
) -> None:
    """Keep the reads of a bucket at this node, if routing has given them to other nodes.

    Args:
        avoided: By bucket, the monotonic time until which its reads are forwarded (``note_sizes``).
        is_hop_slow: Even a single read should save the round trip to its coordinator.
    """
    batch = flight.batch
    if batch.count - batch.writes < (1 if is_hop_slow else _DIRECT_READS_MIN) or flight.stored is None:
        return
    is_direct = routes.direct_partitions(span.bucket)
    if (
        not is_direct
        or flight.started_ns < avoided.get(span.bucket.name, 0)
        or not _has_small_records(store, span.bucket)
        # A replica answers a message as a whole, so one cold key would delay the reads of all clients.
        or store.cold_reads.is_active
    ):
        return
    places, kinds, digests, held = batch.places, batch.kinds, batch.digests, bytes(flight.stored.status)
    shift, first = 16 - routes.view.partition_bits, 0
    for stop in flight.stops:
        chosen = []
        for i in range(max(first, span.first), min(stop, span.stop)):
            partition = (digests[_DIGEST_BYTES * i] << 8 | digests[_DIGEST_BYTES * i + 1]) >> shift
            if places[i] == _OTHER and is_direct[partition]:
                chosen.append(i)
        # A client's reads must follow its writes, and a stale local copy must not count.
        for i in range(first, stop if chosen else first):
            if kinds[i] & _WRITES or (places[i] == _OTHER and held[i] != _ABSENT):
                chosen = []
        if chosen and flight.fetched is None:
            flight.fetched, flight.applied_at = {}, stamp_at(store.clock.wall_ms())
        for i in chosen:
            places[i] = columns.HERE_BLIND
        first = stop


def _has_small_records(store: Store, bucket: Bucket) -> bool:
    """Judge by this node's share of the bucket."""
    engine, keys, elements = store.engine, bucket.space, bucket.space | ELEMENTS
    size = engine.count_bytes(keys) + engine.count_bytes(elements)
    return size <= _MEAN_BYTES_MAX * (1 + engine.count(keys) + engine.count(elements))


def note_sizes(flight: Flight, reads: int, reply_bytes: int, avoided: dict[bytes, int]) -> None:
    """Forward a bucket's reads for a while after a large reply. Its local share may be empty or untypical."""
    if reply_bytes > _MEAN_BYTES_MAX * reads:
        for span in flight.batch.spans:
            if span.bucket.stored or len(flight.batch.spans) == 1:
                avoided[span.bucket.name] = flight.started_ns + _AVOID_NS


def take_first_answers(flight: Flight, index: bytes, found: Differences) -> Differences:
    """Keep the first answer to each direct read. Returns the answers that differ from the kept sets."""
    fetched, places = flight.fetched, flight.batch.places
    assert fetched is not None
    differing, next_found = [], 0
    for place, i in enumerate(memoryview(index).cast("i").tolist()):
        is_listed = next_found < len(found) and found[next_found][0] == place
        answer = found[next_found] if is_listed else (place, replica.DIFFERENT, b"")
        next_found += is_listed
        if places[i] != columns.HERE_BLIND:
            if is_listed:
                differing.append(answer)
        elif answer[1] == replica.UNREADABLE or fetched.setdefault(i, answer[2]) != answer[2]:
            differing.append(answer)
    return differing


def answer_direct(flight: Flight, runs: list[int], store: Store) -> None:
    """Run the direct reads of some decided runs on the sets that their replicas have sent."""
    batch, fetched, merged = flight.batch, flight.fetched, flight.merged
    assert fetched is not None
    chosen = []
    for run in runs:
        direct = [i for i in flight.operations(run) if batch.places[i] == columns.HERE_BLIND]
        if columns.FAILED in [batch.status[i] for i in direct]:
            _fail(flight, direct)
        else:
            chosen += direct
    if chosen:
        index = array("i", chosen).tobytes()
        part = batch.pick(index)
        part.link()
        store.lay_out(part)
        store.apply(part, read_batch_of([merged.get(i) or fetched[i] for i in chosen]))
        packets.take_answers(batch, index, packets.encode_answers(part, 0, part.count))


def _fail(flight: Flight, direct: list[int]) -> None:
    """Leave a run's reads to the handlers, except those whose replicas have not answered.

    A replica also reports records as unreadable if they are too large for one reply.
    """
    status = flight.batch.status
    unreadable = {i for theirs in flight.theirs.values() for i, one in theirs.items() if one is None}
    for i in direct:
        if status[i] != columns.FAILED or i in unreadable:
            status[i] = columns.AGAIN
