"""Accepts the loss of unreadable log regions without resurrecting deleted values.

An engine with an unreadable region is ``in_doubt``: older records are unverified and cannot be read, because
the region may have superseded them. It may have held a key's tombstone, and the purge of that tombstone. Once
the loss is accepted, the key's older record is readable again, and no other replica remembers the delete.
Such records must therefore be removed in the same step. ``repair/anti_entropy/rounds.py`` decides when.

By then, anti-entropy has rewritten every record that another replica has. So no other replica has a record
that is still unverified. It is removed if it is old enough for its tombstone to have been purged, and one of
its other replicas has lost no data since the last purge: that replica would have it, had it not been deleted.
"""

from __future__ import annotations

from typing import Final

from sadik.ids import stamp_ms
from sadik.members.proof_record import ProofRecord
from sadik.node.data.store import Store
from sadik.node.data.trees import covered_bucket
from sadik.node.purging.participant import ProofParticipant
from sadik.node.ranges import LAST_DIGEST
from sadik.node.throttle import Throttle

_PAGE_KEYS: Final = 256
_PAGE_BYTES: Final = 4 * 1024 * 1024


async def accept_lost_regions(
    store: Store, proofs: ProofRecord, participant: ProofParticipant, throttle: Throttle
) -> None:
    """Accept the loss of the unreadable regions, and remove the old records that no other replica has.

    Call this after anti-entropy with all nodes, which has rewritten every key that another replica has.
    """
    engine = store.engine
    # Tombstones below this timestamp may have been purged here, by a proof or by age.
    last_purge = max(proofs.purged_here, proofs.horizon)
    has_purged = last_purge > 0 or bool(participant.purges.evicted())
    if not has_purged:
        # Every tombstone still exists on the other replicas, so no record is at risk.
        engine.accept_loss()
        return
    # The engine finds lost regions only when it opens, so no record becomes unverified during the awaits.
    unverified = await _unreadable_digests(store, throttle)
    # Note the loss first, so that this node counts among those that have lost data. A record is then kept if
    # all its other replicas have lost data too, or if it has no other replica.
    participant.note_loss()
    # The predicate checks each record's age against all kinds of purges. `last_purge` only selects the losses
    # that count. If only caches have purged, it is 0, and all losses count, which keeps more records.
    was_deleted = await participant.outdated_since(stamp_ms(last_purge))
    # No request may run between accepting the loss and removing the deleted records.
    engine.accept_loss()
    deleted = [
        digest
        for digest in unverified
        for entry in engine.entries(digest)
        if covered_bucket(entry, store.buckets.get) and was_deleted((digest, entry.name, entry.value or b""))
    ]
    # This bypasses `Store.remove`. The change feed has nothing to report, as no client could read the
    # records, and the Merkle trees are rebuilt below.
    engine.remove_many(deleted)
    store.observer.remove(deleted)
    # `accept_loss` has raised `Engine.losses`, so this draws a new actor and rebuilds the trees. After the
    # early return above, the store's next read does so, and `suspend_if_unsafe` notes the loss.
    store.check_losses()


async def _unreadable_digests(store: Store, throttle: Throttle) -> list[bytes]:
    """Scan the whole store for the records that cannot be read."""
    digests: list[bytes] = []
    after = b""
    began_ns = store.clock.monotonic_ns()
    while page := store.engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES):
        digests += [entry.digest for entry in page if entry.value is None]
        await throttle.rest(store.clock.monotonic_ns() - began_ns)
        after = page[-1].digest
        began_ns = store.clock.monotonic_ns()
    return digests
