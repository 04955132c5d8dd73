"""Reads records from R replicas, and commits them to W replicas, for commands that need the old value."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import numpy as np

from sadik.errors import LimitReached, Misrouted, SadikError, StorageError, Unavailable
from sadik.ids import NodeId
from sadik.kernels import batch as columns
from sadik.kernels import quorum as counting
from sadik.kernels import replica, versions
from sadik.node.coordinator.batches import Batches
from sadik.node.coordinator.flight import Flight
from sadik.node.coordinator.options import Options
from sadik.node.coordinator.standing_in import StandIn, read_batch_of
from sadik.node.items import Named
from sadik.node.records import Record
from sadik.node.repair.hints import HintStore
from sadik.node.vnode import Address, Vnodes, Wanted
from sadik.storage.engine import ERROR, ReadBatch


class RecordRequests:
    """Reads and commits records."""

    def __init__(
        self,
        batches: Batches,
        vnodes: Vnodes,
        hints: HintStore,
        stand_in: StandIn,
    ) -> None:
        self._batches = batches
        self._vnodes = vnodes
        self._buckets = vnodes.buckets
        self._hints = hints
        self._stand_in = stand_in

    def here(self, addresses: Sequence[Address], others: dict[bytes, bytes]) -> dict[Address, Record]:
        """This node's records, like ``Vnodes.records``, merged with the version sets ``others`` (by digest).

        If this node is no primary of a key, the record includes the node's hints of the key. Otherwise a
        write would drop these hints as seen. The actor of the stand-in mints such a write, because that actor
        has minted the hints.
        """
        wanted: list[Wanted] = [(self._buckets.get(bucket), *place) for bucket, *place in addresses]
        strange = self._not_ours(wanted)
        if strange and self._hints.has_sets:
            kept = self._hints.sets_for(list(strange), self._vnodes.read_bytes_max)
            if len(kept) < len(strange):
                raise self._vnodes.too_much()
            for digest, one in zip(strange, kept, strict=True):
                if one:
                    others[digest] = versions.merge(others.get(digest, b""), one)
        records = self._vnodes.records(wanted, others)
        for record in records.values() if strange else ():
            if record.digest in strange:
                record.mint = self._stand_in
        return records

    def _not_ours(self, wanted: Sequence[Wanted]) -> dict[bytes, None]:
        """The digests of those keys of which this node is no primary."""
        view = self._batches.view
        found: dict[bytes, None] = {}
        for bucket, *place in wanted:
            targets = view.targets(bucket.properties.n, bucket.name)
            if view.me >= 0 and targets.everywhere:
                continue
            digest = Named.of(bucket, *place).digest
            if view.me not in targets.primaries[view.partition_of(digest)]:
                found[digest] = None
        return found

    def read(
        self,
        addresses: Sequence[Address],
        options: Options,
        done: Callable[[dict[Address, Record] | SadikError], None],
        *,
        quorum: bool = True,
    ) -> None:
        """Read keys from R replicas each, and merge them with the own replica at the moment of ``done``.

        If ``done`` calls ``commit``, no other write comes between the read and the commit.

        Args:
            quorum: False reads only the own replica, for writes that do not look at the old value. A cluster
                of one node always reads so.
        """
        batches = self._batches
        here_alone = batches.view.alone or not quorum
        found: dict[Address, Record] | SadikError = {}
        named: dict[Address, Named] = {}
        try:
            if here_alone:
                found = self.here(addresses, {})
            else:
                named = {one: Named.of(self._buckets.get(one[0]), *one[1:]) for one in addresses}
        except SadikError as failure:
            found = failure
        if here_alone or not named:
            # This call is outside of the try, because an error of ``done`` is no failure of the read.
            done(found)
            return
        batch = columns.Batch()
        for one in named.values():
            batch.append(columns.GET, one.name)
        batch.digests[: 16 * batch.count] = b"".join(one.digest for one in named.values())
        batch.link()
        self._vnodes.lay_out(batch)
        view = batches.view

        def answered(batch: columns.Batch, runs: Sequence[int]) -> None:
            if batch.errors:
                done(next(iter(batch.errors.values())))
                return
            others = {batch.digest(index): merged for index, merged in flight.merged.items()}
            steady = batches.view is view and not is_strange
            for index in range(batch.count):
                if stored.status[index] == ERROR:
                    # Enough other replicas have answered, so their sets are the result.
                    others.setdefault(batch.digest(index), b"")
                elif not steady:
                    # Replicas have compared with the set that was here then. That hint may have been
                    # delivered since.
                    others.setdefault(batch.digest(index), flight.before(index))
            try:
                records = self.here(addresses, others)
            except SadikError as failure:
                done(failure)
                return
            if flight.answered:
                _name_fastest(flight, records.values())
            done(records)

        deadline_ns = batches.deadline_ns(options)
        flight = Flight(batch, [batch.count], answered, batches.now_ns(), deadline_ns, options)
        flight.is_internal = True
        if (overload := batches.overload()) is not None:
            batches.refuse(flight, overload)
            done(overload)
            return
        if batches.route(flight, counting.READER) & counting.SHORT:
            # One error fails the read, because no reader wants only a part of its keys.
            done(next(iter(batch.errors.values())))
            return
        is_strange = self._hints.has_sets or batch.places.count(columns.HERE) < batch.count
        held = self._held(batch)
        if held.taken < batch.count:
            done(self._vnodes.too_much())
            return
        stored = flight.stored = held
        replica.look(batch, stored)
        batches.ask(flight, 0)

    def _held(self, batch: columns.Batch) -> ReadBatch:
        """Read this node's sets of the keys, merged with its hints.

        A record that cannot be read gets no hints. Fewer keys are read if their sets are too large together.
        The node's copy of a key counts only if the node is a replica of the key.
        """
        if not self._hints.has_sets and batch.places.count(columns.HERE) == batch.count:
            return self._vnodes.read(batch)
        digests = [batch.digest(index) for index in range(batch.count)]
        limit = self._vnodes.read_bytes_max
        sets = self._vnodes.sets(digests, limit)
        kept = (
            self._hints.sets_for(digests[: len(sets)], limit) if self._hints.has_sets else [b""] * len(sets)
        )
        held: list[bytes] = []
        unreadable: list[int] = []
        for index, (mine, other) in enumerate(zip(sets, kept, strict=False)):
            if batch.places[index] != columns.HERE:
                held.append(b"")
                continue
            if mine is None:
                unreadable.append(index)
            held.append(
                versions.merge(mine, other) if mine and other else mine or (other if mine == b"" else b"")
            )
        found = read_batch_of(held)
        for index in unreadable:
            found.status[index] = ERROR
        return found

    def commit(
        self,
        records: Iterable[Record],
        options: Options,
        done: Callable[[SadikError | None], None],
        *,
        deadline_ns: int | None = None,
    ) -> None:
        """Store the changed records here now, and send them to the other replicas.

        ``done`` is called once W replicas have them as durably as promised, or with an error. It may be
        called before this returns. This node must coordinate the keys (``Coordinator.route``).

        Args:
            deadline_ns: The monotonic deadline of a write whose read has used some of its time. None counts
                the time of ``options`` from now.
        """
        changed = [record for record in records if record.changed]
        if not changed:
            done(None)
            return
        batches, now_ns = self._batches, self._batches.now_ns()
        if deadline_ns is None:
            deadline_ns = batches.deadline_ns(options)
        if deadline_ns <= now_ns:
            done(Unavailable("reading the old value took all of the request's time; nothing was done"))
            return
        if (overload := batches.overload()) is not None:
            done(overload)
            return
        waiting, worst = 1, None

        def settle(errors: Iterable[SadikError]) -> None:
            """The worst error is the one that says that something may have been applied."""
            nonlocal waiting, worst
            for error in errors:
                if worst is None or not getattr(worst, "maybe_applied", False):
                    worst = error
            waiting -= 1
            if not waiting:
                done(worst)

        strange = self._not_ours(
            [(self._buckets.get(record.bucket), record.key, record.element) for record in changed]
        )
        flights: list[tuple[Flight, list[Record]]] = []
        for stands_in in (False, True):
            part = [record for record in changed if (record.digest in strange) == stands_in]
            if not part:
                continue
            try:
                batch = self._vnodes.batch_of(part)
            except SadikError as error:
                # The disk may have refused a new bucket.
                batches.fitness.look()
                done(error)
                return
            flight = Flight(
                batch,
                [batch.count],
                lambda batch, runs: settle(batch.errors.values()),
                now_ns,
                deadline_ns,
                options,
            )
            flight.stands_in = stands_in
            found = batches.route(flight, counting.PEER)
            if found & counting.STRANGE:
                text = "the layout, or who is up, has just changed; nothing was done, try again"
                done(batches.fitness.trouble or Misrouted(text))
                return
            if found & counting.SHORT:
                done(next(iter(batch.errors.values())))
                return
            flights.append((flight, part))
        written = False
        for flight, part in flights:
            waiting += 1
            try:
                ticket = self._write(flight, part)
            except (StorageError, LimitReached) as error:
                batches.fitness.look()
                if written:
                    # Earlier parts stay written, and the one answer must cover them, too.
                    error = error if isinstance(error, StorageError) else StorageError(str(error))
                    error.maybe_applied = True
                settle((error,))
                break
            written = True
            batches.ask(flight, ticket)
        settle(())

    def _write(self, flight: Flight, records: Sequence[Record]) -> int:
        """Write the records to the engine, or to the hints; returns the ticket."""
        batch = flight.batch
        if flight.stands_in:
            batch.places[:] = bytes((columns.HERE,)) * batch.count
            return self._stand_in.keep(records, self._batches.view)
        ticket = self._vnodes.store(batch)
        for record in records:
            record.base = record.stored
            record.changed = False
        return ticket


def _name_fastest(flight: Flight, records: Iterable[Record]) -> None:
    """Note the replica that answered first, in the records of which this node is no replica."""
    batch, (node, index) = flight.batch, flight.answered[0]
    answered: set[bytes] = {
        batch.digest(i) for i in np.frombuffer(index, np.int32).tolist() if batch.places[i] != columns.HERE
    }
    for record in records:
        if record.digest in answered:
            record.fastest = NodeId(node)
