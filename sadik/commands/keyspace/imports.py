"""Stores the pages of an imported collection at the key's coordinator, without destroying the old key first.

A collection that fits into one commit is a single page, which replaces the key atomically. A larger one has
several pages (``api/http/line_import.py`` sends them):

1. The first page checks that the node has the capacity for all pages, and takes a timestamp above all old
   elements, the *floor*.
2. Each page writes its elements above the floor. The old elements stay visible.
3. The last page stores the floor in the key's head, which hides the old elements at once.

So readers, and a node that crashes between two pages, never find too few elements in an existing collection.
A key of another type cannot hold the new elements, so the first page deletes it.
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.commands.call import Call
from sadik.commands.datatypes.whole_collections import STEP
from sadik.comms.messages import Packed
from sadik.errors import LimitReached, Unavailable
from sadik.features.capacity import shortage_of
from sadik.kernels import typed, versions


class ImportStep(Packed, array_like=True, frozen=True):
    """The role of one page in the import of a key.

    Attributes:
        replaces: The import replaces the key. Otherwise it adds to the key's elements.
        sets_expiry: An existing key gets the page's expiry, too.
        floor: The reply to the first page.
        records, size: The number and the bytes of the elements on all pages, if there are several.
    """

    replaces: bool = True
    sets_expiry: bool = True
    is_first: bool = True
    is_last: bool = True
    floor: int = 0
    records: int = 0
    size: int = 0


def store_page(
    call: Call,
    step: ImportStep,
    kind: int,
    expires_at_ms: int,
    items: Sequence[tuple[bytes, bytes]],
    expiries: dict[bytes, int],
) -> int:
    """Write the elements of a ``Dump``. Returns the floor, which is 0 if the key keeps no old elements."""
    transaction, owner = call.transaction, call.record
    if 0 <= expires_at_ms <= call.now_ms:
        return step.floor
    floor = _begin(call, step, kind, bool(items)) if step.is_first else _resume(call, step)
    may_lapse = bool(expiries or (floor and typed.may_lapse(owner.stored)))
    # New elements need no quorum read, because there is no older value that they must replace.
    element = transaction.element if floor else transaction.new_element
    if items:
        owner.open(kind, expires_at_ms)
    for count, (name, payload) in enumerate(items, 1):
        if not count % STEP:
            call.note_progress()
        element(owner, kind, name).put(payload, expiries.get(name, -1))
    if owner.kind == kind:
        if step.is_last and step.replaces:
            owner.end_elements(floor)
        if step.sets_expiry and owner.expires_at_ms != expires_at_ms:
            owner.expire(expires_at_ms)
        if may_lapse:
            owner.expect_lapse()
    return floor


def _begin(call: Call, step: ImportStep, kind: int, has_items: bool) -> int:
    """Check that the import can finish, and return its floor. Deletes a key that cannot be overlaid."""
    owner = call.record
    if step.records and (
        shortage := shortage_of(call.server.node.meter.usage().room, step.records, step.size)
    ):
        raise LimitReached(f"for this key, node {call.server.node.health.node} {shortage}; nothing was done")
    if owner.readable and not owner.stored:
        return 0
    is_overlaid = not (step.replaces and step.is_last) and owner.readable and owner.kind == kind
    if step.replaces:
        if has_items:
            _check_replicas(call)
        call.transaction.learn_stamps(owner)
        if not is_overlaid:
            owner.delete()
    return owner.dot_source.stamp_above(versions.stamp_max(owner.stored)) if is_overlaid else 0


def _resume(call: Call, step: ImportStep) -> int:
    """Prepare a later page. The memory limit has admitted it with the first one."""
    memory, dot_source = call.server.node.store.memory, call.record.dot_source
    if dot_source in memory.full_terms:
        # Followers without memory would block the whole partition.
        raise memory.error()
    # The key may have a new coordinator, whose clock is behind the floor.
    dot_source.stamp_above(step.floor)
    return step.floor


def _check_replicas(call: Call) -> None:
    """Refuse a replacement if most replicas are degraded. A full one would store only the delete."""
    node = call.server.node
    if node.health.troubled:
        view = node.batches.view
        copies = call.transaction.bucket.properties.n
        replicas = view.preference(view.partition_of(call.record.digest), view.effective_n(copies), copies)
        degraded = [replica for replica in replicas if replica in node.health.troubled]
        if 2 * len(degraded) >= len(replicas) and node.health.trouble is None:
            raise Unavailable(
                f"replicas of this key are degraded, and may not store it: {', '.join(degraded)}. "
                "`sadik doctor` shows why; nothing was done"
            )
