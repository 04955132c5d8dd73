"""Accepts the loss of unreadable log regions without resurrecting deleted values.

An engine with an unreadable region is ``in_doubt``: older records are *unverified* and cannot be read,
because the region may have superseded them. It may have held a key's tombstone, and the purge of that
tombstone. Once the loss is accepted, the key's older record is readable again, and no other replica remembers
the delete. Such records must therefore be removed first. ``repair/anti_entropy/rounds.py`` decides when.

By then, anti-entropy has rewritten every record that another replica has. So no other replica has a record
that is still unverified. It is removed if it is old enough for its tombstone to have been purged, and one of
its other replicas has lost no data since the last purge: that replica would have it, had it not been deleted.

The removals are on disk before the acceptance is logged. After an error or a crash in between, the engine is
still in doubt, and a later round of anti-entropy starts over.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from sadik.ids import stamp_ms
from sadik.members.proof_record import ProofRecord
from sadik.node.data.store import Store
from sadik.node.data.trees import covered_bucket
from sadik.node.purging.participant import ProofParticipant
from sadik.node.ranges import LAST_DIGEST
from sadik.node.throttle import Throttle
from sadik.storage.engine import Entry
from sadik.storage.log_engine import LogEngine, unverified_entries

_PAGE_KEYS: Final = 256
_PAGE_BYTES: Final = 4 * 1024 * 1024


async def accept_lost_regions(
    store: Store,
    proofs: ProofRecord,
    participant: ProofParticipant,
    throttle: Throttle,
    on_disk: Callable[[int], Awaitable[None]],
) -> None:
    """Accept the loss of the unreadable regions, and remove the old records that no other replica has.

    Call this after anti-entropy with all nodes, which has rewritten every key that another replica has.

    Args:
        on_disk: Returns once the engine's write with this ticket is durable.
    Raises:
        StorageError, Unavailable: The loss is not accepted yet.
    """
    engine = store.engine
    # Tombstones below this timestamp may have been purged here, by a proof or by age.
    last_purge = max(proofs.purged_here, proofs.horizon)
    has_purged = last_purge > 0 or bool(participant.purges.evicted())
    if not has_purged:
        # Every tombstone still exists on the other replicas, so no record is at risk.
        # The store's next read then draws a new actor, and the proof participant notes the loss by itself.
        engine.accept_loss()
        return
    # The engine finds lost regions only when it opens, so no record becomes unverified during the awaits.
    candidates = await _unreadable_digests(store, throttle)
    # Note the loss first, so that this node counts among those that have lost data. A record is then kept if
    # all its other replicas have lost data too, or if it has no other replica.
    participant.note_loss()
    # This asks all members when they last lost data, and suspends their purging. It returns the test of the
    # module's docstring, which checks a record's age against all kinds of purges. The argument only says from
    # when losses count. If only caches have purged, it is 0, so all losses count, which keeps more records.
    was_deleted = await participant.outdated_since(stamp_ms(last_purge), needs_all=True)
    read: Callable[[bytes], Sequence[Entry]]
    if isinstance(engine, LogEngine):
        read = partial(unverified_entries, engine)
    else:
        # A plug-in engine shows the records only once the loss is accepted, so a crash before their removal
        # can resurrect them. At least no request runs in between.
        engine.accept_loss()
        read = engine.entries
    deleted = []
    for digest in candidates:
        for entry in read(digest):
            # Anti-entropy says nothing about corrupt, flushed or strongly consistent records, so they stay.
            is_in_merkle_trees = covered_bucket(entry, store.buckets.get) is not None
            if is_in_merkle_trees and was_deleted((digest, entry.name, entry.value or b"")):
                deleted.append(digest)
    if deleted:
        # This bypasses `Store.remove`. The change feed has nothing to report, as no client could read the
        # records, and the Merkle trees are rebuilt below. Only the collection cache (`observer`) is told.
        ticket = engine.remove_many(deleted)
        store.observer.remove(deleted)
        await on_disk(ticket)
    if engine.in_doubt:
        engine.accept_loss()
    # `accept_loss` has raised `Engine.losses`, so this draws a new actor and rebuilds the trees.
    store.check_losses()


async def _unreadable_digests(store: Store, throttle: Throttle) -> list[bytes]:
    """Scan the whole store for the records that cannot be read: the unverified and the corrupt ones."""
    digests: list[bytes] = []
    after = b""
    began_ns = store.clock.monotonic_ns()
    while page := store.engine.scan(after, LAST_DIGEST, _PAGE_KEYS, _PAGE_BYTES):
        digests += [entry.digest for entry in page if entry.value is None]
        await throttle.rest(store.clock.monotonic_ns() - began_ns)
        after = page[-1].digest
        began_ns = store.clock.monotonic_ns()
    return digests
