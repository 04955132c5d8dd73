"""Removes a large range of a collection with a single write, much like a range tombstone.

LTRIM, XTRIM and ZREMRANGEBY* call ``sweep``. It raises the *clear timestamp* in the key's head record, which
deletes all elements whose timestamps are not above it. The surviving elements must therefore be newer. If
they are few, a *renewal* first rewrites them with new timestamps. The renewal is a separate commit, so W
replicas have it before any replica has the new clear timestamp.

A clear timestamp would also delete older elements that this node has never seen, such as those from the other
side of a network partition. So it needs a *proof* that there are none: all nodes are up, none has a hint, and
all replicas of the collection have been compared. Without one, the caller removes the elements one by one.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from functools import partial
from typing import Final

from sadik.commands.core.call import Call
from sadik.commands.core.lookups import uncounted
from sadik.commands.handlers.datatypes.whole_collections import PART_BYTES, PART_ELEMENTS, stored_payload
from sadik.errors import SadikError
from sadik.features.transactions.interface import THIS_NODE
from sadik.ids import timestamp_at
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.members.view import View
from sadik.node.buckets.properties import has_several_coordinators
from sadik.node.quorums.options import RequestOptions

MANY: Final = 4 * PART_ELEMENTS
"""A smaller range is removed element by element, because it is not worth a proof or a renewal."""
_TIMESTAMP_MAX: Final = (1 << 64) - 1
"""The greatest possible timestamp."""
_ASK_MS: Final = 1000
_LENGTHS: Final = {typed.SORTED: b"ZCARD", typed.LIST: b"LLEN", typed.STREAM: b"XLEN"}
"""For each kind, a command that compares the whole collection."""

Ranks = tuple[int, int]
"""The ranks ``first`` <= rank < ``stop``."""


class RemovalProgress(Enum):
    """The state of one command's range removal: started, survivors rewritten, or given up."""

    NEW = auto()
    RENEWED = auto()
    OVER = auto()


def sweep(
    call: Call, collection: kernel.CollectionIndex, spans: Sequence[Ranks], stage: RemovalProgress, least: int
) -> tuple[list[int] | None, RemovalProgress]:
    """Take one step towards removing ``spans``, ascending ranges of ranks under the command's key.

    Args:
        least: A clear timestamp is used only if it removes more elements than this.
    Returns:
        The number of elements removed from each range, or None if the caller must remove one part element by
        element; and the state for the next part.
    """
    total = sum(stop - first for first, stop in spans)
    if stage is RemovalProgress.OVER or total <= least:
        return None, RemovalProgress.OVER
    latest, counts = _max_clear_timestamp(call, collection), [0] * len(spans)
    if not latest:
        return None, RemovalProgress.OVER
    for at, (first, stop) in enumerate(spans):
        clear_timestamp, count = collection.clearance(first, stop, latest) if stop - first > least else (0, 0)
        if count > least:
            call.record.end_elements(clear_timestamp)
            if count == len(collection) and call.record.expires_at_ms != -1:
                call.record.expire(-1)
            counts[at] = count
            return counts, stage
    if collection.kind == typed.STREAM and len(collection) - total > PART_ELEMENTS:
        # The surviving entries are newer, but the stream's state records before the range may be old.
        spans, total = [(spans[0][0], len(collection))], len(collection) - spans[0][0]
    may_renew = stage is RemovalProgress.NEW and total > MANY and 0 < len(collection) - total <= PART_ELEMENTS
    if may_renew and _is_only_writer(call, collection) and _rewrite_survivors(call, collection, spans):
        return counts, RemovalProgress.RENEWED
    return None, RemovalProgress.OVER


def _is_only_writer(call: Call, collection: kernel.CollectionIndex) -> bool:
    """False if another node may be changing an element. A renewal would undo that change."""
    if not call.transaction.needs_quorum:
        return True
    services, properties = call.server.node, call.transaction.bucket.properties
    return collection.kind != typed.SORTED and not (
        has_several_coordinators(properties) or services.health.degraded_nodes
    )


def _rewrite_survivors(call: Call, collection: kernel.CollectionIndex, spans: Sequence[Ranks]) -> bool:
    """Rewrite the elements outside of ``spans``. Returns False if they are too large for one commit."""
    edges, size, survivors = [0, *(rank for span in spans for rank in span), len(collection)], 0, []
    for first, stop in zip(edges[::2], edges[1::2], strict=True):
        for name in map(collection.name_at, range(first, stop)):
            payload = stored_payload(collection, name) or b""
            survivors.append((name, payload))
            if (size := size + len(name) + len(payload)) > PART_BYTES:
                return False
    for name, payload in survivors:
        call.transaction.element(call.record, collection.kind, name).put(payload)
    return True


def _max_clear_timestamp(call: Call, collection: kernel.CollectionIndex) -> int:
    """The highest clear timestamp that is safe to write; 0 if none is."""
    if call.record.is_foreign or not collection.is_whole:
        return 0
    if not call.transaction.needs_quorum:
        return _TIMESTAMP_MAX
    # Writes of other nodes that are newer than this may still be in flight.
    latest = timestamp_at(call.now_ms - call.server.in_flight_ms)
    view = call.server.node.batches.view
    if call.is_nested or not (all(view.up) and view.layout.is_settled):
        return 0
    proven_in, proven = call.fetched(_prove, partial(_prove, call, collection.kind, view, latest))
    return proven if proven_in is view else 0


async def _prove(call: Call, kind: int, view: View, latest: int) -> tuple[View | None, int]:
    """Make sure that this node has all elements with timestamps up to ``latest``.

    Returns the cluster view in which that holds (None if the proof has failed), and ``latest``.
    """
    # Check hints before replicas, because a hint is deleted only once its replica has the write.
    is_proven = await _are_hints_delivered(call, view) and await _are_replicas_compared(call, kind)
    # Reset the deadline, because the command must continue even if the proof has used up its time.
    call.pipeline.deadline_ns = 0
    return view if is_proven else None, latest


async def _are_hints_delivered(call: Call, view: View) -> bool:
    others = [node for number, node in enumerate(view.nodes) if number != view.me]
    try:
        await call.server.node.barrier.probe(others, _ASK_MS)
    except SadikError:
        return False
    return True


async def _are_replicas_compared(call: Call, kind: int) -> bool:
    executor, session = call.server.executor, uncounted(call.session)
    session.bucket = call.pipeline.bucket
    job = executor.admit(session, [_LENGTHS[kind], call.arguments[1]])
    count = call.server.node.routing.effective_n(session.bucket)
    job.options, job.need = RequestOptions(r=count, pr=count), THIS_NODE
    (length,) = await executor.run_jobs(session, [job])
    return isinstance(length, int)
