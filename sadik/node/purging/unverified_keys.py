"""Accepts the loss of unreadable log regions without resurrecting deleted values.

An engine with an unreadable region is ``in_doubt``: older records are unverified and cannot be read, because
the region may have superseded them. It may have held a key's tombstone, and the purge of that tombstone. Once
the loss is accepted, the key's older record is readable again, and no other replica remembers the delete.
Such records must therefore be removed in the same step. ``repair/anti_entropy/rounds.py`` decides when.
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
    # The timestamp below which tombstones may have been purged. If none ever were, no record is at risk.
    purged = max(proofs.purged_here, proofs.horizon)
    if not (purged or participant.purges.evicted()):
        engine.accept_loss()
        return
    # Collect the records that are still unreadable, which no other replica has rewritten.
    unverified: list[bytes] = []
    after, began_ns = b"", store.clock.monotonic_ns()
    while page := engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES):
        unverified += [entry.digest for entry in page if entry.value is None]
        await throttle.rest(store.clock.monotonic_ns() - began_ns)
        after, began_ns = page[-1].digest, store.clock.monotonic_ns()
    # Note the loss first, so that `outdated_since` counts this node among those that have lost data. A record
    # is then kept if all its other replicas have lost data too, or if it has no other replica.
    participant.note_loss()
    is_outdated = await participant.outdated_since(stamp_ms(purged))
    # No request may run between accepting the loss and removing the outdated records.
    engine.accept_loss()
    outdated = [
        digest
        for digest in unverified
        for entry in engine.entries(digest)
        if covered_bucket(entry, store.buckets.get) and is_outdated((digest, entry.name, entry.value or b""))
    ]
    engine.remove_many(outdated)
    store.observer.remove(outdated)
    # This draws a new actor, because this node may no longer have all writes of the old one.
    store.check_losses()
