"""Sloppy quorums: hints for primaries that miss a write, and coordination without any live primary.

If no primary of a key is up, this node coordinates on the hints that it keeps for the primaries, apart from
its own data. It mints under a separate actor, because hints leave for their owners. An actor may mint for a
key only while its node holds all that the actor has minted for the key.
"""

from __future__ import annotations

import logging
from array import array
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate

import numpy as np

from sadik.env.entropy import Entropy
from sadik.env.tracebacks import drop_traceback
from sadik.errors import LimitReached, StorageError
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import replica, versions
from sadik.members.view import Targets, View
from sadik.metrics.instruments import CounterChild
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.refusals import end, leave
from sadik.node.coordinator.writes import is_delete
from sadik.node.data.items import Item
from sadik.node.data.records import DotSource, Record, draw_actor
from sadik.node.data.store import Store
from sadik.node.quorums import selection
from sadik.node.repair.hints import HintStore
from sadik.storage.engine import ABSENT, ERROR, STORED, ReadBatch
from sadik.storage.service import SyncService

log = logging.getLogger("sadik.coordinator")


class FallbackCoordinator(DotSource):
    """Coordinates keys whose primaries are all down, on the hints that this node keeps.

    Attributes:
        actor: Names the writes of the fallback. A new actor is drawn once hints with whole sets were
            delivered.
        sync: Syncs the store of hints.
    """

    def __init__(self, store: Store, hints: HintStore, sync: SyncService, entropy: Entropy) -> None:
        super().__init__(draw_actor(entropy), store.horizon)
        self.sync = sync
        self._store = store
        self._hints = hints
        self._entropy = entropy
        hints.on_sets_lost.subscribe(self.redraw_actor)

    def redraw_actor(self) -> None:
        self.actor = draw_actor(self._entropy)

    def stamp_above(self, stamp: int) -> int:
        """A new stamp above ``stamp`` (``DotSource``)."""
        return self._store.stamp_above(stamp)

    def apply(self, flight: Flight, view: View) -> int:
        """Run a batch of operations on the hints; returns the ticket of the new hints.

        If the sets are too large to be read at once, the last operations must run by themselves. So must
        those that make a collection, because other fallbacks may know a value of its key.
        """
        batch = flight.batch
        digests = [batch.digest(i) for i in range(batch.count)]
        kept = self._hints.sets_for(digests, self._store.read_bytes_max)
        stored = flight.stored = read_batch_of(kept)
        if stored.taken < batch.count:
            leave(batch, stored.taken)
        first, limit, now_ms = self._store.hybrid.begin(batch.count)
        self.horizon, run = self._store.horizon, partial(self._store.run_context, self, batch, now_ms)
        stamp_last = replica.apply(
            batch, stored, self.actor, first, limit, now_ms, asks=True, run_context=run
        )
        for i in range(batch.count) if columns.ASKING in batch.places else ():
            if batch.places[i] == columns.ASKING:
                end(batch, i, None)
        if not stamp_last:
            return 0
        if stamp_last <= limit:
            self._store.hybrid.advance(stamp_last)
        ticket, links = 0, memoryview(batch.previous).cast("i")
        for i in range(batch.count):
            if made := batch.set(i):
                bucket = flight.bucket(i)
                targets = view.targets(bucket.properties.n, bucket.name)
                try:
                    if self._store.memory.is_full and not is_delete(batch, i):
                        raise self._store.memory.error()
                    ticket = max(ticket, self._keep(view, batch.digest(i), batch.name(i), made, targets))
                except (StorageError, LimitReached) as error:
                    # A set that is refused here must not be sent to other nodes.
                    batch.places[i] = columns.END
                    batch.status[i] = columns.FAILED
                    batch.errors[i] = drop_traceback(error)
            elif links[i] in batch.errors:
                # This read has seen a write that was not kept.
                batch.status[i] = columns.AGAIN
        return ticket

    def adopt(self, record: Record) -> None:
        """Add this node's hints to a record of which the node is no primary.

        Otherwise a write would drop these hints as seen. The actor of the fallback mints such a write,
        because that actor has minted the hints.
        """
        record.dot_source, self.horizon = self, self._store.horizon
        if merged := self._with_hints(record):
            record.begin_with(merged)

    def is_unchanged(self, record: Record) -> bool:
        """Return True if no hint has added to a record since ``adopt`` (``DotSource``)."""
        return self._with_hints(record) in (b"", record.first)

    def _with_hints(self, record: Record) -> bytes:
        """The first set of a record, merged with its hints; empty if it has no hints."""
        if not self._hints.may_have_sets(record.digest):
            return b""
        kept = self._hints.sets_for([record.digest], self._store.read_bytes_max)[0]
        merged = versions.merge(record.first, kept) if kept else b""
        return versions.keep_newest(merged) if self._store.bucket(record.bucket).lww else merged

    def held(self, batch: columns.Batch) -> ReadBatch:
        """Read this node's sets of the keys, merged with its hints.

        A record that cannot be read gets no hints. Fewer keys are read if their sets are too large together.
        The node's copy of a key counts only if the node is a replica of the key.
        """
        digests, limit = [batch.digest(i) for i in range(batch.count)], self._store.read_bytes_max
        sets = self._store.sets(digests, limit)
        kept = (
            self._hints.sets_for(digests[: len(sets)], limit) if self._hints.has_sets else [b""] * len(sets)
        )
        held: list[bytes] = []
        for place, mine, other in zip(batch.places, sets, kept, strict=False):
            if place != columns.HERE or mine is None:
                held.append(b"")
            else:
                held.append(versions.merge(mine, other) if mine and other else mine or other)
        found = read_batch_of(held)
        for i in range(found.taken):
            if sets[i] is None and batch.places[i] == columns.HERE:
                found.status[i] = ERROR
        return found

    def keep(self, records: Iterable[Record], view: View) -> int:
        """Keep records that were written here as hints for their primaries; returns the ticket.

        Raises:
            StorageError: Not all records were kept. ``maybe_applied`` says that some were.
        """
        ticket = 0
        for record in records:
            n = self._store.buckets.get(record.bucket).properties.n
            targets = view.targets(n, record.bucket)
            try:
                ticket = max(ticket, self._keep(view, record.digest, record.name, record.stored, targets))
            except (StorageError, LimitReached) as error:
                failed = error if isinstance(error, StorageError) else StorageError(str(error))
                # The hints that were kept will be delivered.
                failed.maybe_applied |= bool(ticket)
                raise failed from None
            record.changed = False
        return ticket

    def merge(self, item: Item, view: View) -> None:
        """Add another fallback's version set to the hints, if they have room."""
        bucket = self._store.buckets.of(item[1])
        with suppress(StorageError, LimitReached):
            self._keep(view, *item, view.targets(bucket.properties.n, bucket.name))

    async def keep_hinted(self, digests: bytes, items: Callable[[Sequence[int]], Sequence[Item]]) -> None:
        """Before keys leave this node, durably copy their version sets into the hints that name them.

        Args:
            items: Gives the sets of some keys, by their places among ``digests``.
        """
        ticket = 0
        for owner, chosen in self._hints.naming(digests).items():
            try:
                ticket = self._hints.add_sets(owner, items(chosen))
            except (StorageError, LimitReached) as error:
                # The present replicas have the sets, and an exchange brings them to the owner.
                log.warning("%d hints for %s have lost their keys: %s", len(chosen), owner, error)
        await self.sync.secure(ticket)

    def _keep(self, view: View, digest: bytes, name: bytes, one: bytes, targets: Targets) -> int:
        """Keep a set for each primary in whose place this node is asked, or for the first one."""
        partition = view.partition_of(digest)
        owners, asked = (
            targets.primaries[partition].tolist(),
            selection.reachable(targets)[partition].tolist(),
        )
        mine = [owner for owner, number in zip(owners, asked, strict=True) if number == view.me]
        ticket: int = 0
        for owner in mine or owners[:1]:
            ticket = max(ticket, self._hints.add_sets(view.nodes[owner], [(digest, name, one)]))
        return ticket


def read_batch_of(sets: Sequence[bytes]) -> ReadBatch:
    """Pack version sets as an engine's ``ReadBatch``. An empty set stands for an absent key."""
    offsets = array("q", accumulate(map(len, sets), initial=0))
    return ReadBatch(
        len(sets),
        bytearray([STORED if one else ABSENT for one in sets]),
        b"".join(sets),
        bytearray(offsets),
    )


class MissedWrites:
    """Stores hints for the writes of a batch that a replica has missed. ``lost`` counts the failures."""

    def __init__(self, hints: HintStore, lost: CounterChild) -> None:
        self._hints = hints
        self._lost = lost
        # The nodes whose last hints were refused. Only the first refusal is logged.
        self._refused: set[NodeId] = set()

    def keep(self, flight: Flight, owner: NodeId, index: bytes) -> None:
        """Keep hints for the node ``owner``, which has missed the writes of the operations ``index``."""
        if not index:
            return
        batch = flight.batch
        try:
            if flight.is_fallback:
                chosen = np.frombuffer(index, np.int32).tolist()
                self._hints.add_sets(owner, [(batch.digest(i), batch.name(i), batch.set(i)) for i in chosen])
            else:
                one = batch.pick(index)
                self._hints.add_keys(
                    owner, one.count, one.digests, one.data, one.name_starts, one.name_lengths
                )
        except (LimitReached, StorageError) as error:
            # Other replicas have acknowledged the write, or its client is told "unknown". An exchange finds
            # the replicas that lack it.
            count = len(index) // 4
            self._hints.given_up += count
            self._lost.value += count
            if owner not in self._refused:
                self._refused.add(owner)
                log.warning("hints for %s are not kept, so an exchange will refill it: %s", owner, error)
        else:
            self._refused.discard(owner)
