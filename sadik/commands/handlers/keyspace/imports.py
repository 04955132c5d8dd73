"""Stores the pages of an imported collection at the key's coordinator.

``api/http/routes/line_import.py`` sends the pages. A collection that fits into one commit is a single page.
For a larger one, the first page checks that all pages fit into memory and takes a timestamp above all old
elements, ``cleared_at``. Each page writes its elements above that timestamp, and the last page stores it in
the key's head, which hides the old elements at once. So neither a reader nor a crash finds too few elements
in between.

============= ========================== =======================================================
import        existing key               first page
============= ========================== =======================================================
any           none                       creates the key
adds          any                        keeps the key; a key of another type fails with WRONGTYPE
replaces      any, and a single page     deletes the key and creates it again, in one commit
replaces      same type, several pages   keeps the old elements until the last page
replaces      other type, several pages  deletes the key, because it cannot hold the new elements
============= ========================== =======================================================
"""

from __future__ import annotations

from collections.abc import Sequence

from sadik.commands.core.call import Call
from sadik.commands.handlers.datatypes.whole_collections import STEP
from sadik.comms.messages import Packed
from sadik.errors import LimitReached, Unavailable
from sadik.features.capacity import shortage_of
from sadik.kernels import typed, versions


class ImportStep(Packed, array_like=True, frozen=True):
    """The role of one page in the import of a key.

    Attributes:
        replaces: The import replaces the key. Otherwise it adds to the key's elements.
        sets_expiry: An existing key gets the page's expiry, too.
        cleared_at: The timestamp that the first page has returned; 0 if the key has kept no old elements.
        records, size: The number and the bytes of the elements on all pages, if there are several.
    """

    replaces: bool = True
    sets_expiry: bool = True
    is_first: bool = True
    is_last: bool = True
    cleared_at: int = 0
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
    """Write the elements of a ``Dump``. Returns ``cleared_at`` (see ``ImportStep``)."""
    transaction, owner = call.transaction, call.record
    if 0 <= expires_at_ms <= call.now_ms:
        return step.cleared_at
    cleared_at = _begin(call, step, kind, bool(items)) if step.is_first else _resume(call, step)
    has_expiring_fields = bool(expiries or (cleared_at and typed.may_expire_fields(owner.encoded)))
    # New elements need no quorum read, because there is no older value that they must replace.
    element = transaction.element if cleared_at else transaction.new_element
    if items:
        owner.open(kind, expires_at_ms)
    for count, (name, payload) in enumerate(items, 1):
        if not count % STEP:
            call.note_progress()
        element(owner, kind, name).put(payload, expiries.get(name, -1))
    if owner.kind == kind:
        if step.is_last and step.replaces:
            owner.end_elements(cleared_at)
        if step.sets_expiry and owner.expires_at_ms != expires_at_ms:
            owner.expire(expires_at_ms)
        if has_expiring_fields:
            owner.expect_field_expiry()
    return cleared_at


def _begin(call: Call, step: ImportStep, kind: int, has_items: bool) -> int:
    """Check that the import can finish, delete the old key if necessary, and return ``cleared_at``."""
    owner = call.record
    if step.records and (
        shortage := shortage_of(call.server.node.meter.usage().capacity, step.records, step.size)
    ):
        raise LimitReached(
            f"cannot import this key: node {call.server.node.health.node} {shortage}; nothing was done"
        )
    if owner.readable and not owner.encoded:
        return 0
    keeps_old_elements = not (step.replaces and step.is_last) and owner.readable and owner.kind == kind
    if step.replaces:
        if has_items:
            _check_replicas(call)
        call.transaction.learn_timestamps(owner)
        if not keeps_old_elements:
            owner.delete()
    return (
        owner.dot_source.timestamp_above(versions.timestamp_max(owner.encoded)) if keeps_old_elements else 0
    )


def _resume(call: Call, step: ImportStep) -> int:
    """Prepare a later page. The memory limit has admitted it with the first one."""
    memory, dot_source = call.server.node.store.memory, call.record.dot_source
    if dot_source in memory.full_terms:
        # Followers at their memory limit would reject the entry, and stall the partition.
        raise memory.error()
    # The key may have a new coordinator, whose clock is behind ``cleared_at``.
    dot_source.timestamp_above(step.cleared_at)
    return step.cleared_at


def _check_replicas(call: Call) -> None:
    """Refuse a replacement if at least half of the replicas are degraded.

    A replica at its memory limit would accept the delete, and reject the new elements.
    """
    node = call.server.node
    if node.health.degraded_nodes:
        view = node.batches.view
        copies = call.transaction.bucket.properties.n
        replicas = view.preference(view.partition_of(call.record.digest), view.effective_n(copies), copies)
        degraded = [replica for replica in replicas if replica in node.health.degraded_nodes]
        # A coordinator whose own memory is full refuses the write with OOM.
        if 2 * len(degraded) >= len(replicas) and not node.store.memory.is_full:
            raise Unavailable(
                f"replicas of this key are degraded, and may not store it: {', '.join(degraded)}. "
                "`sadik doctor` shows why; nothing was done"
            )
