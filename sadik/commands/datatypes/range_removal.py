"""Removes a large range of a collection by one write, which raises the floor in the record of its key.

A floor ends all older elements. So the elements that stay must be newer. If they are few, a *renewal* first
writes them again. The renewal is a part of its own, so W replicas have it before any replica has the floor.

A floor also ends older elements that this node has never seen, such as those from the other side of a
split. So a floor waits for a proof: all nodes are up, none has a hint, and all replicas are compared.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from functools import partial
from typing import Final

from sadik.commands.call import Call
from sadik.commands.datatypes.whole_collections import PART_BYTES, PART_ELEMENTS, stored_payload
from sadik.commands.lookups import uncounted
from sadik.errors import SadikError
from sadik.features.transactions.interface import THIS_NODE
from sadik.ids import stamp_at
from sadik.kernels import collection_index as kernel
from sadik.kernels import typed
from sadik.members.view import View
from sadik.node.buckets.properties import has_several_coordinators
from sadik.node.quorums.options import RequestOptions

MANY: Final = 4 * PART_ELEMENTS
"""A smaller range is removed element by element, because it is not worth a proof or a renewal."""
_STAMP_MAX: Final = (1 << 64) - 1
"""The greatest possible stamp."""
_ASK_MS: Final = 1000
_LENGTHS: Final = {typed.SORTED: b"ZCARD", typed.LIST: b"LLEN", typed.STREAM: b"XLEN"}
"""For each kind, a command that compares the whole collection."""

Ranks = tuple[int, int]
"""The ranks ``first`` <= rank < ``stop``."""


class RemovalProgress(Enum):
    """The stage of one command's range removal."""

    NEW = auto()
    RENEWED = auto()
    OVER = auto()


def sweep(
    call: Call, collection: kernel.CollectionIndex, spans: Sequence[Ranks], stage: RemovalProgress, least: int
) -> tuple[list[int] | None, RemovalProgress]:
    """Take one step towards the removal of some ascending ranges of the command's key.

    Args:
        least: A floor must remove more elements than this.
    Returns:
        How many elements of each range have gone, or None if the caller must remove a part one by one; and
        the stage for the next part.
    """
    total = sum(stop - first for first, stop in spans)
    if stage is RemovalProgress.OVER or total <= least:
        return None, RemovalProgress.OVER
    latest, counts = _highest_floor(call, collection), [0] * len(spans)
    if not latest:
        return None, RemovalProgress.OVER
    for at, (first, stop) in enumerate(spans):
        floor, count = collection.clearance(first, stop, latest) if stop - first > least else (0, 0)
        if count > least:
            call.record.end_elements(floor)
            if count == len(collection) and call.record.expires_at_ms != -1:
                call.record.expire(-1)
            counts[at] = count
            return counts, stage
    if collection.kind == typed.STREAM and len(collection) - total > PART_ELEMENTS:
        # The entries that stay are newer, but the state records before the range may be old.
        spans, total = [(spans[0][0], len(collection))], len(collection) - spans[0][0]
    may_renew = stage is RemovalProgress.NEW and total > MANY and 0 < len(collection) - total <= PART_ELEMENTS
    if may_renew and _is_only_writer(call, collection) and _renew(call, collection, spans):
        return counts, RemovalProgress.RENEWED
    return None, RemovalProgress.OVER


def _is_only_writer(call: Call, collection: kernel.CollectionIndex) -> bool:
    """False if another node may be changing an element. A renewal would undo that change."""
    if not call.transaction.asks:
        return True
    services, properties = call.server.node, call.transaction.bucket.properties
    return collection.kind != typed.SORTED and not (
        has_several_coordinators(properties) or services.health.troubled
    )


def _renew(call: Call, collection: kernel.CollectionIndex, spans: Sequence[Ranks]) -> bool:
    """Write the elements outside of some ranges again; False if they are too large for one part."""
    edges, size, items = [0, *(rank for span in spans for rank in span), len(collection)], 0, []
    for first, stop in zip(edges[::2], edges[1::2], strict=True):
        for name in map(collection.name_at, range(first, stop)):
            payload = stored_payload(collection, name) or b""
            items.append((name, payload))
            if (size := size + len(name) + len(payload)) > PART_BYTES:
                return False
    for name, payload in items:
        call.transaction.element(call.record, collection.kind, name).put(payload)
    return True


def _highest_floor(call: Call, collection: kernel.CollectionIndex) -> int:
    """The highest stamp that a floor may have; 0 if there may be no floor."""
    if call.record.is_foreign or not collection.is_whole:
        return 0
    if not call.transaction.asks:
        return _STAMP_MAX
    # Other nodes may be writing elements that nobody has seen yet.
    latest = stamp_at(call.now_ms - call.server.underway_ms)
    view = call.server.node.batches.view
    if call.is_nested or not (all(view.up) and view.layout.is_settled):
        return 0
    proven_in, proven = call.fetched(_prove, partial(_prove, call, collection.kind, view, latest))
    return proven if proven_in is view else 0


async def _prove(call: Call, kind: int, view: View, latest: int) -> tuple[View | None, int]:
    """Fetch all elements up to a stamp. Returns the view (None if the proof has failed) and the stamp."""
    # Hints come first, because a hint goes only once its replica has the write.
    is_proven = await _are_hints_delivered(call, view) and await _are_replicas_compared(call, kind)
    # The deadline starts anew, because the command must go on even if the proof has used up the time.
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
